"""Applies the commands of transactions: commits, prepares, outcomes, resolves and ingests."""

from __future__ import annotations

from txndb.encoding.keys import CLUSTER, META
from txndb.primitives.ids import Timestamp
from txndb.raft.types import Entry
from txndb.ranges import keys
from txndb.ranges.api import OutcomeStatus, key_of
from txndb.ranges.command import (
    AbortCommand,
    DecideCommand,
    FenceCommand,
    FixBoundCommand,
    ForgetCommand,
    ForgetManyCommand,
    OnePhaseCommand,
    PrepareCommand,
    ResolveCommand,
    SettleCommand,
)
from txndb.ranges.state.core import RangeState
from txndb.ranges.state.effects import Effect, Verdict
from txndb.ranges.state.handlers import Batching, Handlers, never, no_keys, no_timestamp
from txndb.ranges.state.prepared import PreparedAttempt
from txndb.ranges.state.records import UNBOUNDED, DecisionRecord, OutcomeRecord, encode_record
from txndb.storage.engine import WriteBatch

HANDLERS = Handlers()


def _writes_user_data(command: OnePhaseCommand | PrepareCommand) -> bool:
    """Writes of system rows do not count, because they are tiny and even reads would fail without them."""
    return not all(key.startswith((META, CLUSTER)) for key, _ in command.writes)


def _fixed_bound(command: PrepareCommand | FixBoundCommand) -> Timestamp:
    return Timestamp(0) if command.bound == UNBOUNDED else command.bound


@HANDLERS.add(
    OnePhaseCommand,
    batching=Batching.SHARED,
    is_routine=True,
    collects_garbage=False,
    outdates_locks=False,
    brings_data=_writes_user_data,
    highest_timestamp=lambda command: command.at,
    awaited_ingests=no_keys,
)
def apply_one_phase(state: RangeState, batch: WriteBatch, entry: Entry, command: OnePhaseCommand) -> Effect:
    existing = state.outcome(command.attempt, command.anchor)
    if existing is not None:
        return Effect(entry.index, entry.term, command, Verdict.OUTCOME_EXISTS, existing)
    if state.too_old(command.attempt):
        return Effect(entry.index, entry.term, command, Verdict.TOO_OLD)
    state.write_versions(batch, command.writes, command.at)
    record = OutcomeRecord(OutcomeStatus.COMMITTED, command.at, [])
    state.put_outcome(batch, command.attempt, command.anchor, record)
    return Effect(entry.index, entry.term, command, Verdict.APPLIED, record)


@HANDLERS.add(
    PrepareCommand,
    batching=Batching.SHARED,
    is_routine=True,
    collects_garbage=False,
    outdates_locks=False,
    brings_data=_writes_user_data,
    highest_timestamp=_fixed_bound,
    awaited_ingests=no_keys,
)
def apply_prepare(state: RangeState, batch: WriteBatch, entry: Entry, command: PrepareCommand) -> Effect:
    attempt = command.txn.attempt
    existing = _outcome_against(state, command)
    if existing is not None:
        return Effect(entry.index, entry.term, command, Verdict.OUTCOME_EXISTS, existing)
    if state.too_old(attempt):
        return Effect(entry.index, entry.term, command, Verdict.TOO_OLD)
    prepared = state.prepares.get(attempt)
    missing = command.writes
    if prepared is None:
        prepared = state.prepares[attempt] = PreparedAttempt(command)
        number = 0
    else:
        # After a split, the gateway divides its writes differently, so some may be prepared already (R5).
        missing_keys = state.unprepared(attempt, list(map(key_of, missing)))
        if len(missing_keys) < len(missing):
            values = dict(missing)
            missing = [(key, values[key]) for key in missing_keys]
        number = max(prepared.parts) + 1  # derived from stored parts, as after a restart
    if missing:
        state.put_part(batch, prepared, number, missing)
    is_partial = 0 < len(missing) < len(command.writes)
    ends = (missing[0], missing[-1]) if is_partial else ()
    return Effect(entry.index, entry.term, command, Verdict.APPLIED, part=ends)


def _outcome_against(state: RangeState, command: PrepareCommand) -> OutcomeRecord | None:
    """Return the outcome record that forbids a prepare, or None.

    That is the transaction's own outcome if this range has recorded it. For a parallel commit, it may also be the abort
    record that `apply_fence` stored under any written key.
    """
    attempt = command.txn.attempt
    if not command.parallel:
        return state.outcome(attempt, command.anchor) if state.descriptor.contains(command.anchor) else None
    for key, _ in command.writes:
        outcome = state.outcome(attempt, key)
        if outcome is not None:
            return outcome
    return None


@HANDLERS.add(
    FenceCommand,
    batching=Batching.SHARED,
    is_routine=False,
    collects_garbage=False,
    outdates_locks=False,
    brings_data=never,
    highest_timestamp=no_timestamp,
    awaited_ingests=no_keys,
)
def apply_fence(state: RangeState, batch: WriteBatch, entry: Entry, command: FenceCommand) -> Effect:
    """Prevent a parallel commit from ever preparing `command.key`, unless it already has (M8).

    This *fence* is stored as an ABORTED outcome under that key, so it follows the key through splits and merges. It is
    garbage-collected only once the attempt is older than `outcome_gc_ts`, when the prepare is refused anyway.
    """
    attempt = command.attempt
    key = command.key
    if not state.unprepared(attempt, [key]):
        return Effect(entry.index, entry.term, command, Verdict.PREPARED)
    if not state.too_old(attempt) and state.outcome(attempt, key) is None:
        state.put_outcome(batch, attempt, key, OutcomeRecord(OutcomeStatus.ABORTED, Timestamp(0), []))
    return Effect(entry.index, entry.term, command, Verdict.APPLIED)


@HANDLERS.add(
    FixBoundCommand,
    batching=Batching.SHARED,
    is_routine=False,
    collects_garbage=False,
    outdates_locks=False,
    brings_data=never,
    highest_timestamp=_fixed_bound,
    awaited_ingests=no_keys,
)
def apply_fix_bound(state: RangeState, batch: WriteBatch, entry: Entry, command: FixBoundCommand) -> Effect:
    prepared = state.prepares.get(command.attempt)
    if prepared is None:
        return Effect(entry.index, entry.term, command, Verdict.NO_RECORD)
    if not prepared.is_complete:
        prepared.fix(command.bound)
        record = prepared.record([])
        batch.put(keys.prepare_key(state.range_id, command.attempt, keys.BOUND_PART), encode_record(record))
    return Effect(entry.index, entry.term, command, Verdict.APPLIED)


@HANDLERS.add(
    DecideCommand,
    batching=Batching.SHARED,
    is_routine=True,
    collects_garbage=False,
    outdates_locks=False,
    brings_data=never,
    highest_timestamp=lambda command: command.at,
    awaited_ingests=no_keys,
)
def apply_decide(state: RangeState, batch: WriteBatch, entry: Entry, command: DecideCommand) -> Effect:
    existing = state.outcome(command.attempt, command.anchor)
    if existing is not None:
        return Effect(entry.index, entry.term, command, Verdict.OUTCOME_EXISTS, existing)
    if command.attempt not in state.prepares:
        return Effect(entry.index, entry.term, command, Verdict.NO_RECORD)
    record = OutcomeRecord(OutcomeStatus.COMMITTED, command.at, command.participants)
    state.put_outcome(batch, command.attempt, command.anchor, record)
    decision = DecisionRecord(command.attempt, command.anchor, command.at, command.participants)
    state.decisions[command.attempt] = decision
    batch.put(keys.decision_key(state.range_id, command.attempt), encode_record(decision))
    prepared = state.prepares[command.attempt]
    if len(prepared.parts) == 1:  # several parts are resolved one by one
        writes = state.read_part(prepared, prepared.lowest_part())
        state.drop_prepare(batch, command.attempt)
        state.write_versions(batch, writes, command.at)
    return Effect(entry.index, entry.term, command, Verdict.APPLIED, record)


@HANDLERS.add(
    AbortCommand,
    batching=Batching.SHARED,
    is_routine=True,
    collects_garbage=False,
    outdates_locks=False,
    brings_data=never,
    highest_timestamp=no_timestamp,
    awaited_ingests=no_keys,
)
def apply_abort(state: RangeState, batch: WriteBatch, entry: Entry, command: AbortCommand) -> Effect:
    existing = state.outcome(command.attempt, command.anchor)
    if existing is not None:
        return Effect(entry.index, entry.term, command, Verdict.OUTCOME_EXISTS, existing)
    if state.too_old(command.attempt) and command.attempt not in state.prepares:
        return Effect(entry.index, entry.term, command, Verdict.TOO_OLD)
    if not command.force and state.undecided(command.attempt) is not None:
        return Effect(entry.index, entry.term, command, Verdict.PREPARED)
    # An attempt that is still prepared at its anchor is undecided, however old, and cannot be decided without that
    # record (M6).
    record = OutcomeRecord(OutcomeStatus.ABORTED, Timestamp(0), [])
    state.put_outcome(batch, command.attempt, command.anchor, record)
    state.drop_prepare(batch, command.attempt)
    return Effect(entry.index, entry.term, command, Verdict.APPLIED, record)


@HANDLERS.add(
    ResolveCommand,
    batching=Batching.SHARED,
    is_routine=True,
    collects_garbage=False,
    outdates_locks=False,
    brings_data=never,
    highest_timestamp=lambda command: command.at,
    awaited_ingests=no_keys,
)
def apply_resolve(state: RangeState, batch: WriteBatch, entry: Entry, command: ResolveCommand) -> Effect:
    """Commit or drop one part of a transaction's prepared writes.

    The effect's `resume` is the lowest key of the remaining parts, or b"" if there are none.
    """
    prepared = state.prepares.get(command.attempt)
    if prepared is None:
        return Effect(entry.index, entry.term, command, Verdict.APPLIED)
    number = prepared.part_of(command.key, command.key + b"\0") if command.key else None
    if number is None:
        number = prepared.lowest_part()
    writes = state.read_part(prepared, number)
    prepared.remove(number)
    batch.delete(keys.prepare_key(state.range_id, command.attempt, number))
    if command.at:
        state.write_versions(batch, writes, command.at)
    resume = b""
    if prepared.parts:
        resume = prepared.first_key()
    else:
        del state.prepares[command.attempt]
        state.drop_bound(batch, command.attempt, prepared)
    return Effect(entry.index, entry.term, command, Verdict.APPLIED, resume=resume, part=writes)


@HANDLERS.add(
    SettleCommand,
    batching=Batching.SHARED,
    is_routine=True,
    collects_garbage=False,
    outdates_locks=False,
    brings_data=never,
    highest_timestamp=lambda command: max(
        (settlement.at for settlement in command.settlements), default=Timestamp(0)
    ),
    awaited_ingests=no_keys,
)
def apply_settle(state: RangeState, batch: WriteBatch, entry: Entry, command: SettleCommand) -> Effect:
    settled = []
    for settlement in command.settlements:
        prepared = state.prepares.get(settlement.attempt)
        if prepared is None:
            continue
        if settlement.participants:
            decide = DecideCommand(
                term=0,
                generation=0,
                attempt=settlement.attempt,
                at=settlement.at,
                anchor=prepared.anchor,
                participants=settlement.participants,
            )
            apply_decide(state, batch, entry, decide)
        else:
            apply_resolve(
                state,
                batch,
                entry,
                ResolveCommand(term=0, generation=0, attempt=settlement.attempt, at=settlement.at),
            )
        if settlement.attempt not in state.prepares:
            settled.append(settlement)
    return Effect(entry.index, entry.term, command, Verdict.APPLIED, settled=settled)


@HANDLERS.add(
    ForgetCommand,
    batching=Batching.SHARED,
    is_routine=True,
    collects_garbage=False,
    outdates_locks=False,
    brings_data=never,
    highest_timestamp=no_timestamp,
    awaited_ingests=no_keys,
)
def apply_forget(state: RangeState, batch: WriteBatch, entry: Entry, command: ForgetCommand) -> Effect:
    existing = state.outcome(command.attempt, command.anchor)
    if existing is not None and existing.participants:
        settled = OutcomeRecord(existing.status, existing.at, [])
        state.put_outcome(batch, command.attempt, command.anchor, settled)
    if state.decisions.pop(command.attempt, None) is not None:
        batch.delete(keys.decision_key(state.range_id, command.attempt))
    return Effect(entry.index, entry.term, command, Verdict.APPLIED)


@HANDLERS.add(
    ForgetManyCommand,
    batching=Batching.SHARED,
    is_routine=True,
    collects_garbage=False,
    outdates_locks=False,
    brings_data=never,
    highest_timestamp=no_timestamp,
    awaited_ingests=no_keys,
)
def apply_forget_many(
    state: RangeState, batch: WriteBatch, entry: Entry, command: ForgetManyCommand
) -> Effect:
    for attempt in command.attempts:
        decision = state.decisions.pop(attempt, None)
        if decision is not None:
            state.put_outcome(
                batch, attempt, decision.anchor, OutcomeRecord(OutcomeStatus.COMMITTED, decision.at, [])
            )
            batch.delete(keys.decision_key(state.range_id, attempt))
    return Effect(entry.index, entry.term, command, Verdict.APPLIED)
