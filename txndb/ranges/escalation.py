"""Lock escalation at the leaseholder, which replaces a large transaction's many locks by few spans (rule W2).

Escalation never waits and wounds no transaction. It covers the gap between two of a transaction's locks only if no
other transaction holds or awaits a conflicting lock in that gap. The gateway decides when to escalate
(`txndb.txn.locks.escalation`).
"""

from __future__ import annotations

from itertools import accumulate
from typing import Final

from txndb.ranges.locks import LockEntry, LockTable

Span = tuple[bytes, bytes]

SECTIONS_MAX: Final = 1024
"""The search for contended gaps divides the locks into about this many sections at most, which bounds its time."""


def escalate(table: LockTable, entry: LockEntry, span: Span, mode: int) -> list[Span]:
    """Join the entry's locks of `mode` within `span`, and return the spans that it then holds there, in key order."""
    start, end = span
    keys = table.points_in(entry, start, end, mode)
    held = [(key, key + b"\0") for key in keys] + entry.spans.parts_in(start, end, mode)
    if not held:
        return []
    held.sort()
    joined = _join_across_free_gaps(table, entry, held, mode)
    spans = [(low, high) for low, high in joined if high != low + b"\0"]
    table.take_spans(entry, spans, mode)
    isolated_keys = set(entry.spans.uncovered(keys, mode))
    table.drop_points(entry, [key for key in keys if key not in isolated_keys])
    return spans


def _join_across_free_gaps(table: LockTable, entry: LockEntry, held: list[Span], mode: int) -> list[Span]:
    """Join sorted spans. Bisection finds the contended gaps, so that the usual case of none needs only one check."""
    ends = list(accumulate((high for _, high in held), max))

    def contended_gaps(first: int, last: int) -> list[int]:
        """Return the positions, from `first` to before `last`, of the spans that a contended gap follows."""
        gap_start = ends[first]
        gap_end = held[last][0]
        if gap_start >= gap_end or table.is_free(entry, gap_start, gap_end, mode):
            return []
        if last - first <= 1 + len(held) // SECTIONS_MAX:
            return [position for position in range(first, last) if ends[position] < held[position + 1][0]]
        middle = (first + last) // 2
        return contended_gaps(first, middle) + contended_gaps(middle, last)

    joined = []
    first = 0
    for last in (*contended_gaps(0, len(held) - 1), len(held) - 1):
        joined.append((held[first][0], ends[last]))
        first = last + 1
    return joined
