"""Preparation of a history for checkers: hashable values, splitting by key, and pairing of calls with results.

A history that does not have the format that its model expects raises `HistoryError`, with the index of the operation
at fault: that is a broken file or the wrong model, not an anomaly.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

import msgspec

from txndb.checkers.history import Call, Op, pair
from txndb.checkers.verdict import Anomaly, Verdict

_NOTES_SHOWN: Final = 3


class HistoryError(Exception):
    """The history does not have the format that the model expects. The message says where and why."""


def frozen(value: Any) -> Any:
    """Return a hashable form of a value: lists become tuples, and objects become sorted tuples of pairs."""
    if isinstance(value, list | tuple):
        return tuple(frozen(item) for item in value)
    if isinstance(value, dict):
        return tuple(sorted(((key, frozen(item)) for key, item in value.items()), key=repr))
    return value


def frozen_calls(calls: Iterable[Call]) -> list[Call]:
    """Return copies of the calls whose keys, arguments and results are hashable."""
    return [
        msgspec.structs.replace(
            call, key=frozen(call.key), argument=frozen(call.argument), result=frozen(call.result)
        )
        for call in calls
    ]


def pair_strictly(ops: Sequence[Op]) -> list[Call]:
    """Pair invocations with completions. The calls' positions are indexes into `ops`. Raises `HistoryError` for a
    completion without an invocation.
    """
    open_processes: set[int] = set()
    for op in ops:
        if op.type == "invoke":
            open_processes.add(op.process)
        elif op.process in open_processes:
            open_processes.discard(op.process)
        else:
            raise HistoryError(
                f"operation {op.index}: process {op.process} has a completion without an invocation"
            )
    return frozen_calls(pair(list(ops)))


def by_key(ops: Sequence[Op]) -> dict[Any, list[Op]]:
    """Group the operations by key, in order. A completion without a key takes the key of its invocation."""
    keys: dict[Any, list[Op]] = {}
    invoked: dict[int, Any] = {}
    for op in ops:
        key = frozen(op.key)
        if op.type == "invoke":
            invoked[op.process] = key
        elif key is None:
            key = invoked.get(op.process)
        keys.setdefault(key, []).append(op)
    return keys


def with_keys_split(ops: Sequence[Op], *, reads: frozenset[str], wanted: bool | None) -> list[Op]:
    """Split values of the form `[key, value]`, which histories of several independent objects use.

    `wanted` says whether the values have that form. If it is None, they do if every value is a list of two and every
    read is invoked with `[key, null]`; a read of a single object is invoked with null. The keys go to `Op.key`.
    Operations that already have keys are not split.
    """
    if wanted is False or any(op.key is not None for op in ops):
        return list(ops)
    if wanted is None and not _looks_keyed(ops, reads):
        return list(ops)
    split = []
    for op in ops:
        if op.value is None and op.type != "ok":
            split.append(op)
            continue
        if not _is_pair(op.value):
            raise HistoryError(
                f"operation {op.index}: {op.f} has the value {op.value!r} instead of [key, value]"
            )
        split.append(msgspec.structs.replace(op, key=op.value[0], value=op.value[1]))
    return split


def _is_pair(value: Any) -> bool:
    return isinstance(value, list | tuple) and len(value) == 2


def _looks_keyed(ops: Sequence[Op], reads: frozenset[str]) -> bool:
    read = False
    for op in ops:
        if op.type == "invoke" and op.f in reads:
            if not _is_pair(op.value) or op.value[1] is not None or isinstance(op.value[0], list | dict):
                return False
            read = True
        elif not (_is_pair(op.value) or (op.value is None and op.type != "ok")):
            return False
    return read


def judge_each_key(
    ops: Sequence[Op],
    model: str,
    judge: Callable[[list[Op]], Verdict],
    *harder: Callable[[list[Op]], Verdict],
) -> Verdict:
    """Check each key's operations separately and combine the verdicts. The history is valid if every key is.

    If `judge` cannot decide a key, each of the `harder` checkers is tried on it in turn, unless some key has already
    been found invalid.
    """
    parts = by_key(ops)
    verdicts = {key: judge(part) for key, part in parts.items()}
    wrong = any(verdict.valid is False for verdict in verdicts.values())
    for next_judge in harder:
        for key, part in parts.items():
            if not wrong and verdicts[key].valid is None:
                verdicts[key] = next_judge(part)
                wrong = verdicts[key].valid is False
    anomalies: list[Anomaly] = []
    notes = []
    valid: bool | None = True
    for key, verdict in verdicts.items():
        name = "" if key is None else f"key {key!r}: "
        anomalies += [msgspec.structs.replace(found, text=name + found.text) for found in verdict.anomalies]
        if verdict.note:
            notes.append(name + verdict.note)
        if verdict.valid is False or (verdict.valid is None and valid):
            valid = verdict.valid
    if len(notes) > _NOTES_SHOWN:
        notes[_NOTES_SHOWN:] = [f"and similar notes for {len(notes) - _NOTES_SHOWN} more keys"]
    return Verdict(valid, model, tuple(anomalies), note="; ".join(notes))
