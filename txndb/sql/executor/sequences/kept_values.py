"""Keeps the sequence values of a statement that the server runs again, so that the restart leaves no gaps (rule Y12).

A kept value is older than everything that the second run reads or locks. It must not end up behind a later value that
this run has seen, as it would in `UPDATE … SET version = nextval(…)`. So it is used again only if

- the statement drew it before it read or locked anything, as a plain INSERT does, and no metadata lock has come or
  gone since, or
- this node can tell that nobody has drawn from the sequence since.
"""

from __future__ import annotations

from collections import defaultdict, deque
from typing import Final, NamedTuple

from txndb.sql.catalog.descriptors import SequenceDesc
from txndb.sql.executor.sequences.cache import SequenceCache

VALUES_MAX: Final = 10_000
"""A statement keeps only its first so many values."""


class _Kept(NamedTuple):
    storage_id: int
    value: int
    block: range
    """This node's block at the time."""
    is_first: bool
    """Whether the value was drawn before any read or lock."""


class KeptValues:
    """The values of one statement."""

    def __init__(self, cache: SequenceCache) -> None:
        self._cache = cache
        self.used: list[_Kept] = []
        self._spare: defaultdict[int, deque[_Kept]] = defaultdict(deque)

    def __bool__(self) -> bool:
        return bool(self.used) or any(self._spare.values())

    def add_used(self, storage_id: int, value: int, *, is_first: bool) -> None:
        if len(self.used) < VALUES_MAX:
            self.used.append(_Kept(storage_id, value, self._cache.block_of(storage_id), is_first))

    def add_spare(self, storage_id: int, values: range) -> None:
        """Add values that were drawn for the statement before it has begun."""
        self._spare[storage_id].extend(_Kept(storage_id, value, range(0), True) for value in values)

    def rewind(self, position: int) -> None:
        """Make the used values from `position` on spare."""
        for kept in reversed(self.used[position:]):
            self._spare[kept.storage_id].appendleft(kept)
        del self.used[position:]

    def take(self, sequence: SequenceDesc, *, has_locks_changed: bool) -> int | None:
        """Return the sequence's next spare value. If that may not be used, drop them all."""
        spare = self._spare.get(sequence.storage_id)
        if not spare:
            return None
        kept = spare[0]
        is_free = kept.is_first and not has_locks_changed
        if not (is_free or self._cache.are_latest(sequence, kept.value, len(spare), kept.block)):
            spare.clear()
            return None
        self.used.append(spare.popleft())
        return kept.value

    def forget(self, storage_id: int) -> None:
        """Drop a sequence's spare values, because its counter is being set."""
        self._spare.pop(storage_id, None)
