"""Leaseholders, lock tables and replicated state without one of their rules."""

from __future__ import annotations

from typing import Any, Final

import msgspec

from txndb.clock import Clock
from txndb.ids import TIMESTAMP_MAX, Timestamp
from txndb.ranges import api
from txndb.ranges.leaseholder import Leaseholder
from txndb.ranges.lockitems import EXCLUSIVE, SHARED, Item
from txndb.ranges.locks import LockEntry, LockTable, Waiter
from txndb.ranges.replica import Replica
from txndb.ranges.state import RangeState
from txndb.sim.broken.variants import Variant

_before_snapshot = Leaseholder._before_snapshot
_known_outcome = Leaseholder._known_outcome
_on_prepare = Leaseholder._on_prepare
_on_validate = Leaseholder._on_validate
_propose_entry = Leaseholder._propose_entry
_open = LockTable.open
_wound_conflicting = LockTable._wound_conflicting
_apply_command = RangeState._apply_command
_put_right_half = RangeState._put_right_half


def _snapshot_leaves_no_trace(self: Leaseholder, request: Any, handle: Any) -> Any:
    """S1: `read_ts` stays where it was."""
    before = self.read_ts
    answer = _before_snapshot(self, request, handle)
    self.read_ts = before
    return answer


def _shows_at_once(self: Leaseholder, entry: LockEntry, start: bytes, end: bytes) -> bytes | None:
    """M3: readers do not wait for a transaction that is prepared in parts, with or without a bound."""
    prepared = self.state.prepares.get(entry.attempt)
    return start if prepared is None or not prepared.is_complete else None


def _validate_without_looking(self: Leaseholder, request: api.Validate, handle: Any) -> Any:
    """M4: lost read locks are ignored, and `read_ts` stays where it was."""
    before = self.read_ts
    answer = _on_validate(self, request, handle)
    self.read_ts = before
    return api.Ok() if isinstance(answer, api.Wounded) else answer


def _prepare_at_any_time(self: Leaseholder, request: api.Prepare, handle: Any) -> Any:
    """M8: the prepare of a parallel commit may fix its bound after the end of the catalog lease."""
    return _on_prepare(self, msgspec.structs.replace(request, not_after=TIMESTAMP_MAX), handle)


def _outcome_unseen(self: Any, call: Any, *arguments: Any) -> Any:
    """C2: whatever outcome is recorded, this call finds none."""
    state: Any = self if isinstance(self, RangeState) else self.state
    state.outcome = lambda attempt, anchor: None
    try:
        return call(self, *arguments)
    finally:
        del state.outcome


def _still_wounded(
    self: Leaseholder, command: Any, entry: LockEntry, bound: Timestamp, request: Any, handle: Any
) -> None:
    """C3: proposing a command for a lock entry does not mark it as prepared."""
    state = entry.state
    before = entry.bound
    _propose_entry(self, command, entry, bound, request, handle)
    entry.state = state
    entry.bound = before


def _open_ignoring_token(self: LockTable, txn: api.TxnMeta, token: bytes) -> LockEntry | None:
    """K1: a lost token is answered with whatever entry there is, or a new one."""
    return self.entries.get(txn.attempt) or _open(self, txn, b"")


def _wound_at_first_only(self: LockTable, request: Waiter) -> bool:
    """K3: a transaction that is already waiting does not wound one that got the lock meanwhile."""
    if not any(waiter is request for waiter in self.waiters()):
        return _wound_conflicting(self, request)
    return any(holder is not request.entry for holder, _ in self._holders(request))


def _apply_anything(self: RangeState, batch: Any, entry: Any, command: Any) -> Any:
    """C1: a command is applied whatever its term and generation."""
    handlers: dict[type, Any] = dict(self._handlers.items())
    return handlers[type(command)](batch, entry, command)


def _right_half_knows_nothing(self: RangeState, batch: Any, right: Any, mine: Any) -> None:
    """T4: the right half of a split begins without `max_applied_ts`."""
    known = self.max_applied_ts
    self.max_applied_ts = Timestamp(0)
    _put_right_half(self, batch, right, mine)
    self.max_applied_ts = known


def _lock_rows_only(start: bytes, end: bytes, page: api.Rows, mode: int) -> list[Item]:
    """K2: no lock keeps others from adding rows between those that were found."""
    return [(key, None, max(mode, SHARED)) for key, _ in page.rows]


def _covers_spans_always(self: LockEntry, start: bytes, end: bytes | None) -> bool:
    return end is not None or start in self.points or self.spans.covers(start, None, EXCLUSIVE)


VARIANTS: Final[dict[str, list[Variant]]] = {
    "T1": [Variant(Clock, "within_bound", lambda self: True)],
    "T2": [Variant(Clock, "wait_us_until_allowed", lambda self, at: 0)],
    "T3": [
        Variant(
            Leaseholder,
            "_after_commit_wait",
            lambda self, at, entry, handles, response: self._finish(entry, handles, response),
        )
    ],
    "T4": [Variant(RangeState, "_put_right_half", _right_half_knows_nothing)],
    "T5": [
        Variant(
            Leaseholder,
            "_bound",
            lambda self, candidate: max(candidate, Timestamp(self.read_ts + 1)),
        )
    ],
    "L1": [
        Variant(Leaseholder, "_serving_delay_us", lambda self: 0),
        Variant(Leaseholder, "_highest_read", lambda self: Timestamp(0)),
    ],
    "L1-locks": [Variant(Leaseholder, "_adopt_records", lambda self, handed: None)],
    "L2": [Variant(Leaseholder, "_may_answer", lambda self: True)],
    "L4": [Variant(Replica, "_handover_of", lambda self, term: self.handover)],
    "C1": [Variant(RangeState, "_apply_command", _apply_anything)],
    "C2": [
        Variant(
            Leaseholder, "_known_outcome", lambda self, *rest: _outcome_unseen(self, _known_outcome, *rest)
        ),
        Variant(
            RangeState, "_apply_command", lambda self, *rest: _outcome_unseen(self, _apply_command, *rest)
        ),
    ],
    "C3": [Variant(Leaseholder, "_propose_entry", _still_wounded)],
    "K1": [Variant(LockTable, "open", _open_ignoring_token)],
    "K2": [Variant(LockEntry, "holds_all_exclusive", lambda self, keys: True)],
    "K3": [
        Variant(LockTable, "_wound_conflicting", _wound_at_first_only),
        Variant(LockTable, "_waits_conflict", lambda self, a, b: False),
    ],
    "M3": [Variant(Leaseholder, "_bound", lambda self, candidate: candidate)],
    "M4": [Variant(Leaseholder, "_on_validate", _validate_without_looking)],
    "M8": [Variant(RangeState, "undecided", lambda self, attempt: None)],
    "M8-catalog": [Variant(Leaseholder, "_on_prepare", _prepare_at_any_time)],
    "S1": [
        Variant(Leaseholder, "_before_snapshot", _snapshot_leaves_no_trace),
        Variant(LockTable, "committing", lambda self, start, end, at: []),
    ],
    "R1": [Variant(Leaseholder, "_cut", lambda self: None)],
    "R3": [Variant(Leaseholder, "_covered", lambda self, entry, locks, written: True)],
    "R4": [Variant(LockTable, "_outlives_split", lambda self, half: True)],
    "staged": [Variant(Leaseholder, "_pending", _shows_at_once)],
    "phantom": [
        Variant(Leaseholder, "_items_of_page", staticmethod(_lock_rows_only)),
        Variant(LockEntry, "covers", _covers_spans_always),
    ],
}
