"""Tells a range's new leader which locks this gateway's transactions rely on (rules Y3 and Y4).

Invariant: an attempt whose locks were once left out of a report, or were recalled, is never reported again.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from txndb.primitives.ids import AttemptId, RangeId, Token
from txndb.ranges.locks import EntryState, LockEntry
from txndb.txn.attempt import Attempt


class ReclaimedRange(NamedTuple):
    """A range whose leader asks for reports."""

    start: bytes
    end: bytes
    range_id: RangeId


def recall(attempts: Mapping[bytes, Attempt], attempt_id: AttemptId) -> None:
    """Never again report the attempt that has, had or will have this id."""
    if (attempt := attempts.get(attempt_id)) is not None:
        attempt.reclaims_locks = False
        return
    for attempt in attempts.values():
        if attempt_id in attempt.other_ids:
            attempt.reclaims_locks = False


def report(attempts: Iterable[Attempt], ranges: Sequence[ReclaimedRange]) -> dict[RangeId, list[LockEntry]]:
    """Copy the attempts' locks in some ranges, which must be sorted and disjoint."""
    reports: dict[RangeId, list[LockEntry]] = {}
    ends = [reclaimed.end for reclaimed in ranges]
    for attempt in attempts:
        is_reported = attempt.reclaims_locks and attempt.can_commit and attempt.state.relies_on_locks
        entries = _entries_of(attempt, ranges, ends) if is_reported else None
        attempt.reclaims_locks = entries is not None
        for range_id, entry in (entries or {}).items():
            reports.setdefault(range_id, []).append(entry)
    return reports


def _entries_of(
    attempt: Attempt, ranges: Sequence[ReclaimedRange], ends: list[bytes]
) -> dict[RangeId, LockEntry] | None:
    """Return the attempt's entries, or None if two tokens in one range show that it has lost locks."""
    entries: dict[RangeId, LockEntry] = {}
    for (start, end, token), mode in attempt.footprint.with_modes():
        for position in range(bisect_right(ends, start), len(ranges)):
            low, high, range_id = ranges[position]
            if low > start and (end is None or low >= end):
                break
            if range_id not in entries:
                entries[range_id] = _empty_entry(attempt, token)
            entry = entries[range_id]
            if entry.token != token:
                return None
            if end is None:
                entry.points[start] = max(mode, entry.points.get(start, 0))
            else:
                entry.spans.add(max(start, low), min(end, high), mode)
    for _, _, range_id in ranges:
        if range_id not in entries and (token := attempt.footprint.last_token(range_id)):
            entries[range_id] = _empty_entry(attempt, token)
    return entries


def _empty_entry(attempt: Attempt, token: Token) -> LockEntry:
    entry = LockEntry(attempt.meta, token)
    entry.no_wound = attempt.waits.no_wound
    entry.yield_policy = attempt.waits.yield_policy
    entry.successor = attempt.successor
    entry.downgrade_number = attempt.waits.request_count
    if attempt.state.is_sealed:
        entry.state = EntryState.PROPOSED
        entry.writes = {attempt.anchor: None}
    return entry
