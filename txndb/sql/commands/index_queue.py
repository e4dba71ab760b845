"""Makes transactions that create indexes on the same table wait for each other, as bulk loaders expect.

Each of them replaces the table's descriptor, so only one of two concurrent ones could commit (rule D2). CREATE INDEX
therefore locks the descriptor's key before it adds the table to its read set. A waiter is thus no user of the table: it
survives the holder's commit, and then moves to the catalog version that has the holder's index (rule D9).

Nothing here affects safety, so it does not matter if the name refers to another table after the wait.
"""

from __future__ import annotations

from typing import Final

from txndb.sql.catalog.store import descriptor_key
from txndb.sql.ddl.lookup import maybe_table
from txndb.sql.parse import ast
from txndb.sql.session.block import Block
from txndb.sql.session.session import Session

ENDLESS_GRACE_US: Final = 365 * 86_400_000_000


async def wait_for_other_index_builds(session: Session, block: Block, table_name: ast.Name) -> None:
    """Wait until no other open transaction has run CREATE INDEX on this table, and make later ones wait."""
    txn = block.write_txn("CREATE INDEX")
    info = session.context.info
    catalog = (await block.current_catalog()).tracking(None)
    table = maybe_table(catalog, info, table_name)
    if table is None or not info.acl_checker(catalog).owns(table):
        return  # The statement itself reports the error.
    waits = txn.waits
    waits.no_wound = False  # Deadlocks of DDL are broken by age, at both isolation levels.
    grace_us = waits.grace_us
    timeout_us = waits.timeout_us
    if not (block.has_used_catalog or session.context.locks.held()):
        # The holder cannot be waiting for this transaction, and a build may take longer than any default limit.
        waits.grace_us = ENDLESS_GRACE_US
        waits.timeout_us = block.lock_wait_us
    try:
        await txn.lock([descriptor_key(table.id)])
    finally:
        waits.grace_us = grace_us
        waits.timeout_us = timeout_us
