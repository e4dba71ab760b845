"""Leaseholders, lock tables and replicated state: deliberately broken variants that tests must detect."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Final

import msgspec

from txndb.clock import Clock
from txndb.clock.database_time import DatabaseTime
from txndb.cluster.clocks.lowering import BoundLowering
from txndb.primitives.ids import TIMESTAMP_MAX, AttemptId, ReplicaId, Timestamp
from txndb.raft.types import Entry
from txndb.ranges import api
from txndb.ranges.command import Command
from txndb.ranges.descriptor import RangeDescriptor
from txndb.ranges.leaseholder import (
    Leaseholder,
    commits,
    locking_reads,
    outcomes,
    prefetching,
    snapshot_reads,
    takeover,
)
from txndb.ranges.leaseholder.boundaries import Boundaries
from txndb.ranges.leaseholder.commit_wait import CommitWait
from txndb.ranges.leaseholder.dispatch import HANDLERS
from txndb.ranges.leaseholder.locking import Locking
from txndb.ranges.leaseholder.parts import Parts
from txndb.ranges.leaseholder.replies import Reply
from txndb.ranges.leaseholder.timestamps import Timestamps
from txndb.ranges.lockitems import EXCLUSIVE, SHARED, Item
from txndb.ranges.locks import LockEntry, LockTable, Waiter
from txndb.ranges.outputs import Handle
from txndb.ranges.replica import Replica
from txndb.ranges.state import Effect, RangeState, apply, splits_merges
from txndb.sim.broken.variants import Variant
from txndb.storage.engine import WriteBatch

_admit_snapshot = Timestamps.admit_snapshot
_reply_if_decided = outcomes.reply_if_decided
_on_prepare = commits.on_prepare
_on_validate = locking_reads.on_validate
_begin_commit = Locking.begin_commit
_adopt_prepared = LockTable.adopt_prepared
_open = LockTable.open
_wound_conflicting = LockTable._wound_conflicting
_apply_command = apply._apply_command
_put_right_half = splits_merges._put_right_half


def _snapshot_leaves_no_trace(self: Timestamps, request: api.SnapshotRequest, handle: Handle) -> Reply | None:
    """Break rule S1: a snapshot read does not advance the range's read timestamp, `read_ts`."""
    before = self.read_ts
    answer = _admit_snapshot(self, request, handle)
    self.read_ts = before
    return answer


def _parents_taken_for_granted(parts: Parts, keys: list[bytes]) -> tuple[tuple[bytes, ...], Timestamp]:
    """Break rule K12: report a parent as present whenever its existence key could be locked."""
    return tuple(key[:-1] for key in keys), Timestamp(0)


def _shows_at_once(parts: Parts, entry: LockEntry, start: bytes, end: bytes) -> bytes | None:
    """Break rule M3: snapshot reads stop waiting for a transaction as soon as its prepare record is complete.

    They can then miss writes that the transaction has committed but not yet resolved.
    """
    prepared = parts.state.prepares.get(entry.attempt)
    return start if prepared is None or not prepared.is_complete else None


def _validate_without_looking(parts: Parts, request: api.Validate, handle: Handle) -> Reply:
    """Break rule M4: commit-time validation succeeds even if the transaction has lost its read locks.

    It also does not advance the range's read timestamp, so later writers can commit below the validated transaction.
    """
    before = parts.timestamps.read_ts
    answer = _on_validate(parts, request, handle)
    parts.timestamps.read_ts = before
    return api.Ok() if isinstance(answer, api.Wounded) else answer


def _prepare_at_any_time(parts: Parts, request: api.Prepare, handle: Handle) -> Reply:
    """Break rule M8: prepare a parallel commit even at a timestamp after the end of its catalog lease."""
    return _on_prepare(parts, msgspec.structs.replace(request, not_after=TIMESTAMP_MAX), handle)


@contextmanager
def _outcomes_hidden(state: RangeState) -> Iterator[None]:
    state.outcome = lambda attempt, anchor: None  # type: ignore[method-assign]
    try:
        yield
    finally:
        del state.outcome


def _reply_ignoring_outcome(parts: Parts, attempt: AttemptId, anchor: bytes, handle: Handle) -> Reply | None:
    """Break rule C2: the leaseholder treats a repeated commit request as new, ignoring the recorded outcome."""
    with _outcomes_hidden(parts.state):
        return _reply_if_decided(parts, attempt, anchor, handle)


def _apply_ignoring_outcome(state: RangeState, batch: WriteBatch, entry: Entry, command: Command) -> Effect:
    """Break rule C2: apply a Raft command even if its transaction is already recorded as committed or aborted."""
    with _outcomes_hidden(state):
        return _apply_command(state, batch, entry, command)


def _still_wounded(self: Locking, entry: LockEntry, bound: Timestamp, request: api.CommitRequest) -> None:
    """Break rule C3: a transaction whose commit has been proposed to Raft does not count as prepared.

    An older transaction that wants its locks can therefore still abort (wound) it.
    """
    state = entry.state
    before = entry.bound
    _begin_commit(self, entry, bound, request)
    entry.state = state
    entry.bound = before


def _open_ignoring_token(self: LockTable, txn: api.TxnMeta, token: bytes) -> LockEntry | None:
    """Break rule K1: ignore the token that reveals lost locks, and use the transaction's current lock table entry or
    create one.
    """
    return self.entries.get(txn.attempt) or _open(self, txn, b"")


def _wound_at_first_only(self: LockTable, request: Waiter) -> bool:
    """Break rule K3: a lock request aborts (wounds) younger lock holders only when it first arrives.

    If a younger transaction gets the lock while the request is queued, the request just keeps waiting.
    """
    if not any(waiter is request for waiter in self.waiters()):
        return _wound_conflicting(self, request)
    return any(holder is not request.entry for holder, _ in self._holders(request))


def _apply_anything(state: RangeState, batch: WriteBatch, entry: Entry, command: Command) -> Effect:
    """Break rule C1: a command is applied whatever its term and generation."""
    return apply.HANDLERS[type(command)].apply(state, batch, entry, command)


def _right_half_knows_nothing(
    state: RangeState, batch: WriteBatch, right: RangeDescriptor, replica_id: ReplicaId
) -> None:
    """Break rule T4: the right half of a split does not inherit the highest timestamp that the range has applied."""
    known = state.max_applied_ts
    state.max_applied_ts = Timestamp(0)
    _put_right_half(state, batch, right, replica_id)
    state.max_applied_ts = known


def _lock_rows_only(start: bytes, end: bytes, page: api.Rows, mode: int) -> list[Item]:
    """Break rule K2: a scan locks the rows that it finds but not the gaps between them, which allows phantoms."""
    return [(key, None, max(mode, SHARED)) for key, _ in page.rows]


def _adopt_without_staged_parts(
    self: LockTable,
    txn: api.TxnMeta,
    bound: Timestamp,
    keys: Sequence[bytes],
    staged: Sequence[tuple[bytes, bytes]] = (),
) -> LockEntry:
    """Break rule W3: a new leader locks only the prepared writes that are in memory."""
    return _adopt_prepared(self, txn, bound, keys)


def _covers_spans_always(self: LockEntry, start: bytes, end: bytes | None) -> bool:
    return end is not None or start in self.points or self.spans.covers(start, None, EXCLUSIVE)


VARIANTS: Final[dict[str, list[Variant]]] = {
    "T1": [Variant(Clock, "within_bound", lambda self: True)],
    "T2": [Variant(Clock, "wait_us_until_allowed", lambda self, at: 0)],
    "T3": [
        Variant(
            CommitWait,
            "finish_when_past",
            lambda self, at, entry, handles, response: self._finish(entry, handles, response),
        )
    ],
    "T4": [Variant(splits_merges, "_put_right_half", _right_half_knows_nothing)],
    "T5": [
        Variant(
            Timestamps,
            "choose_bound",
            lambda self, candidate: max(candidate, Timestamp(self.read_ts + 1)),
        )
    ],
    "T7": [
        Variant(Clock, "own_error_us", lambda self: min(self.source.error_us(), self.error_bound_us) // 2)
    ],
    "T8": [Variant(DatabaseTime, "_read_again", lambda self, on_step: self._source.wall_us())],
    "A4": [Variant(BoundLowering, "_wait_out", lambda self, old_bound_us: asyncio.sleep(0))],
    "L1": [
        Variant(Leaseholder, "_serving_delay_us", lambda self: 0),
        Variant(Timestamps, "highest_earlier_read", lambda self: Timestamp(0)),
    ],
    "L1-locks": [Variant(takeover, "_lock_prepared_writes", lambda state, locks, skip: None)],
    "L2": [Variant(Leaseholder, "_may_answer", lambda self: True)],
    "L4": [Variant(Replica, "_handover_of", lambda self, term: self.handover)],
    "C1": [Variant(apply, "_apply_command", _apply_anything)],
    "C2": [
        Variant(outcomes, "reply_if_decided", _reply_ignoring_outcome),
        Variant(apply, "_apply_command", _apply_ignoring_outcome),
    ],
    "C3": [Variant(Locking, "begin_commit", _still_wounded)],
    "K1": [Variant(LockTable, "open", _open_ignoring_token)],
    "K2": [Variant(LockEntry, "holds_all_exclusive", lambda self, keys: True)],
    "K3": [
        Variant(LockTable, "_wound_conflicting", _wound_at_first_only),
        Variant(LockTable, "_waits_conflict", lambda self, a, b: False),
    ],
    "M3": [Variant(Timestamps, "choose_bound", lambda self, candidate: candidate)],
    "M4": [Variant(HANDLERS, api.Validate, _validate_without_looking)],
    "M8": [Variant(RangeState, "undecided", lambda self, attempt: None)],
    "M8-carry": [Variant(commits, "_carried_locks", lambda request, entry: [])],
    "M8-catalog": [Variant(HANDLERS, api.Prepare, _prepare_at_any_time)],
    "S1": [
        Variant(Timestamps, "admit_snapshot", _snapshot_leaves_no_trace),
        Variant(LockTable, "committing", lambda self, start, end, at: []),
    ],
    "R1": [Variant(Boundaries, "split_key", lambda self: None)],
    "R3": [Variant(LockEntry, "protects", lambda self, read, written: True)],
    "R4": [Variant(LockTable, "_outlives_split", lambda self, half: True)],
    "W2": [Variant(LockTable, "is_free", lambda self, entry, start, end, mode: True)],
    "W3": [Variant(LockTable, "adopt_prepared", _adopt_without_staged_parts)],
    "K12": [Variant(prefetching, "present_parents", _parents_taken_for_granted)],
    "staged": [Variant(snapshot_reads, "_first_pending_key", _shows_at_once)],
    "phantom": [
        Variant(locking_reads, "_items_of_page", _lock_rows_only),
        Variant(LockEntry, "covers", _covers_spans_always),
    ],
}
