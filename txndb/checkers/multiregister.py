"""Checks that transactions which read and write several registers are linearizable.

An operation's value is `[["r", key, value], ["w", key, value], …]`, where a read's value is null in the invocation. The
steps take effect atomically and in order. Unlike Elle, this checker searches for an order of the transactions that
respects real time and explains every read.

Keys that no chain of transactions connects are independent, so each group of connected keys is searched separately.
Workloads should keep these groups small, to keep the search fast.
"""

from __future__ import annotations

from collections.abc import Hashable, Sequence
from typing import Any, Final

import msgspec

from txndb.checkers.calls import HistoryError, frozen, pair_strictly
from txndb.checkers.history import Call, Op
from txndb.checkers.linearizability import STEPS_MAX
from txndb.checkers.objects import Object, judge_calls, short
from txndb.checkers.verdict import Anomaly, Verdict

_READS: Final = ("r", "read")
_WRITES: Final = ("w", "write")


def _prepare(ops: Sequence[Op], *, null_unknown: bool) -> list[Call]:
    """Convert operations to calls whose argument and result are `((f, key, value), ...)`, where f is `r` or `w`.

    The argument holds the transaction's writes, and the result all its steps. With `null_unknown`, reads of null are
    dropped. Raise `HistoryError` for a value that is not a list of steps.
    """
    for op in ops:
        if op.value is None and op.type != "invoke":
            continue
        if not isinstance(op.value, list | tuple) or not all(_is_step(part) for part in op.value):
            where = f"operation {op.index}: {op.value!r}"
            raise HistoryError(f'{where} is not a list of ["r", key, value] and ["w", key, value]')
    calls = []
    for call in pair_strictly(ops):
        writes = tuple(("w", k, v) for f, k, v in call.argument if f in _WRITES)
        if call.returned is None:
            if writes:
                calls.append(msgspec.structs.replace(call, argument=writes))
            continue
        told = writes if call.result is None else call.result
        steps = tuple(("w" if f in _WRITES else "r", k, v) for f, k, v in told)
        steps = tuple(part for part in steps if part[0] == "w" or part[2] is not None or not null_unknown)
        if steps:
            calls.append(msgspec.structs.replace(call, argument=writes, result=steps))
    return calls


def _is_step(part: Any) -> bool:
    return isinstance(part, list | tuple) and len(part) == 3 and part[0] in (*_READS, *_WRITES)


def check(
    ops: Sequence[Op], initial: Any = None, *, null_unknown: bool = False, steps_max: int = STEPS_MAX
) -> Verdict:
    """Check a multi-register history. `initial` is the first value of all registers, or an object with a value per
    key, in which case other keys start as null.
    """
    valid: bool | None = True
    anomalies: list[Anomaly] = []
    notes: list[str] = []
    for keys, calls in _connected(_prepare(ops, null_unknown=null_unknown)):
        kind = register_group(keys)
        first = tuple(frozen(_first_value(initial, key)) for key in keys)
        verdict = judge_calls(ops, calls, kind, first, steps_max)
        anomalies += verdict.anomalies
        notes += [verdict.note] * bool(verdict.note)
        if verdict.valid is False or (verdict.valid is None and valid):
            valid = verdict.valid
    return Verdict(valid, "multi-register", tuple(anomalies), note="; ".join(notes))


def _first_value(initial: Any, key: Any) -> Any:
    if isinstance(initial, dict):
        return initial.get(key, initial.get(str(key)))
    return initial


def _touched(call: Call) -> list[Any]:
    return [k for _, k, _ in (call.argument if call.returned is None else call.result)]


def _connected(calls: Sequence[Call]) -> list[tuple[list[Any], list[Call]]]:
    """Split the calls into groups that share no key, and return each group's keys and calls."""
    leader: dict[Any, Any] = {}

    def find(key: Any) -> Any:
        leader.setdefault(key, key)
        while leader[key] != key:
            leader[key] = leader[leader[key]]
            key = leader[key]
        return key

    for call in calls:
        first, *others = _touched(call)
        for key in [first, *others]:
            leader[find(key)] = find(first)
    groups: dict[Any, tuple[list[Any], list[Call]]] = {}
    for key in leader:
        groups.setdefault(find(key), ([], []))[0].append(key)
    for call in calls:
        groups[find(_touched(call)[0])][1].append(call)
    return list(groups.values())


def register_group(keys: Sequence[Any]) -> Object:
    """Return a model of these registers as one object. Its state is a tuple of their values, in the order of `keys`."""
    places = {key: place for place, key in enumerate(keys)}

    def step(state: Any, call: Call) -> tuple[bool, Hashable]:
        values = list(state)
        for f, key, value in call.argument if call.returned is None else call.result:
            if f == "w":
                values[places[key]] = value
            elif values[places[key]] != value:
                return False, state
        return True, tuple(values)

    def show(state: Any) -> str:
        return ", ".join(f"{key}={short(value)}" for key, value in zip(keys, state, strict=True))

    return Object("multi-register", step, lambda call: not call.argument, lambda ops: [], show)
