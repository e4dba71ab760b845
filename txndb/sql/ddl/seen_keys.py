"""Finds duplicates among the keys of a new unique index.

Rows often arrive in key order. For as long as they do, each key is compared only with the one before it, which costs a
tenth of adding it to a large hash table.
"""

from __future__ import annotations

from bisect import bisect_left
from itertools import islice, zip_longest
from operator import lt


class SeenKeys:
    """A set of keys that only grows."""

    def __init__(self) -> None:
        self._ascending: list[bytes] = []
        """The keys that arrived in ascending order, up to the first batch that was out of order."""
        self._others: dict[bytes, None] = {}
        """The set of all keys from the first out-of-order batch on. It is a dict because Python's garbage collector
        would traverse a set.
        """

    def __len__(self) -> int:
        return len(self._ascending) + len(self._others)

    def add(self, keys: list[bytes]) -> int | None:
        """Add keys, and return the position of the first duplicate, if any."""
        ascending = self._ascending
        if not self._others:
            joined = ascending[-1:] + keys
            if all(map(lt, joined, joined[1:])):
                ascending += keys
                return None
        places = (self._first_in_ascending(keys), self._add_to_others(keys))
        return min((place for place in places if place is not None), default=None)

    def _first_in_ascending(self, keys: list[bytes]) -> int | None:
        known = self._ascending
        if known:
            for at, key in enumerate(keys):
                if key <= known[-1] and known[bisect_left(known, key)] == key:
                    return at
        return None

    def _add_to_others(self, keys: list[bytes]) -> int | None:
        seen = self._others
        before = len(self._others)
        seen.update(dict.fromkeys(keys))
        if len(seen) == before + len(keys):
            return None
        added = list(islice(reversed(seen), len(seen) - before))[::-1]
        return next(at for at, (key, new) in enumerate(zip_longest(keys, added)) if key != new)
