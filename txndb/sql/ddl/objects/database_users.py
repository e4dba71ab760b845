"""Makes sure that no session uses a database that is dropped or renamed.

The sessions are counted twice: by the statement, and just before its commit. At that point all nodes have given up
their leases on the database, so every login to it has either registered its session or waits for the outcome.

The sessions of a node that is down or cut off cannot be counted. They get 3D000 once they learn of a drop.
"""

from __future__ import annotations

import asyncio
from typing import Final

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.catalog.acl.checker import AclChecker
from txndb.sql.catalog.descriptors import DatabaseDesc
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.virtual import SessionInfo
from txndb.sql.ddl.context import DdlContext

SESSION_END_WAIT_S: Final = 5.0
"""How long a statement waits for the sessions of a database to end, as in PostgreSQL."""
SESSION_END_POLL_S: Final = 0.05


async def wait_for_disconnects(info: SessionInfo, database: DatabaseDesc) -> None:
    """Wait a few seconds, or until the database has no session.

    The protocol does not acknowledge a disconnect, so a client's next statement can overtake the end of its session.
    """
    loop = asyncio.get_running_loop()
    deadline_s = loop.time() + SESSION_END_WAIT_S
    while await _describe_use(info, database):
        if loop.time() >= deadline_s:
            return
        await asyncio.sleep(SESSION_END_POLL_S)


async def require_unused(c: DdlContext, database: DatabaseDesc, *, force: bool) -> None:
    """Raise 55006, now or at the commit, if a database has sessions. With `force`, end them instead."""
    info = c.info
    checker = c.acl_checker

    async def check(catalog: Catalog) -> None:
        if getattr(catalog.descriptors.get(database.id), "name", None) == database.name:
            return  # The statement was rolled back to a savepoint.
        await check_now()

    async def check_now() -> None:
        if force:
            await _terminate_sessions(info, checker, database)
        elif detail := await _describe_use(info, database):
            message = f'database "{database.name}" is being accessed by other users'
            raise sql_error(SqlState.OBJECT_IN_USE, message, detail=detail)

    await check_now()
    assert info.running is not None
    info.running.catalog_use.check_before_commit(check)


async def _describe_use(info: SessionInfo, database: DatabaseDesc) -> str:
    """Return who may be using a database, or nothing. The nodes' own work does not count."""
    survey = await info.backend.sessions.survey()
    count = sum(one.database_id == database.id and not one.is_internal for one in survey.sessions)
    if count:
        others = "is 1 other session" if count == 1 else f"are {count} other sessions"
        return f"There {others} using the database."
    return "" if survey.is_complete else "A node has not reported its sessions."


async def _terminate_sessions(info: SessionInfo, checker: AclChecker, database: DatabaseDesc) -> None:
    """End all sessions of a database, or none if the user may not end one of them."""
    survey = await info.backend.sessions.survey()
    sessions = [one for one in survey.sessions if one.database_id == database.id]
    for one in sessions:
        if not one.is_internal:
            checker.must_be_able_to_signal(one.role_id)
    for one in sessions:
        await info.backend.sessions.signal(one.process_id, terminate=True)
