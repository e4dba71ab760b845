"""A part of the snapshots workload: cursors whose function first reads a table after its schema has changed (rule S3).

The table always has the same rows, except that one value alternates between 1 and NULL. So the function has the same
result at every snapshot, unless it reads newer storage as empty, or trusts a newer NOT NULL.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Final

from txndb.workloads.api import READ_COMMITTED, REPEATABLE_READ, SqlClient

_ROWS: Final = 3
_PATIENCE_S: Final = 0.5
_FILL: Final = f"INSERT INTO late SELECT n, n, 1 FROM generate_series(1, {_ROWS}) n"
_ALLOW_NULL: Final = ("ALTER TABLE late ALTER v DROP NOT NULL", "UPDATE late SET v = NULL WHERE k = 1")
_SET_UP: Final = (
    "CREATE TABLE late (k INT PRIMARY KEY, u INT UNIQUE, v INT)",
    _FILL,
    _ALLOW_NULL[1],
    """CREATE FUNCTION count_late() RETURNS INT STABLE LANGUAGE plpgsql SET enable_seqscan = off AS $$
    BEGIN RETURN (SELECT count(*) FROM late WHERE u > 0 AND coalesce(v::text, '1') = '1'); END $$""",
)
_MIGRATIONS: Final = (
    ("REINDEX TABLE late",),
    ("TRUNCATE late", _FILL),
    ("UPDATE late SET v = 1", "ALTER TABLE late ALTER v SET NOT NULL"),
    _ALLOW_NULL,
)


class LateReads:
    """A reader opens its cursor, and fetches from it when another client has migrated the table."""

    def __init__(self) -> None:
        self.problems: list[str] = []
        self._readers: list[asyncio.Event] = []
        """The readers for which no migration has begun."""

    @property
    def needs_migration(self) -> bool:
        return bool(self._readers)

    async def set_up(self, client: SqlClient) -> None:
        for sql in _SET_UP:
            await client.single(sql)

    async def read(self, client: SqlClient) -> None:
        migrated = asyncio.Event()

        async def body() -> int:
            await client.statement("DECLARE counting CURSOR FOR SELECT count_late()")
            if not migrated.is_set():
                self._readers.append(migrated)
                with suppress(TimeoutError):
                    await asyncio.wait_for(migrated.wait(), _PATIENCE_S)
                migrated.set()  # A retry does not wait again.
            return int((await client.statement("FETCH counting")).rows[0][0])

        async def perform() -> None:
            begin = client.rng.choice((READ_COMMITTED, REPEATABLE_READ))
            if (count := await client.transaction(body, begin)) != _ROWS:
                self.problems.append(f"after {begin}, a function counted {count} of {_ROWS} rows")

        await client.operation("late read", None, None, perform)

    async def migrate(self, client: SqlClient) -> None:
        readers = self._readers
        self._readers = []
        statements = client.rng.choice(_MIGRATIONS)

        async def body() -> None:
            for sql in statements:
                await client.statement(sql)

        await client.operation("rebuild", None, None, lambda: client.transaction(body))
        for reader in readers:
            reader.set()
