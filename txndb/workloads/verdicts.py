"""The findings in a run's history, one line each. A checker's "unknown" is a finding too.

If a checker gives up on a history, the workload is too large. It must be made smaller, not counted as passing.
"""

from __future__ import annotations

from typing import Final

from txndb.checkers.history import History
from txndb.checkers.verdict import Verdict
from txndb.workloads.api import Workload

_UNEARNED_CLASSES: Final = ("22", "23", "42", "54", "XX")
"""SQLSTATE classes that no recorded operation of any workload should cause: data errors, constraint violations, unknown
or wrong names, statement limits (which endless recursion also reaches) and internal errors."""


def judge(workload: Workload, history: History, *, real_time: bool) -> list[str]:
    """Return all findings in a run's history: unexpected errors, and those of the workload's checker."""
    unearned = [
        f"{op.f} {op.key} {op.value}: {op.error}"
        for op in history.ops
        if str(op.error)[:2] in _UNEARNED_CLASSES
    ]
    return unearned + workload.check(history, real_time=real_time)


def findings(verdict: Verdict, what: str = "") -> list[str]:
    """Return a verdict's findings, or none if the history is valid. `what` names the part that was checked."""
    name = f"{verdict.model} {what}".rstrip()
    if verdict.valid is None:
        return [f"{name}: undecided: {verdict.note}"]
    if verdict.valid:
        return []
    lines = [f"{name}: {anomaly.kind}: {anomaly.text}" for anomaly in verdict.anomalies]
    return lines or [f"{name}: invalid: {verdict.note}"]
