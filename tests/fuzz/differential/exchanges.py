"""A mode of the differential fuzzer that forces each kind of exchange on distributed queries (rules U2 to U4).

The tables are split into ranges, or are in a group. Their keys are skewed, NULL or negative and of several integer
types, and some tables are empty. A forced exchange divides each stage into several tasks, so one node suffices.
"""

from __future__ import annotations

import re
from collections import Counter
from dataclasses import replace
from typing import Final

from tests.fuzz.differential.plans import COLUMNS, TABLES, TEXTS, PlanQueries
from tests.fuzz.differential.servers import Reply, Servers, Verdict
from tests.fuzz.differential.tree import TXNDB, Statement, sql
from tests.fuzz.differential.trial import Difference, Trial

QUERIES: Final = 5
_BROKEN_SQL: Final = re.compile(
    r"Columnar Not Used: .*(Binder|Parser|Catalog|NotImplemented|task|constant expr).*"
)
_EXCHANGE: Final = re.compile(r"Stage \d+: (\w+)")


class ExchangeQueries(PlanQueries):
    """Adds the queries whose operators have rules of their own for exchanges."""

    def definition(self, name: str) -> list[Statement]:
        rng = self.rng
        key = rng.choice(("id", "id", "c, id")) if name != "p" else "id"
        partitioned = " PARTITION BY RANGE (id)" * (name == "p")
        statements = [Statement(sql(f"CREATE TABLE {name} ({COLUMNS}, PRIMARY KEY ({key})){partitioned}"))]
        if name == "p":
            statements += [
                Statement(sql(f"CREATE TABLE p{at} PARTITION OF p FOR VALUES FROM ({at}) TO ({at + 10})"))
                for at in (0, 10, 20)
            ]
        elif rng.random() < 0.5:
            statements.append(Statement(sql(f"ALTER TABLE {name} SET TABLESPACE exchanged"), only_on=TXNDB))
        else:
            statements += [
                Statement(sql(f"ALTER TABLE {name} SPLIT AT VALUES ({bound})"), only_on=TXNDB)
                for bound in (("5", "15") if key == "id" else ("1", "2, 15"))
            ]
        numbers = rng.choice(((-5, *range(6)), (-5, -5, -5, -5, 1, 2), range(30)))

        def cell(*values: object) -> str:
            return "NULL" if rng.random() < 0.15 else f"'{rng.choice(values)}'"

        rows = [
            f"({row}, {cell(*numbers)}, {cell(*numbers)}, {rng.choice((-5, 0, 1, 2, 3))}, "
            f"{cell(*numbers)}, {cell(*TEXTS)}, {cell(*'tf')})"
            for row in rng.sample(range(30), rng.choice((0, 1, 12, 20, 20, 20, 30, 30)))
        ]
        if rows:
            statements.append(Statement(sql(f"INSERT INTO {name} VALUES {', '.join(rows)}")))
        return statements

    def query(self) -> Statement:
        rng = self.rng
        if rng.random() < 0.6:
            return super().query()
        rows, aliases = self.rows(rng.choice((0, 0, 1)), [], rng.choice((1, 2, 3)))
        key, first, second = (self.column(aliases) for _ in range(3))
        distinct = f"{rng.choice(('count', 'sum'))}(DISTINCT {first})"
        others = rng.choice(("max(1)", "count(*)", f"min({second})", f"count(DISTINCT {second})"))
        shared = f"WITH w AS MATERIALIZED (SELECT {key} AS k, count(*) AS m {{}} GROUP BY 1)"
        forms = [
            f"SELECT {distinct}, {others} {{}}",
            f"SELECT {key}, {distinct}, {others} {{}} GROUP BY 1",
            f"SELECT {key}, {first}, count(*), sum({second}) {{}} GROUP BY 1, 2",
            f"SELECT {key}, {first} {{}} ORDER BY 1 FETCH FIRST {rng.randint(1, 4)} ROWS WITH TIES",
            f"SELECT {key}, count(*) OVER (PARTITION BY {first}) {{}}",
            f"{shared} SELECT w.k, v.k, w.m FROM w {rng.choice(('', 'LEFT', 'FULL'))} JOIN w v ON v.k = w.m",
            f"{shared} SELECT k FROM w WHERE m = (SELECT max(m) FROM w)",
            f"SELECT m, count(*) FROM (SELECT count(*) AS m {{}} GROUP BY {key}) counted GROUP BY m",
        ]
        return Statement(sql(rng.choice(forms), rows), reads_only=True)


class ExchangeTrial(Trial):
    """Runs each query with broadcasts and with shuffles. Random statistics vary the order and the sides of joins."""

    def __init__(self, servers: Servers, seed: int, counts: Counter[str]) -> None:
        super().__init__(servers, seed, counts)
        self.queries = ExchangeQueries(self.rng)

    def _run(self) -> None:
        group = self.servers.txndb.send("CREATE TABLESPACE exchanged WITH (bucket_count = 3)")
        assert group.error in ("", "42710"), group
        for name in TABLES:
            for statement in self.queries.definition(name):
                self._check(statement)
        for _ in range(QUERIES):
            query = self.queries.query()
            variants = [
                replace(query, steering=self._settings(distribution), bind=self.rng.random() < 0.3)
                for distribution in ("broadcast", "shuffle")
            ]
            for variant in variants:
                self._check(variant)
            if self.rng.random() < 0.3:
                self._check_stages(replace(self.rng.choice(variants), bind=False))

    def _settings(self, distribution: str) -> tuple[tuple[str, str], ...]:
        statistics = self.rng.choice((0, self.rng.randrange(1000), self.rng.randrange(1000)))
        return (
            ("txndb.columnar", "on"),
            ("txndb.distribution", distribution),
            ("txndb.false_statistics", str(statistics)),
        )

    def _check_stages(self, query: Statement) -> None:
        """Count a query's exchanges. A stage with invalid SQL would otherwise pass, because the query runs on rows."""
        with self.servers.txndb.steered(query.steering):
            reply = self.servers.txndb.send(f"EXPLAIN ANALYZE {query.written()[0]}")
        plan = "\n".join(line or "" for (line,) in reply.rows)
        if broken := _BROKEN_SQL.search(plan):
            raise Difference([*self.script, query], Verdict(broken[0], Reply(), reply))
        self.counts.update(f"explained stages that {exchange}" for exchange in _EXCHANGE.findall(plan))
        self.counts["explained queries on rows"] += "Columnar Nodes" not in plan
