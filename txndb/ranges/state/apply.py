"""Applies committed log entries to a range's state, by passing each command to its handler."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from txndb.exceptions import InternalError
from txndb.raft.types import KIND_CONFIG, Config, Entry
from txndb.ranges.command import (
    Command,
    ThawCommand,
    decode_command,
)
from txndb.ranges.state import ingests, maintenance, splits_merges, transactions
from txndb.ranges.state.core import RangeState
from txndb.ranges.state.effects import Effect, Verdict
from txndb.ranges.state.handlers import Batching
from txndb.storage.engine import WriteBatch

HANDLERS: Final = transactions.HANDLERS | splits_merges.HANDLERS | maintenance.HANDLERS | ingests.HANDLERS


def apply_entries(state: RangeState, entries: Sequence[Entry]) -> list[Effect]:
    """Apply committed entries in order, in as few engine batches as possible, and return their effects.

    This stops before a command that needs pending ingests to be stored first (Z8).
    """
    batch = WriteBatch()
    pending_queues = state.pending_ingests.queues
    effects: list[Effect] = []
    for entry in entries:
        if entry.index != state.applied_index + 1:
            raise InternalError(
                f"range {state.range_id}: cannot apply entry {entry.index} after entry {state.applied_index}"
            )
        command = decode_command(entry.data) if entry.data and entry.kind != KIND_CONFIG else None
        if pending_queues and command is not None and _must_wait(state, command):
            break
        state.applied_index = entry.index
        state.applied_term = entry.term
        if command is None:
            if entry.kind == KIND_CONFIG:
                state.set_config(batch, Config.decode(entry.data))
            effects.append(Effect(entry.index, entry.term, None, Verdict.APPLIED))
        else:
            batching = HANDLERS[type(command)].batching
            if batching is not Batching.SHARED and batch.ops:
                state.write_out(batch, entry.index - 1)
                batch = WriteBatch()
            effects.append(_apply_command(state, batch, entry, command))
            if effects[-1].verdict is Verdict.NO_NEIGHBOUR:
                state.applied_index -= 1
                break
            if batching is Batching.ALONE:
                state.write_out(batch, entry.index)
                batch = WriteBatch()
    state.write_out(batch, state.applied_index)
    return effects


def _must_wait(state: RangeState, command: Command) -> bool:
    span = HANDLERS[type(command)].awaited_ingests(command)
    return span is not None and state.pending_ingests.hurry(*span)


def _apply_command(state: RangeState, batch: WriteBatch, entry: Entry, command: Command) -> Effect:
    if command.term != entry.term:
        return Effect(entry.index, entry.term, command, Verdict.OTHER_TERM)
    frozen = state.freeze is not None and not isinstance(command, ThawCommand)
    if command.generation != state.descriptor.generation or frozen:
        return Effect(entry.index, entry.term, command, Verdict.OTHER_GENERATION)
    return HANDLERS[type(command)].apply(state, batch, entry, command)
