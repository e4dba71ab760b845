"""The history of a run: the clients' requests and their results, in order of virtual time.

Operations come in pairs, in the form Jepsen made common (and `docs/development/workloads-and-checkers.md` explains):
`invoke`, then `ok` (it happened, with its result), `fail` (it certainly did not happen) or `info` (the outcome is
unknown). After an `info` the process number is never used again, because the operation may still take effect at any
later time.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import msgspec


class Op(msgspec.Struct):
    """One event of a history: the invocation or the completion of a client's operation."""

    index: int
    process: int
    type: str
    f: str
    value: Any = None
    key: Any = None
    time_us: int = 0
    error: Any = None
    """The error that the client received, if the history records it."""


class Call(msgspec.Struct, frozen=True):
    """An invocation with its completion. `returned` is None when the outcome is unknown (or never came)."""

    process: int
    f: str
    key: Any
    argument: Any
    result: Any
    invoked: int
    returned: int | None
    """`invoked` and `returned` are positions in the history, which is in real-time order."""


class History:
    """A recorder of client operations, which keeps them in `ops` in real-time order."""

    def __init__(self) -> None:
        self.ops: list[Op] = []

    def add(
        self, process: int, kind: str, f: str, value: Any, key: Any, time_us: int, error: str | None = None
    ) -> Op:
        op = Op(len(self.ops), process, kind, f, value, key, time_us, error)
        self.ops.append(op)
        return op

    def calls(self) -> list[Call]:
        """Return the calls that took effect or may have, in order of invocation. Failed calls are left out."""
        return pair(self.ops)


def load(lines: Iterable[bytes]) -> list[Op]:
    """Read a history from JSON lines, skipping non-numeric processes such as a nemesis."""
    ops: list[Op] = []
    for line in lines:
        raw: dict[str, Any] = msgspec.json.decode(line)
        if isinstance(raw["process"], int):
            ops.append(Op(len(ops), raw["process"], raw["type"], raw["f"], raw.get("value"), raw.get("key")))
    return ops


def pair(ops: list[Op]) -> list[Call]:
    """Pair each invocation with its completion, and return the calls in order of invocation, without the
    failed ones.
    """
    open_calls: dict[int, int] = {}
    calls: list[Call | None] = []
    for position, op in enumerate(ops):
        if op.type == "invoke":
            open_calls[op.process] = len(calls)
            calls.append(Call(op.process, op.f, op.key, op.value, None, position, None))
            continue
        slot = open_calls.pop(op.process, None)
        if slot is None:
            continue
        call = calls[slot]
        assert call is not None
        if op.type == "ok":
            calls[slot] = msgspec.structs.replace(call, result=op.value, returned=position)
        elif op.type == "fail":
            calls[slot] = None
    return [call for call in calls if call is not None]
