"""Checks a counter. Its operations are `add` (value: a positive or negative number) and `read` (result: the sum).

There are two checks, the cheaper one first:
- Bounds (Jepsen's counter; anomaly `out-of-bounds`): a read lies between the smallest and largest possible sum. Adds
  that returned before the read was invoked must count. Concurrent adds, and earlier ones with an unknown outcome, may
  count. Failed adds never count.
- Linearizability (anomaly `nonlinearizable`): all reads are consistent with one order of the adds. This catches reads
  that go back and forth although each is within bounds.
"""

from __future__ import annotations

from collections.abc import Hashable, Sequence
from typing import Any, Final

from txndb.checkers.calls import HistoryError
from txndb.checkers.history import Call, Op
from txndb.checkers.linearizability import STEPS_MAX
from txndb.checkers.objects import Object, answered, judge_calls, known_only
from txndb.checkers.verdict import Anomaly, Verdict


def check(
    ops: Sequence[Op], initial: float = 0, *, bounds_only: bool = False, steps_max: int = STEPS_MAX
) -> Verdict:
    """Check one counter's history. `bounds_only` skips the linearizability check."""
    calls = COUNTER.prepare(ops)
    reads = [call for call in calls if call.f == "read"]
    anomalies = check_bounds(ops, calls, initial)
    if anomalies:
        return Verdict(False, "counter", tuple(anomalies))
    if not reads:
        return Verdict(None, "counter", note="the counter was never read")
    if bounds_only:
        return Verdict(True, "counter", note="only the bounds were checked")
    return judge_calls(ops, calls, COUNTER, initial, steps_max)


def check_bounds(ops: Sequence[Op], calls: Sequence[Call], initial: float) -> list[Anomaly]:
    """Return an `out-of-bounds` anomaly for each read that is below the smallest or above the largest possible sum."""
    moments: list[tuple[int, bool, Call]] = []
    for call in calls:
        moments.append((call.invoked, False, call))
        if call.returned is not None:
            moments.append((call.returned, True, call))
    moments.sort(key=lambda moment: moment[0])
    certain_down: float
    certain_down = certain_up = begun_down = begun_up = 0
    certain: dict[int, tuple[float, float]] = {}
    anomalies = []
    for _, returned, call in moments:
        if call.f == "add":
            down = min(call.argument, 0)
            up = max(call.argument, 0)
            if returned:
                certain_down = certain_down + down
                certain_up = certain_up + up
            else:
                begun_down = begun_down + down
                begun_up = begun_up + up
        elif not returned:
            certain[call.invoked] = (certain_down, certain_up)
        else:
            down, up = certain.pop(call.invoked)
            low = initial + up + begun_down
            high = initial + down + begun_up
            if not low <= call.result <= high:
                anomalies.append(_anomaly(ops, call, low, high))
    return anomalies


def _anomaly(ops: Sequence[Op], read: Call, low: float, high: float) -> Anomaly:
    assert read.returned is not None
    first = ops[read.invoked].index
    last = ops[read.returned].index
    text = f"the read at index {first} to {last} gave {read.result}, which is not between {low} and {high}"
    return Anomaly("out-of-bounds", text, (first, last))


def _prepare(ops: Sequence[Op]) -> list[Call]:
    known_only(ops, ("add", "read"))
    for op in ops:
        asked = op.type == "invoke" and op.f == "add"
        told = op.type == "ok" and op.f == "read"
        number = isinstance(op.value, int | float) and not isinstance(op.value, bool)
        if (asked or (told and op.value is not None)) and not number:
            raise HistoryError(f"operation {op.index}: {op.f} has the value {op.value!r}, expected a number")
    return [call for call in answered(ops, ("read",)) if call.f != "read" or call.result is not None]


def _step(state: Any, call: Call) -> tuple[bool, Hashable]:
    return (state == call.result, state) if call.f == "read" else (True, state + call.argument)


COUNTER: Final = Object("counter", _step, lambda call: call.f == "read", _prepare)
