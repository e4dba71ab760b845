"""An immutable map whose changed copies share nearly all of their memory with the original.

The entries are spread over at most `SHARDS` dictionaries by hash. A change copies the table of shards and the shards
that it alters, and comparing two related maps skips the shards that they share.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterator, Mapping, ValuesView
from typing import Any, Final, TypeVar

K = TypeVar("K", bound=Hashable)
V = TypeVar("V")

SHARDS: Final = 251
"""The number of shards. It is prime so that object ids, which are allocated in regular strides, spread evenly."""
_EMPTY: Final[dict[Any, Any]] = {}


class PersistentMap(Mapping[K, V]):
    """An immutable map whose values are never None. Iteration is in key order, and so requires comparable keys."""

    __slots__ = ("_ordered", "_shards")

    def __init__(self) -> None:
        self._shards: dict[int, dict[K, V]] = {}
        self._ordered: dict[K, V] | None = None

    def get(self, key: K, default: Any = None) -> Any:
        return self._shards.get(hash(key) % SHARDS, _EMPTY).get(key, default)

    def __getitem__(self, key: K) -> V:
        found: V = self._shards.get(hash(key) % SHARDS, _EMPTY)[key]
        return found

    def __contains__(self, key: object) -> bool:
        return key in self._shards.get(hash(key) % SHARDS, _EMPTY)

    def __bool__(self) -> bool:
        return bool(self._shards)

    def __len__(self) -> int:
        return sum(map(len, self._shards.values()))

    def __iter__(self) -> Iterator[K]:
        return iter(self._in_order())

    def values(self) -> ValuesView[V]:
        return self._in_order().values()

    def _in_order(self) -> dict[K, V]:
        if self._ordered is None:
            merged: dict[Any, V] = {}
            for shard in self._shards.values():
                merged.update(shard)
            self._ordered = {key: merged[key] for key in sorted(merged)}
        return self._ordered

    def updated(self, changes: Mapping[K, V | None]) -> PersistentMap[K, V]:
        """Return a copy with these entries set. The value None removes an entry."""
        if not changes:
            return self
        copied: dict[int, dict[K, V]] = {}
        for key, value in changes.items():
            number = hash(key) % SHARDS
            shard = copied.get(number)
            if shard is None:
                shard = copied[number] = self._shards.get(number, _EMPTY).copy()
            if value is None:
                shard.pop(key, None)
            else:
                shard[key] = value
        made: PersistentMap[K, V] = PersistentMap()
        made._shards = self._shards | copied
        for number, shard in copied.items():
            if not shard:
                del made._shards[number]
        return made

    def differing_keys(self, other: PersistentMap[K, V]) -> list[K]:
        """Return, in no particular order, the keys for which the two maps do not hold the same object."""
        ours = self._shards
        theirs = other._shards
        if ours is theirs:
            return []
        found = [key for number in theirs.keys() - ours.keys() for key in theirs[number]]
        for number, shard in ours.items():
            if (twin := theirs.get(number, _EMPTY)) is not shard:
                found += [key for key, value in shard.items() if twin.get(key) is not value]
                found += twin.keys() - shard.keys()
        return found


class RecordingMap(PersistentMap[K, V]):
    """A view of a map that adds each key that is looked up to a set. It cannot be iterated."""

    __slots__ = ("_note",)

    def __init__(self, source: PersistentMap[K, V], keys: set[Any]) -> None:
        self._shards = source._shards
        self._note = keys.add

    def get(self, key: K, default: Any = None) -> Any:
        self._note(key)
        return super().get(key, default)

    def __getitem__(self, key: K) -> V:
        self._note(key)
        return super().__getitem__(key)

    def __contains__(self, key: object) -> bool:
        self._note(key)
        return super().__contains__(key)

    def _in_order(self) -> dict[K, V]:
        raise AssertionError("an iteration cannot be recorded")
