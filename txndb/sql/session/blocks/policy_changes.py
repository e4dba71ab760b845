"""Writes a transaction's changes of zones and cluster settings just before it commits."""

from __future__ import annotations

from txndb.sql.catalog.descriptors import Descriptor, TableDesc
from txndb.sql.session.blocks.block import Block
from txndb.sql.session.shared.cluster import TableMove


async def write_policy(block: Block) -> bool:
    """Store the transaction's changes, and the zones that follow from its DDL. Return whether the policy changes.

    The policy is one row, which the cluster's own work also writes. So it is locked only now.
    """
    catalog_use = block.catalog_use
    moves = [
        TableMove(was if isinstance(was, TableDesc) else None, now)
        for was, now in (catalog_use.changes() if catalog_use.own_ddl else ())
        if isinstance(now, TableDesc) and _is_moved(was, now)
    ]
    if block.txn is None or not (moves or block.policy_changes):
        return False
    needs_catalog = moves or any(change.object_ids for change in block.policy_changes)
    catalog = await catalog_use.tracking_catalog() if needs_catalog else None
    return await block.services.admin.control.write_policy(block.txn, block.policy_changes, catalog, moves)


def _is_moved(was: Descriptor | None, now: TableDesc) -> bool:
    """Return whether a table has become a partition, or has changed its tablespace."""
    if not isinstance(was, TableDesc):
        return now.bound is not None
    is_attached = now.bound is not None and (was.bound is None or was.parent_ids != now.parent_ids)
    return is_attached or (was.group, was.is_reference) != (now.group, now.is_reference)
