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
    # An attempt that has committed in another half of this range may report locks that have new holders by now.
    valid.sort(
        key=lambda report: report.state is EntryState.PROPOSED and report.attempt not in state.prepares
    )
    return [report for report in valid if not _restore(locks, report)]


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
    elif locks.overlaps_another(prepared):
        return False  # A split would drop the other locks of such an entry (W3).
    else:
        prepared.token = report.token
        prepared.copy_settings(report)
    locks.adopt_part(report)
    return True
