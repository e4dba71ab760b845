"""Tells the replication slots and the backups that a forced recovery may have lost commits (rules X16 and J18)."""

from __future__ import annotations

from msgspec.structs import replace

from txndb.cluster.identity import RECOVERED_KEY
from txndb.cluster.role import NodeRole
from txndb.sql.backup.history import record_recovery
from txndb.sql.catalog.slots import put_slot, read_slots
from txndb.sql.replication.slots import commit_alone
from txndb.storage.engine import WriteBatch
from txndb.txn.api import Txn


async def announce_recovery(node: NodeRole) -> None:
    """If this store was recovered by force, invalidate all slots and end all chains of backups.

    Until then, its ranges serve no changes to either.
    """
    if not node.store.resources.may_have_lost_commits:
        return

    async def announce(txn: Txn) -> None:
        await record_recovery(txn, node.clock.time.now_us())
        for slot in await read_slots(txn):
            put_slot(txn, replace(slot, invalid_reason="a forced recovery may have lost commits"))

    await commit_alone(node, announce)
    batch = WriteBatch()
    batch.delete(RECOVERED_KEY)
    node.store.writer.write(batch)
    await node.store.writer.sync()
    node.store.resources.may_have_lost_commits = False
