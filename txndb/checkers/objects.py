"""Checks an object's history for linearizability, and explains violations.

A failed call had no effect. A call with an unknown outcome may take effect at any time after its invocation, or
never. Unanswered reads are ignored. Each kind of object is defined in its own module.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Sequence
from typing import Any, Final

import msgspec

from txndb.checkers.calls import HistoryError, pair_strictly
from txndb.checkers.history import Call, Op
from txndb.checkers.linearizability import STEPS_MAX, Blur, Judgement, Pure, Step, check
from txndb.checkers.verdict import Anomaly, Verdict

_OVERLAPPING_SHOWN: Final = 8
_VALUE_SHOWN: Final = 120


class Object(msgspec.Struct, frozen=True):
    """The sequential specification of a kind of object, such as a register or a lock."""

    model: str
    step: Step
    pure: Pure
    prepare: Callable[[Sequence[Op]], list[Call]]
    """Converts operations to the calls to check. Raises `HistoryError` for an unsupported operation."""
    show: Callable[[Any], str] = lambda state: short(state)
    """Formats a state for a report."""
    blur: Blur = list


def judge(ops: Sequence[Op], kind: Object, initial: Hashable, steps_max: int = STEPS_MAX) -> Verdict:
    """Check one object's operations, and report a violation as a `nonlinearizable` anomaly."""
    return judge_calls(ops, kind.prepare(ops), kind, initial, steps_max)


def judge_calls(
    ops: Sequence[Op], calls: Sequence[Call], kind: Object, initial: Hashable, steps_max: int = STEPS_MAX
) -> Verdict:
    """Check already paired calls for linearizability. Their positions are indexes into `ops`."""
    found = check(calls, initial, kind.step, steps_max, kind.pure, kind.blur)
    if found.valid is None:
        return Verdict(None, kind.model, note=f"undecided after {steps_max} steps with {len(calls)} calls")
    if found.valid:
        return Verdict(True, kind.model)
    return Verdict(False, kind.model, (_anomaly(ops, calls, kind, found),))


def _anomaly(ops: Sequence[Op], calls: Sequence[Call], kind: Object, found: Judgement) -> Anomaly:
    stuck = found.stuck
    if stuck is None or stuck.returned is None:
        return Anomaly("nonlinearizable", f"no order explains the {len(calls)} calls")
    overlapping = [
        call
        for call in calls
        if call.invoked < stuck.returned
        and (call.returned is None or call.returned > stuck.invoked)
        and call.invoked != stuck.invoked
    ]
    lines = [f"no order explains {_describe(ops, stuck)}"]
    if found.states:
        states = sorted(kind.show(state) for state in found.states)
        lines.append(f"possible states after the calls that had returned: {'; '.join(states)}")
    if overlapping:
        lines.append("calls that are concurrent with it or have an unknown outcome:")
        lines += [f"  {_describe(ops, call)}" for call in overlapping[-_OVERLAPPING_SHOWN:]]
    shown = [stuck, *overlapping[-_OVERLAPPING_SHOWN:]]
    places = {place for call in shown for place in (call.invoked, call.returned) if place is not None}
    return Anomaly("nonlinearizable", "\n".join(lines), tuple(ops[place].index for place in sorted(places)))


def _describe(ops: Sequence[Op], call: Call) -> str:
    asked = call.f if call.argument is None else f"{call.f}({short(call.argument)})"
    if call.returned is None:
        return f"{asked} by process {call.process}, outcome unknown (index {ops[call.invoked].index})"
    where = f"index {ops[call.invoked].index} to {ops[call.returned].index}"
    return f"{asked} = {short(call.result)} by process {call.process} ({where})"


def short(value: Any) -> str:
    """Return the repr of a value, truncated if it is long."""
    text = repr(value)
    return text if len(text) <= _VALUE_SHOWN else f"{text[:_VALUE_SHOWN]}…"


def known_only(ops: Sequence[Op], operations: Iterable[str]) -> None:
    """Raise `HistoryError` if the function name of any operation is not among `operations`."""
    for op in ops:
        if op.f not in operations:
            raise HistoryError(
                f"operation {op.index}: unknown function {op.f!r}, expected one of {', '.join(operations)}"
            )


def answered(ops: Sequence[Op], reads: Sequence[str]) -> list[Call]:
    """Pair `ops` into calls, leaving out failed calls, and read calls (named in `reads`) whose outcome is unknown.

    The calls' positions are indexes into `ops`.
    """
    return [call for call in pair_strictly(ops) if call.returned is not None or call.f not in reads]
