"""The migrations workload: clients insert rows while others archive them and alter the table, all at READ COMMITTED.

Every acknowledged element must end up exactly once in either the table `inbox` or the table `archive`. If an archiving
statement did not read from a single snapshot (K11), it could delete rows that it had not copied. If a migration's
backfill missed a concurrent write (D11), that element would be lost when the old column is dropped.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from random import Random
from typing import Any, Final

from txndb.checkers import sets
from txndb.checkers.history import History
from txndb.exceptions import TxndbError
from txndb.exceptions.sqlstate import SqlState
from txndb.workloads.api import READ_COMMITTED, RefusedError, SqlClient, meet
from txndb.workloads.verdicts import findings

Step = tuple[str, tuple[Any, ...]]

_INSERT: Final = "INSERT INTO inbox (id, code, element) VALUES ($1, $1, $1)"
_TOUCH_OLDEST: Final = "UPDATE inbox SET touched = touched + 1 WHERE id = (SELECT min(id) FROM inbox)"
_ARCHIVE: Final = (
    "WITH copied AS (INSERT INTO archive (element) SELECT element FROM inbox) DELETE FROM inbox",
    # A CTE that the main statement reads runs first, and one that nothing reads runs last.
    """WITH copied AS (INSERT INTO archive (element) SELECT element FROM inbox RETURNING 1)
    DELETE FROM inbox WHERE (SELECT count(*) FROM copied) >= 0""",
    "WITH moved AS (DELETE FROM inbox RETURNING element) INSERT INTO archive (element) SELECT element FROM moved",
    """WITH job AS MATERIALIZED (SELECT id FROM inbox ORDER BY id LIMIT 3 FOR UPDATE SKIP LOCKED),
        copied AS (INSERT INTO archive (element) SELECT element FROM inbox JOIN job USING (id))
    DELETE FROM inbox WHERE id IN (SELECT id FROM job)""",
)
_REPLACE_COLUMN: Final = (
    "ALTER TABLE inbox ADD COLUMN replacement INT",
    "UPDATE inbox SET replacement = element",
    "ALTER TABLE inbox DROP COLUMN element",
    "ALTER TABLE inbox RENAME COLUMN replacement TO element",
)
_ADD_FOREIGN_KEY: Final = (
    "ALTER TABLE remarks ADD CONSTRAINT about FOREIGN KEY (code) REFERENCES inbox (code) ON DELETE CASCADE"
)
_DROP_FOREIGN_KEY: Final = ("ALTER TABLE remarks DROP CONSTRAINT IF EXISTS about", "DELETE FROM remarks")
_ORPHANS: Final = "SELECT code FROM remarks WHERE code NOT IN (SELECT code FROM inbox)"
_ELEMENTS: Final = "SELECT element FROM inbox UNION ALL SELECT element FROM archive"
_EXPECTED_ERRORS: Final = (
    SqlState.DEADLOCK_DETECTED,
    SqlState.LOCK_NOT_AVAILABLE,
    SqlState.FOREIGN_KEY_VIOLATION,
    SqlState.DUPLICATE_OBJECT,
)
"""The expected errors: a deadlock, a lock timeout, a reference to a deleted row, and a duplicate foreign key."""


class Migrations:
    """The migrations workload. Its operations `add` and `read` have the same format as those of `set`."""

    model = "set"

    def __init__(self, rng: Random) -> None:
        self.migration_share = rng.choice((0.0, 0.1, 0.2))
        self._added = 0
        self._problems: list[str] = []

    async def set_up(self, client: SqlClient) -> None:
        await client.single(
            "CREATE TABLE inbox (id INT PRIMARY KEY, code INT UNIQUE, touched INT DEFAULT 0, element INT)"
        )
        await client.single("CREATE TABLE archive (element INT)")
        await client.single("CREATE TABLE remarks (code INT)")
        await client.single("ALTER TABLE inbox SPLIT AT VALUES (10)")

    async def operate(self, client: SqlClient) -> None:
        await meet(client, 0.3)
        draw = client.rng.random()
        if draw < self.migration_share / 2:
            await _maintain(client, _REPLACE_COLUMN)
        elif draw < self.migration_share:
            await self._replace_foreign_key(client)
        elif draw < 0.45:
            await _maintain(client, [client.rng.choice(_ARCHIVE)])
        else:
            await self._add(client)

    async def _add(self, client: SqlClient) -> None:
        self._added += 1
        element = self._added
        upsert = client.rng.choice(("", " ON CONFLICT (code) DO UPDATE SET touched = 0"))
        steps: list[Step] = [(_INSERT + upsert, (element,))]
        if client.rng.random() < 0.5:
            steps.append((_TOUCH_OLDEST, ()))
        await _run(client, "add", element, steps)

    async def _replace_foreign_key(self, client: SqlClient) -> None:
        await _maintain(client, _DROP_FOREIGN_KEY)
        code = self._added + 1
        await self._add(client)
        steps: list[Step] = [(_ADD_FOREIGN_KEY, ()), ("INSERT INTO remarks (code) VALUES ($1)", (code,))]
        await _run(client, "maintain", None, steps)
        await self._check_orphans(client)

    async def _check_orphans(self, client: SqlClient) -> None:
        async def perform() -> None:
            if orphans := (await client.single(_ORPHANS)).rows:
                self._problems.append(f"rows {orphans} violate a foreign key")

        await client.operation("maintain", None, None, perform)

    async def read_all(self, client: SqlClient) -> None:
        async def perform() -> list[int]:
            return [element for (element,) in (await client.single(_ELEMENTS)).rows if element is not None]

        await self._check_orphans(client)
        await client.operation("read", None, None, perform)

    def split_statement(self, rng: Random) -> str:
        return f"ALTER TABLE inbox SPLIT AT VALUES ({self._added + rng.randrange(-3, 10)})"

    def check(self, history: History, *, real_time: bool = True) -> list[str]:
        operations = [op for op in history.ops if op.f != "maintain"]
        return self._problems + findings(sets.check_set(operations), "of the inbox and the archive")


async def _maintain(client: SqlClient, statements: Sequence[str]) -> None:
    await _run(client, "maintain", None, [(sql, ()) for sql in statements])


async def _run(client: SqlClient, name: str, value: int | None, steps: Sequence[Step]) -> None:
    """Run `steps` in one READ COMMITTED transaction, and record it in the history as the operation `name`.

    The transaction may pause before it commits, so that others overlap with it.
    """

    async def body() -> int | None:
        await client.statement("SET LOCAL lock_timeout = 1000")
        for sql, params in steps:
            await client.statement(sql, params)
        await asyncio.sleep(client.rng.choice((0.0, 0.01, 0.05)))
        return value

    async def perform() -> int | None:
        try:
            return await client.transaction(body, READ_COMMITTED)
        except TxndbError as error:
            if error.code not in _EXPECTED_ERRORS:
                raise
            await client.leave()
            raise RefusedError(error.message) from None

    await client.operation(name, None, value, perform)
