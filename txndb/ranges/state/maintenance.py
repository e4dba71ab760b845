"""Applies the commands for closed timestamps, checksums and garbage collection."""

from __future__ import annotations

import sys
from collections.abc import Iterator

from txndb.encoding.keys import data_span, decode_data_key
from txndb.exceptions import InternalError
from txndb.primitives.ids import AttemptId, Timestamp
from txndb.raft.types import Entry
from txndb.ranges import keys
from txndb.ranges.command import (
    ChecksumCommand,
    ClearCommand,
    CloseCommand,
    GcCommand,
    OutcomeGcCommand,
    RemoveVersionsCommand,
    RevokeLocksCommand,
)
from txndb.ranges.state.core import RangeState
from txndb.ranges.state.effects import Effect, Verdict
from txndb.ranges.state.handlers import Batching, Handlers, KeySpan, all_keys, never, no_keys, no_timestamp
from txndb.ranges.state.records import read_outcome
from txndb.storage import mvcc
from txndb.storage.engine import WriteBatch

HANDLERS = Handlers()


def _span_of(command: ClearCommand | GcCommand) -> KeySpan | None:
    return (command.start, command.end) if command.start < command.end else None


def _span_of_removal(command: RemoveVersionsCommand) -> KeySpan:
    first, _ = decode_data_key(min(command.versions))
    last, _ = decode_data_key(max(command.versions))
    return first, last + b"\0"


@HANDLERS.add(
    CloseCommand,
    batching=Batching.SHARED,
    is_routine=False,
    collects_garbage=False,
    outdates_locks=False,
    brings_data=never,
    highest_timestamp=lambda command: command.at,
    awaited_ingests=no_keys,
)
def apply_close(state: RangeState, batch: WriteBatch, entry: Entry, command: CloseCommand) -> Effect:
    state.closed_ts = max(state.closed_ts, command.at)
    state.put_settings(batch)
    return Effect(entry.index, entry.term, command, Verdict.APPLIED)


@HANDLERS.add(
    ChecksumCommand,
    batching=Batching.FIRST,
    is_routine=False,
    collects_garbage=False,
    outdates_locks=False,
    brings_data=never,
    highest_timestamp=no_timestamp,
    awaited_ingests=all_keys,
)
def apply_checksum(state: RangeState, batch: WriteBatch, entry: Entry, command: ChecksumCommand) -> Effect:
    return Effect(entry.index, entry.term, command, Verdict.APPLIED, pairs=state.pairs())


def _raise_gc_threshold(state: RangeState, batch: WriteBatch, threshold: Timestamp) -> None:
    if threshold > state.gc_threshold:
        state.gc_threshold = threshold
        state.put_settings(batch)


@HANDLERS.add(
    ClearCommand,
    batching=Batching.SHARED,
    is_routine=False,
    collects_garbage=True,
    outdates_locks=False,
    brings_data=never,
    highest_timestamp=lambda command: command.threshold,
    awaited_ingests=_span_of,
)
def apply_clear(state: RangeState, batch: WriteBatch, entry: Entry, command: ClearCommand) -> Effect:
    _raise_gc_threshold(state, batch, command.threshold)
    batch.delete_range(*data_span(command.start, command.end))
    state.pages.on_writes(command.start, command.end)
    state.measure_again()
    return Effect(entry.index, entry.term, command, Verdict.APPLIED)


@HANDLERS.add(
    GcCommand,
    batching=Batching.ALONE,
    is_routine=False,
    collects_garbage=True,
    outdates_locks=False,
    brings_data=never,
    highest_timestamp=lambda command: command.threshold,
    awaited_ingests=_span_of,
)
def apply_gc(state: RangeState, batch: WriteBatch, entry: Entry, command: GcCommand) -> Effect:
    _raise_gc_threshold(state, batch, command.threshold)
    page = mvcc.gc(
        state.engine,
        batch,
        command.start,
        command.end,
        command.threshold,
        rows_max=command.rows_max,
        examined_max=command.examined_max,
        bytes_max=command.bytes_max or sys.maxsize,
    )
    if page.removed:
        _note_removal(state, [key for _, key, _ in batch.ops[-page.removed :]], page.removed_bytes)
    return Effect(entry.index, entry.term, command, Verdict.APPLIED, resume=page.resume_key or b"")


@HANDLERS.add(
    RemoveVersionsCommand,
    batching=Batching.ALONE,
    is_routine=False,
    collects_garbage=True,
    outdates_locks=False,
    brings_data=never,
    highest_timestamp=no_timestamp,
    awaited_ingests=_span_of_removal,
)
def apply_removal(
    state: RangeState, batch: WriteBatch, entry: Entry, command: RemoveVersionsCommand
) -> Effect:
    low, high = state.spans()[-1]
    if min(command.versions) < low or max(command.versions) >= high:
        raise InternalError(
            f"range {state.range_id}: a version to be removed lies outside the range's boundaries"
        )
    for key in command.versions:
        batch.delete(key)
    _note_removal(state, command.versions, command.size_bytes)
    return Effect(entry.index, entry.term, command, Verdict.APPLIED)


def _note_removal(state: RangeState, versions: list[bytes], size_bytes: int) -> None:
    state.engine.extents.on_removed(versions, size_bytes)
    state.measure_again()


@HANDLERS.add(
    OutcomeGcCommand,
    batching=Batching.ALONE,
    is_routine=False,
    collects_garbage=True,
    outdates_locks=False,
    brings_data=never,
    highest_timestamp=lambda command: command.before,
    awaited_ingests=no_keys,
)
def apply_outcome_gc(state: RangeState, batch: WriteBatch, entry: Entry, command: OutcomeGcCommand) -> Effect:
    if command.before > state.outcome_gc_ts:
        state.outcome_gc_ts = command.before
        state.put_settings(batch)
    before = command.before.to_bytes(8, "big")
    resume = after = b""
    for examined, (key, value) in enumerate(_outcomes_from(state, command, before), 1):
        if key[-16:-8] < before:
            record = read_outcome(value)
            # An unresolved decision stays (M5), and so does an outcome that may just have been asked for (M7).
            if not record.participants and record.at < command.before:
                batch.delete(key)
        if examined >= command.records_max:
            resume, after = keys.decode_outcome_key(key)
            break
    return Effect(entry.index, entry.term, command, Verdict.APPLIED, resume=resume, resume_after=after)


def _outcomes_from(
    state: RangeState, command: OutcomeGcCommand, before: bytes
) -> Iterator[tuple[bytes, bytes]]:
    """Yield the transaction outcome records that one garbage collection command should examine.

    A record's key is its anchor key followed by the 16-byte attempt id, which begins with the start timestamp. So each
    anchor's records are sorted by age. After two that are too young to delete, the scan skips to the next anchor,
    because a constantly written row may have a million more.
    """
    start, end = keys.outcome_span(command.start, command.end)
    if command.after:
        start = keys.outcome_key(command.start, AttemptId(command.after)) + b"\0"
    young_anchor = None
    while start:
        seek = b""
        for pair in state.engine.iterate(start, end):
            yield pair
            key = pair[0]
            if key[-16:-8] < before:
                continue
            # Seek only at an anchor's second young record, because a single step is cheaper than a seek.
            if key[:-16] == young_anchor:
                seek = keys.outcome_span(keys.decode_outcome_key(key)[0] + b"\0", command.end)[0]
                break
            young_anchor = key[:-16]
        start = seek


@HANDLERS.add(
    RevokeLocksCommand,
    batching=Batching.SHARED,
    is_routine=False,
    collects_garbage=False,
    outdates_locks=False,
    brings_data=never,
    highest_timestamp=no_timestamp,
    awaited_ingests=no_keys,
)
def apply_revoke_locks(
    state: RangeState, batch: WriteBatch, entry: Entry, command: RevokeLocksCommand
) -> Effect:
    revoke = state.lock_epochs.revoking_all_but if command.revokes_others else state.lock_epochs.revoking
    state.lock_epochs = revoke(command.gateways, command.generation)
    state.put_settings(batch)
    return Effect(entry.index, entry.term, command, Verdict.APPLIED)
