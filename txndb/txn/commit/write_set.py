"""The writes of a committing attempt in key order, and their division into Raft log entries."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Sequence
from itertools import accumulate
from operator import itemgetter

from txndb.encoding.keys import KEY_MAX, TABLES, index_span_of
from txndb.ranges import api
from txndb.resources.limits import ENTRY_WRITE_BYTES_MAX, ENTRY_WRITES_MAX
from txndb.txn.buffer.write_buffer import WriteBuffer

SMALL_KEYS_MAX = 1024
"""The most writes of a small commit. They must also fit one log entry."""

_value_of = itemgetter(1)


class WriteSet:
    """The writes of one commit, of which there is at least one."""

    __slots__ = (
        "_buffer",
        "absent_keys",
        "anchor",
        "carried_locks",
        "fits_one_entry",
        "is_small",
        "keys",
        "may_carry_locks",
        "unlocked_keys",
        "values",
    )

    def __init__(self, buffer: WriteBuffer, contended_key: bytes) -> None:
        self._buffer = buffer
        self.values = buffer.all_writes(ENTRY_WRITES_MAX, ENTRY_WRITE_BYTES_MAX) or {}
        """All writes if they fit one log entry. Otherwise this and `keys` are empty, and `parts` reads the writes."""
        self.keys = sorted(self.values)
        self.fits_one_entry = bool(self.keys)
        self.anchor = self._choose_anchor(contended_key)
        """The written key whose range stores the outcome (rule M1)."""
        self.is_small = 0 < len(self.keys) <= SMALL_KEYS_MAX
        """Whether the writes are few enough for a parallel commit, and for the commit requests to take the missing
        locks.
        """
        self.unlocked_keys: list[bytes] = []
        """The keys that the 1PC or the prepares have to lock."""
        self.absent_keys: list[bytes] = []
        """The keys for which the 1PC or the prepares have to check that no value is stored."""
        self.carried_locks: list[bytes] = []
        """The existence keys of written keys, whose locks the prepare records of a parallel commit hold (rule M8)."""
        self.may_carry_locks = True
        """Whether no range is known to end between a written key and its existence key."""

    def _choose_anchor(self, contended_key: bytes) -> bytes:
        """Prefer a key that others compete for, because the anchor's range releases its locks a round trip earlier."""
        if contended_key and self._buffer.values_at(None, (contended_key,)):
            return contended_key
        lowest_key = self.keys[0] if self.keys else self._buffer.first_key(b"", KEY_MAX)
        assert lowest_key is not None
        return lowest_key

    def writes_of(self, keys: Sequence[bytes]) -> list[api.Write]:
        """Pair some of `self.keys` with their new values."""
        return list(zip(keys, map(self.values.__getitem__, keys), strict=True))

    def parts(self, start: bytes, end: bytes, *, by_index: bool) -> Iterator[list[api.Write]]:
        """Yield the writes in [start, end) in key order, in parts that each fit one log entry.

        With `by_index`, a part lies in one index, so that a new leader that locks its span blocks no other table (W3).
        """
        return split_into_entries(self._buffer.sorted_pages(start, end), ENTRY_WRITES_MAX, by_index=by_index)


def split_into_entries(
    sorted_pages: Iterable[list[api.Write]], count_max: int, *, by_index: bool
) -> Iterator[list[api.Write]]:
    """Regroup ascending writes into lists that each fit one log entry and, with `by_index`, lie in one index."""
    pages = filter(None, sorted_pages)
    pending: list[api.Write] = []
    while True:
        count = _count_that_fits(pending[:count_max], by_index=by_index)
        if count == len(pending) and (page := next(pages, None)):
            pending += page
        elif pending:
            yield pending[:count]
            del pending[:count]
        else:
            return


def _count_that_fits(writes: list[api.Write], *, by_index: bool) -> int:
    """Return how many of the sorted writes go into the next part. A single write always fits."""
    if writes and by_index:
        first_key, _ = writes[0]
        _, index_end = index_span_of(first_key) or (b"", TABLES if first_key < TABLES else KEY_MAX)
        writes = writes[: bisect_left(writes, index_end, key=api.key_of)]
    size_bytes = sum(map(len, map(api.key_of, writes))) + sum(map(len, filter(None, map(_value_of, writes))))
    if size_bytes <= ENTRY_WRITE_BYTES_MAX:
        return len(writes)
    totals = list(accumulate(len(key) + len(value or b"") for key, value in writes))
    return max(1, bisect_right(totals, ENTRY_WRITE_BYTES_MAX))
