"""The gateway's record of the locks that an attempt (one try of a transaction) holds.

A range identifies the attempt's entry in its lock table by a *token*, and does not know that token after losing the
locks.

Invariant: every span that was read or locked is recorded with the token under which it was locked. A lock that was lost
is therefore noticed, even after its range has split (rules K1 and R3). `spans` and `exclusive` together have all locks
on which the attempt relies, and none that it has begun to release (rule Y3).
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import chain, filterfalse
from typing import Final, NamedTuple, TypeVar
from weakref import WeakSet

from txndb.encoding.keys import index_span_of
from txndb.primitives.ids import RangeId, Token
from txndb.ranges import api
from txndb.ranges.descriptor import RangeDescriptor
from txndb.ranges.lockitems import EXCLUSIVE, SHARED
from txndb.ranges.spans import HeldSpans
from txndb.txn.api import LockMark, Span
from txndb.txn.locked_values import LockedValues

LockedSpan = tuple[bytes, bytes | None, Token]
"""A locked span as (start, end, token). The end is None for a single key. The token identifies the transaction's entry
in the range's lock table.
"""
Locks = dict[bytes | Span, Token]
"""The keys and spans that are locked in one mode, with their tokens, in the order in which they were first locked."""
_Record = TypeVar("_Record")
NO_TOKEN: Final = Token(b"")


def as_spans(locks: Locks) -> Iterator[LockedSpan]:
    for lock, token in locks.items():
        yield (lock, None, token) if isinstance(lock, bytes) else (*lock, token)


class OptimisticPage(NamedTuple):
    """One page of an optimistic scan, which locked only the matching rows instead of all of [start, end).

    The filter (`program`) and the keys that matched are kept, so that the commit can check that no other row matches by
    then.
    """

    start: bytes
    end: bytes
    program: bytes
    matched_keys: frozenset[bytes]


class LockFootprint:
    """The gateway's record of the keys and spans that one try of a transaction has locked, or must recheck at commit.

    This class only keeps the record, and sends no requests.
    """

    check_above_count = 0
    """The `record_count` above which `escalation.limit_locks` has to run."""
    unescalated_count = 0
    """The `record_count` after the last try to reduce it."""
    abandoned: tuple[Span, ...] = ()
    """The spans of the lock requests that got no usable answer, and may hold locks that are not recorded (rule K14)."""
    _marks: WeakSet[LockMark] | None = None
    _covered: HeldSpans | None = None
    """The spans in `_escalated`, sorted for searching."""

    def __init__(self) -> None:
        self.spans: list[LockedSpan] = []
        self.exclusive: Locks = {}
        """The exclusive locks, which need not be requested again."""
        self.shared: Locks = {}
        """The shared locks. Only READ COMMITTED records them, because only it releases them at a savepoint."""
        self.cache = LockedValues()
        self.optimistic_pages: list[OptimisticPage] = []
        self.stray_keys: dict[bytes, None] = {}
        """Keys in ranges where the transaction may have a lock-table entry although `spans` lists no lock there.

        Such an entry is left by a request that was abandoned or locked nothing, and must be released at the end too.
        """
        self.contended_key = b""
        """The last key for whose lock the attempt had to wait, if any."""
        self._tokens: dict[RangeId, tuple[int, Token]] = {}
        """For each range, the token (id) of the transaction's lock table entry, with the range generation for which it
        was cached.
        """
        self.escalated_indexes: set[tuple[Span, int]] = set()
        """The indexes and modes in which locks have escalated (rule W2)."""
        self._escalated: dict[tuple[bytes, bytes, int], None] = {}
        """The start, end and mode of each span that stands for several locks."""

    @property
    def record_count(self) -> int:
        return len(self.spans) + len(self.exclusive) + len(self.shared)

    @property
    def range_ids(self) -> Iterable[RangeId]:
        """The ranges that have granted locks."""
        return self._tokens.keys()

    @property
    def has_savepoints(self) -> bool:
        return bool(self._marks)

    def token_for(self, descriptor: RangeDescriptor) -> Token:
        """Return the token that identifies the transaction's locks in a range, or `NO_TOKEN` if it has none there."""
        cached = self._tokens.get(descriptor.range_id)
        if cached is not None and cached[0] == descriptor.generation:
            return cached[1]
        for start, end, token in self.all_locks() if self.exclusive else self.spans:
            reaches_range = start >= descriptor.start if end is None else end > descriptor.start
            if reaches_range and start < descriptor.end:
                self._tokens[descriptor.range_id] = (descriptor.generation, token)
                return token
        return NO_TOKEN

    def last_token(self, range_id: RangeId) -> Token:
        """Return the token that was last used with a range, even if no lock is left under it."""
        return self._tokens.get(range_id, (0, NO_TOKEN))[1]

    def all_locks(self) -> Iterator[LockedSpan]:
        """Iterate over all locks on which the attempt relies. Many are listed twice."""
        return chain(self.spans, as_spans(self.exclusive))

    def with_modes(self) -> Iterator[tuple[LockedSpan, int]]:
        """Yield the same locks with their modes."""
        for locked in as_spans(self.exclusive):
            yield locked, EXCLUSIVE
        for start, end, token in self.spans:
            lock = start if end is None else (start, end)
            if self.exclusive.get(lock) != token or lock in self.shared:
                yield (start, end, token), SHARED

    def add(self, descriptor: RangeDescriptor, token: Token, spans: Iterable[api.Span]) -> None:
        """Record that a range has granted locks on `spans`. `token` identifies the transaction's entry in its lock
        table.
        """
        self._tokens[descriptor.range_id] = (descriptor.generation, token)
        for start, end in spans:
            self.spans.append((start, end, token))

    def add_stray(self, key: bytes) -> None:
        """Note that the range of `key` must be sent a `Release` when the transaction ends, even if no lock is recorded
        there.
        """
        self.stray_keys[key] = None

    def forget_empty_entries(self) -> None:
        """Clear the cache of lock tokens, so that `token_for` finds a token only for ranges where a lock is
        recorded.
        """
        self._tokens.clear()

    def not_exclusive(self, keys: Sequence[bytes]) -> list[bytes]:
        """Return the keys that are not known to be locked exclusively."""
        if self._covered is not None:
            keys = self._covered.uncovered(keys, EXCLUSIVE)
        return list(filterfalse(self.exclusive.__contains__, keys))

    def lies_within(self, descriptor: RangeDescriptor) -> bool:
        """Return whether one range contains all locks."""
        low = descriptor.start
        high = descriptor.end
        for start, end, _ in self.spans:
            leaves_range = start >= high if end is None else end > high
            if leaves_range or start < low:
                return False
        for lock in self.exclusive:  # noqa: SIM110 - a generator would slow down every commit
            if isinstance(lock, bytes) and not low <= lock < high:
                return False
        return True

    def unwritten_keys(self, writes: Mapping[bytes, object]) -> list[bytes] | None:
        """Return the locked keys that are not among `writes`, in ascending order, or None if a span is locked."""
        keys = set()
        for start, end, _ in self.spans:
            if end is not None:
                return None
            if start not in writes:
                keys.add(start)
        keys.update(lock for lock in self.exclusive.keys() - writes.keys() if isinstance(lock, bytes))
        return sorted(keys)

    def position(self) -> LockMark:
        """Return a mark that is valid only until locks escalate."""
        return LockMark(len(self.exclusive), len(self.shared), len(self.spans))

    def mark(self) -> LockMark:
        """Return how many locks are recorded so far, so that a savepoint can tell which ones were taken after it."""
        mark = self.position()
        if self._marks is None:
            self._marks = WeakSet()
        self._marks.add(mark)
        return mark

    def undo_since(self, mark: LockMark, mode: int) -> Locks:
        """Forget that the locks of `mode` since a savepoint have that mode, and return them.

        An escalated span is kept if it stands for a lock from before the savepoint, in either mode (rule W2).
        """
        locks, count = (self.exclusive, mark.exclusive) if mode == EXCLUSIVE else (self.shared, mark.shared)
        undone = dict(locks.popitem() for _ in range(len(locks) - count))
        self.cache.clear()
        if escalated := [
            lock for lock in undone if isinstance(lock, tuple) and (*lock, mode) in self._escalated
        ]:
            earlier_spans = {(start, end) for start, end, _ in self.spans[: mark.spans]}
            for span in escalated:
                if span in earlier_spans:
                    locks[span] = undone.pop(span)
                else:
                    del self._escalated[(*span, mode)]
            self._covered = HeldSpans(self._escalated)
        return undone

    # --- escalation

    def has_escalated(self, first_key: bytes, last_key: bytes, mode: int) -> bool:
        """Return whether both keys lie in one index in which locks of `mode` have escalated."""
        index = index_span_of(first_key)
        return index is not None and last_key < index[1] and (index, mode) in self.escalated_indexes

    def add_escalated(self, span: Span, mode: int) -> None:
        """Note that a recorded span stands for the locks of many keys."""
        self._escalated[(*span, mode)] = None
        if self._covered is None:
            self._covered = HeldSpans()
        self._covered.add(*span, mode)

    def drop_repeats(self) -> None:
        """Keep only the first record of a key or span that was read several times."""
        self._rewrite_spans(self.spans)

    def _rewrite_spans(self, spans: Iterable[LockedSpan]) -> None:
        self.spans, counts = _without_repeats(spans)
        for mark in self._marks or ():
            # The mark of a savepoint that has been discarded may lie beyond the end.
            mark.spans = counts[min(mark.spans, len(counts) - 1)]

    def replace_by_spans(self, granted: Sequence[LockedSpan], mode: int) -> None:
        """Replace the locks that lie within granted spans by those spans, and drop repeated records.

        A span takes the position of the earliest lock in it, so that a rollback to a later savepoint keeps it.
        """
        grants = _Grants(granted)
        self._rewrite_spans(chain(map(grants.replace_span, self.spans), granted))
        locks = self.exclusive if mode == EXCLUSIVE else self.shared
        replaced, lock_counts = _without_repeats(map(grants.replace_lock, locks.items()))
        locks.clear()
        locks.update(replaced)
        for mark in self._marks or ():
            if mode == EXCLUSIVE:
                mark.exclusive = lock_counts[min(mark.exclusive, len(lock_counts) - 1)]
            else:
                mark.shared = lock_counts[min(mark.shared, len(lock_counts) - 1)]
        self._escalated = {held: None for held in self._escalated if held[2] != mode or held[:2] in locks}
        for start, end, token in granted:
            assert end is not None
            locks[start, end] = token
            self._escalated[start, end, mode] = None
        self._covered = HeldSpans(self._escalated)


class _Grants:
    """The spans that an escalation has locked."""

    def __init__(self, granted: Sequence[LockedSpan]) -> None:
        self._granted = sorted((start, end, token) for start, end, token in granted if end is not None)
        self._starts = [start for start, _, _ in self._granted]

    def _around(self, start: bytes, end: bytes | None) -> tuple[bytes, bytes, Token] | None:
        position = bisect_right(self._starts, start)
        if not position:
            return None
        grant = self._granted[position - 1]
        is_inside = start < grant[1] if end is None else end <= grant[1]
        return grant if is_inside else None

    def replace_span(self, locked: LockedSpan) -> LockedSpan:
        """Return the granted span around a lock, or else the lock. One with another token may be lost (rule K1)."""
        start, end, token = locked
        grant = self._around(start, end)
        return grant if grant is not None and grant[2] == token else locked

    def replace_lock(self, record: tuple[bytes | Span, Token]) -> tuple[bytes | Span, Token]:
        lock, token = record
        grant = self._around(lock, None) if isinstance(lock, bytes) else self._around(*lock)
        return (grant[:2], token) if grant is not None and grant[2] == token else record


def _without_repeats(records: Iterable[_Record]) -> tuple[list[_Record], list[int]]:
    """Return the distinct records in order, and for each n the number of distinct ones among the first n."""
    distinct: dict[_Record, None] = {}
    counts = [0]
    for record in records:
        distinct[record] = None
        counts.append(len(distinct))
    return list(distinct), counts
