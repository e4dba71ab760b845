"""A set of keys that may be larger than memory, for statements that must remember every row that they have handled."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from operator import lt

from txndb.memory.budget import MemoryBudget
from txndb.memory.shortage import Owner
from txndb.txn.buffer.write_buffer import UNLIMITED, WriteBuffer


class KeySet:
    """A set of keys that only grows. It spills as a write buffer does, and is freed with its last reference."""

    __slots__ = ("_buffer", "_highest_key")

    def __init__(self, budget: MemoryBudget, owner: Owner) -> None:
        self._buffer = WriteBuffer(UNLIMITED, budget, owner)
        self._highest_key = b""

    def __contains__(self, key: bytes) -> bool:
        return bool(self._buffer.values_at(None, (key,)))

    def among(self, keys: Sequence[bytes]) -> Collection[bytes]:
        """Return those of the keys that are in the set."""
        return self._buffer.values_at(None, keys)

    def add(self, key: bytes) -> None:
        self._highest_key = max(self._highest_key, key)
        self._buffer.put(key, None)

    def add_all(self, keys: Iterable[bytes]) -> None:
        if new_keys := dict.fromkeys(keys):
            self._highest_key = max(self._highest_key, *new_keys)
            self._buffer.put_all(new_keys)

    def can_check_cheaply(self, keys: Sequence[bytes]) -> bool:
        """Return whether `add_distinct` would read no scratch file for these keys."""
        return not self._buffer.has_spilled or not keys or self._highest_key < min(keys)

    def add_distinct(self, keys: Sequence[bytes]) -> int | None:
        """Add keys, and return the position of the first one that was in the set already or is repeated, if any."""
        if keys and self._highest_key < keys[0] and all(map(lt, keys, keys[1:])):
            self._highest_key = keys[-1]
            self._buffer.append_keys(list(keys))
            return None
        seen_keys = set(self.among(keys))
        new_keys = dict.fromkeys(keys)
        self.add_all(new_keys)
        if seen_keys or len(new_keys) < len(keys):
            for position, key in enumerate(keys):
                if key in seen_keys:
                    return position
                seen_keys.add(key)
        return None

    def sorted_pages(self) -> Iterator[list[bytes]]:
        """Iterate over all keys in ascending order, some thousand at a time."""
        return map(sorted, self._buffer.pages())

    def __del__(self) -> None:
        self._buffer.close()
