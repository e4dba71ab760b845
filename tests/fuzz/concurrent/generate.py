"""Generates a random script of interleaved SQL sessions from a seed.

There are few rows, and each seed uses only a few kinds of statements, so that the sessions often conflict. Some
statements pause on an advisory lock after they have taken their snapshot.

All sessions of a seed use the same isolation level, except that one may use another level beside sessions under
snapshot isolation. Serializable seeds also draw `txndb.reader_yield_after`, and fail if a transaction that only reads
is aborted. Every fifth seed comes from `late_reads.py`. With `--colocated`, odd seeds make one table a reference table.
"""

from __future__ import annotations

import itertools
import re
from dataclasses import replace
from random import Random
from typing import Final

from tests.fuzz.concurrent import statements
from tests.fuzz.concurrent.late_reads import generate_late_reads
from tests.fuzz.concurrent.script import (
    CLIENTS,
    CONTROL,
    READ_COMMITTED,
    REPEATABLE_READ,
    SERIALIZABLE,
    Script,
    Step,
)
from txndb.sim.options import MEMORY_SHARES_BYTES, YIELD_DELAYS_MS

_ACTIONS: Final = ("", "ON DELETE CASCADE ON UPDATE CASCADE", "ON DELETE SET NULL")
_FINAL_QUERIES: Final = (
    "SELECT k, u, v FROM items",
    "SELECT k, u FROM items WHERE u BETWEEN 0 AND 99999",
    "SELECT k, v FROM items WHERE v BETWEEN 0 AND 99999",
    "TABLE details",
    "TABLE children",
    "TABLE archive",
    "TABLE counter",
    "TABLE links",
)


def generate(seed: int) -> Script:
    share = Random(f"memory {seed}").choice(MEMORY_SHARES_BYTES)
    if seed % 5 == 0:
        return replace(generate_late_reads(Random(seed)), memory_share_bytes=share)
    generator = _Generator(Random(seed))
    script = replace(generator.script(), memory_share_bytes=share)
    if script.isolation == SERIALIZABLE:
        return generator.with_reader(script)
    rng = Random(f"snapshot isolation {seed}")
    return with_snapshot_isolation(script, rng) if rng.random() < 0.45 else script


def with_snapshot_isolation(script: Script, rng: Random) -> Script:
    """Run a script at REPEATABLE READ, apart from one client in half of the seeds."""
    client = rng.choice(CLIENTS[: len(script.nodes)])
    level = rng.choice((REPEATABLE_READ, REPEATABLE_READ, READ_COMMITTED, SERIALIZABLE))
    # A serializable reader that never yields sees what it would see at READ COMMITTED, so the replay can use that.
    return replace(script, isolation=REPEATABLE_READ, other_levels=((client, level),), reader_yield_ms=-1)


class _Generator:
    def __init__(self, rng: Random) -> None:
        self._rng = rng
        self._values = itertools.count(10)
        self._transactions = itertools.count(1)
        self._rows = rng.randint(2, 3)
        self._is_partitioned = rng.random() < 0.2
        self._unique_column = "k" if self._is_partitioned else "u"
        self._referenced = rng.choice(("k", self._unique_column, self._unique_column))
        self._action = rng.choice(_ACTIONS)
        self._pause_share = rng.choice((0, 0.3, 0.7))
        self._families = rng.sample(list(statements.FAMILIES), rng.choice((1, 1, 2, 3)))
        if self._families in (["queries"], ["row locks"]):
            self._families.append("writes to two tables")

    def script(self) -> Script:
        rng = self._rng
        clients = CLIENTS[: rng.randint(2, 3)]
        sessions = []
        if rng.random() < 0.35:
            self._families.append("writes")
            sessions.append(self._migration(clients[0]))
        for client in clients[len(sessions) :]:
            sessions.append([step for _ in range(rng.randint(2, 4)) for step in self._transaction(client)])
        tables = self._tables()
        violations = [
            f"SELECT {column} + 0 FROM items GROUP BY 1 HAVING count({column}) > 1"
            for column in sorted({"k", self._unique_column})
        ]
        if "references" in self._families and rng.random() < 0.8:
            tables.append(self._fill(statements.FOREIGN_KEY))
            violations.append(self._fill(statements.VIOLATIONS[statements.FOREIGN_KEY]))
        has_split = not self._is_partitioned and rng.random() < 0.4
        return Script(
            isolation=READ_COMMITTED if rng.random() < 0.7 else SERIALIZABLE,
            nodes=tuple(rng.randint(1, 3) for _ in clients),
            tables=tuple(tables),
            extras=tuple(self._extras()),
            splits=("ALTER TABLE items SPLIT AT VALUES (2)",) if has_split else (),
            violations=tuple(violations),
            final_queries=_FINAL_QUERIES,
            steps=tuple(self._interleave(sessions)),
        )

    def with_reader(self, script: Script) -> Script:
        """Choose a random delay after which readers yield their locks (rule K10), and add a long reader to the script.

        The reader is added only if a client is unused. It runs three queries, and sometimes a write.
        """
        rng = self._rng
        script = replace(script, reader_yield_ms=rng.choice(YIELD_DELAYS_MS))
        if len(script.nodes) == len(CLIENTS):
            return script
        client = CLIENTS[len(script.nodes)]
        number = next(self._transactions)
        templates = rng.choices(statements.FAMILIES["queries"], k=3)
        if rng.random() < 0.3:
            templates.append(rng.choice(statements.FAMILIES["writes"]))
        steps = list(script.steps)
        templates = ["BEGIN", *templates, "COMMIT"]
        positions = sorted(rng.sample(range(len(steps) + len(templates)), len(templates)))
        for position, template in zip(positions, templates, strict=True):
            where = self._fill(rng.choice(statements.CONDITIONS))
            steps.insert(position, Step(client, number, self._fill(template, where)))
        return replace(script, nodes=(*script.nodes, rng.randint(1, 3)), steps=tuple(steps))

    def _tables(self) -> list[str]:
        items = ["CREATE TABLE items (k int PRIMARY KEY, u int UNIQUE, v int)"]
        if self._is_partitioned:
            items = [
                "CREATE TABLE items (k int PRIMARY KEY, u int, v int) PARTITION BY LIST (k)",
                "CREATE TABLE some_items PARTITION OF items FOR VALUES IN (1, 3)",
                "CREATE TABLE other_items PARTITION OF items DEFAULT",
            ]
        return [
            *items,
            "CREATE TABLE details (k int PRIMARY KEY, body int)",
            "CREATE TABLE children (k int PRIMARY KEY, item int)",
            "CREATE TABLE archive (k int, v int)",
            "CREATE TABLE counter AS SELECT 0 AS n",
        ]

    def _extras(self) -> list[str]:
        keys = range(1, self._rows + 1)
        extras = [f"INSERT INTO items VALUES ({key}, {key}, {key})" for key in keys]
        extras.append("INSERT INTO details SELECT k, v FROM items")
        extras.append("INSERT INTO children SELECT 1, k FROM items WHERE k = 2")
        for columns in ("items (v)", "children (item)"):
            if self._rng.random() < 0.3:
                extras.append(f"CREATE INDEX ON {columns}")
        if self._rng.random() < 0.3:
            events, body = self._rng.choice(statements.TRIGGERS)
            extras.append(f"CREATE FUNCTION react() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN {body}; END'")
            extras.append(f"CREATE TRIGGER react {events} ON items FOR EACH ROW EXECUTE FUNCTION react()")
        return extras

    def _migration(self, client: str) -> list[Step]:
        number = next(self._transactions)
        templates = self._rng.choice(statements.MIGRATIONS)
        if len(templates) > 1 or self._rng.random() < 0.5:
            templates = ("BEGIN", *templates, "COMMIT")
        steps = []
        for template in templates:
            violations = self._fill(statements.VIOLATIONS.get(template, ""))
            steps.append(Step(client, number, self._fill(template), violations=violations))
        return steps

    def _transaction(self, client: str) -> list[Step]:
        rng = self._rng
        number = next(self._transactions)
        if rng.random() < 0.5:
            return self._statement(client, number)
        steps = [Step(client, number, "BEGIN")]
        for _ in range(rng.randint(1, 3)):
            statement = self._statement(client, number)
            if rng.random() < 0.1:
                statement.insert(0, Step(client, number, "SAVEPOINT s"))
                statement.append(Step(client, number, "ROLLBACK TO s"))
            steps += statement
        return [*steps, Step(client, number, "COMMIT" if rng.random() < 0.9 else "ROLLBACK")]

    def _statement(self, client: str, number: int) -> list[Step]:
        """Return the steps for one random statement.

        Usually that is a single step. Sometimes the WHERE clause is extended to wait for an advisory lock, which pauses
        the statement after it has taken its snapshot. A second step, on the control session, then releases that lock.
        """
        rng = self._rng
        template = rng.choice(statements.FAMILIES[rng.choice(self._families)])
        where = self._fill(rng.choice(statements.CONDITIONS))
        if "{where}" not in template or rng.random() >= self._pause_share:
            return [Step(client, number, self._fill(template, where))]
        lock = next(self._transactions)
        # The plan decides whether a condition on one table sees the rows that a join drops, so this one reads both.
        row = "num_nulls(k, body)" if template in statements.INNER_JOINS else "k"
        where += f" AND pg_advisory_xact_lock_shared({lock} + 0 * {row})::text = ''"
        return [
            Step(client, number, self._fill(template, where)),
            Step(CONTROL, lock, f"SELECT pg_advisory_unlock({lock})::int", resumes=lock),
        ]

    def _fill(self, template: str, where: str = "") -> str:
        rng = self._rng
        value = next(self._values)
        return template.format(
            where=where,
            value=value,
            key=rng.randint(1, self._rows),
            new_key=rng.choice((rng.randint(1, self._rows), self._rows + 1, value)),
            unique=rng.choice((1, 1, 2, 2, self._rows + 1, value, "NULL")),
            strength=rng.choice(statements.STRENGTHS),
            unique_column=self._unique_column,
            referenced=self._referenced,
            action=self._action,
        ).strip()

    def _interleave(self, sessions: list[list[Step]]) -> list[Step]:
        """Interleave the sessions' steps randomly.

        Steps that commit or that resume a paused statement are chosen less often, so that transactions overlap more.
        """
        steps = []
        while sessions := [session for session in sessions if session]:
            weights = [1 if session[0].resumes or session[0].sql == "COMMIT" else 5 for session in sessions]
            steps.append(self._rng.choices(sessions, weights)[0].pop(0))
        return steps


def colocated(script: Script, seed: int) -> Script:
    """Move txndb's tables into a group before the first step. In odd seeds, make one a reference table instead."""
    names = re.findall(r"CREATE TABLE (\w+)", " ".join(script.tables))
    eligible = [name for name in names if name != "items" or "some_items" not in names]
    reference = Random(seed).choice([name for name in eligible if "_" not in name]) if seed % 2 else ""
    moves = (
        f"ALTER TABLE {name} SET TABLESPACE {'txndb_reference' if name == reference else 'g'}"
        for name in eligible
    )
    return replace(script, splits=("CREATE TABLESPACE g WITH (bucket_count = 2)", *moves, *script.splits))
