"""Counts the rare steps of lock reclaim (rules Y1 to Y4) for `txndb.sim.situations`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from itertools import chain

from txndb.primitives.ids import AttemptId, NodeId
from txndb.ranges import api
from txndb.ranges.leaseholder import Leaseholder
from txndb.ranges.locks import EntryState, LockEntry
from txndb.txn.reported_spans import ReportedSpans


def count_reclaims(holder: Leaseholder, counts: Counter[str]) -> None:
    """Make a leaseholder count the reports and the acknowledged recalls that it gets."""
    on_reports = holder.on_reports
    on_recalled = holder.on_recalled

    def count_reports(reports: Mapping[NodeId, list[LockEntry]]) -> None:
        entries = list(chain(*reports.values())) if holder.is_reclaiming else []
        sealed = {entry.attempt for entry in entries if entry.state is EntryState.PROPOSED}
        on_reports(reports)
        for report in entries:
            restored = holder.locks.entries.get(report.attempt)
            if restored is None or restored.token != report.token:
                counts["report_left_out"] += 1
            elif report.attempt in sealed or restored.successor or restored.state is EntryState.PREPARED:
                counts.update(("locks_reclaimed", "reclaimed_in_commit"))
            else:
                counts["locks_reclaimed"] += 1

    def count_recalled(attempt: AttemptId) -> None:
        counts["recall_acknowledged"] += 1
        on_recalled(attempt)

    holder.on_reports = count_reports  # type: ignore[method-assign]
    holder.on_recalled = count_recalled  # type: ignore[method-assign]


class CountingReportedSpans(ReportedSpans):
    """Counts the late grants that a gateway discards."""

    def __init__(self, counts: Counter[str]) -> None:
        super().__init__()
        self._counts = counts

    def voids(self, since_count: int, request: api.Request, response: api.Response) -> bool:
        is_void = super().voids(since_count, request, response)
        if is_void and isinstance(response, api.Values | api.Rows):
            self._counts["late_grant_discarded"] += 1
        return is_void
