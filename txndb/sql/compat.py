"""Migrates the catalog of a cluster that was created before version 5 (`txndb.sql.ddl.compat`)."""

from __future__ import annotations

from collections.abc import Callable

from txndb.releases.versions import Since
from txndb.sql.ddl.compat import migrate, needs_migration
from txndb.sql.ddl.context import DdlNotice
from txndb.sql.session.blocks.block import Block, reading
from txndb.sql.session.ddl_context import ddl_context
from txndb.sql.session.shared.services import SqlServices
from txndb.sql.startup import open_session


async def migrate_definitions(services: SqlServices, log: Callable[[str], None]) -> None:
    """Convert the views, defaults and other definitions that are stored as SQL text to resolved trees.

    This does nothing until the cluster version allows the new format.
    """
    if services.kv.version_in_use < Since.RESOLVED_DEFINITIONS:
        return
    with reading(services, None) as block:
        if not needs_migration(await block.catalog_use.catalog_for()):
            return
    session = await open_session(services, "root", "defaultdb")

    async def run(block: Block) -> list[DdlNotice]:
        context = await ddl_context(session, block, "DDL")
        migrate(context)
        block.catalog_use.set_catalog(context.catalog)
        return context.notices

    try:
        for notice in await session.transactions.autocommit(run):
            log(notice.message)
    finally:
        await session.close()
    log("converted the catalog's views, defaults and other definitions to this release's format")
