"""What the steps of an upgrade need in place of a client's session."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.virtual import SessionInfo
from txndb.sql.ddl.context import DdlContext, DdlNotice
from txndb.sql.session.blocks.block import Block
from txndb.sql.session.ddl_context import ddl_context
from txndb.sql.session.shared.services import SqlServices
from txndb.sql.startup import open_maintenance_session


def as_root_in(catalog: Catalog, database_id: int, search_path: tuple[str, ...] = ()) -> SessionInfo:
    """Return the session in whose name a stored definition of a database is bound."""
    return SessionInfo("root", catalog.descriptors[database_id].name, database_id, search_path)


async def change_catalog(
    services: SqlServices, purpose: str, change: Callable[[DdlContext], Awaitable[None]]
) -> None:
    """Change descriptors in a transaction of their own, and log its warnings."""
    session = await open_maintenance_session(services, purpose)

    async def run(block: Block) -> list[DdlNotice]:
        c = await ddl_context(session, block, "DDL")
        await change(c)
        if c.changed:
            block.catalog_use.set_catalog(c.catalog)
        return c.notices

    try:
        for notice in await session.transactions.autocommit(run):
            services.statements.log(notice.message)
    finally:
        await session.close()
