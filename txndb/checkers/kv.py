"""Checks that each key of a string key-value store is linearizable (Porcupine's `kv` model).

The operations are `get` (result: the string), `put` (value: the new string) and `append` (value: the suffix). An
unwritten key holds the empty string, which may be recorded as null. A read reveals the order of all earlier appends,
which makes this model sensitive. `calls.judge_each_key` splits the history by key.
"""

from __future__ import annotations

from collections.abc import Hashable, Sequence
from typing import Any, Final

from txndb.checkers.calls import HistoryError
from txndb.checkers.history import Call, Op
from txndb.checkers.linearizability import STEPS_MAX
from txndb.checkers.objects import Object, answered, judge, known_only
from txndb.checkers.verdict import Verdict


def check(ops: Sequence[Op], initial: str = "", steps_max: int = STEPS_MAX) -> Verdict:
    """Check the history of one key."""
    return judge(ops, KV, initial, steps_max)


def _prepare(ops: Sequence[Op]) -> list[Call]:
    known_only(ops, ("get", "put", "append"))
    for op in ops:
        text = op.type == "invoke" and op.f != "get"
        if (text or op.value is not None) and not isinstance(op.value, str):
            raise HistoryError(f"operation {op.index}: {op.f} has the value {op.value!r}, expected a string")
    return answered(ops, ("get",))


def _step(state: Any, call: Call) -> tuple[bool, Hashable]:
    if call.f == "get":
        return state == (call.result or ""), state
    return True, (call.argument if call.f == "put" else state + call.argument)


KV: Final = Object("kv", _step, lambda call: call.f == "get", _prepare)
