"""The writes of a committing attempt in key order, and their division into Raft log entries."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from txndb.limits import ENTRY_WRITE_BYTES_MAX, ENTRY_WRITES_MAX
from txndb.ranges import api

SMALL_KEYS_MAX = 1024
"""The most writes of a small commit. They must also fit one log entry."""


class WriteSet:
    """The writes of one commit, of which there is at least one."""

    __slots__ = ("_values", "absent_keys", "anchor", "is_small", "keys", "unlocked_keys")

    def __init__(
        self, values: dict[bytes, bytes | None], sorted_keys: Sequence[bytes], contended_key: bytes
    ) -> None:
        self._values = values
        self.keys = sorted_keys
        self.anchor = contended_key if contended_key in values else sorted_keys[0]
        """The written key whose range stores the outcome (rule M1).

        That range releases its locks one round trip before the others, so a key that others compete for is preferred.
        """
        self.is_small = len(sorted_keys) <= SMALL_KEYS_MAX and self.fits_one_entry(sorted_keys)
        """Whether the writes are few enough for a parallel commit, and for the commit requests to take the missing
        locks.
        """
        self.unlocked_keys: list[bytes] = []
        """The keys that the 1PC or the prepares have to lock."""
        self.absent_keys: list[bytes] = []
        """The keys for which the 1PC or the prepares have to check that no value is stored."""

    def writes_of(self, keys: Sequence[bytes]) -> list[api.Write]:
        """Pair keys with their new values."""
        return list(zip(keys, map(self._values.__getitem__, keys), strict=True))

    def fits_one_entry(self, keys: Sequence[bytes]) -> bool:
        """Return whether one log entry can hold the writes of these keys. A single write always fits."""
        if len(keys) > ENTRY_WRITES_MAX:
            return False
        values = filter(None, map(self._values.__getitem__, keys))
        return len(keys) == 1 or sum(map(len, keys)) + sum(map(len, values)) <= ENTRY_WRITE_BYTES_MAX

    def split_into_entries(self, keys: Sequence[bytes]) -> Iterator[Sequence[bytes]]:
        """Yield runs of keys that each fit one log entry. Cutting all of them in advance would block the event loop."""
        for first in range(0, len(keys), ENTRY_WRITES_MAX):
            part = keys[first : first + ENTRY_WRITES_MAX]
            if self.fits_one_entry(part):
                yield part
            else:
                yield from self._split_by_size(part)

    def _split_by_size(self, keys: Sequence[bytes]) -> Iterator[Sequence[bytes]]:
        part: list[bytes] = []
        part_bytes = 0
        for key in keys:
            write_bytes = len(key) + len(self._values[key] or b"")
            part_bytes += write_bytes
            if part and part_bytes > ENTRY_WRITE_BYTES_MAX:
                yield part
                part = []
                part_bytes = write_bytes
            part.append(key)
        yield part
