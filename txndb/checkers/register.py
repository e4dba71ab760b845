"""Linearizability of registers, key by key: a history is linearizable if each key's is (Herlihy & Wing 1990, §3.4).

There are four operations. `read` returns the value, or None if there is none, and `write` sets it. `cas`
(compare-and-set) takes `[old, new]`, and returns False if it was refused. `is` models an index lookup: it takes a
value, and returns whether the register held it. A `read` or `is` without a known result is ignored.

Recorded histories follow one of two conventions. In `register`, which etcd's and txndb's histories use, null is a
value, and a failed compare-and-set proves that the value differed. In Knossos' `cas-register`, a read of null has an
unknown result, and failed operations are ignored.
"""

from __future__ import annotations

from collections.abc import Hashable, Sequence
from functools import partial
from typing import Any, Final

import msgspec

from txndb.checkers.calls import HistoryError, frozen
from txndb.checkers.history import Call, Op
from txndb.checkers.linearizability import STEPS_MAX, Judgement, check
from txndb.checkers.objects import Object, answered, judge, known_only
from txndb.checkers.verdict import Verdict


def step(state: Any, call: Call) -> tuple[bool, Hashable]:
    """Apply a call to a register, and return whether its result is possible and the next state."""
    if call.f == "read":
        return state == call.result, state
    if call.f == "write":
        return True, call.argument
    if call.f == "cas":
        old, new = call.argument
        if call.returned is None:
            return True, (new if state == old else state)
        if call.result is False:
            return state != old, state
        return state == old, new
    if call.f == "is":
        return (state == call.argument) == call.result, state
    raise ValueError(f"a register has no operation {call.f!r}")


def pure(call: Call) -> bool:
    """Return whether the call leaves the register unchanged: a read, a lookup or a refused compare-and-set."""
    return call.f in ("read", "is") or (call.f == "cas" and call.result is False)


class _Unseen:
    """A placeholder for written values that no operation in the history observed."""

    def __repr__(self) -> str:
        return "a value that was never observed"


_UNSEEN: Final = _Unseen()


def blur(calls: Sequence[Call]) -> list[Call]:
    """Replace the never-observed values in calls with unknown outcomes by one shared placeholder.

    This makes more calls identical, so the search has fewer orders to try. A value is observed if it was read, looked
    up or expected by a completed compare-and-set. If a compare-and-set with an unknown outcome may have written an
    observed value, its expected value counts as observed too.
    """
    seen = {call.result for call in calls if call.f == "read"}
    seen |= {call.argument for call in calls if call.f == "is"}
    seen |= {call.argument[0] for call in calls if call.f == "cas" and call.returned is not None}
    unknown = [call.argument for call in calls if call.f == "cas" and call.returned is None]
    while more := {old for old, new in unknown if new in seen and old not in seen}:
        seen |= more

    def alike(value: Any) -> Any:
        return value if value in seen else _UNSEEN

    def blurred(call: Call) -> Call:
        if call.returned is not None:
            return call
        argument = tuple(map(alike, call.argument)) if call.f == "cas" else alike(call.argument)
        return msgspec.structs.replace(call, argument=argument)

    return [blurred(call) for call in calls]


def by_key(calls: Sequence[Call]) -> dict[Any, list[Call]]:
    """Group the calls by key, dropping unanswered reads."""
    keys: dict[Any, list[Call]] = {}
    for call in calls:
        if call.returned is None and call.f in ("read", "is"):
            continue
        keys.setdefault(frozen(call.key), []).append(call)
    return keys


def check_key(calls: Sequence[Call], initial: Hashable = None, steps_max: int = STEPS_MAX) -> Judgement:
    """Check one key's calls for linearizability."""
    return check(calls, initial, step, steps_max, pure, blur)


def check_registers(calls: Sequence[Call], initial: Hashable = None) -> list[str]:
    """Return a description of each key that is not linearizable or could not be decided."""
    problems = []
    for key, part in by_key(calls).items():
        verdict = check_key(part, initial)
        if verdict.valid is None:
            problems.append(
                f"register {key}: undecided, the search of {len(part)} calls reached its step limit"
            )
        elif not verdict.valid:
            problems.append(
                f"register {key} is not linearizable: no order explains {_describe(verdict.stuck)}"
            )
    return problems


def _describe(call: Call | None) -> str:
    if call is None:
        return "its calls"
    return (
        f"{call.f}({call.argument!r}) -> {call.result!r} of process {call.process} at position {call.invoked}"
    )


def settle(ops: Sequence[Op]) -> list[Op]:
    """Decide what each failed compare-and-set (`cas`) means, and return the operations rewritten accordingly.

    Normally a failure means that the register held a different value, so it becomes an `ok` with the result False. But
    if any `cas` in the history, on any key, reports its result as a boolean, a failure must mean that the operation did
    not happen, and it is given an `error`. A failure that already has an `error` is left as it is.
    """
    answers = any(op.f == "cas" and op.type == "ok" and isinstance(op.value, bool) for op in ops)
    settled = []
    for op in ops:
        if op.f == "cas" and op.type == "fail" and op.error is None:
            said = {"error": "did not happen"} if answers else {"type": "ok", "value": False}
            settled.append(msgspec.structs.replace(op, **said))
        else:
            settled.append(op)
    return settled


def prepare(ops: Sequence[Op], *, null_unknown: bool) -> list[Call]:
    """Return the calls to check, without failures and unanswered reads. `null_unknown` also drops reads of null."""
    known_only(ops, ("read", "write", "cas", "is"))
    for op in ops:
        if op.f == "cas" and op.type == "invoke" and not _is_pair(op.value):
            raise HistoryError(f"operation {op.index}: cas has the value {op.value!r}, expected [old, new]")
    calls = answered(ops, ("read", "is"))
    return [call for call in calls if call.f != "read" or call.result is not None or not null_unknown]


def check_history(
    ops: Sequence[Op],
    initial: Hashable = None,
    *,
    model: str = "register",
    null_unknown: bool | None = None,
    steps_max: int = STEPS_MAX,
) -> Verdict:
    """Check one register's history for linearizability.

    `model` selects the recording convention, `register` or `cas-register` (see the module docstring). `null_unknown`
    says whether reads of null are ignored, and defaults to True only for `cas-register`. For a history with several
    keys, call `settle` on the whole history before splitting it.
    """
    knossos = model == "cas-register"
    reads = partial(prepare, null_unknown=knossos if null_unknown is None else null_unknown)
    return judge(
        ops if knossos else settle(ops), Object(model, step, pure, reads, blur=blur), initial, steps_max
    )


def _is_pair(value: Any) -> bool:
    return isinstance(value, list | tuple) and len(value) == 2
