"""Checks FoundationDB's Cycle workload: each key points to another, and together they must form a single ring.

Every transaction swaps two neighbors, which preserves the ring. A lost update, dirty read or partial commit breaks it
into several rings, or leaves keys outside it. A read of all keys in one transaction must see one ring.

In a recorded history, a `read` returns a list of `[key, next]`, or an object that maps each key to the next. `swap`
operations are ignored.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from txndb.checkers.calls import HistoryError, frozen
from txndb.checkers.history import Op
from txndb.checkers.objects import known_only, short
from txndb.checkers.verdict import Anomaly, Verdict


def check(ops: Sequence[Op], keys: int | None = None) -> Verdict:
    """Report a `broken-ring` anomaly for each bad read. The verdict is unknown if the ring was never read.

    `keys` is the size of the ring, by default the number of distinct keys read. Raises `HistoryError` for a malformed
    read.
    """
    known_only(ops, ("read", "swap"))
    reads = [(op, _pairs(op)) for op in ops if op.f == "read" and op.type == "ok" and op.value is not None]
    if not reads:
        return Verdict(None, "cycle", note="the ring was never read")
    names = sorted({key for _, pairs in reads for key, _ in pairs}, key=lambda key: (len(key), key))
    if keys is not None:
        names += [f"?{missing}" for missing in range(len(names), keys)]
    number = {name: place for place, name in enumerate(names)}
    anomalies = []
    for op, pairs in reads:
        numbered = {number[key]: number.get(after, -1) for key, after in pairs}
        problem = check_ring(numbered, keys or len(names))
        if not problem and len(pairs) > len(numbered):
            problem = "a key appears twice"
        if problem:
            text = f"the read at index {op.index}: {problem} ({short(pairs)})"
            anomalies.append(Anomaly("broken-ring", text, (op.index,)))
    return Verdict(not anomalies, "cycle", tuple(anomalies))


def _pairs(op: Op) -> list[tuple[str, str]]:
    """Return a read's (key, successor) pairs, as strings."""
    pairs: Any = list(op.value.items()) if isinstance(op.value, dict) else op.value
    if not isinstance(pairs, list | tuple) or not all(
        isinstance(p, list | tuple) and len(p) == 2 for p in pairs
    ):
        raise HistoryError(
            f"operation {op.index}: read returned {short(op.value)}, expected [[key, next], …]"
        )
    return [(str(frozen(key)), str(frozen(after))) for key, after in pairs]


def check_ring(successor: Mapping[int, int], keys: int) -> str:
    """Return why `successor` is not a single ring through the keys 0 to `keys` - 1, or an empty string if it is."""
    if not successor:
        return "no ring at all: no keys were read"
    if sorted(successor) != list(range(keys)):
        missing = sorted(key for key in range(keys) if key not in successor)
        return f"ring of {len(successor)} keys instead of {keys}, missing {missing}"
    at = successor[0]
    length = 1
    while at != 0 and length <= keys:
        if at not in successor:
            return f"ring points to the unknown key {at}"
        at = successor[at]
        length += 1
    if length != keys or at != 0:
        return f"ring of length {length} instead of {keys}: {dict(sorted(successor.items()))}"
    return ""
