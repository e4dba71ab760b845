"""Checks that every enqueued element is dequeued, in any order (Jepsen's total queue).

`enqueue` takes an element, `dequeue` returns one, and `drain` dequeues many and returns them as a list. The history
must end with the queue drained.

A dequeued element is `unexpected` if it was never enqueued, `revived` if every attempt to enqueue it failed, and a
`duplicate` if it was dequeued more often than enqueued.

Every element whose enqueue was acknowledged must be dequeued. However, a dequeue with an unknown outcome may have
removed one element, and such a drain any number. Missing elements are reported as `lost` only if these operations
cannot account for them all. Otherwise they make the verdict unknown.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Hashable, Sequence
from typing import Any

from txndb.checkers.calls import HistoryError, frozen, pair_strictly
from txndb.checkers.history import Op
from txndb.checkers.objects import known_only, short
from txndb.checkers.verdict import Anomaly, Verdict


def check(ops: Sequence[Op]) -> Verdict:
    """Check the history of a queue that was drained at the end."""
    known_only(ops, ("enqueue", "dequeue", "drain"))
    calls = pair_strictly(ops)
    enqueues = [call for call in calls if call.f == "enqueue"]
    attempted = {frozen(op.value) for op in ops if op.f == "enqueue" and op.type == "invoke"}
    possible = Counter(call.argument for call in enqueues)
    acknowledged = Counter(call.argument for call in enqueues if call.returned is not None)
    taken: Counter[Hashable] = Counter()
    places: dict[Hashable, list[int]] = {}
    for op in ops:
        for value in _taken(op):
            taken[value] += 1
            places.setdefault(value, []).append(op.index)
    anomalies = []
    for value, count in taken.items():
        if count > possible[value]:
            kind = "duplicate" if possible[value] else "revived" if value in attempted else "unexpected"
            text = f"{short(value)} was dequeued {count} times and enqueued at most {possible[value]} times"
            anomalies.append(Anomaly(kind, text, tuple(places[value])))
    missing = list((acknowledged - taken).elements())
    silent = [call.f for call in calls if call.returned is None and call.f != "enqueue"]
    if "drain" not in silent and len(missing) > len(silent):
        text = f"enqueued and never dequeued: {short(missing)}"
        anomalies.append(Anomaly("lost", text))
    elif missing and not anomalies:
        note = f"{short(missing)} were never dequeued, but dequeues of unknown outcome may have taken them"
        return Verdict(None, "total-queue", note=note)
    return Verdict(not anomalies, "total-queue", tuple(anomalies))


def _taken(op: Op) -> list[Any]:
    if op.type != "ok" or op.f == "enqueue" or op.value is None:
        return []
    if op.f == "dequeue":
        return [frozen(op.value)]
    if not isinstance(op.value, list | tuple):
        raise HistoryError(f"operation {op.index}: drain did not return a list")
    return [frozen(value) for value in op.value]
