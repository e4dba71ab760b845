"""Applies the commands that write keys which no reader can see yet, such as those of a new index."""

from __future__ import annotations

from txndb.raft.types import Entry
from txndb.ranges.command import FinishIngestCommand, IngestCommand, PackedIngestCommand, decode_command
from txndb.ranges.state.core import RangeState
from txndb.ranges.state.effects import Effect, Verdict
from txndb.ranges.state.handlers import Batching, Handlers, all_keys, never, no_keys, no_timestamp
from txndb.ranges.state.pending_ingests import IngestQueue, PendingIngest
from txndb.storage import mvcc
from txndb.storage.engine import WriteBatch
from txndb.storage.version_files import PackedWrites, unpack_writes

HANDLERS = Handlers()


@HANDLERS.add(
    IngestCommand,
    batching=Batching.SHARED,
    is_routine=False,
    collects_garbage=False,
    outdates_locks=False,
    brings_data=lambda _: True,
    highest_timestamp=lambda command: command.at,
    awaited_ingests=all_keys,
)
def apply_ingest(state: RangeState, batch: WriteBatch, entry: Entry, command: IngestCommand) -> Effect:
    if command.versions and command.at <= state.gc_threshold:
        return Effect(entry.index, entry.term, command, Verdict.TOO_OLD)
    state.write_versions(batch, command.writes, command.at)
    if command.versions:
        state.invalidate_caches(command.lowest, command.highest)
        batch.add(command.versions, len(entry.data))
    return Effect(entry.index, entry.term, command, Verdict.APPLIED)


@HANDLERS.add(
    PackedIngestCommand,
    batching=Batching.SHARED,
    is_routine=False,
    collects_garbage=False,
    outdates_locks=False,
    brings_data=lambda _: True,
    highest_timestamp=lambda command: command.at,
    awaited_ingests=no_keys,
)
def apply_packed(state: RangeState, batch: WriteBatch, entry: Entry, command: PackedIngestCommand) -> Effect:
    if command.at <= state.gc_threshold:
        # A deletion that came after it may have been collected: the row would be back.
        return Effect(entry.index, entry.term, command, Verdict.TOO_OLD)
    state.write_versions(batch, (), command.at)
    state.pending_ingests.add(
        batch, PendingIngest(entry.index, command.at, command.lowest, command.highest, len(command.writes))
    )
    return Effect(entry.index, entry.term, command, Verdict.APPLIED)


@HANDLERS.add(
    FinishIngestCommand,
    batching=Batching.SHARED,
    is_routine=False,
    collects_garbage=False,
    outdates_locks=False,
    brings_data=never,
    highest_timestamp=no_timestamp,
    awaited_ingests=lambda command: (command.start, command.end) if command.waits else None,
)
def apply_finish(state: RangeState, batch: WriteBatch, entry: Entry, command: FinishIngestCommand) -> Effect:
    state.pending_ingests.hurry(command.start, command.end)
    return Effect(entry.index, entry.term, command, Verdict.APPLIED)


def writes_of(entry: Entry) -> PackedWrites:
    """Return the writes in the log entry of a pending ingest."""
    command = decode_command(entry.data)
    assert isinstance(command, PackedIngestCommand)
    return PackedWrites(command.writes, command.at)


def first_ingest_batch(state: RangeState, queue: IngestQueue, entry: Entry) -> WriteBatch:
    """Remove the first ingest of a queue, whose log entry is given. The caller must write the result at once."""
    packed = writes_of(entry)
    batch = WriteBatch()
    batch.add(mvcc.versions(unpack_writes(packed.writes), packed.at), len(packed.writes))
    state.remove_ingests(batch, queue, 1)
    return batch
