"""Runs transactions given as lists of reads and writes, for the append, rw, multi-register and long-fork workloads.

As in Elle and Jepsen, each step is a *micro-operation* `[f, key, value]`, where f is "r" for a read, or "w" or "append"
for a write. A read's value is None at invocation, and the observed value on completion.

A transaction runs as a single statement, in a read-only block or in a read-write block. Some reads use FOR UPDATE. Some
writes are preceded by a dummy write that is rolled back to a savepoint, and no client may ever see such a value. The
reads before the first write may also run under a savepoint that is then rolled back. They must still be serializable,
because savepoints do not undo reads (K7).
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence
from random import Random
from typing import Any, Final, TypeVar

from txndb.checkers.history import History, Op
from txndb.exceptions import TxndbError
from txndb.exceptions.sqlstate import SqlState
from txndb.workloads.api import REPEATABLE_READ, QueryResult, RefusedError, SqlClient
from txndb.workloads.cells import Cells, Execute, Named

T = TypeVar("T")
Micro = list[Any]
"""A micro-operation: [f, key, value]."""
_UNDEFINED_TABLE: Final = SqlState.UNDEFINED_TABLE
_BEFORE_THE_DATABASE: Final = SqlState.INVALID_PARAMETER_VALUE
_STALL_S: Final = 1.5
"""How long a client stalls. It exceeds `deadlock_timeout`, after which an older transaction wounds the holder of a
lock (rule K9).
"""
PAST: Final = "BEGIN AS OF SYSTEM TIME '-{}ms'"


class ActiveKeys:
    """The few keys that are currently in use. Each is retired after a number of writes."""

    def __init__(self, live: int, writes_max: int) -> None:
        self._live = list(range(live))
        self._writes = [0] * live
        self._writes_max = writes_max
        self.used = live
        """The number of keys used so far, including retired ones."""

    def draw(self, rng: Random) -> int:
        """Return a random active key."""
        return rng.choice(self._live)

    def write(self, key: int) -> None:
        """Count a write to a key, and retire the key once it reaches its limit."""
        if key not in self._live:
            return
        slot = self._live.index(key)
        self._writes[slot] += 1
        if self._writes[slot] >= self._writes_max:
            self._live[slot] = self.used
            self._writes[slot] = 0
            self.used += 1


class MicroOpRunner:
    """Translates micro-operations (`[f, key, value]` reads and writes) into SQL on n tables, and runs them.

    Key k is stored as row `k // n` of table `k % n`. Some transactions read under a savepoint and roll back to it
    before they write. `stall_p` is the probability that a client sleeps before that rollback, long enough to be aborted
    by an older transaction that needs its locks.
    """

    def __init__(self, tables: list[Cells], stall_p: float = 0.0) -> None:
        self.tables = tables
        self._stall_p = stall_p
        self._undone: set[int] = set()
        self._bogus = 0

    async def micro(self, execute: Execute, micro: Micro, *, lock: bool) -> Micro:
        """Perform one micro-operation, and return it with the value read."""
        f, key, value = micro
        cells = self.tables[key % len(self.tables)]
        row = key // len(self.tables)
        if f == "r":
            return [f, key, await cells.read(execute, row, lock=lock)]
        await cells.write(execute, row, value)
        return micro

    async def alone(self, client: SqlClient, micro: Micro) -> list[Micro]:
        """Run one micro-operation as its own transaction."""
        reads = micro[0] == "r"
        if not reads and isinstance(self.tables[micro[1] % len(self.tables)], Named):
            return await self.together(client, [micro])  # a write of this kind takes two statements

        async def execute(sql: str, params: tuple[Any, ...]) -> QueryResult:
            return await client.single(sql, params, writes=not reads)

        return [await self.micro(execute, micro, lock=False)]

    async def together(self, client: SqlClient, micros: Sequence[Micro], begin: str = "BEGIN") -> list[Micro]:
        """Run the micro-operations in one transaction, and return them with the values that were read.

        In a read-write transaction, some reads use FOR UPDATE, and some writes are preceded by a dummy write that is
        rolled back. Raise `RefusedError` if `begin` asks for a time before the tables existed.
        """
        rng = client.rng
        writes = begin in ("BEGIN", REPEATABLE_READ)
        lock_p, undo_p = (rng.choice((0.0, 0.3)), rng.choice((0.0, 0.0, 0.3))) if writes else (0.0, 0.0)
        locks = [rng.random() < lock_p for _ in micros]
        first_write = next((i for i, micro in enumerate(micros) if micro[0] != "r"), len(micros))
        undone_at = first_write if writes and rng.random() < 0.3 else 0
        undos = [micro[0] != "r" and rng.random() < undo_p for micro in micros]

        async def body() -> list[Micro]:
            done = []
            if undone_at:
                await client.statement("SAVEPOINT glance")
            for place, (micro, lock, undo) in enumerate(zip(micros, locks, undos, strict=True)):
                if undone_at and place == undone_at:
                    if self._stall_p and rng.random() < self._stall_p:
                        await asyncio.sleep(_STALL_S)
                    await client.statement("ROLLBACK TO SAVEPOINT glance")
                if undo:
                    await self._undo(client, micro)
                done.append(await self.micro(client.statement, micro, lock=lock))
            return done

        try:
            return await client.transaction(body, begin)
        except TxndbError as error:
            if (
                writes
                or begin == "BEGIN READ ONLY"
                or error.code
                not in (
                    _UNDEFINED_TABLE,
                    _BEFORE_THE_DATABASE,
                )
            ):
                raise
        await client.leave()
        raise RefusedError("the tables did not exist yet at the historical timestamp")

    async def _undo(self, client: SqlClient, micro: Micro) -> None:
        """Write a value under a savepoint, and roll it back."""
        self._bogus -= 1
        self._undone.add(self._bogus)
        await client.statement("SAVEPOINT before")
        await self.micro(client.statement, [micro[0], micro[1], self._bogus], lock=False)
        await client.statement("ROLLBACK TO SAVEPOINT before")

    def found(self, history: History) -> list[str]:
        """Return a problem for each read in `history` that saw a value whose write was rolled back to a savepoint."""
        problems: list[str] = []
        for op in history.ops:
            if op.type == "ok" and isinstance(op.value, list):
                for _, key, value in reads_of(op.value):
                    seen = value if isinstance(value, list) else [value]
                    if undone := self._undone.intersection(seen):
                        problems.append(
                            f"{op.index}: key {key} shows {sorted(undone)}, which was rolled back"
                        )
        return problems


def reads_of(micros: Iterable[Micro]) -> list[Micro]:
    """Return the reads among a transaction's micro-operations."""
    return [micro for micro in micros if micro[0] == "r"]


def present(history: History, f: str) -> list[Op]:
    """Return the operations named `f`. Callers use this to leave out AS OF SYSTEM TIME reads, which have
    another name.
    """
    return [op for op in history.ops if op.f == f]


def timeless(history: History, f: str, past: str) -> list[Op]:
    """Return the operations named `f` or `past`, all renamed to `f`.

    This treats AS OF SYSTEM TIME reads (named `past`) as ordinary transactions, for checks that ignore real time.
    """
    return [
        Op(op.index, op.process, op.type, f, op.value, op.key, op.time_us)
        for op in history.ops
        if op.f in (f, past)
    ]
