"""Random queries on edge-case values give the same result or error on the columnar and row engines (rule V5)."""

from __future__ import annotations

import re
from collections import Counter
from random import Random

import pytest

import txndb
from tests.support.fuzz.budget import seeds
from tests.support.sql.columnar_answers import answer
from txndb.cluster.columnar.dispatch import LocalRead
from txndb.cluster.columnar.stages import StagedRead
from txndb.exceptions import ColumnarError

VALUES = {
    "small": ("smallint", "0 1 -1 7 32767 -32768"),
    "int": ("int", "0 1 -1 2 3 -7 100 46341 2147483647 -2147483648"),
    "big": ("bigint", "0 1 -1 5 3037000500 9007199254740993 9223372036854775807 -9223372036854775808"),
    "money": ("numeric(12,2)", "0 0.01 -0.01 0.5 -0.5 1 2.5 -2.5 3 9999.99 10000 1234567890.12"),
    "num": ("numeric", "0 0.000 1 1.0 1.00 -1.5 0.0000001 0.05 9999 10000 0.9999 12345678901234567890.5 NaN"),
    "float": ("float8", "0 1 -1 0.5 -2.25 1024 1e-300 1e300 NaN Infinity -Infinity"),
    "real": ("real", "0 0.1 -3.5 1e10"),
    "text": ("text", "|a|A|a |ab|a%|a_b|a\\b|b|é|É|ß|İ|\U0001f600|'--| a "),
    "char": ("char(3)", "|a|a\t|ab|b"),
    "icu": ('text COLLATE "en-x-icu"', "a|A|b|B|é|f"),
    "bool": ("bool", "t f"),
    "date": ("date", "2000-01-01 1999-12-31 2024-02-29 2021-01-03 1969-07-20 0001-01-01 infinity"),
    "stamp": (
        "timestamp",
        "2000-01-01T00:00 1999-12-31T23:59:59.999999 2024-03-31T02:30 2024-10-27T02:30 1900-05-05T05:05 -infinity",
    ),
    "instant": (
        "timestamptz",
        "2000-01-01T00:00Z 1999-12-31T18:30Z 2024-10-27T00:30Z 2024-10-27T01:00Z "
        "2024-03-31T00:59:59.999999Z 1960-01-01T23:59:59Z",
    ),
    "mood": ("mood", "sad ok happy"),
    "bytes": ("bytea", "\\x \\x00 \\x0001 \\xff"),
    "uuid": ("uuid", "00000000-0000-0000-0000-000000000001 ffffffff-0000-0000-0000-000000000000"),
}
"""The SQL type and sample values of each test column. Extreme values come last, so that some tables can omit them."""
NUMBERS = ("small", "int", "big", "money", "num")
FORMS = {
    "int": "{int} + {int}|{int} - {small}|{int} * {int}|{int} / {int}|{int} % {int}|-{int}|abs({int})|{num}::int|"
    "{big}::int|{bool}::int|length({text})|strpos({text}, {text})|{date} - {date}",
    "small": "{small} + {small}|{small} / {small}|{money}::smallint",
    "big": "{big} + {int}|{big} * {big}|{big} / {big}|{big} % {big}|-{big}|{int}::bigint|{num}::bigint",
    "money": "{num}::numeric(12,2)|{int}::numeric(6,2)|round({num}, 2)|round({money})|round({money}, 5)",
    "num": "{num} + {money}|{money} - {int}|{num} * {num}|{money} * {money}|{num} / {num}|{money} / {int}|-{num}|"
    "{money} / {money}|abs({money})|{big}::numeric|extract(year FROM {date})|extract(dow FROM {stamp})|"
    "extract(week FROM {date})|extract(hour FROM {instant})|extract(isoyear FROM {date})|extract(doy FROM {instant})",
    "float": "{float} + {float}|{float} * {real}|{float} / {float}|{int} - {float}|-{float}|{num}::float8|"
    "{big}::float8|{money}::float8|abs({float})|date_part('quarter', {stamp})",
    "text": "{text} ¦¦ {text}|lower({text})|upper({text})|substr({text}, 2)|substring({text} FROM 1 FOR 2)|"
    "left({text}, 1)|right({text}, 2)|btrim({text})|{char}::text|{int}::text|substr({text}, 0, 2)",
    "date": "{date} + {small}|{date} - {int}|{stamp}::date|{instant}::date",
    "stamp": "{date}::timestamp|{instant}::timestamp|date_trunc('month', {stamp})|date_trunc('week', {stamp})|"
    "{stamp} + interval '1 day 3 hours'|{date} - interval '90 minutes'",
    "instant": "{date}::timestamptz|date_trunc('day', {instant})|date_trunc('hour', {instant})|"
    "date_trunc('year', {date})|{instant} - interval '1 day'",
    "bool": "{bool} AND {bool}|{bool} OR {bool}|NOT {bool}|{bool} IS NOT TRUE|{int} < {num}|{big} = {float}|"
    "{date} <= {stamp}|{date} = {instant}|{stamp} > {instant}|{text} LIKE 'a%'|{text} LIKE '_'|{char} LIKE 'a %'|"
    "{text} NOT LIKE 'a\\%'|{text} ILIKE 'A_'|{text} LIKE '%\\\\%'|{text} ^@ {text}|{char} = {text}|{real} < {float}|"
    "{int} + 1 > 0|{int} / 2 = 1|{small} * 3 <= 7|{money} BETWEEN 0.005 AND 1|{int} = ANY ('{{1,NULL}}')|"
    "{big} <> ALL ('{{}}'::int[])",
}
GENERIC = (
    "CASE WHEN {bool} THEN {0} ELSE {0} END|CASE WHEN {bool} THEN {0} END|coalesce({0}, {0})|nullif({0}, {0})"
)
TESTS = "{0} = {0}|{0} < {0}|{0} >= {0}|{0} IS DISTINCT FROM {0}|{0} IN ({0}, {0})|{0} IS NULL"
IDENTICAL = (
    "small",
    "int",
    "big",
    "text",
    "icu",
    "bool",
    "date",
    "stamp",
    "instant",
    "mood",
    "bytes",
    "uuid",
)
"""The keys of `VALUES` whose equal values always print identically, unlike the numerics 1.0 and 1.00.

Only these are selected as GROUP BY keys or in set operations, where an engine may return any of the equal values.
"""


def values_of(kind):
    text = VALUES[kind][1]
    return text.split("|" if "|" in text else " ")


def literal(kind, value):
    return "NULL" if value is None else "'" + value.replace("'", "''") + "'"


class QueryGenerator:
    """Generates random tables and queries.

    `generator[type_name]` returns a random SQL expression of that type, so `str.format_map` can fill in templates.
    """

    def __init__(self, seed):
        self.rng, self.depth, self.aliases = Random(seed), 0, ["t"]

    def table(self, name):
        rng = self.rng
        chosen = {
            kind: values_of(kind)[: rng.choice((-1, -2, -3, 99)) if kind != "bool" else 2] for kind in VALUES
        }
        columns = ", ".join(f"c_{kind} {type_}" for kind, (type_, _) in VALUES.items())
        rows = ", ".join(
            f"({key}, {', '.join(literal(kind, rng.choice([None, *some])) for kind, some in chosen.items())})"
            for key in range(12)
        )
        return f"CREATE TABLE {name} (id int PRIMARY KEY, {columns}); INSERT INTO {name} VALUES {rows}"

    def __getitem__(self, kind):
        rng = self.rng
        if self.depth <= 0 or rng.random() < 0.35:
            if rng.random() < 0.8:
                return f"{rng.choice(self.aliases)}.c_{kind}"
            type_, _, collation = VALUES[kind][0].partition(" ")
            return f"({literal(kind, rng.choice([None, *values_of(kind)]))}::{type_} {collation})"
        forms = FORMS[kind] if kind in FORMS and rng.random() < 0.8 else GENERIC.replace("{0}", f"{{{kind}}}")
        if kind == "bool" and rng.random() < 0.4:
            forms = TESTS.replace("{0}", f"{{{rng.choice(list(VALUES))}}}")
        self.depth -= 1
        text = rng.choice(forms.split("|")).format_map(self).replace("¦", "|")
        self.depth += 1
        return f"({text})"

    def expr(self, *kinds, depth=None):
        self.depth = self.rng.choice((0, 1, 1, 2)) if depth is None else depth
        return self[self.rng.choice(kinds or list(VALUES))]

    def aggregate(self):
        rng = self.rng
        call = rng.choice(
            (
                f"{rng.choice(('sum', 'avg'))}({self.expr(*NUMBERS)})",
                f"{rng.choice(('sum', 'avg'))}({self.expr(*NUMBERS)})",
                f"sum(CASE WHEN abs(t.c_float) BETWEEN 0.1 AND 2000 THEN t.c_float * {rng.choice('01')} END)",
                f"{rng.choice(('min', 'max'))}({self.expr('int', 'big', 'text', 'date', 'instant', 'mood', 'icu')})",
                f"{rng.choice(('min', 'max'))}({self.expr('num', 'money')} + t.id * 0.00000001)",
                f"count({self.expr()})",
                f"{rng.choice(('bool_and', 'bool_or'))}({self.expr('bool')})",
                "count(*)",
            )
        )
        return call + f" FILTER (WHERE {self.expr('bool')})" * (rng.random() < 0.2)

    def order(self):
        return f"{self.expr()} {self.rng.choice(('', 'DESC', 'NULLS FIRST', 'DESC NULLS LAST'))}"

    def window(self):
        rng, value = self.rng, self.expr()
        over = f"PARTITION BY {self.expr(depth=0)} " * (rng.random() < 0.5) + f"ORDER BY {self.order()}"
        frame = rng.choice(("1 PRECEDING AND 1 FOLLOWING", "CURRENT ROW AND UNBOUNDED FOLLOWING"))
        return rng.choice(
            (
                f"{rng.choice(('rank', 'dense_rank', 'percent_rank', 'cume_dist'))}() OVER ({over})",
                f"{self.aggregate()} OVER ({over})",
                f"{self.aggregate()} OVER ({over}, t.id ROWS BETWEEN {frame})",
                f"{self.aggregate()} OVER ({over} GROUPS BETWEEN {frame})",
                f"{rng.choice(('lag', 'lead', 'first_value', 'last_value'))}({value}) OVER ({over}, t.id)",
                f"lag({self.expr('num')}, 2, {self.expr('money')}) OVER ({over}, t.id)",
                f"ntile(5) OVER ({over}, t.id)",
            )
        )

    def query(self):
        """Return a random query, and whether the row and columnar engines must also agree on errors.

        They must agree if the query evaluates every expression for every row.
        """
        rng, self.aliases = self.rng, ["t"]
        form, kind, same = rng.randrange(10), rng.choice(list(VALUES)), self.expr(*IDENTICAL)
        where = f"WHERE {self.expr('bool')}" * (rng.random() < 0.4)
        if form < 3:
            return f"SELECT id, {self.expr(*FORMS, depth=rng.choice((1, 2)))} FROM t ORDER BY id", True
        by_form = {
            3: f"SELECT {same}, {self.aggregate()}, count(DISTINCT {self.expr()}) FROM t {where} GROUP BY 1 ORDER BY 1",
            4: f"SELECT {self.aggregate()} FROM t {where} GROUP BY {self.expr()}, t.id / 20 ORDER BY min(t.id)",
            5: f"SELECT id, {self.window()} FROM t {where} ORDER BY id",
            6: f"SELECT id, {self.expr()} FROM t {where} ORDER BY {self.order()}, id LIMIT 7 OFFSET 1",
        }
        if form in by_form:
            return by_form[form], False
        mine, self.aliases = self.expr(kind), ["u"]
        theirs, self.aliases = self.expr(kind), ["t", "u"]
        link = f"{mine} = {theirs}" + f" AND {self.expr('bool')}" * (rng.random() < 0.4)
        if form == 7:
            join = rng.choice(("", "LEFT", "RIGHT", "FULL"))
            return f"SELECT t.id, u.id, {self.expr()} FROM t {join} JOIN u ON {link} ORDER BY 1, 2", False
        if form == 8:
            operator = rng.choice(("UNION", "UNION ALL", "INTERSECT", "EXCEPT ALL"))
            return f"SELECT {same} FROM t {where} {operator} SELECT {same} FROM u t ORDER BY 1", False
        test = rng.choice(
            (
                f"EXISTS (SELECT FROM u WHERE {link})",
                f"{mine} IN (SELECT {theirs} FROM u)",
                f"{mine} IN (SELECT {theirs} FROM u WHERE {self.expr('bool')})",
                f"t.c_money > (SELECT avg(u.c_money) FROM u WHERE {link})",
                f"(SELECT count(*) FROM u WHERE {link}) = 0",
            )
        )
        return rng.choice(
            (f"SELECT id, {test} FROM t", f"SELECT id FROM t WHERE NOT {test}")
        ) + " ORDER BY 1", False


@pytest.mark.fuzz
@pytest.mark.parametrize(("read", "seed_count"), [(LocalRead, 2), (StagedRead, 1)])
def test_columnar_and_row_engines_return_the_same_results(monkeypatch, read, seed_count):
    counts, run = Counter(), read.run

    async def counted(*args):
        try:
            result = await run(*args)
        except ColumnarError as error:
            # DuckDB may fail on a value, but never because it cannot parse or bind the query.
            assert re.search("InvalidInput|OutOfRange|Conversion|OSError", error.message), (
                error.__cause__,
                args[1],
            )
            raise
        counts["on columns"] += 1
        return result

    monkeypatch.setattr(read, "run", counted)
    with txndb.connect(":memory:", autocommit=True) as connection:
        connection.execute(
            "CREATE TYPE mood AS ENUM ('sad', 'happy'); ALTER TYPE mood ADD VALUE 'ok' BEFORE 'happy'"
        )
        for seed in seeds(seed_count):
            generator = QueryGenerator(seed)
            connection.execute(f"DROP TABLE IF EXISTS t, u; {generator.table('t')}; {generator.table('u')}")
            connection.execute(
                f"SET timezone = {generator.rng.choice(('UTC', '5.5', '-8', repr('Europe/Berlin')))}"
            )
            if read is StagedRead:
                connection.execute("ALTER TABLE t SPLIT AT VALUES (5); ALTER TABLE u SPLIT AT VALUES (7)")
            for number in range(60):
                if read is StagedRead:
                    connection.execute(f"SET txndb.distribution = {'shuffle' if number % 4 else 'broadcast'}")
                query, fails_alike = generator.query()
                on_rows, on_columns = (answer(connection, setting, query) for setting in ("off", "on"))
                assert on_rows not in ("42601", "42883", "XX000"), query
                if fails_alike or not isinstance(on_rows, str):
                    assert on_columns == on_rows, f"seed {seed}: {query}"
                counts["queries"] += 1
    assert counts["on columns"] > counts["queries"] / 2, counts
