"""The parents workload: clients lock a parent row, and then read and change only its children (rules Y1 to Y4).

Most parents never change, so no version shows that their locks have had another holder. The children are in other
ranges, and only a holder of the parent's exclusive lock adds one. Some transactions pause for long enough to span
elections, and some cancel a request for another parent (rule K14).

In some runs, a few parents are updated with each new child, and are held only FOR KEY SHARE. The lock that protects
their children is then neither written nor, in a parallel commit, validated (rules M4 and M8).

| Operation | What it does under the lock | What must hold |
|---|---|---|
| `generate` | It counts the children, and adds one. | No two get the same count. |
| `add` | It adds a child under snapshot isolation, where a count may be older than the lock. | The child exists. |
| `hold` | It counts the children twice. | The counts are equal. |
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from random import Random
from typing import Final

from txndb.checkers.history import History
from txndb.exceptions import TxndbError
from txndb.exceptions.sqlstate import SqlState
from txndb.workloads.api import READ_COMMITTED, REPEATABLE_READ, RefusedError, SqlClient, wander
from txndb.workloads.snapshots import use_postgres18

_PARENTS: Final = 24
_OPERATIONS_PER_PARENT: Final = 25
"""After so many operations, the next parent takes the place of one in use."""
_WAYS_TO_WRITE: Final = (
    ("UPDATE",),
    ("NO KEY UPDATE",),
    ("UPDATE SKIP LOCKED",),
    ("SHARE", "UPDATE SKIP LOCKED"),
    ("SHARE SKIP LOCKED", "UPDATE SKIP LOCKED"),
)
"""The lock before the count, and any upgrade after it. An upgrade would hide that the first lock was lost (Y3)."""
_WAYS_TO_HOLD: Final = ("SHARE", "SHARE SKIP LOCKED", "UPDATE")


class Parents:
    """The parents workload. Each key is a parent."""

    model = "unique-ids"

    def __init__(self, rng: Random) -> None:
        self.parents_in_use = rng.choice((2, 3, 6))
        self.pause_s = rng.choice((0.3, 1.0, 2.5))
        self.pause_share = rng.choice((0.05, 0.2))
        self.audit_share = rng.choice((0.0, 0.15))
        self.changing_share = rng.choice((0.0, 0.5))
        self.cancel_share = rng.choice((0.0, 0.2))
        self.cursor_share = rng.choice((0.0, 0.3))
        self._operations = 0

    async def set_up(self, client: SqlClient) -> None:
        await client.single("CREATE TABLE parents (id INT PRIMARY KEY, changes INT DEFAULT 0)")
        await client.single(
            "INSERT INTO parents SELECT generate_series(0, $1::int)", (_PARENTS,), writes=True
        )
        # A row in this table makes a commit prepare in the range of its parent's lock (Y4).
        await client.single("CREATE TABLE visits (parent INT)")
        await client.single("CREATE TABLE boundary (id INT PRIMARY KEY)")
        await client.single("CREATE TABLE children (parent INT)")
        await client.single("CREATE INDEX ON children (parent)")
        for table in ("parents", "boundary"):
            await client.single(f"ALTER TABLE {table} SPLIT AT VALUES (0)")
        await use_postgres18(client)

    async def operate(self, client: SqlClient) -> None:
        await wander(client, 0.1)
        rng = client.rng
        self._operations += 1
        parent = self._draw_parent(rng)
        begin = rng.choice((READ_COMMITTED, READ_COMMITTED, READ_COMMITTED, "BEGIN", REPEATABLE_READ))
        if rng.random() < self.audit_share:
            await _run(client, "hold", parent, "BEGIN", partial(self._audit, client, parent))
        elif rng.random() < 0.25:
            await _run(client, "hold", parent, begin, partial(self._hold, client, parent))
        else:
            kind = "add" if begin == REPEATABLE_READ else "generate"
            await _run(client, kind, parent, begin, partial(self._add_child, client, parent))

    def _draw_parent(self, rng: Random) -> int:
        return (self._operations // _OPERATIONS_PER_PARENT + rng.randrange(self.parents_in_use)) % _PARENTS

    def _changes(self, parent: int) -> bool:
        return parent % 4 < 4 * self.changing_share

    async def _add_child(self, client: SqlClient, parent: int) -> int | None:
        strength, *upgrades = ("UPDATE",) if self._changes(parent) else client.rng.choice(_WAYS_TO_WRITE)
        if not await self._take(client, parent, strength):
            return None
        count = await _count_children(client, parent)
        await self._maybe_pause(client)
        if upgrades and not await _lock(client, parent, *upgrades):
            return None
        if self._changes(parent):
            await client.statement("UPDATE parents SET changes = changes + 1 WHERE id = $1", (parent,))
        for table in client.rng.choice((("children",), ("children", "visits"))):
            await client.statement(f"INSERT INTO {table} (parent) VALUES ($1)", (parent,))
        return count

    async def _hold(self, client: SqlClient, parent: int) -> list[int] | None:
        strength = "KEY SHARE" if self._changes(parent) else client.rng.choice(_WAYS_TO_HOLD)
        if not await self._take(client, parent, strength):
            return None
        before = await _count_children(client, parent)
        await self._maybe_pause(client)
        return [before, await _count_children(client, parent)]

    async def _audit(self, client: SqlClient, parent: int) -> list[int]:
        """Lock the children instead of their parent, so that their range declines commits, which then restart."""
        before = await _count_children(client, parent)
        await asyncio.sleep(client.rng.uniform(0, 0.2))
        return [before, await _count_children(client, parent)]

    async def _take(self, client: SqlClient, parent: int, strength: str) -> bool:
        """Lock a parent, perhaps after another row of its range, and between locks that a savepoint undoes."""
        rng = client.rng
        await client.statement(f"SET LOCAL lock_timeout = {rng.choice((100, 500, 2000))}")
        if rng.random() < 0.5:
            await _lock(client, _PARENTS, "SHARE")
        await self._maybe_lock_and_undo(client)
        lock = _fetch if self.cursor_share and rng.random() < self.cursor_share else _lock
        if not await lock(client, parent, strength):
            return False
        await self._maybe_lock_and_undo(client)
        return True

    async def _maybe_lock_and_undo(self, client: SqlClient) -> None:
        if client.rng.random() < 0.2:
            await client.statement("SAVEPOINT draft")
            await _lock(client, self._draw_parent(client.rng), "UPDATE SKIP LOCKED")
            await self._maybe_pause(client)
            await client.statement("ROLLBACK TO SAVEPOINT draft")
        if self.cancel_share and client.rng.random() < self.cancel_share:
            await self._cancel_a_request(client)

    async def _cancel_a_request(self, client: SqlClient) -> None:
        """Ask for the locks of some parents under a short timeout, and give them up again."""
        await client.statement("SAVEPOINT hurried")
        try:
            await client.statement(f"SET LOCAL statement_timeout = {client.rng.choice((1, 5, 50))}")
            first = self._draw_parent(client.rng)
            await client.statement("SELECT FROM parents WHERE id BETWEEN $1 AND $1 + 2 FOR UPDATE", (first,))
        except TxndbError as error:
            if error.code != SqlState.QUERY_CANCELED:
                raise
        await client.statement("ROLLBACK TO SAVEPOINT hurried")

    async def _maybe_pause(self, client: SqlClient) -> None:
        if client.rng.random() < self.pause_share:
            await asyncio.sleep(client.rng.uniform(0, self.pause_s))

    async def read_all(self, client: SqlClient) -> None:
        """Count all children under their parents' locks. This blocks if a lock was leaked."""

        async def count() -> list[list[int]]:
            await client.statement("SELECT id FROM parents FOR UPDATE")
            result = await client.statement("SELECT parent, count(*) FROM children GROUP BY parent")
            return [list(row) for row in result.rows]

        await client.operation("read", None, None, lambda: client.transaction(count, READ_COMMITTED))

    def split_statement(self, rng: Random) -> str:
        return f"ALTER TABLE parents SPLIT AT VALUES ({self._draw_parent(rng)})"

    def check(self, history: History, *, real_time: bool = True) -> list[str]:
        return [*_overlapping_holders(history), *_miscounts(history)]


async def _run(
    client: SqlClient, kind: str, parent: int, begin: str, body: Callable[[], Awaitable[object]]
) -> None:
    async def perform() -> object:
        try:
            result = await client.transaction(body, begin)
        except TxndbError as error:
            if error.code not in (SqlState.LOCK_NOT_AVAILABLE, SqlState.DEADLOCK_DETECTED):
                raise
            await client.leave()
            raise RefusedError(error.message) from None
        if result is None:
            raise RefusedError("the parent was skipped, because it is locked")
        return result

    await client.operation(kind, parent, None, perform)


async def _lock(client: SqlClient, parent: int, strength: str) -> bool:
    return bool(
        (await client.statement(f"SELECT id FROM parents WHERE id = $1 FOR {strength}", (parent,))).rows
    )


async def _fetch(client: SqlClient, parent: int, strength: str) -> bool:
    """Lock a parent by fetching it from a cursor, which has another row too."""
    query = f"SELECT id FROM parents WHERE id BETWEEN $1 AND $1 + 1 ORDER BY id FOR {strength}"
    await client.statement(f"DECLARE taken CURSOR FOR {query}", (parent,))
    rows = (await client.statement("FETCH taken")).rows
    await client.statement("CLOSE taken")
    return [tuple(row) for row in rows] == [(parent,)]


async def _count_children(client: SqlClient, parent: int) -> int:
    return int(
        (await client.statement("SELECT count(*) FROM children WHERE parent = $1", (parent,))).rows[0][0]
    )


def _overlapping_holders(history: History) -> Iterator[str]:
    finders: dict[tuple[int, int], int] = {}
    for op in history.ops:
        if (op.type, op.f) == ("ok", "hold") and op.value[0] != op.value[1]:
            yield f"parents: operation {op.index} counted {op.value} children of {op.key} under one lock"
        if (op.type, op.f) == ("ok", "generate"):
            first = finders.setdefault((op.key, op.value), op.index)
            if first != op.index:
                yield f"parents: operations {first} and {op.index} both added child {op.value + 1} of {op.key}"


def _miscounts(history: History) -> Iterator[str]:
    added = Counter((op.key, op.type) for op in history.ops if op.f in ("generate", "add"))
    for counts in (dict(op.value) for op in history.ops if (op.type, op.f) == ("ok", "read")):
        for parent in range(_PARENTS):
            stored = counts.get(parent, 0)
            known = added[parent, "ok"]
            if not known <= stored <= known + added[parent, "info"]:
                yield f"parents: {parent} has {stored} children after {known} acknowledged additions"
