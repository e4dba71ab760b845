"""Runs a table's defaults, constraints and triggers as its owner, who must not gain the job's privileges (rule X27)."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import contextmanager

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.catalog.descriptors import TableDesc
from txndb.sql.catalog.inheritance import table_of
from txndb.sql.executor.constraints.pending_checks import run_deferred_checks
from txndb.sql.session.blocks.block import Block
from txndb.sql.session.session import Session


@contextmanager
def as_owner(session: Session, block: Block, table: TableDesc) -> Iterator[None]:
    """Act as a table's owner. Its code can leave no setting or temporary object behind for the next owner's code."""
    context = session.context
    settings = context.settings
    before = dict(settings.values), dict(settings.replaced)
    catalog_use = block.catalog_use
    try:
        with context.identity.acting_as(catalog_use.catalog, table.owner_id):
            yield
    finally:
        session.notices.clear()
        if (settings.values, settings.replaced) != before:
            settings.values, settings.replaced = before
            session.transactions.settings_changed()
    assert catalog_use.catalog is not None
    if (
        catalog_use.own_ddl
        and catalog_use.catalog.schema(context.info.temporary, context.info.database_id) is not None
    ):
        raise sql_error(
            SqlState.INSUFFICIENT_PRIVILEGE, "a subscription's triggers cannot create temporary objects"
        )


async def run_deferred_as_owners(
    session: Session, block: Block, table_ids: Collection[int] | None = None
) -> None:
    """Run the deferred checks and triggers of some or all tables. The commit would run them as the job's own user."""
    while check := next(
        (check for check in block.deferred.waiting if table_ids is None or check.table_id in table_ids), None
    ):
        catalog = await block.catalog_use.tracking_catalog()
        with as_owner(session, block, table_of(catalog, check.table_id)):
            await run_deferred_checks(session.context.exec_context(block, catalog, ()), [check.constraint_id])
