"""Applies committed log entries to a range's state, by passing each command to its handler."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TypeVar, cast

from txndb.errors import InternalError
from txndb.raft.types import KIND_CONFIG, Config, Entry
from txndb.ranges.command import (
    AbortCommand,
    ChecksumCommand,
    ClearCommand,
    CloseCommand,
    Command,
    DecideCommand,
    FenceCommand,
    FixBoundCommand,
    ForgetCommand,
    ForgetManyCommand,
    FreezeCommand,
    GcCommand,
    IngestCommand,
    MergeCommand,
    OnePhaseCommand,
    OutcomeGcCommand,
    PrepareCommand,
    ResolveCommand,
    RevokeLocksCommand,
    SetMergeableCommand,
    SettleCommand,
    SplitCommand,
    ThawCommand,
    decode_command,
)
from txndb.ranges.state import maintenance, splits_merges, transactions
from txndb.ranges.state.core import RangeState
from txndb.ranges.state.effects import Effect, Verdict
from txndb.storage.engine import WriteBatch

_CommandT = TypeVar("_CommandT", bound=Command)
_Handler = Callable[[RangeState, WriteBatch, Entry, _CommandT], Effect]


def _route(kind: type[_CommandT], handler: _Handler[_CommandT]) -> tuple[type, _Handler[Command]]:
    """Pair a command with its handler, so that the type checker verifies that they match."""
    return kind, cast(_Handler[Command], handler)


_HANDLERS = dict(
    [
        _route(OnePhaseCommand, transactions.apply_one_phase),
        _route(PrepareCommand, transactions.apply_prepare),
        _route(DecideCommand, transactions.apply_decide),
        _route(AbortCommand, transactions.apply_abort),
        _route(ResolveCommand, transactions.apply_resolve),
        _route(ForgetCommand, transactions.apply_forget),
        _route(ForgetManyCommand, transactions.apply_forget_many),
        _route(FenceCommand, transactions.apply_fence),
        _route(SettleCommand, transactions.apply_settle),
        _route(SplitCommand, splits_merges.apply_split),
        _route(GcCommand, maintenance.apply_gc),
        _route(OutcomeGcCommand, maintenance.apply_outcome_gc),
        _route(ClearCommand, maintenance.apply_clear),
        _route(IngestCommand, transactions.apply_ingest),
        _route(FixBoundCommand, transactions.apply_fix_bound),
        _route(FreezeCommand, splits_merges.apply_freeze),
        _route(ThawCommand, splits_merges.apply_thaw),
        _route(MergeCommand, splits_merges.apply_merge),
        _route(SetMergeableCommand, splits_merges.apply_set_mergeable),
        _route(CloseCommand, maintenance.apply_close),
        _route(RevokeLocksCommand, maintenance.apply_revoke_locks),
        _route(ChecksumCommand, maintenance.apply_checksum),
    ]
)

_COLLECT = (GcCommand, OutcomeGcCommand)
_READ_THE_ENGINE = (*_COLLECT, ChecksumCommand)


def apply_entries(state: RangeState, entries: Sequence[Entry]) -> list[Effect]:
    """Apply committed entries in order, in as few engine batches as possible, and return their effects."""
    batch = WriteBatch()
    effects: list[Effect] = []
    for entry in entries:
        if entry.index != state.applied_index + 1:
            raise InternalError(
                f"range {state.range_id}: cannot apply entry {entry.index} after entry {state.applied_index}"
            )
        state.applied_index = entry.index
        state.applied_term = entry.term
        if entry.kind == KIND_CONFIG:
            state.set_config(batch, Config.decode(entry.data))
            effects.append(Effect(entry.index, entry.term, None, Verdict.APPLIED))
        elif not entry.data:
            effects.append(Effect(entry.index, entry.term, None, Verdict.APPLIED))
        else:
            command = decode_command(entry.data)
            if isinstance(command, _READ_THE_ENGINE) and batch.ops:
                # These read what earlier entries wrote, so all replicas must end the batch here to read alike.
                state.write_out(batch, entry.index - 1)
                batch = WriteBatch()
            effects.append(_apply_command(state, batch, entry, command))
            if effects[-1].verdict is Verdict.NO_NEIGHBOUR:
                state.applied_index -= 1
                break
            if isinstance(command, _COLLECT):  # the next entry must not see what it collects
                state.write_out(batch, entry.index)
                batch = WriteBatch()
    state.write_out(batch, state.applied_index)
    return effects


def _apply_command(state: RangeState, batch: WriteBatch, entry: Entry, command: Command) -> Effect:
    if command.term != entry.term:
        return Effect(entry.index, entry.term, command, Verdict.OTHER_TERM)
    frozen = state.freeze is not None and not isinstance(command, ThawCommand)
    if command.generation != state.descriptor.generation or frozen:
        return Effect(entry.index, entry.term, command, Verdict.OTHER_GENERATION)
    handler = _HANDLERS[type(command)]
    return handler(state, batch, entry, command)
