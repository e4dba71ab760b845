"""Makes transactions that create indexes on the same table wait for each other, as bulk loaders expect.

Each of them replaces the table's descriptor, so only one of two concurrent ones could commit (rule D2). CREATE INDEX
therefore locks the descriptor's key before it adds the table to its read set. A waiter is thus no user of the table: it
survives the holder's commit, and then moves to the catalog version that has the holder's index (rule D9). An index
on a partitioned table locks the keys of its partitions too, and a constraint that builds an index does the same.

A rollback to a savepoint keeps the lock in shared mode. It also keeps the table in the read set, so other DDL could not
commit before that transaction ends anyway, unless it aborted it.

Nothing here affects safety, so it does not matter if the name refers to another table after the wait.
"""

from __future__ import annotations

from typing import Final

from txndb.errors import SqlError
from txndb.sql.catalog.descriptors import TableDesc
from txndb.sql.catalog.inheritance import hierarchy_of
from txndb.sql.catalog.store import descriptor_key
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.lookup import maybe_table
from txndb.sql.parse import ast
from txndb.sql.session.blocks.block import Block
from txndb.sql.session.ddl_context import ddl_context
from txndb.sql.session.session import Session

ENDLESS_GRACE_US: Final = 365 * 86_400_000_000


async def wait_for_other_index_builds(session: Session, block: Block, node: ast.Statement, tag: str) -> None:
    """If the statement creates an index, wait until no other open transaction has done so on its table, and make later
    ones wait.
    """
    if not isinstance(node, ast.CreateIndex | ast.AlterTable) or not _creates_index(node):
        return
    can_be_waited_for = block.catalog_use.has_used_catalog or bool(session.context.locks.held())
    context = await ddl_context(session, block, tag)
    tables = _tables_to_change(context, node)
    if not tables:
        return
    txn = context.txn
    lock_mark = txn.lock_mark()
    grace_us = txn.waits.grace_us
    if not can_be_waited_for:
        txn.waits.grace_us = ENDLESS_GRACE_US  # There can be no deadlock, so a younger build may finish.
    try:
        await txn.lock(sorted(descriptor_key(table.id) for table in tables))
    finally:
        txn.waits.grace_us = grace_us
    if not _tables_to_change(await ddl_context(session, block, tag), node):
        await txn.release_unused_locks(lock_mark)


def _creates_index(node: ast.CreateIndex | ast.AlterTable) -> bool:
    return isinstance(node, ast.CreateIndex) or any(
        isinstance(action, ast.AddConstraint)
        and isinstance(action.constraint, ast.PrimaryKey | ast.Unique | ast.Exclude)
        for action in node.actions
    )


def _tables_to_change(context: DdlContext, node: ast.CreateIndex | ast.AlterTable) -> list[TableDesc]:
    """Return the table and its partitions without adding them to the read set, or none if the statement will fail or be
    skipped.
    """
    catalog = context.catalog.tracking(None)
    try:
        table = maybe_table(catalog, context.info, node.table)
    except SqlError:
        return []
    if table is None or not context.info.acl_checker(catalog).owns(table):
        return []
    name = node.name if isinstance(node, ast.CreateIndex) else None
    if name is not None and catalog.name_taken(table.database_id, table.schema_id, name):
        return []
    return hierarchy_of(catalog, table) if table.strategy and not node.table.only else [table]
