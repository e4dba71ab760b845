"""The writes of a transaction, which stay at its gateway until the commit, and their savepoints.

Invariants:
1. Each open savepoint has the previous value of every key that was written between it and the next one. A key that is
   written many times therefore takes memory at most once for each open savepoint.
2. `size_bytes` counts the keys and values that are in memory, including those that only a savepoint keeps.
"""

from __future__ import annotations

import asyncio
import enum
from collections.abc import Iterable, Sequence
from typing import Final

from txndb.errors import LimitError
from txndb.limits import GET_KEYS_MAX, NodeLimits
from txndb.txn.api import KeyValue, Predicate, Span
from txndb.txn.keyorder import RUN_KEYS, KeyOrder


class _Unwritten(enum.Enum):
    """The marker that a savepoint stores for a key that had no buffered write. None cannot serve, since it means a
    deletion.
    """

    KEY = enum.auto()


_UNWRITTEN: Final = _Unwritten.KEY
_Previous = bytes | None | _Unwritten


class WriteBuffer:
    """The uncommitted writes of one try of a transaction. A savepoint is identified by its nesting depth, from 0."""

    __slots__ = ("_limits", "_order", "_savepoints", "expected_absent", "size_bytes", "writes")

    def __init__(self, limits: NodeLimits) -> None:
        self.writes: dict[bytes, bytes | None] = {}
        self.expected_absent: list[bytes] = []
        """The keys that must have no stored value at the commit."""
        self.size_bytes = 0
        self._limits = limits
        self._savepoints: list[dict[bytes, _Previous]] = []
        self._order: KeyOrder | None = None
        """A sorted index of the written keys, which may also contain keys whose writes were rolled back.

        It is None until a scan needs it or the buffer grows large.
        """

    def put(self, key: bytes, value: bytes | None) -> None:
        """Buffer a write, or a deletion if `value` is None. Raise 54000 if the buffer would exceed a limit."""
        writes = self.writes
        previous = writes.get(key, _UNWRITTEN)
        keeps_previous = self._savepoints and key not in self._savepoints[-1]
        size_bytes = self.size_bytes + (len(value) if value else 0)
        if previous is _UNWRITTEN:
            size_bytes += len(key)
            if len(writes) >= self._limits.transaction_keys:
                raise _too_large(f"{self._limits.transaction_keys} rows and index entries")
        elif previous and not keeps_previous:
            size_bytes -= len(previous)
        if size_bytes > self._limits.transaction_bytes:
            raise _too_large(f"{self._limits.transaction_bytes} bytes")
        self.size_bytes = size_bytes
        if keeps_previous:
            self._savepoints[-1][key] = previous
        if previous is _UNWRITTEN:
            if self._order is not None:
                self._order.add(key)
            elif len(writes) >= GET_KEYS_MAX:
                self._ordered().add(key)
        writes[key] = value

    # --- reading

    def values_at(self, savepoint: int | None, keys: Iterable[bytes]) -> dict[bytes, bytes | None]:
        """Return the buffered writes to `keys` as they were when `savepoint` was opened, or as they are now if it is
        None.
        """
        values = {key: self.writes[key] for key in keys if key in self.writes}
        if savepoint is not None:
            for previous_values in reversed(self._savepoints[savepoint:]):
                for key in [key for key in values if key in previous_values]:
                    previous = previous_values[key]
                    if previous is _UNWRITTEN:
                        del values[key]
                    else:
                        values[key] = previous
        return values

    def keys_between(self, low: bytes, high: bytes) -> list[bytes]:
        """Return the written keys in [low, high), ascending."""
        writes = self.writes
        return [key for key in self._ordered().between(low, high) if key in writes] if writes else []

    def overlay(
        self,
        rows: list[KeyValue],
        span: Span,
        predicate: Predicate | None,
        *,
        reverse: bool,
        savepoint: int | None = None,
    ) -> list[KeyValue]:
        """Merge the buffered writes in `span` into a page of scanned rows, and return the rows in scan order.

        Deleted rows and written rows that fail the scan's `predicate` are left out. With `savepoint`, the writes are
        taken as they were at that savepoint.
        """
        merged = dict(rows)
        for key, value in self.values_at(savepoint, self.keys_between(*span)).items():
            if value is None or (predicate is not None and not predicate(value)):
                merged.pop(key, None)
            else:
                merged[key] = value
        return sorted(merged.items(), reverse=reverse)

    async def sorted_keys(self) -> Sequence[bytes]:
        """Return the written keys, ascending. This yields to other tasks while it sorts."""
        writes = self.writes
        if len(writes) < RUN_KEYS:
            return sorted(writes)
        keys: list[bytes] = []
        for piece in self._ordered().pieces():
            if keys:
                await asyncio.sleep(0)
            keys += [key for key in piece if key in writes]
        return tuple(keys)

    def _ordered(self) -> KeyOrder:
        if self._order is None:
            self._order = KeyOrder()
            for key in self.writes:
                self._order.add(key)
        return self._order

    # --- savepoints

    def savepoint(self) -> int:
        """Open a savepoint."""
        self._savepoints.append({})
        return len(self._savepoints) - 1

    def rollback_to(self, savepoint: int) -> None:
        """Undo the writes made since a savepoint. The savepoint stays open, and later ones are discarded."""
        while len(self._savepoints) > savepoint:
            for key, previous in self._savepoints.pop().items():
                self.size_bytes -= len(self.writes[key] or b"")
                if previous is not _UNWRITTEN:
                    self.writes[key] = previous
                    continue
                del self.writes[key]
                if self._order is None:  # Otherwise the key stays in memory there.
                    self.size_bytes -= len(key)
        self._savepoints.append({})

    def release(self, savepoint: int) -> None:
        """End a savepoint and all later ones, and keep their writes."""
        released = self._savepoints[savepoint:]
        del self._savepoints[savepoint:]
        enclosing = self._savepoints[-1] if self._savepoints else None
        for previous_values in released:
            for key, previous in previous_values.items():
                if enclosing is not None and key not in enclosing:
                    enclosing[key] = previous
                elif isinstance(previous, bytes):
                    self.size_bytes -= len(previous)


def _too_large(limit: str) -> LimitError:
    return LimitError(f"a transaction may write at most {limit}", hint="Split it into several transactions.")
