"""Computes the locks that ROLLBACK TO SAVEPOINT releases at READ COMMITTED (rule K2).

A leaseholder merges the spans of one transaction, and may lock many neighbouring keys as one span. It therefore cannot
tell which part was locked after a savepoint. The gateway names the spans to release, and leaves out every key and span
that the transaction had locked in the same mode before.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from txndb.ranges.lockitems import RUN_MIN

Span = tuple[bytes, bytes]
Locks = dict[bytes | Span, None]
"""The keys and spans that a transaction has locked in one mode, in the order in which it first locked them."""


def pop_after(locks: Locks, count: int) -> list[bytes | Span]:
    """Remove and return all locks but the first `count`."""
    return [locks.popitem()[0] for _ in range(len(locks) - count)]


def spans_to_release(undone: Sequence[bytes | Span], kept: Locks) -> list[Span]:
    """The spans that may hold `undone` at a leaseholder, without the parts that `kept` needs."""
    spans = [one for one in undone if isinstance(one, tuple)]
    keys = [one for one in undone if isinstance(one, bytes)]
    if len(keys) >= RUN_MIN:
        spans.append((min(keys), max(keys) + b"\0"))
    if not spans:
        return []
    return _subtract(
        sorted(spans), sorted(one if isinstance(one, tuple) else (one, one + b"\0") for one in kept)
    )


def _subtract(spans: Iterable[Span], holes: Sequence[Span]) -> list[Span]:
    """The parts of `spans` that lie in none of `holes`. Both are sorted."""
    left: list[Span] = []
    at = 0
    reached = b""
    for start, end in spans:
        reached = max(reached, start)
        while at < len(holes) and holes[at][0] < end:
            if reached < holes[at][0]:
                left.append((reached, holes[at][0]))
            reached = max(reached, holes[at][1])
            at += 1
        if reached < end:
            left.append((reached, end))
            reached = end
    return left
