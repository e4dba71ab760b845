"""The monotonic workload: each transaction inserts a number that is one higher than the maximum over several tables.

Each maximum is read from the end of an index, and the next number goes into a random one of the tables. Numbers are
therefore assigned in commit order. If two transactions get the same number, a scan's lock missed a phantom or an update
was lost. If a transaction that began after another ended does not get a larger number, it read stale data. A read must
see the numbers without gaps, including all that were acknowledged before it began.

The workload looks for phantoms (K2), reads served by a former leaseholder (L2, L4), and read locks that are not
validated at commit (M4).
"""

from __future__ import annotations

from random import Random
from typing import Final

from txndb.checkers import monotonic
from txndb.checkers.history import History
from txndb.workloads.api import SqlClient, meet, wander
from txndb.workloads.sets import by_key
from txndb.workloads.verdicts import findings

_TABLES: Final = 3
_ADDS_PER_KEY: Final = 80


class Monotonic:
    """The monotonic workload. Each key has its own sequence of numbers."""

    model = "monotonic"

    def __init__(self, rng: Random) -> None:
        self.splits = rng.randrange(4)
        self.live = rng.choice((1, 3))
        self.indexed = rng.random() < 0.6
        self._invoked = 0

    async def set_up(self, client: SqlClient) -> None:
        for i in range(_TABLES):
            if self.indexed:
                await client.single(
                    f"CREATE TABLE mono{i} (k INT PRIMARY KEY, g INT NOT NULL, v INT NOT NULL)"
                )
                await client.single(f"CREATE INDEX mono{i}_v ON mono{i} (g, v DESC)")
            else:
                await client.single(f"CREATE TABLE mono{i} (g INT, v INT, k INT, PRIMARY KEY (g, v, k))")
            for part in range(self.splits):
                await client.single(self._split(i, 40 * part + 20))

    async def operate(self, client: SqlClient) -> None:
        await wander(client, 0.2)
        await meet(client, 0.3)
        key = self._key(client.rng)
        if client.rng.random() < 0.3:
            await self._read(client, key)
        else:
            await self._add(client, key)

    async def read_all(self, client: SqlClient) -> None:
        last = self._generation() * self.live + self.live
        for key in range(last):
            await self._read(client, key)

    def split_statement(self, rng: Random) -> str:
        return self._split(rng.randrange(_TABLES), rng.randrange(200))

    def check(self, history: History, *, real_time: bool = True) -> list[str]:
        problems: list[str] = []
        for key, ops in by_key(history).items():
            problems += findings(monotonic.check(ops, real_time=real_time, gapless=True), f"of key {key}")
        return problems

    def _split(self, table: int, at: int) -> str:
        values = f"({at})" if self.indexed else f"({at // 20}, {at}, 0)"
        return f"ALTER TABLE mono{table} SPLIT AT VALUES {values}"

    def _generation(self) -> int:
        return self._invoked // (self.live * _ADDS_PER_KEY)

    def _key(self, rng: Random) -> int:
        return self._generation() * self.live + rng.randrange(self.live)

    async def _add(self, client: SqlClient, key: int) -> None:
        rng = client.rng
        self._invoked += 1
        unique = self._invoked
        target = rng.randrange(_TABLES)
        order = rng.sample(range(_TABLES), _TABLES)
        by_order = rng.random() < 0.5

        async def add() -> int:
            largest = 0
            for i in order:
                if by_order:
                    sql = f"SELECT v FROM mono{i} WHERE g = $1 ORDER BY v DESC LIMIT 1"
                else:
                    sql = f"SELECT coalesce(max(v), 0) FROM mono{i} WHERE g = $1"
                rows = (await client.statement(sql, (key,))).rows
                largest = max(largest, int(rows[0][0]) if rows else 0)
            insert = f"INSERT INTO mono{target} (k, g, v) VALUES ($1, $2, $3)"
            await client.statement(insert, (unique, key, largest + 1))
            return largest + 1

        async def perform() -> int:
            return await client.transaction(add)

        await client.operation("add", key, None, perform)

    async def _read(self, client: SqlClient, key: int) -> None:
        style = client.rng.randrange(3)
        parts = [f"SELECT v FROM mono{i} WHERE g = $1" for i in range(_TABLES)]

        async def one_by_one() -> list[int]:
            return [int(row[0]) for sql in parts for row in (await client.statement(sql, (key,))).rows]

        async def perform() -> list[int]:
            if style == 0:
                rows = (await client.single(" UNION ALL ".join(parts), (key,))).rows
                return sorted(int(row[0]) for row in rows)
            return sorted(await client.transaction(one_by_one, "BEGIN READ ONLY" if style == 1 else "BEGIN"))

        await client.operation("read", key, None, perform)
