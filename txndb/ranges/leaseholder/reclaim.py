"""Puts the locks that gateways have reported into the table of a leader that got no handover (rules Y1 and Y4).

A report has the form of a lock entry. If the attempt may have committed, its state is PROPOSED, and its only write is
its anchor key.
"""

from __future__ import annotations

from collections.abc import Iterable

from txndb.ranges.api import OutcomeStatus
from txndb.ranges.lockitems import Item
from txndb.ranges.locks import EntryState, LockEntry, LockRequest, LockTable
from txndb.ranges.state import RangeState


def restore_reported(state: RangeState, locks: LockTable, reports: Iterable[LockEntry]) -> list[LockEntry]:
    """Add each report to the table, whole or not at all. Return those that conflict, which must be recalled."""
    valid = [
        report
        for report in reports
        if locks.epochs.may_reclaim(report.txn.gateway, report.token) and not _has_committed(state, report)
    ]
    valid.sort(key=lambda report: _rank(state, report))
    return [report for report in valid if not _restore(locks, report)]


def _rank(state: RangeState, report: LockEntry) -> tuple[bool, bool]:
    """Staged commits come first, since their reports replace wider spans. Sealed attempts without a record come last:
    one that has committed in another half of this range may report locks that have new holders by now.
    """
    record = state.prepares.get(report.attempt)
    return record is None or not record.is_staged, record is None and report.state is EntryState.PROPOSED


def _has_committed(state: RangeState, report: LockEntry) -> bool:
    outcomes = (state.outcome(report.attempt, key) for key in report.writes if state.descriptor.contains(key))
    return any(outcome is not None and outcome.status == OutcomeStatus.COMMITTED for outcome in outcomes)


def _restore(locks: LockTable, report: LockEntry) -> bool:
    prepared = locks.entries.get(report.attempt)
    items: list[Item] = [(key, None, mode) for key, mode in report.points.items()]
    items += report.spans
    if items and locks.holders(LockRequest(prepared or report, items)):
        return False
    if prepared is None:
        report.state = EntryState.ACTIVE
        report.writes = {}
    elif prepared.spans and not report.holds_all_exclusive(list(prepared.writes)):
        return False
    else:
        # The spans of staged parts stood in for the locks that were taken before anything was staged (W3).
        locks.drop_spans(prepared)
        prepared.token = report.token
        prepared.copy_settings(report)
    locks.adopt_part(report)
    return True
