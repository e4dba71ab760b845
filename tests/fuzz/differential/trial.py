"""One fuzzer run: fills new tables, then alternates queries, DML and DDL, stopping if txndb and PostgreSQL differ."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, replace
from random import Random
from typing import Final

from tests.fuzz.differential.ddl import Ddl
from tests.fuzz.differential.queries import Queries
from tests.fuzz.differential.schema import Table, read_tables
from tests.fuzz.differential.servers import EXCLUDED, INSPECTION, SAME, Servers, Verdict
from tests.fuzz.differential.shrink import TRIES_MAX, Script, shrink
from tests.fuzz.differential.tree import Node, Statement, sql
from tests.fuzz.differential.values import COMMON, FAMILIES, TIME_ZONES, USER_TYPES
from txndb.sql.optimizer.rules import OPTIONAL_RULES

ROUNDS: Final = 3
QUERIES: Final = 10
CHANGES: Final = 8
INSERTS: Final = 9
METHODS: Final = (
    *("seqscan", "indexscan", "indexonlyscan", "bitmapscan", "partition_pruning"),
    *("hashjoin", "mergejoin", "nestloop", "hashagg", "sort", "incremental_sort"),
)
EMPTY: Final = "without rows"


@dataclass
class Difference(Exception):
    """Raised with a SQL script whose last statement gets different replies from txndb and PostgreSQL."""

    script: Script
    verdict: Verdict

    def __str__(self) -> str:
        replies = (
            f"-- PostgreSQL: {self.verdict.expected}"[:600],
            f"-- txndb:      {self.verdict.actual}"[:600],
        )
        return "\n".join([self.verdict.kind, *map(str, self.script), *replies])

    def shrunk(self, servers: Servers, tries: int = TRIES_MAX) -> Difference:
        """Return a `Difference` with a minimized script on which txndb and PostgreSQL disagree in the same way."""
        verdict = self.verdict
        loaded: Script | None = None

        def fails(script: Script) -> bool:
            nonlocal verdict, loaded
            *earlier, last = script
            if earlier != loaded:
                loaded = None
                servers.reset()
                # ROLLBACK TO aborts the transaction if shrinking has removed its SAVEPOINT.
                if any(servers.run(statement).differs or servers.txndb.is_aborted for statement in earlier):
                    return False
            candidate = servers.run(last)
            loaded = earlier if last.reads_only and candidate.actual.error[:2] not in ("08", "XX") else None
            if candidate.kind == self.verdict.kind:
                verdict = candidate
            return candidate.kind == self.verdict.kind

        # Earlier queries can matter only through the plan cache.
        short = [*(statement for statement in self.script[:-1] if not statement.reads_only), self.script[-1]]
        script = shrink(short if fails(short) else self.script, fails, tries)
        return Difference(script, verdict)


def on_columns(query: Statement) -> Statement:
    """Return the query with a setting that makes it use the columnar engine wherever possible."""
    return replace(query, steering=(("txndb.columnar", "on"),))


class Trial:
    """Generates the statements for one random seed, and runs them on txndb and PostgreSQL.

    `counts` tallies the comparison results, and the reasons why statements were not compared.
    """

    def __init__(self, servers: Servers, seed: int, counts: Counter[str]) -> None:
        self.servers = servers
        self.rng = Random(seed)
        self._steering = Random(-seed)
        self.counts = counts
        self.writer = Ddl(self.rng, [*self.rng.sample(COMMON, 2), *self.rng.sample(sorted(FAMILIES), 2)])
        self.script: list[Statement] = []
        self.later_differences: list[Difference] = []
        """The differences after the first, if the trial can go on after one. They lack the seed's set-up."""

    def run(self) -> Difference | None:
        """Run the seed's statements, and return the first difference between txndb and PostgreSQL, if any."""
        self.servers.reset()
        try:
            self._run()
            self._inspect()
        except Difference as difference:
            return difference
        return None

    def _run(self) -> None:
        self._set_up()
        for _ in range(ROUNDS):
            for _ in range(QUERIES):
                self._query()
            self._changes()

    def _steered(self, statement: Statement) -> Statement:
        """Return a copy of the statement with random settings that push txndb's planner toward a different plan.

        The settings falsify the table statistics, and disable some rewrite rules and some scan, join and sort methods.
        """
        rng = self._steering
        share = rng.choice((0, 0, 0.2, 0.5, 1))
        settings = [
            ("txndb.false_statistics", str(rng.randrange(1000))),
            ("txndb.disabled_rules", ",".join(rule for rule in OPTIONAL_RULES if rng.random() < share)),
            *((f"enable_{method}", "off") for method in METHODS if rng.random() < share % 1),
            *[("join_collapse_limit", "1")] * (rng.random() < share / 2),
            *[("plan_cache_mode", "force_generic_plan")] * (rng.random() < 0.2),
        ]
        return replace(statement, steering=tuple(settings), bind=rng.random() < 0.3)

    def _check(self, statement: Statement) -> bool:
        """Run a statement on txndb and PostgreSQL, and return whether it succeeded. Raise if their replies differ."""
        verdict = self.servers.run(statement)
        if verdict.differs:
            raise Difference([*self.script, statement], verdict)
        self._count(statement, verdict)
        self.script.append(statement)
        return verdict.kind == SAME

    def _count(self, statement: Statement, verdict: Verdict) -> None:
        self.counts[verdict.kind] += 1
        if verdict.kind == EXCLUDED:
            construct = re.sub(r" (of|from) .*", " …", verdict.actual.message)
            self.counts[f"{EXCLUDED}: {verdict.reason}{construct and ': '}{construct}"] += 1
        elif verdict.kind == SAME and statement.reads_only and not verdict.expected.rows:
            self.counts[EMPTY] += 1

    def _inspect(self) -> None:
        self._check(INSPECTION)

    def _read_tables(self) -> None:
        self.writer.tables = read_tables(self.servers.postgres.query, self.writer.indexed)

    def _define(self, *nodes: Node) -> None:
        """Run DDL statements, and reload the table definitions if any statement succeeded."""
        if any([self._check(Statement(node, defines=True)) for node in nodes]):
            self._read_tables()

    def _targets(self) -> list[Table]:
        return [table for table in self.writer.tables if table.kind in "rp" and table.writable]

    def _set_up(self) -> None:
        for text in (f"SET timezone = '{self.rng.choice(TIME_ZONES)}'", *USER_TYPES.values()):
            self._check(Statement(sql(text)))
        self._check(Statement(self.writer.create_sequence()))
        for _ in range(self.rng.randint(2, 3)):
            self._add_table()

    def _add_table(self) -> None:
        """Create and fill a table. Some indexes are created before the rows are inserted, and some afterwards."""
        known = {table.name for table in self.writer.tables}
        while not (new := [t for t in self.writer.tables if t.name not in known and not t.is_partition]):
            self._define(*self.writer.create_table())
        indexes_at = [self.rng.choice((0, INSERTS - 1, None)) for _ in range(2)]
        for i in range(INSERTS):
            self._define(*(self.writer.create_index(new[0]) for at in indexes_at if at == i))
            self._check(replace(self.writer.insert(new[0]), bind=self.rng.random() < 0.5))

    def _query(self) -> None:
        """Generate a random query, and compare its results on both servers in several variants.

        It runs with literals, with bind parameters, with random planner settings and on the columnar engine. Sometimes
        it runs once more with other constants, to exercise the plan cache.
        """
        shape = self.rng.randrange(2**32)
        query = Queries(self.writer.tables, Random(shape), self.rng).query()
        self._check(query)
        self._check(replace(query, bind=True))
        self._check(self._steered(query))
        self._check(on_columns(query))
        if self.rng.random() < 0.3:
            again = Queries(self.writer.tables, Random(shape), self.rng).query()
            self._check(replace(again, bind=self.rng.random() < 0.5))

    def _changes(self) -> None:
        """Run random DML and DDL, in a transaction block or in autocommit, and then compare all tables."""
        block = self.rng.random() < 0.4
        if block:
            self._check(Statement(sql(self.rng.choice(("BEGIN", "BEGIN ISOLATION LEVEL READ COMMITTED")))))
        for _ in range(CHANGES):
            undo = block and self.rng.random() < 0.15
            if undo:
                self._check(Statement(sql("SAVEPOINT s")))
            self._change()
            if self.rng.random() < 0.4:
                self._change_key()
            if self.rng.random() < 0.2:
                self._check(Statement(self.writer.use_sequence()))
            if block and self.rng.random() < 0.2:
                self._query()
            if undo:
                self._roll_back_or_commit("ROLLBACK TO s")
        if block:
            self._roll_back_or_commit(self.rng.choice(("COMMIT", "COMMIT", "ROLLBACK")))
        self._compare(self.writer.tables)

    def _roll_back_or_commit(self, text: str) -> None:
        self._check(Statement(sql(text)))
        self._read_tables()

    def _change(self) -> None:
        table = self.rng.choice(self._targets())
        if self.rng.random() < 0.3:
            self._define(self.writer.ddl(table))
            if not self._targets():
                self._add_table()
        elif self._check(replace(self._steered(self.writer.dml(table)), bind=self.rng.random() < 0.5)):
            self._compare([table])

    def _change_key(self) -> None:
        keys = [(table, key) for table in self._targets() for key in table.keys if key.is_referenced]
        if keys:
            self._check(replace(self.writer.change_key(*self.rng.choice(keys)), bind=self.rng.random() < 0.5))

    def _compare(self, tables: Sequence[Table]) -> None:
        for table in tables:
            self._check(Statement(sql(f"SELECT * FROM {table.name}"), reads_only=True))
