"""The stored values of the keys that an attempt has recently locked and read.

No other transaction can change a locked key, so reading it again needs no request. If the lock was lost, the value may
be stale, but the attempt then cannot commit (rule K1).

Invariant: each key is covered by the attempt's lock footprint. Whatever releases locks must call `clear`.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from txndb.primitives.ids import Timestamp

BYTES_MAX: Final = 256 * 1024
VALUE_BYTES_MAX: Final = 8 * 1024
KEY_OVERHEAD_BYTES: Final = 100
READ_KEYS_MAX: Final = 64
"""The values of a larger read are not kept, because bulk statements rarely read a row twice."""


class LockedValues:
    """A cache of bounded size, which starts again when it is full."""

    __slots__ = ("_bytes", "newest", "parents", "values")

    def __init__(self) -> None:
        self.values: dict[bytes, bytes | None] = {}
        self.parents: set[bytes] = set()
        """Keys that have a stored value, and whose existence keys are locked."""
        self.newest = Timestamp(0)
        """An upper bound on the timestamps of the values."""
        self._bytes = 0

    def make_room(self) -> None:
        """Empty the cache if it is more than half full, so that the values of the next request stay together."""
        if self._bytes > BYTES_MAX // 2:
            self.clear()

    def add(self, pairs: Iterable[tuple[bytes, bytes | None]], newest: Timestamp) -> None:
        self.newest = max(self.newest, newest)
        for key, value in pairs:
            value_bytes = len(value) if value else 0
            if value_bytes <= VALUE_BYTES_MAX:
                if self._bytes > BYTES_MAX:
                    self.clear()
                self.values[key] = value
                self._bytes += KEY_OVERHEAD_BYTES + len(key) + value_bytes

    def add_parents(self, keys: Sequence[bytes]) -> None:
        self.parents.update(keys)
        self._bytes += KEY_OVERHEAD_BYTES * len(keys) + sum(map(len, keys))

    def clear(self) -> None:
        self.values.clear()
        self.parents.clear()
        self._bytes = 0
