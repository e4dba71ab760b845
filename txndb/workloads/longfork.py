"""The long-fork workload: each key is written once, and all readers of a group of keys must see the writes in one
order.

Parallel snapshot isolation allows two readers to see two writes in opposite orders, but a serializable database never
does. The keys of a group lie in several tables, and so in different ranges with different leaseholders. The workload
looks for inconsistent snapshots, in which one range ignores the read timestamp, or a commit becomes visible in one
range before another (T3, S1, M3).
"""

from __future__ import annotations

from random import Random
from typing import Final

from txndb.checkers import longfork
from txndb.checkers.history import History
from txndb.workloads.api import SqlClient, meet, wander
from txndb.workloads.cells import REGISTERS, make, split_somewhere
from txndb.workloads.micro import PAST, Micro, MicroOpRunner
from txndb.workloads.verdicts import findings

_FINAL_GROUPS_MAX: Final = 150
_TABLES: Final = 3
_RECENT: Final = 2
"""The number of most recent groups that readers choose from."""
_BURST_MAX: Final = 4
"""The most reads that a client runs back to back. Bursts help, because a fork is visible only during a commit."""


class LongFork:
    """The long-fork workload. A group consists of consecutive keys, which are assigned to the tables round-robin."""

    model = "long-fork"

    def __init__(self, rng: Random) -> None:
        self.size = rng.choice((3, 6, 12))
        self.splits = rng.randrange(4)
        self.past = rng.choice((0.0, 0.1))
        self.performer = MicroOpRunner([rng.choice(REGISTERS)(f"fork{i}") for i in range(_TABLES)])
        self._unwritten: list[int] = []
        self._groups = 0

    async def set_up(self, client: SqlClient) -> None:
        await make(client, self.performer.tables, self.splits)
        await client.single("CREATE TABLE ballast (k INT PRIMARY KEY, v INT)")

    async def operate(self, client: SqlClient) -> None:
        await wander(client, 0.2)
        await meet(client, 0.7)
        rng = client.rng
        if rng.random() < 0.4 or not self._groups:
            await self._write(client)
            return
        for _ in range(1 + rng.randrange(_BURST_MAX)):
            group = rng.randrange(max(0, self._groups - _RECENT), self._groups)
            begin = "BEGIN READ ONLY" if rng.random() < 0.7 else "BEGIN"
            if rng.random() < self.past:
                begin = PAST.format(rng.choice((1, 50, 300)))
            await self._read(client, group, begin)

    async def read_all(self, client: SqlClient) -> None:
        for group in range(max(0, self._groups - _FINAL_GROUPS_MAX), self._groups):
            await self._read(client, group, "BEGIN READ ONLY")

    def split_statement(self, rng: Random) -> str:
        return split_somewhere(self.performer.tables, rng, self._groups)

    def check(self, history: History, *, real_time: bool = True) -> list[str]:
        return self.performer.found(history) + findings(longfork.check(history.ops))

    async def _write(self, client: SqlClient) -> None:
        """Write a random unwritten key of the newest groups."""
        rng = client.rng
        if len(self._unwritten) < self.size:
            self._unwritten += range(self._groups * self.size, (self._groups + 1) * self.size)
            self._groups += 1
        key = self._unwritten.pop(rng.randrange(len(self._unwritten)))
        micro: Micro = ["w", key, 1 + key]
        in_block = rng.random() < 0.7
        ballast = rng.randrange(1000)

        async def perform() -> list[Micro]:
            if in_block:  # also write elsewhere, so that the commit spans two ranges and takes longer
                sql = (
                    "INSERT INTO ballast (k, v) VALUES ($1, $2) ON CONFLICT (k) DO UPDATE SET v = excluded.v"
                )

                async def body() -> list[Micro]:
                    await client.statement(sql, (ballast, key))
                    return [await self.performer.micro(client.statement, micro, lock=False)]

                return await client.transaction(body)
            return await self.performer.alone(client, micro)

        await client.operation("write", None, [micro], perform)

    async def _read(self, client: SqlClient, group: int, begin: str) -> None:
        keys = list(range(group * self.size, (group + 1) * self.size))
        client.rng.shuffle(keys)
        micros: list[Micro] = [["r", key, None] for key in keys]
        await client.operation("read", None, micros, lambda: self.performer.together(client, micros, begin))
