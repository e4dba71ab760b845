"""Replication slots: deliberately broken variants that tests must detect."""

from __future__ import annotations

from typing import Final

from txndb.cluster.feed.walsender import WalSender
from txndb.cluster.sql.layer import SqlNode
from txndb.primitives.ids import Timestamp, make_timestamp, physical_us
from txndb.ranges import api
from txndb.ranges.leaseholder import Leaseholder, snapshot_reads
from txndb.ranges.leaseholder.parts import Parts
from txndb.ranges.outputs import Handle
from txndb.sim.broken.variants import Variant
from txndb.sql.catalog.descriptors import TableDesc
from txndb.sql.catalog.slots import Slot, read_slot
from txndb.sql.catalog.virtual import SessionInfo
from txndb.sql.commands import replication
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.index_data import backfill
from txndb.sql.executor.writes import transient_rows
from txndb.sql.replication import slots, stream
from txndb.sql.replication.feed import Window
from txndb.sql.replication.pgoutput import PgOutput, RelationWriter
from txndb.sql.replication.plugin import Message
from txndb.sql.replication.positions import commit_lsn, end_lsn
from txndb.sql.replication.sorting import SortedChanges
from txndb.sql.session.blocks.block import Block
from txndb.sql.session.modes import use_snapshot
from txndb.sql.session.shortcuts.batching.batch import WriteBatch
from txndb.sql.session.transactions import Transactions
from txndb.storage.changes import Change
from txndb.storage.recent_changes import RecentChanges
from txndb.txn.api import Span, Txn

_advance = WalSender._advance
_describe = PgOutput.describe
_receive = SortedChanges._receive
_resolve_timestamp = snapshot_reads._resolve_timestamp
_hide_rewrite = backfill._hide_rewrite_from_slots


def _resolve_at_once(
    parts: Parts, spans: list[Span], request: api.ReadIndex | api.ReadChanges, handle: Handle
) -> object:
    """Break rule X2: changes are read without waiting for committing transactions."""
    if isinstance(request, api.ReadIndex):
        return _resolve_timestamp(parts, spans, request, handle)
    return parts.boundaries.check_span(spans[0][0], spans[-1][1]) or parts.timestamps.admit_snapshot(
        request, handle
    )


def _promise_while_busy(self: Leaseholder, at: Timestamp) -> bool:
    """Break rule X4: a range with prepared or proposed commits counts as idle."""
    self._timestamps.record_read(at)
    return self.may_change()


async def _announce_before_sending(self: WalSender, window: Window) -> None:
    """Break rule X8: keepalives pass a window before its commits are sent."""
    self._use.sent_lsn = end_lsn(physical_us(window.end))
    await _advance(self, window)


def _receive_without_old_rows(self: SortedChanges, changes: list[Change]) -> None:
    """Break rule X9: every new version of a row is an insertion."""
    _receive(self, [(key, ts, None if new else old, new) for key, ts, old, new in changes])


def _describe_once(self: PgOutput, writer: RelationWriter) -> list[Message]:
    """Break rule X13: a relation's new shape is not described."""
    return [] if writer.published.relation.id in self._descriptions else _describe(self, writer)


async def _rewrite_in_the_commit(
    c: DdlContext, old: TableDesc, new: TableDesc, writer: backfill.IndexWriter
) -> None:
    """Break rule X14: a small table's rewritten rows get the commit timestamp."""
    c.txn.put_all(dict(writer.pending))
    writer.pending.clear()
    await _hide_rewrite(c, old, new, writer)


async def _use_later_snapshot(transactions: Transactions, block: Block, read_ts: Timestamp) -> None:
    """Break rule X15: the tables are copied as of a time after the slot was stored."""
    await use_snapshot(transactions, block, block.services.kv.snapshot().fix())


async def _no_protections(self: SqlNode) -> list[object]:
    """Break rule X16: slots do not hold back garbage collection."""
    return []


async def _lock_any_slot(txn: Txn, info: SessionInfo, name: str) -> Slot | None:
    """Break rule X17: a slot's reader is neither looked for nor fenced."""
    return await read_slot(txn, name)


VARIANTS: Final[dict[str, list[Variant]]] = {
    "X2": [Variant(snapshot_reads, "_resolve_timestamp", _resolve_at_once)],
    "X3": [Variant(RecentChanges, "written_after", lambda self, since: self.keys)],
    "X4": [Variant(Leaseholder, "promise_idle", _promise_while_busy)],
    "X6": [Variant(stream, "end_of", make_timestamp)],
    "X7": [Variant(stream, "change_lsn", lambda commit_us, number, count: commit_lsn(commit_us) - 1)],
    "X8": [Variant(WalSender, "_advance", _announce_before_sending)],
    "X9": [Variant(SortedChanges, "_receive", _receive_without_old_rows)],
    "X10": [Variant(WriteBatch, "_repeats_published_row", lambda *_: False)],
    "X11": [Variant(transient_rows, "write_images", lambda *_: None)],
    "X12": [Variant(stream, "constraining_indexes", lambda codec: [])],
    "X13": [Variant(PgOutput, "describe", _describe_once)],
    "X14": [Variant(backfill, "_hide_rewrite_from_slots", _rewrite_in_the_commit)],
    "X15": [Variant(replication, "use_snapshot", _use_later_snapshot)],
    "X16": [Variant(SqlNode, "slot_protections", _no_protections)],
    "X17": [Variant(slots, "lock_inactive_slot", _lock_any_slot)],
}
