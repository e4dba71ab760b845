"""The set and set-full workloads: once the insert of an element has been acknowledged, every later read must contain
it.

Elements are rows in several tables. *Set* inserts them and reads them all at the end, when none may be missing and none
may appear that was never added. *Set-full* also reads throughout the run. An element that was seen once, or whose
insert was acknowledged, may never be missing later. This detects stale reads, lost writes, and phantoms that a scan's
lock missed.

Reads use the primary key or a secondary index. An element is inserted by a single statement (with or without ON
CONFLICT DO NOTHING), by a transaction that also moves another row, or after a rollback to a savepoint has undone other
changes.

The workloads look for acknowledged writes that are lost in crashes and leader changes (C1, C3, L1, T4), for splits that
lose rows (R1, R3), and for index entries that differ from their rows.
"""

from __future__ import annotations

from random import Random
from typing import Any, Final

from txndb.checkers import sets
from txndb.checkers.history import History, Op
from txndb.workloads.api import SqlClient, meet, wander
from txndb.workloads.verdicts import findings

_TABLES: Final = 2
_ADDS_PER_KEY: Final = 120
_SCATTER: Final = 7919
"""A prime that scatters consecutive elements over the table: element e is placed at e · 7919 mod 10,007."""
_PLACES: Final = 10_007


class SetWorkload:
    """The set workload: clients add elements, and all are read once at the end. Each key is a separate set."""

    model = "set"
    reads = 0.0

    def __init__(self, rng: Random) -> None:
        self.splits = rng.randrange(4)
        self.many = rng.choice((0.0, 0.2))
        self._added = 0

    async def set_up(self, client: SqlClient) -> None:
        for i in range(_TABLES):
            await client.single(
                f"CREATE TABLE set{i} (place INT, e INT, s INT NOT NULL, PRIMARY KEY (place, e), UNIQUE (e))"
            )
            await client.single(f"CREATE INDEX set{i}_s ON set{i} (s)")
            for part in range(1, self.splits + 1):
                at = part * _PLACES // (self.splits + 1)
                await client.single(f"ALTER TABLE set{i} SPLIT AT VALUES ({at}, 0)")

    async def operate(self, client: SqlClient) -> None:
        await wander(client, 0.2)
        await meet(client, 0.2)
        if self._added and client.rng.random() < self.reads:
            await self._read(client, (self._added - 1) // _ADDS_PER_KEY, client.rng.randrange(3))
        else:
            await self._add(client)

    async def read_all(self, client: SqlClient) -> None:
        last = self._added // _ADDS_PER_KEY
        for key in range(last + 1):
            await self._read(client, key, 1)

    def split_statement(self, rng: Random) -> str:
        return f"ALTER TABLE set{rng.randrange(_TABLES)} SPLIT AT VALUES ({rng.randrange(_PLACES)}, 0)"

    def check(self, history: History, *, real_time: bool = True) -> list[str]:
        problems: list[str] = []
        for key, ops in by_key(history).items():
            problems += findings(sets.check_set(ops), f"of key {key}")
        return problems

    async def _add(self, client: SqlClient) -> None:
        rng = client.rng
        element = self._added
        self._added += 1
        key = element // _ADDS_PER_KEY
        style = rng.random()
        insert = f"INSERT INTO set{element % _TABLES} (place, e, s) VALUES ($1, $2, $3)"
        row = (element * _SCATTER % _PLACES, element, key)

        async def behind_savepoint() -> None:
            await client.statement("SAVEPOINT before")
            await client.statement(insert, (row[0], -1 - element, key))
            await client.statement(f"DELETE FROM set{element % _TABLES} WHERE s = $1", (key,))
            await client.statement("ROLLBACK TO SAVEPOINT before")
            await client.statement(insert, row)

        other = rng.randrange(element + 1)
        place = rng.randrange(_PLACES)

        async def counted() -> None:
            """Count the set, move another element to a new primary key (perhaps in another range), and insert."""
            await client.statement(f"SELECT count(*) FROM set{element % _TABLES} WHERE s = $1", (key,))
            await client.statement(
                f"UPDATE set{element % _TABLES} SET place = $2 WHERE e = $1", (other, place)
            )
            await client.statement(insert, row)

        async def perform() -> int:
            if style < 0.4:
                await client.single(insert, row, writes=True)
            elif style < 0.6:
                await client.single(f"{insert} ON CONFLICT DO NOTHING", row, writes=True)
            elif style < 0.8:
                await client.transaction(counted)
            else:
                await client.transaction(behind_savepoint)
            return element

        await client.operation("add", key, element, perform)

    async def _read(self, client: SqlClient, key: int, style: int) -> None:
        ways = (
            "SELECT e FROM {} WHERE s = $1",
            "SELECT e FROM {} WHERE place >= 0 AND s + 0 = $1",
            "SELECT e FROM {} WHERE s = $1 ORDER BY e DESC",
        )
        parts = [ways[style].format(f"set{i}") for i in range(_TABLES)]

        async def one_by_one() -> list[tuple[Any, ...]]:
            return [row for sql in parts for row in (await client.statement(sql, (key,))).rows]

        async def perform() -> list[int]:
            if style == 0:
                rows = (await client.single(" UNION ALL ".join(parts), (key,))).rows
            else:
                rows = await client.transaction(one_by_one, "BEGIN READ ONLY" if style == 1 else "BEGIN")
            return sorted(int(row[0]) for row in rows)

        await client.operation("read", key, None, perform)


class SetFull(SetWorkload):
    """The set-full workload, which also reads the sets throughout the run."""

    model = "set-full"
    reads = 0.3

    def check(self, history: History, *, real_time: bool = True) -> list[str]:
        problems: list[str] = []
        for key, ops in by_key(history).items():
            problems += findings((sets.check_set_full if real_time else sets.check_set)(ops), f"of key {key}")
        return problems


def final_reads(ops: list[Op], writes: str) -> list[Op]:
    """Drop the reads that were invoked before the last write ended. The remaining reads show the final state."""
    last = max((i for i, op in enumerate(ops) if op.f == writes), default=-1)
    early = {op.process for op in ops[: last + 1] if op.f != writes and op.type == "invoke"}
    kept = []
    for i, op in enumerate(ops):
        if op.f != writes and op.type == "invoke" and i > last:
            early.discard(op.process)
        if op.f == writes or (i > last and op.process not in early):
            kept.append(op)
    return kept


def by_key(history: History) -> dict[Any, list[Op]]:
    """Group a history's operations by key."""
    keys: dict[Any, list[Op]] = {}
    for op in history.ops:
        keys.setdefault(op.key, []).append(op)
    return keys
