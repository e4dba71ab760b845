"""Extracts transactions from a history, by pairing invocations with completions and normalizing their steps.

The parser accepts histories without invocations, EDN's colons before names, and keys and values of any JSON type. It
skips non-numeric processes (a nemesis), and skips and counts operations that are not transactions. An operation that
never completed has the status `info`. A failed transaction keeps its writes, so that reads of them can be detected.
"""

from __future__ import annotations

from collections.abc import Hashable, Sequence
from typing import Any

import msgspec

from txndb.checkers.history import Op

_NAMES = {"r": "r", "read": "r", "append": "append", "w": "w", "write": "w"}


class Mop(msgspec.Struct, frozen=True):
    """One step (micro-operation) of a transaction. `value` is hashable for a write, and as recorded for a read."""

    f: str
    """`r`, `append` or `w`."""
    key: Hashable
    value: Any


class Txn(msgspec.Struct):
    """One transaction of a history, with its steps and the outcome that its client saw."""

    node: int
    """The transaction's node in the graph. Transactions are numbered in order of completion."""
    index: int
    """The history index that identifies the transaction: its completion if it has one, otherwise its invocation."""
    process: int
    status: str
    """`ok`, `fail` or `info`."""
    mops: tuple[Mop, ...]
    invoked: int | None
    """The position of the invocation in the history, or None if it was not recorded."""
    returned: int | None
    """The position of the completion, or None if the outcome is unknown and the transaction may still take effect."""


class Txns(msgspec.Struct):
    """All transactions of a history."""

    all: list[Txn]
    skipped: int
    """The number of operations that are not transactions."""

    @property
    def timed(self) -> bool:
        """Whether the history has invocations, which are needed to check real-time order."""
        return any(txn.invoked is not None for txn in self.all)


def freeze(value: Any) -> Hashable:
    """Return a hashable form of `value` in which `True` and `1` differ, as they do in JSON."""
    if isinstance(value, bool):
        return ("bool", value)
    if isinstance(value, list | tuple):
        return tuple(freeze(part) for part in value)
    if isinstance(value, dict):
        return tuple(sorted((str(key), freeze(part)) for key, part in value.items()))
    assert isinstance(value, Hashable)
    return value


def thaw(value: Hashable) -> Any:
    """Convert the result of `freeze` back to a printable value."""
    if isinstance(value, tuple):
        if len(value) == 2 and value[0] == "bool":
            return value[1]
        return [thaw(part) for part in value]
    return value


def transactions(ops: Sequence[Op]) -> Txns:
    """Return the transactions of a history, pairing each invocation with its completion.

    `ops` must be in real-time order. If the operations' indexes are not unique, transactions are identified by their
    positions in `ops`.
    """
    unique = len({op.index for op in ops}) == len(ops)
    running: dict[int, int] = {}
    found: list[tuple[int, int | None, int | None]] = []
    skipped = 0
    for position, op in enumerate(ops):
        if not isinstance(op.process, int):
            continue
        kind = op.type.lstrip(":")
        if kind == "invoke":
            if op.process in running:
                found.append((running[op.process], running[op.process], None))
            running[op.process] = position
        elif kind in ("ok", "fail", "info"):
            found.append((position, running.pop(op.process, None), position))
        else:
            skipped += 1
    found += [(position, position, None) for position in running.values()]
    out: list[Txn] = []
    for known_by, invoked, completed in sorted(found):
        txn = _txn(ops, invoked, completed)
        if txn is None:
            skipped += 1
            continue
        txn.node = len(out)
        txn.index = ops[known_by].index if unique else known_by
        out.append(txn)
    return Txns(out, skipped)


def _txn(ops: Sequence[Op], invoked: int | None, completed: int | None) -> Txn | None:
    status = "info" if completed is None else ops[completed].type.lstrip(":")
    mops = None if completed is None else _mops(ops[completed].value)
    if mops is None and invoked is not None:
        mops = _mops(ops[invoked].value)
        if status == "ok" and mops is not None and any(mop.f == "r" for mop in mops):
            return None  # it read something, but the result was not recorded
    if mops is None:
        return None
    at = completed if completed is not None else invoked
    assert at is not None
    returned = None if status == "info" else completed
    return Txn(0, 0, ops[at].process, status, mops, invoked, returned)


def _mops(value: Any) -> tuple[Mop, ...] | None:
    """Parse an operation's value into the steps of a transaction. Return None if it is not a list of steps."""
    if not isinstance(value, list | tuple):
        return None
    mops: list[Mop] = []
    for step in value:
        if not isinstance(step, list | tuple) or not 2 <= len(step) <= 3:
            return None
        f = _NAMES.get(step[0].lstrip(":")) if isinstance(step[0], str) else None
        if f is None:
            return None
        result = step[2] if len(step) == 3 else None
        mops.append(Mop(f, freeze(step[1]), result if f == "r" else freeze(result)))
    return tuple(mops)
