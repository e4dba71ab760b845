"""Tests temporal keys under concurrent writes: the prices of an item never overlap, and they cover each of its sales.

Some runs of the `ddl` workload do this alongside their own tables.
"""

from __future__ import annotations

import asyncio
from random import Random
from typing import Final

from txndb.exceptions import TxndbError
from txndb.exceptions.sqlstate import SqlState
from txndb.workloads.api import READ_COMMITTED, SqlClient

_SHARE_OF_RUNS: Final = 0.25
_ITEMS: Final = 2
_DAYS: Final = 6
_PAUSE_S: Final = 0.2
_CHANGES: Final = (
    "INSERT INTO prices VALUES ($1, int4range($2, $2 + 2))",
    "INSERT INTO sales VALUES ($1, int4range($2, $2 + 2))",
    "INSERT INTO sales VALUES ($1, int4range($2, $2 + 1))",
    "DELETE FROM prices WHERE item = $1 AND days @> $2::int",
    "UPDATE prices SET days = int4range($2, $2 + 1) WHERE item = $1 AND days @> $2::int",
    "DELETE FROM sales WHERE item = $1 AND lower(days) <= $2::int",
)
_VIOLATIONS: Final = """SELECT 'the sale', item, days::text FROM sales s
    WHERE (days <@ (SELECT range_agg(days) FROM prices WHERE item = s.item)) IS NOT TRUE
    UNION ALL SELECT 'the price', item, days::text FROM prices p
    WHERE (SELECT count(*) FROM prices WHERE item = p.item AND days && p.days) > 1"""


class TemporalTables:
    """The operations and checks on the tables `prices` and `sales`. They draw from their own random stream."""

    def __init__(self, rng: Random) -> None:
        self.rng = rng
        self.problems: list[str] = []
        self._is_used = rng.random() < _SHARE_OF_RUNS

    async def set_up(self, client: SqlClient) -> None:
        if not self._is_used:
            return
        await client.single(
            "CREATE TABLE prices (item INT, days int4range, UNIQUE (item, days WITHOUT OVERLAPS))"
        )
        await client.single(
            "CREATE TABLE sales (item INT, days int4range,"
            " FOREIGN KEY (item, PERIOD days) REFERENCES prices (item, PERIOD days))"
        )
        await client.single("INSERT INTO prices VALUES (0, '[0,2)'), (0, '[2,4)'), (1, '[1,5)')", writes=True)

    async def change(self, client: SqlClient) -> None:
        if not self._is_used:
            return
        sql = self.rng.choice(_CHANGES)
        values = (self.rng.randrange(_ITEMS), self.rng.randrange(_DAYS))
        begin = self.rng.choice(("BEGIN", READ_COMMITTED))
        pause_s = self.rng.random() * _PAUSE_S

        async def slowly() -> None:
            await client.statement(sql, values)
            await asyncio.sleep(pause_s)  # Meanwhile other clients contend for the other table.

        async def perform() -> None:
            try:
                await client.transaction(slowly, begin)
            except TxndbError as error:
                if error.code not in (SqlState.FOREIGN_KEY_VIOLATION, SqlState.EXCLUSION_VIOLATION):
                    raise

        await client.operation("period", None, values, perform)

    async def compare(self, client: SqlClient) -> None:
        async def perform() -> None:
            for what, item, days in (await client.single(_VIOLATIONS)).rows:
                self.problems.append(f"{what} of item {item} during {days} violates a temporal key")

        if self._is_used:
            await client.operation("period look", None, None, perform)
