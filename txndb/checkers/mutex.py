"""Checks that a lock has at most one holder at a time. Operations: `acquire` and `release`, without values.

Acquiring is possible when the lock is free, releasing when it is held (Knossos' model). A client that did not get the
lock, or did not hold it, records `fail`, which has no effect. An acquisition of unknown outcome may hold the lock
forever.
"""

from __future__ import annotations

from collections.abc import Hashable, Sequence
from typing import Any, Final

from txndb.checkers.calls import pair_strictly
from txndb.checkers.history import Call, Op
from txndb.checkers.linearizability import STEPS_MAX
from txndb.checkers.objects import Object, judge, known_only
from txndb.checkers.verdict import Verdict


def check(ops: Sequence[Op], held: bool = False, steps_max: int = STEPS_MAX) -> Verdict:
    """Check the history of one lock. `held` is its initial state."""
    return judge(ops, MUTEX, held, steps_max)


def _prepare(ops: Sequence[Op]) -> list[Call]:
    known_only(ops, ("acquire", "release"))
    return pair_strictly(ops)


def _step(state: Any, call: Call) -> tuple[bool, Hashable]:
    return state != (call.f == "acquire"), call.f == "acquire"


MUTEX: Final = Object("mutex", _step, lambda call: False, _prepare, lambda state: "held" if state else "free")
