"""Turns a test run's history into a list of problems, one line each.

A checker's "unknown" verdict counts as a problem. If a checker gives up on a history, the workload is too large and
must be made smaller, not counted as passing.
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
    """Return all problems in a run's history: errors that no operation should get, and the anomalies that the
    workload's checker finds.
    """
    unearned = [
        f"{op.f} {op.key} {op.value}: {op.error}"
        for op in history.ops
        if str(op.error)[:2] in _UNEARNED_CLASSES
    ]
    return unearned + workload.check(history, real_time=real_time)


def findings(verdict: Verdict, what: str = "") -> list[str]:
    """Return one line for each anomaly in `verdict`, or a single line if it is undecided. A valid verdict gives none.

    `what` says which part of the history was checked, such as "of key 3".
    """
    name = f"{verdict.model} {what}".rstrip()
    if verdict.valid is None:
        return [f"{name}: undecided: {verdict.note}"]
    if verdict.valid:
        return []
    lines = [f"{name}: {anomaly.kind}: {anomaly.text}" for anomaly in verdict.anomalies]
    return lines or [f"{name}: invalid: {verdict.note}"]
