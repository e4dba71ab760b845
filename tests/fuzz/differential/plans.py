"""A mode of the differential fuzzer that targets the query planner, with joins and subqueries on indexed tables.

The tables have few distinct values, so that joins find matches, and random indexes, so that the planner has many access
paths to choose from. No generated expression can raise an error, so every plan must return the same rows as PostgreSQL.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from random import Random
from typing import Final

from tests.fuzz.differential.servers import Servers
from tests.fuzz.differential.tree import NOTHING, Constant, Node, Statement, clause, listed, sql
from tests.fuzz.differential.trial import Trial, on_columns

TABLES: Final = ("r", "s", "t", "p")
NUMBERS: Final = ("id", "a", "b", "c", "n")
TEXTS: Final = ("", "a", "ab", "abc", "a%", "b", "b_", "é", "\U0010ffff", "\ud7ff")
COLUMNS: Final = "id int NOT NULL, a int, b bigint, c smallint NOT NULL, n numeric, x varchar(9), f bool"
SET_OPERATORS: Final = ("UNION", "UNION ALL", "EXCEPT", "INTERSECT ALL")
STATEMENTS: Final = 60


class PlanQueries:
    """Generates SQL statements that exercise the query planner. All FROM items have the same columns."""

    def __init__(self, rng: Random) -> None:
        self.rng = rng
        self.count = 0

    def value(self, column: str) -> Node:
        rng = self.rng
        if rng.random() < 0.04:
            return Constant("", {"x": "text", "f": "bool"}.get(column, "int"))
        if column in "xf":
            return Constant("", "", value=rng.choice(TEXTS if column == "x" else ("t", "f")))
        return Constant("", "int", value=str(rng.randint(0, 20 if column == "id" else 5)))

    def column(self, aliases: list[str]) -> str:
        return f"{self.rng.choice(aliases)}.{self.rng.choice(NUMBERS)}"

    def restriction(self, aliases: list[str]) -> Node:
        rng, alias = self.rng, self.rng.choice(aliases)
        name, other = rng.choice((*NUMBERS, "a", "b", "x")), rng.choice(NUMBERS)
        column, op = f"{alias}.{name}", rng.choice(("<", "<=", ">", ">="))
        values = listed(self.value(name) for _ in range(rng.randint(1, 4)))
        pattern = Constant("", "", value=rng.choice(TEXTS) + rng.choice(("%", "%", "_", "", "%b", "\\%%")))
        one, two = self.value(name), self.value(other)
        pairs = listed(sql("({}, {})", self.value(name), self.value(other)) for _ in range(3))
        forms = [
            *[sql(f"{column} = {{}}", one)] * 4,
            sql(f"{column} {op} {{}}", one),
            sql(f"{column} BETWEEN {{}} AND {{}}", one, self.value(name)),
            sql(f"{column} IN ({{}})", values),
            sql(f"{column} = ANY (ARRAY[{{}}]::{'text' if name == 'x' else 'int'}[])", values),
            sql(f"{column} IS {rng.choice(('', 'NOT '))}NULL"),
            sql(f"({column}, {alias}.{other}) {op} ({{}}, {{}})", one, two),
            sql(f"({column}, {alias}.{other}) IN ({{}})", pairs),
            sql(
                f"({column} {op} {{}} OR ({column} = {{}} AND {alias}.{other} > {{}}))",
                one,
                self.value(name),
                two,
            ),
            sql(f"{alias}.x LIKE {{}}", pattern),
            sql(f"{rng.choice(('', 'NOT '))}{alias}.f"),
            sql(f"coalesce({alias}.a, 1) = {{}}", self.value("a")),
        ]
        return replace(rng.choice(forms), kind="bool")

    def link(self, left: list[str], right: list[str]) -> Node:
        rng = self.rng
        if rng.random() < 0.1:
            return Node("bool", f"{rng.choice(left)}.x = {rng.choice(right)}.x")
        return Node("bool", f"{self.column(left)} {rng.choice('======<')} {self.column(right)}")

    def condition(self, aliases: list[str], depth: int) -> Node:
        draw = self.rng.random()
        if draw < 0.15:
            common = self.condition(aliases, 0) if self.rng.random() < 0.3 else NOTHING
            terms = ([self.restriction(aliases) for _ in range(self.rng.randint(1, 2))] for _ in range(2))
            return Node("bool", "({})", (listed((listed([*t, common], " AND ") for t in terms), " OR "),))
        if draw < 0.2 and depth:
            return Node("bool", "({} OR {})", (self.restriction(aliases), self.subquery(aliases, depth)))
        if draw < 0.5 and depth:
            return self.subquery(aliases, depth)
        return self.link(aliases, aliases) if draw > 0.95 else self.restriction(aliases)

    def subquery(self, outer: list[str], depth: int) -> Node:
        rng = self.rng
        rows, inner = self.rows(depth - 1, outer if rng.random() < 0.75 else [])
        negation = rng.choice(("", "", "NOT "))
        forms = [
            f"{negation}EXISTS (SELECT 1 {{}}{rng.choice(('', ' LIMIT 1'))})",
            f"{self.column(outer)} {negation}IN (SELECT {self.column(inner)} {{}})",
            f"({self.column(outer)}, {self.column(outer)}) IN (SELECT {self.column(inner)}, {self.column(inner)} {{}})",
            f"{self.column(outer)} {rng.choice('=<>')} (SELECT {self.aggregate(inner)} {{}})",
        ]
        return Node("bool", rng.choice(forms), (rows,))

    def aggregate(self, aliases: list[str]) -> str:
        name = self.rng.choice(("count", "min", "max", "sum"))
        return f"{name}({self.column(aliases)}){self.rng.choice(('', '', ' + 1'))}"

    def order(self, aliases: list[str], *unique: str) -> str:
        rng = self.rng
        keys = [f"{rng.choice(aliases)}.{rng.choice((*NUMBERS, 'x'))}" for _ in range(rng.randint(0, 2))]
        usual = rng.choice(("", " DESC"))
        return ", ".join(k + rng.choice((*[usual] * 6, " DESC", " NULLS FIRST")) for k in (*keys, *unique))

    def relation(self, depth: int, lateral: list[str]) -> tuple[Node, str]:
        rng = self.rng
        self.count += 1
        alias = f"q{self.count}"
        if not depth or rng.random() < 0.6:
            return sql(f"{rng.choice(TABLES)} {alias}"), alias
        outer = lateral if rng.random() < 0.5 else []
        rows, inner = self.rows(depth - 1, outer)
        z = rng.choice(inner)
        whole = [f"{z}.{name}" for name in (*NUMBERS, "x", "f")]
        totals = f"count(*) AS b, max({z}.c) AS c, sum({z}.n) AS n, min({z}.x) AS x, bool_or({z}.f) AS f"
        others = f"{z}.c, {z}.n, {z}.x, {z}.f"
        forms = [
            f"SELECT {z}.* {{}}",
            f"SELECT {z}.id, coalesce({self.column(inner)}, 2) AS a, 3 AS b, {others} {{}}",
            f"SELECT DISTINCT {z}.* {{}}",
            f"SELECT {z}.a AS id, {z}.a, {totals} {{}} GROUP BY {z}.a",
            f"SELECT min({z}.id) AS id, max({z}.a) AS a, {totals} {{}}",
            f"SELECT {z}.id, {z}.a, rank() OVER (PARTITION BY {z}.a ORDER BY {z}.b) AS b, {others} {{}}",
            f"SELECT {z}.* {{}} ORDER BY {self.order([z], *whole)} LIMIT {rng.randint(1, 4)}",
            f"SELECT DISTINCT ON ({z}.a) {z}.* {{}} ORDER BY {z}.a, {', '.join(whole)}",
            f"SELECT {z}.* {{}} {rng.choice(SET_OPERATORS)} TABLE {rng.choice(TABLES)}",
        ]
        return sql(f"{'LATERAL ' * bool(outer)}({rng.choice(forms)}) {alias}", rows), alias

    def rows(self, depth: int, outer: list[str], most: int = 2) -> tuple[Node, list[str]]:
        """Return random FROM and WHERE clauses, and the aliases of the relations in the FROM clause."""
        rng = self.rng
        joined, alias = self.relation(depth, [])
        aliases = [alias]
        for _ in range(rng.choice((0, *range(most)))):
            kind = rng.choice(("", "", "", "LEFT", "LEFT", "RIGHT", "FULL"))
            right, alias = self.relation(depth, aliases if kind in ("", "LEFT") else [])
            on = [sql(f"{self.column(aliases)} = {self.column([alias])}")]
            aliases.append(alias)
            if rng.random() < 0.3:
                on.append(
                    clause("{}", rng.choice((self.link(aliases[:-1], [alias]), self.condition(aliases, 0))))
                )
            joined = sql(f"{{}} {kind} JOIN {{}} ON {{}}", joined, right, listed(on, " AND "))
        where = [
            clause("{}", self.link(aliases, outer)) for _ in range(rng.choice((1, 1, 2)) if outer else 0)
        ]
        where += [clause("{}", self.condition(aliases, depth)) for _ in range(rng.choice((0, 1, 1, 2)))]
        return sql("FROM {} WHERE {}", joined, listed([*where, sql("true")], " AND ")), aliases

    def scalar(self, outer: list[str]) -> Node:
        table, rng = self.rng.choice(TABLES), self.rng
        if rng.random() < 0.5:
            rows, inner = self.rows(0, outer)
            return clause(f"(SELECT {self.aggregate(inner)} {{}})", rows)
        key, name = self.column(outer), rng.choice(NUMBERS)
        if rng.random() < 0.3:
            return clause(f"(SELECT z.b FROM {table} z WHERE z.id = {key})")
        return clause(
            f"(SELECT z.id FROM {table} z WHERE z.{name} = {key} ORDER BY {self.order(['z'], 'z.id')} LIMIT 1)"
        )

    def query(self) -> Statement:
        rng, draw = self.rng, self.rng.random()
        rows, aliases = self.rows(rng.choice((0, 1, 1, 2)), [], rng.choice((1, 2, 3, 5)))
        if draw < 0.1:
            calls = ", ".join(
                f"{rng.choice(('min', 'max'))}({self.column(aliases)})" for _ in range(rng.randint(1, 2))
            )
            return Statement(sql(f"SELECT {calls} {{}}", rows), reads_only=True)
        shown = list(dict.fromkeys(self.column(aliases) for _ in range(rng.randint(1, 3))))
        limit = rng.choice(("", " LIMIT 1", " LIMIT 5", " LIMIT 3 OFFSET 2"))
        if draw < 0.25:
            keys = ", ".join(shown)
            order = ", ".join(key + rng.choice(("", " DESC")) for key in rng.sample(shown, len(shown)))
            text = f"SELECT {keys}, {self.aggregate(aliases)} {{}} GROUP BY {keys} ORDER BY {order}{limit}"
            return Statement(sql(text, rows), reads_only=True, ordered=True)
        targets = [
            *map(sql, shown),
            *([self.scalar([shown[0].partition(".")[0]])] if rng.random() < 0.3 else []),
        ]
        if draw < 0.55:
            return Statement(sql("SELECT {} {}", listed(targets), rows), reads_only=True)
        ties = (
            [f"{shown[0].partition('.')[0]}.{name}" for name in NUMBERS] if len(targets) > len(shown) else []
        )
        text = f"SELECT {{}} {{}} ORDER BY {self.order(aliases, *shown, *ties)}{limit}"
        return Statement(sql(text, listed(targets), rows), reads_only=True, ordered=True)

    def change(self) -> Statement:
        rng, table = self.rng, self.rng.choice(TABLES)
        where = self.condition([table], 1)
        if rng.random() < 0.15:
            return Statement(sql(f"DELETE FROM {table} WHERE c = 1 AND {{}} RETURNING id", where))
        start = f"UPDATE {table} SET a = ({table}.a + 1) % 6, f = NOT {table}.f"
        if rng.random() < 0.5:
            return Statement(sql(f"{start} WHERE {{}} RETURNING *", where))
        other, alias = self.relation(1, [])
        return Statement(
            sql(
                f"{start} FROM {{}} WHERE {{}} AND {{}} RETURNING {table}.*",
                other,
                self.link([table], [alias]),
                where,
            )
        )

    def table(self, name: str) -> list[str]:
        rng = self.rng
        key = rng.choice(("id", "id", "c, id")) if name != "p" else "id"
        texts = [
            f"CREATE TABLE {name} ({COLUMNS}, PRIMARY KEY ({key})){' PARTITION BY RANGE (id)' * (name == 'p')}"
        ]
        if name == "p":
            texts += [
                f"CREATE TABLE p{at} PARTITION OF p FOR VALUES FROM ({at}) TO ({at + 10})"
                for at in (0, 10, 20)
            ]
        for _ in range(rng.randint(1, 4)):
            columns = rng.sample((*NUMBERS, "a", "x", "f", "coalesce(a, 1)"), rng.randint(1, 3))
            parts = ", ".join(column + rng.choice(("", "", " DESC")) for column in dict.fromkeys(columns))
            predicate = rng.choice(("", "", "", "", " WHERE f", " WHERE a IS NOT NULL"))
            texts.append(f"CREATE {'UNIQUE ' * ('id' in columns)}INDEX ON {name} ({parts}){predicate}")

        def cell(*values: object) -> str:
            return "NULL" if rng.random() < 0.15 else f"'{rng.choice(values)}'"

        few = range(6)
        rows = (
            f"({key}, {cell(*few)}, {cell(*few)}, {rng.randint(0, 3)}, {cell(*few)}, {cell(*TEXTS)}, {cell(*'tf')})"
            for key in rng.sample(range(30), rng.choice((1, 8, 20, 20)))
        )
        return [
            *texts,
            f"INSERT INTO {name} VALUES {', '.join(rows)}",
            *[f"ANALYZE {name}"] * (rng.random() < 0.6),
        ]


class PlanTrial(Trial):
    """Runs each query with the default plan, on the columnar engine, and with random planner settings."""

    def __init__(self, servers: Servers, seed: int, counts: Counter[str]) -> None:
        super().__init__(servers, seed, counts)
        self.queries = PlanQueries(self.rng)

    def _run(self) -> None:
        rng = self.rng
        for text in (text for name in TABLES for text in self.queries.table(name)):
            self._check(Statement(sql(text)))
        for at in range(STATEMENTS):
            if at == STATEMENTS // 2:
                self._check(Statement(sql(rng.choice(("BEGIN", "BEGIN ISOLATION LEVEL READ COMMITTED")))))
            if rng.random() < 0.15:
                self._check(self._steered(self.queries.change()))
                continue
            query = self.queries.query()
            self._check(query)
            self._check(on_columns(query))
            for _ in range(2):
                self._check(self._steered(query))
        self._check(Statement(sql("COMMIT")))
