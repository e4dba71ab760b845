"""Sessions on a real in-memory node, for tests of the SQL layer.

The node runs on the test's event loop, with real locks, leases and Raft. Automatic ANALYZE and garbage collection are
off, and `run_async` makes scans return pages of 256 rows. A younger transaction waits for an older one's locks, so a
test that wants a transaction to lose a conflict first calls `older_transaction`.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Coroutine
from contextlib import AbstractContextManager
from typing import Any, TypeVar
from unittest import mock

from tests.support.sql.node import MemoryNode
from tests.support.sql.slt import Outcome
from txndb.cluster.options import RaftOptions
from txndb.exceptions import TxndbError
from txndb.ranges import reading
from txndb.releases.versions import BINARY_VERSION
from txndb.sql import types
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.session.api import Result
from txndb.sql.session.session import Session
from txndb.sql.types.core import type_by_oid

T = TypeVar("T")
PAGE_ROWS = 256


def short_pages(rows: int = PAGE_ROWS) -> AbstractContextManager[object]:
    """Limit each key-value scan response to `rows` rows, so that even small tables need several requests.

    The time limit for each response is disabled.
    """
    return mock.patch.multiple(
        reading, SCAN_PAGE_ROWS_MAX=rows, SCAN_EXAMINED_MAX=rows, SCAN_PAGE_US_MAX=sys.maxsize
    )


def run_async(work: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine on a new event loop, with a small scan page size (see `short_pages`)."""
    with short_pages():
        return asyncio.run(work)


class Database:
    """A new in-memory single-node cluster. Create it on a running event loop; the node stops when the loop ends."""

    def __init__(
        self, version: int = BINARY_VERSION, raft: RaftOptions = RaftOptions.for_store(has_disk=False)
    ) -> None:
        self.kv = MemoryNode(version, raft)
        self.services = self.kv.sql.services

    async def start(self) -> Database:
        """Start the node. Opening a session also starts it, so call this only to use the node without a session."""
        await self.kv.ensure_started()
        return self

    async def session(self, database: str = "defaultdb", user: str = "root") -> Session:
        await self.start()
        return await self.kv.new_session(user, database)

    async def postgres18_session(self, user: str = "root") -> Session:
        """Return a new session with PostgreSQL's isolation levels."""
        await self.start()
        return await self.kv.new_session(user, "defaultdb", {"txndb.compatibility": "postgres18"})

    async def older_transaction(self) -> Session:
        """Return a new session with an open transaction, which wins lock conflicts against transactions begun later.

        It wounds (aborts) such a lock holder after waiting only 1 ms.
        """
        session = await self.session()
        await session.execute("SET deadlock_timeout = '1ms'")
        await session.execute("BEGIN")
        return session

    async def catalog(self) -> Catalog:
        """Return the newest committed catalog."""
        return (await self.services.leases.acquire_at(self.kv.snapshot())).catalog

    async def upgrade(self, version: int) -> None:
        """Raise the cluster version, as at the end of a rolling upgrade."""
        self.kv.version.binary_version = version
        await self.kv.version.learn(version, version)


async def new_session() -> Session:
    """Create an in-memory database, and return a session on it.

    A synchronous test can write `run_async(new_session())`, whereas `Database()` needs a running event loop.
    """
    return await Database().session()


async def outcome(session: Session, sql: str) -> Outcome:
    """Run SQL as a simple query, and return the last result's rows as text, or the error."""
    last: Result | None = None
    try:
        async for result in session.simple(sql):
            last = result
    except TxndbError as error:
        return Outcome(error=error.code, message=error.message)
    if last is None or last.columns is None:
        return Outcome([])
    formats = [
        types.text_formatter(type_by_oid(c.type_oid).with_typmod(c.typmod), session.env) for c in last.columns
    ]
    return Outcome(
        [[None if v is None else f(v) for f, v in zip(formats, row, strict=True)] for row in last.rows]
    )


async def run_script(session: Session, sql: str) -> None:
    """Run several statements as one simple query."""
    async for _ in session.simple(sql):
        pass


async def rows(session: Session, sql: str, *params: object) -> list[tuple[Any, ...]]:
    """Run one statement, and return its rows as the SQL executor's internal Python values."""
    return (await session.execute(sql, params)).rows


async def error_of(session: Session, sql: str) -> TxndbError:
    """Run SQL that must fail, and return its error."""
    try:
        async for _ in session.simple(sql):
            pass
    except TxndbError as error:
        return error
    raise AssertionError(f"no error from {sql[:200]}")
