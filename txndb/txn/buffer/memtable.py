"""The newest writes of a write buffer, which are in memory, and what its savepoints need to undo them.

Invariants:
1. Each open savepoint has the previous value of every key that was written between it and the next one. A key that is
   written many times therefore takes memory at most once for each open savepoint.
2. `size_bytes` counts the keys and values that are in memory, including those that only a savepoint keeps.
"""

from __future__ import annotations

import enum
from bisect import bisect_left, insort
from collections.abc import Iterable, Mapping
from itertools import islice
from typing import Final

Writes = dict[bytes, bytes | None]
"""New values by key. None deletes a key."""

INSERTED_KEYS_MAX: Final = 64
"""Up to this many changed keys are handled one by one in the sorted list. For more, the list is rebuilt."""


class _Unwritten(enum.Enum):
    """The marker that a savepoint stores for a key that had no write. None cannot serve, since it means a deletion."""

    KEY = enum.auto()


_UNWRITTEN: Final = _Unwritten.KEY
_PreviousValues = dict[bytes, bytes | _Unwritten | None]


def bytes_of(writes: Mapping[bytes, bytes | None]) -> int:
    """Return the total length of the keys and values."""
    return sum(map(len, writes)) + sum(map(len, filter(None, writes.values())))


class Memtable:
    """Writes in memory. A savepoint is identified by its nesting depth, from 0."""

    __slots__ = ("_savepoints", "_sorted_keys", "size_bytes", "version_count", "writes")

    def __init__(self) -> None:
        self.writes: Writes = {}
        self.size_bytes = 0
        self.version_count = 0
        """The number of current values, and of previous ones that savepoints keep."""
        self._savepoints: list[_PreviousValues] = []
        self._sorted_keys: list[bytes] = []
        """The keys that were added to `writes` first, sorted. The later ones are added when a scan needs them."""

    def put(self, key: bytes, value: bytes | None) -> None:
        previous = self.writes.get(key, _UNWRITTEN)
        self.writes[key] = value
        growth = len(value) if value else 0
        keeps_previous = self._savepoints and key not in self._savepoints[-1]
        if keeps_previous:
            self._savepoints[-1][key] = previous
        if previous is _UNWRITTEN:
            growth += len(key)
            self.version_count += 1
        elif keeps_previous:
            self.version_count += 1
        elif previous:
            growth -= len(previous)
        self.size_bytes += growth

    def put_all(self, writes: Mapping[bytes, bytes | None]) -> None:
        if not self.writes.keys().isdisjoint(writes):
            if self._savepoints:
                for key, value in writes.items():
                    self.put(key, value)
                return
            replaced = self.values_at(None, writes)
            self.size_bytes -= bytes_of(replaced)
            self.version_count -= len(replaced)
        self.writes.update(writes)
        self.size_bytes += bytes_of(writes)
        self.version_count += len(writes)
        if self._savepoints:
            self._savepoints[-1].update(dict.fromkeys(writes, _UNWRITTEN))

    def values_at(self, savepoint: int | None, keys: Iterable[bytes]) -> Writes:
        """Return the writes to `keys` as they were when `savepoint` was opened, or as they are now if it is None."""
        writes = self.writes
        values = {key: writes[key] for key in keys if key in writes}
        if savepoint is not None and values:
            for previous_values in reversed(self._savepoints[savepoint:]):
                _undo(values, previous_values, list(filter(previous_values.__contains__, values)))
        return values

    def keys_between(self, low: bytes, high: bytes, count_max: int, *, reverse: bool) -> list[bytes]:
        """Return the lowest keys in [low, high), or with `reverse` the highest, in ascending order."""
        keys = self._sorted_keys
        new_keys = list(islice(reversed(self.writes), len(self.writes) - len(keys)))
        if len(new_keys) > INSERTED_KEYS_MAX:
            keys += new_keys
            keys.sort()
        else:
            for key in new_keys:
                insort(keys, key)
        first = bisect_left(keys, low)
        end = bisect_left(keys, high)
        return (
            keys[max(first, end - count_max) : end] if reverse else keys[first : min(end, first + count_max)]
        )

    def layers(self) -> list[Writes]:
        """Return the writes that were made before the first savepoint, and then those made under each savepoint."""
        layers = []
        older = self.writes
        for previous_values in reversed(self._savepoints):
            if len(previous_values) == self.version_count:  # All writes were made under this savepoint.
                layers.append(older)
                older = {}
                continue
            layers.append({key: older[key] for key in previous_values})
            if previous_values and older is self.writes:
                older = dict(older)
            _undo(older, previous_values, previous_values)
        return [older, *reversed(layers)]

    def clear(self) -> None:
        """Drop all writes. The savepoints stay open."""
        self.writes = {}
        self.size_bytes = 0
        self.version_count = 0
        self._sorted_keys = []
        self._savepoints = [{} for _ in self._savepoints]

    # --- savepoints

    def savepoint(self) -> None:
        self._savepoints.append({})

    def rollback_to(self, savepoint: int) -> None:
        """Undo the writes made since a savepoint. The savepoint stays open, and later ones are discarded."""
        removed_keys = []
        while len(self._savepoints) > savepoint:
            previous_values = self._savepoints.pop()
            self.size_bytes -= sum(len(self.writes[key] or b"") for key in previous_values)
            self.version_count -= len(previous_values)
            removed_keys += [key for key, previous in previous_values.items() if previous is _UNWRITTEN]
            _undo(self.writes, previous_values, previous_values)
        self._savepoints.append({})
        self.size_bytes -= sum(map(len, removed_keys))
        self._forget_order_of(removed_keys)

    def _forget_order_of(self, removed_keys: list[bytes]) -> None:
        keys = self._sorted_keys
        if len(removed_keys) > INSERTED_KEYS_MAX:
            self._sorted_keys = list(filter(self.writes.__contains__, keys))
            return
        for key in removed_keys:
            position = bisect_left(keys, key)
            if position < len(keys) and keys[position] == key:
                del keys[position]

    def release(self, savepoint: int) -> None:
        """End a savepoint and all later ones, and keep their writes."""
        released = self._savepoints[savepoint:]
        del self._savepoints[savepoint:]
        enclosing = self._savepoints[-1] if self._savepoints else None
        for previous_values in released:
            for key, previous in previous_values.items():
                if enclosing is not None and key not in enclosing:
                    enclosing[key] = previous
                elif previous is not _UNWRITTEN:
                    self.size_bytes -= len(previous or b"")
                    self.version_count -= 1


def _undo(writes: Writes, previous_values: _PreviousValues, keys: Iterable[bytes]) -> None:
    for key in keys:
        previous = previous_values[key]
        if previous is _UNWRITTEN:
            del writes[key]
        else:
            writes[key] = previous
