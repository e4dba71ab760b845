"""Per-node statement statistics. A duration runs until the first rows, or until a COPY begins."""

from __future__ import annotations

from bisect import bisect
from collections import deque
from collections.abc import Callable
from typing import Final

import msgspec

from txndb.sql.plan.physical import Plan
from txndb.sql.session.redaction import for_log
from txndb.txn.tracing import StatementTrace

KINDS_MAX: Final = 500
TEXT_CHARS: Final = 2000
TRACES_MAX: Final = 20
BOUNDS_US: Final = tuple(round(20 * 1.25**step) for step in range(86))
"""The bucket boundaries of the duration histogram, from 20 µs to an hour."""


class StatementStats(msgspec.Struct):
    """The statistics of one statement text."""

    calls: int = 0
    failures: int = 0
    total_us: int = 0
    longest_us: int = 0
    plan: Plan | None = None


class Statements:
    """The statement statistics of one node."""

    def __init__(self, slow_us: int) -> None:
        self.by_text: dict[str, StatementStats] = {}
        """Statistics by statement text, with constants removed."""
        self._as_sent: dict[str, StatementStats] = {}
        self.durations = [0] * (len(BOUNDS_US) + 1)
        self.traces: deque[StatementTrace] = deque(maxlen=TRACES_MAX)
        self.log: Callable[[str], None] = lambda line: None
        self._slow_us = slow_us
        self._total_us = self._failures = self._slow = 0

    def count(self, text: str, plan: Plan | None, spent_us: int, failed: bool) -> None:
        """Record a finished statement."""
        if len(text) > TEXT_CHARS:
            text, plan = text[:TEXT_CHARS] + "…", None
        tally = self._as_sent.get(text) or self._new(text)
        tally.calls += 1
        tally.total_us += spent_us
        tally.plan = plan
        if spent_us > tally.longest_us:
            tally.longest_us = spent_us
        self._total_us += spent_us
        self.durations[bisect(BOUNDS_US, spent_us)] += 1
        if failed:
            tally.failures += 1
            self._failures += 1
        if spent_us > self._slow_us:
            self._slow += 1
            self.log(f"slow statement, {spent_us / 1e6:.3f} s: {for_log(text)}")

    def _new(self, text: str) -> StatementStats:
        if max(len(self._as_sent), len(self.by_text)) >= KINDS_MAX:
            self._as_sent.clear()
        if len(self.by_text) >= KINDS_MAX:
            self.by_text = dict(
                sorted(self.by_text.items(), key=lambda one: one[1].total_us)[KINDS_MAX // 2 :]
            )
        made = self._as_sent[text] = self.by_text.setdefault(for_log(text), StatementStats())
        return made

    def metrics(self) -> dict[str, float]:
        return {
            "txndb_statements_total": sum(self.durations),
            "txndb_statement_seconds_total": self._total_us / 1e6,
            "txndb_statements_failed_total": self._failures,
            "txndb_statements_slow_total": self._slow,
        }
