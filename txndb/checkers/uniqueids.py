"""Checks that no id is generated twice. The only operation is `generate`, whose result is the id."""

from __future__ import annotations

from collections.abc import Hashable, Sequence

from txndb.checkers.calls import frozen
from txndb.checkers.history import Op
from txndb.checkers.objects import known_only, short
from txndb.checkers.verdict import Anomaly, Verdict


def check(ops: Sequence[Op]) -> Verdict:
    """Report `duplicate` anomalies. Operations of unknown outcome returned no id and are ignored."""
    known_only(ops, ("generate",))
    given: dict[Hashable, list[int]] = {}
    for op in ops:
        if op.type == "ok":
            given.setdefault(frozen(op.value), []).append(op.index)
    anomalies = [
        Anomaly("duplicate", f"id {short(value)} was generated {len(places)} times", tuple(places))
        for value, places in given.items()
        if len(places) > 1
    ]
    return Verdict(not anomalies, "unique-ids", tuple(anomalies))
