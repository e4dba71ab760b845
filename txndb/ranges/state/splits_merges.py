"""Applies the commands that split and merge ranges."""

from __future__ import annotations

from msgspec.structs import replace

from txndb.primitives.ids import AttemptId, ReplicaId
from txndb.raft.types import Entry
from txndb.ranges import keys
from txndb.ranges.command import FreezeCommand, MergeCommand, SetMergeableCommand, SplitCommand, ThawCommand
from txndb.ranges.descriptor import FIRST_NEIGHBOUR, RangeDescriptor
from txndb.ranges.state.core import RangeState
from txndb.ranges.state.effects import Effect, Verdict
from txndb.ranges.state.handlers import Batching, Handlers, all_keys, never, no_keys, no_timestamp
from txndb.ranges.state.lifecycle import RAFT_INITIAL_INDEX, RAFT_INITIAL_TERM, put_marker
from txndb.ranges.state.prepared import PreparedAttempt
from txndb.ranges.state.records import Applied, RangeSettings, UninitializedMarker, encode_record
from txndb.storage.engine import WriteBatch

HANDLERS = Handlers()


@HANDLERS.add(
    SplitCommand,
    batching=Batching.SHARED,
    is_routine=False,
    collects_garbage=False,
    outdates_locks=True,
    brings_data=never,
    highest_timestamp=no_timestamp,
    awaited_ingests=all_keys,
)
def apply_split(state: RangeState, batch: WriteBatch, entry: Entry, command: SplitCommand) -> Effect:
    left = state.descriptor
    if not left.start < command.cut < left.end or left.outgoing:
        return Effect(entry.index, entry.term, command, Verdict.OTHER_GENERATION)
    generation = left.generation + 1
    right = RangeDescriptor(
        command.right_id,
        command.cut,
        left.end,
        command.right_replicas,
        generation,
        # Its replicas count from 1. Earlier releases, whose splits are never mergeable, pass the left's count on.
        2 if command.mergeable else left.next_sequence,
        mergeable=command.mergeable,
        neighbour=left.neighbour,
        merged_id_max=left.merged_id_max,
    )
    state.measure_again()
    neighbour = left.neighbour and right.range_id
    state.set_descriptor(batch, replace(left, end=command.cut, generation=generation, neighbour=neighbour))
    for attempt, prepared in list(state.prepares.items()):
        _divide_prepare(state, batch, AttemptId(attempt), prepared, command)
    for decision in [record for record in state.decisions.values() if record.anchor >= command.cut]:
        del state.decisions[decision.attempt]
        batch.delete(keys.decision_key(state.range_id, decision.attempt))
        batch.put(keys.decision_key(command.right_id, decision.attempt), encode_record(decision))
    local_replica = next(
        (replica for replica in right.replicas if keys.same_node(replica, state.replica_id)), None
    )
    if local_replica is None:
        # A learner, or a replica added later from an older snapshot: the right half has no replica here.
        for start, end in keys.replicated_spans(right):
            batch.delete_range(start, end)
        return Effect(entry.index, entry.term, command, Verdict.APPLIED)
    _put_right_half(state, batch, right, local_replica)
    return Effect(entry.index, entry.term, command, Verdict.APPLIED, right=right)


def _put_right_half(
    state: RangeState, batch: WriteBatch, right: RangeDescriptor, replica_id: ReplicaId
) -> None:
    """Write the initial state of the new right range of a split, apart from its transaction records (R1).

    It inherits the highest written timestamp, so that its writes go above all existing versions (T4).
    """
    settings = RangeSettings(
        right, state.outcome_gc_ts, state.gc_threshold, state.closed_ts, lock_epochs=state.lock_epochs
    )
    batch.put(keys.settings_key(right.range_id), encode_record(settings.stored_fields()))
    applied = Applied(RAFT_INITIAL_INDEX, RAFT_INITIAL_TERM, state.max_applied_ts)
    batch.put(keys.applied_key(right.range_id), encode_record(applied))
    batch.put(keys.replica_key(right.range_id), replica_id.to_bytes(8, "big"))


def _divide_prepare(
    state: RangeState, batch: WriteBatch, attempt: AttemptId, prepared: PreparedAttempt, command: SplitCommand
) -> None:
    """Divide a transaction's prepared writes between the two halves of a split, by key (R1).

    Both records keep the anchor key and the lowest commit timestamp. A half without writes gets no record (R4).
    """
    if prepared.is_complete and prepared.last_key() >= command.cut:
        bound_key = keys.prepare_key(command.right_id, attempt, keys.BOUND_PART)
        batch.put(bound_key, encode_record(prepared.record([])))
    for number, part in list(prepared.parts.items()):
        if part.last_key < command.cut:
            continue
        writes = state.read_part(prepared, number)
        right = [write for write in writes if write[0] >= command.cut]
        record = prepared.record(right)
        batch.put(keys.prepare_key(command.right_id, attempt, number), encode_record(record))
        left = [write for write in writes if write[0] < command.cut]
        if left:
            state.put_part(batch, prepared, number, left)
        else:
            prepared.remove(number)
            batch.delete(keys.prepare_key(state.range_id, attempt, number))
    if not prepared.parts:
        del state.prepares[attempt]
        state.drop_bound(batch, attempt, prepared)


@HANDLERS.add(
    SetMergeableCommand,
    batching=Batching.SHARED,
    is_routine=False,
    collects_garbage=False,
    outdates_locks=True,
    brings_data=never,
    highest_timestamp=no_timestamp,
    awaited_ingests=no_keys,
)
def apply_set_mergeable(
    state: RangeState, batch: WriteBatch, entry: Entry, command: SetMergeableCommand
) -> Effect:
    state.set_descriptor(
        batch, replace(state.descriptor, mergeable=command.mergeable, generation=command.generation + 1)
    )
    return Effect(entry.index, entry.term, command, Verdict.APPLIED)


@HANDLERS.add(
    FreezeCommand,
    batching=Batching.SHARED,
    is_routine=False,
    collects_garbage=False,
    outdates_locks=False,  # a frozen range has no locks
    brings_data=never,
    highest_timestamp=lambda command: command.read_ts,
    awaited_ingests=all_keys,
)
def apply_freeze(state: RangeState, batch: WriteBatch, entry: Entry, command: FreezeCommand) -> Effect:
    if state.prepares or state.decisions or not command.left.may_merge(state.descriptor):
        return Effect(entry.index, entry.term, command, Verdict.OTHER_GENERATION)
    state.freeze = command
    state.set_descriptor(batch, replace(state.descriptor, generation=command.generation + 1))
    return Effect(entry.index, entry.term, command, Verdict.APPLIED)


@HANDLERS.add(
    ThawCommand,
    batching=Batching.SHARED,
    is_routine=False,
    collects_garbage=False,
    outdates_locks=False,  # a frozen range has no locks
    brings_data=never,
    highest_timestamp=no_timestamp,
    awaited_ingests=no_keys,
)
def apply_thaw(state: RangeState, batch: WriteBatch, entry: Entry, command: ThawCommand) -> Effect:
    state.freeze = None
    state.set_descriptor(batch, replace(state.descriptor, generation=command.generation + 1))
    return Effect(entry.index, entry.term, command, Verdict.APPLIED)


@HANDLERS.add(
    MergeCommand,
    batching=Batching.SHARED,
    is_routine=False,
    collects_garbage=False,
    outdates_locks=True,
    brings_data=never,
    highest_timestamp=no_timestamp,
    awaited_ingests=no_keys,
)
def apply_merge(state: RangeState, batch: WriteBatch, entry: Entry, command: MergeCommand) -> Effect:
    """Merge the right range. Versions and outcomes are stored by key, so they need not move (R2)."""
    left = state.descriptor
    right = command.right
    other = RangeState.load(state.engine, right.range_id)
    if other is None or other.freeze is None or other.descriptor != right:
        return Effect(entry.index, entry.term, command, Verdict.NO_NEIGHBOUR)
    state.max_applied_ts = max(state.max_applied_ts, other.max_applied_ts)
    state.outcome_gc_ts = max(state.outcome_gc_ts, other.outcome_gc_ts)
    state.gc_threshold = max(state.gc_threshold, other.gc_threshold)
    state.closed_ts = max(state.closed_ts, other.closed_ts)
    merged = replace(
        left,
        end=right.end,
        generation=max(left.generation, right.generation) + 1,
        next_sequence=max(left.next_sequence, right.next_sequence),
        neighbour=right.neighbour or FIRST_NEIGHBOUR,
        merged_id_max=max(left.merged_id_max, right.merged_id_max, right.range_id),
    )
    state.lock_epochs = state.lock_epochs.merged_with(other.lock_epochs, merged.generation)
    state.set_descriptor(batch, merged)
    # What was cached for these keys before a split is out of date.
    state.pages.on_writes(right.start, right.end)
    state.measure_again()
    put_marker(batch, right.range_id, UninitializedMarker(other.replica_id, merged_away=True))
    return Effect(entry.index, entry.term, command, Verdict.APPLIED, read_ts=other.freeze.read_ts)
