"""Puts into service the empty ranges that replace those which lost every replica (G13).

`txndb node recover` creates such a range in a stopped node's store, and marks it as *withheld*. It cannot change the
catalog, whose range may have other replicas. So the node does that when it starts, and before it is ready:

1. It asks all ranges for the prepared transactions whose outcome depends on the lost range, and stores which indexes
   they wrote. They can only be aborted, although they may have been acknowledged.
2. It cancels the restores in progress, because rows that they have written may be gone.
3. It marks every table with keys in the range or in those transactions as having lost data, in an ordinary DDL
   transaction.
4. It raises the range's GC threshold above that transaction, so that no read can combine the empty range with a catalog
   from before the marks.
5. It stops withholding the range.

Until then the range serves no data and keeps its single replica, so no node can take it for an empty one. The
transactions of step 1 stay prepared and make their readers wait. Only those that wrote system data are aborted earlier,
because they may block steps 2 and 3. All steps can be repeated.
"""

from __future__ import annotations

import asyncio
from typing import Final

from msgspec import msgpack

from txndb.cluster.housekeeping.garbage import ROWS_MAX
from txndb.cluster.role import NodeRole
from txndb.encoding.keys import KEY_MAX, KEY_MIN
from txndb.primitives.ids import AttemptId
from txndb.ranges import api, keys
from txndb.ranges.command import GcCommand
from txndb.ranges.replica import Replica
from txndb.sql.backup.history import record_recovery
from txndb.sql.ddl.relations.lost_data import mark_lost_data
from txndb.sql.jobs.records import Status, read_jobs
from txndb.sql.session.blocks.block import Block
from txndb.sql.session.ddl_context import ddl_context
from txndb.sql.session.shared.services import SqlServices
from txndb.sql.startup import open_maintenance_session
from txndb.storage.engine import WriteBatch
from txndb.txn.dispatch import expect, send_to_key
from txndb.txn.gather import gather

POLL_S: Final = 0.02


async def release_withheld_ranges(node: NodeRole, services: SqlServices) -> None:
    """Mark the tables of this node's withheld ranges, and let the ranges serve. After an error, call it again."""
    replicas = [slot.replica for slot in node.store.slots.values() if slot.replica.is_withheld]
    if not replicas:
        return
    spans = []
    for replica in replicas:
        spans += await _find_affected_spans(node, replica)
    for job in await read_jobs(node.snapshot(), services.wall_us()):
        if not (job.is_finished or services.jobs.rules[job.type].survives_data_loss):
            reason = f"the {job.type.lower()} was canceled, because a range has lost all its replicas"
            await services.jobs.set_status(job.id, Status.CANCELED, reason)
    for name in await _mark_tables(services, spans):
        node.env.event(
            f"table {name!r} has lost data: drop it and restore it from a backup, "
            "or run ALTER TABLE ... ACCEPT DATA LOSS"
        )
    await gather([_refuse_earlier_reads(node, replica) for replica in replicas])
    batch = WriteBatch()
    for replica in replicas:
        batch.delete(keys.withheld_key(replica.range_id))
    node.store.writer.write(batch)
    await node.store.writer.sync()
    for replica in replicas:
        replica.is_withheld = False


async def _find_affected_spans(node: NodeRole, replica: Replica) -> list[tuple[bytes, bytes]]:
    """Return the span of a withheld range, and a span in each index that a transaction in doubt has written."""
    assert replica.state is not None
    lost = replica.state.descriptor
    withheld_key = keys.withheld_key(replica.range_id)
    index_keys = msgpack.decode(node.engine.get(withheld_key) or b"", type=set[bytes])
    system_writers: set[AttemptId] = set()
    key = KEY_MIN
    while key < KEY_MAX:
        request = api.FindInDoubt(key, lost.start, lost.end)
        answer = expect(await send_to_key(node.sender, key, request, node.sender.deadline_us()), api.InDoubt)
        index_keys.update(answer.index_keys)
        system_writers.update(answer.system_writers)
        key = answer.end
    batch = WriteBatch()
    batch.put(withheld_key, msgpack.encode(sorted(index_keys)))
    node.store.writer.write(batch)
    await node.store.writer.sync()
    replica.abortable = system_writers
    return [(lost.start, lost.end), *((key, key + b"\0") for key in sorted(index_keys))]


async def _mark_tables(services: SqlServices, spans: list[tuple[bytes, bytes]]) -> list[str]:
    session = await open_maintenance_session(services, "recovery")

    async def mark(block: Block) -> list[str]:
        context = await ddl_context(session, block, "DDL")
        names = mark_lost_data(context, spans)
        if names:
            block.catalog_use.set_catalog(context.catalog)
            # A standby's following ends with this commit, so that no step replaces the marked descriptors (rule J20).
            await record_recovery(context.txn, services.kv.clock.time.now_us())
        return names

    try:
        # Even a standby must not show a table with missing rows.
        return await session.transactions.on_standby(mark)
    finally:
        await session.close()


async def _refuse_earlier_reads(node: NodeRole, replica: Replica) -> None:
    threshold = node.snapshot().fix()
    while (state := replica.state) is not None and state.gc_threshold < threshold:
        if replica.leaseholder is not None:
            start = state.descriptor.start
            command = GcCommand(
                replica.leaseholder.term, state.descriptor.generation, threshold, start, start, ROWS_MAX
            )
            node.store.propose(replica, command)
        await asyncio.sleep(POLL_S)
