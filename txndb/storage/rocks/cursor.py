"""The `Cursor` of the RocksDB engine, which reuses one iterator because creating one costs more than a seek.

RocksDB keeps a marker for each deleted key until a compaction removes it, and an iterator steps over these markers one
by one. A *gap* is a run of them between two keys, as at the head of a queue. A cursor's iterator gives up in a long
gap, and asks the engine to cross it. That is how the engine learns which gaps slow down reads.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final, Protocol

from rocksdict import Rdict, ReadOptions

from txndb.exceptions import InternalError, TxndbError
from txndb.storage.engine import Pair

GAP_ENTRIES_MIN: Final = 128
"""The number of markers and overwritten values at which an iterator gives up. Stepping over them takes about 15 µs."""
STEPS_BEFORE_SEEK: Final = 4
KEYS_PER_SEEK_MIN: Final = 5
"""With fewer keys for each seek, point reads are faster than a cursor."""


class CursorOwner(Protocol):
    """What a cursor needs from its engine."""

    def cursor(self, end: bytes) -> RocksCursor:
        """Return another cursor."""

    def cross_gap(self, start: bytes, end: bytes, *, reverse: bool) -> bytes | None:
        """Return the first key in [start, end), or the last one with `reverse`, or None if there is none."""

    def report_read_failure(self, error: Exception) -> TxndbError:
        """Report an error of RocksDB, and return the exception to raise."""


class RocksCursor:
    """A `Cursor` over the keys below `end`.

    A seek costs as much as several steps. So if recent targets were close together, the cursor tries to reach the next
    one by stepping, and seeks only if that fails.
    """

    def __init__(self, owner: CursorOwner, db: Rdict, end: bytes, *, reports_gaps: bool) -> None:
        self._owner = owner
        self._end = end
        self._options = ReadOptions()  # They must live as long as the iterator.
        self._options.set_iterate_upper_bound(end)
        if reports_gaps:
            self._options.set_max_skippable_internal_keys(GAP_ENTRIES_MIN)
        self._at = db.iter(self._options)
        self._passed: bytes | None = None
        """No key lies at or above this one and before the iterator's position. None means that nothing is known."""
        self._seeks = 0
        """How many targets in a row have needed a seek. After two, stepping is only tried occasionally."""

    def seek(self, start: bytes) -> bytes:
        at = self._at
        key: bytes | None
        is_ahead = self._passed is not None and start >= self._passed
        self._passed = start
        if is_ahead:
            key = at.key()
            if key is None:
                return self._end
            if key >= start:
                return key
            if self._seeks < 2 or not self._seeks % 16:
                for _ in range(STEPS_BEFORE_SEEK):
                    at.next()
                    key = at.key()
                    if key is None:
                        break
                    if key >= start:
                        self._seeks = 0
                        return key
        self._seeks += 1
        at.seek(start)
        key = at.key()
        return self._resume(start) if key is None else key

    def value(self) -> bytes:
        value: bytes = self._at.value()
        return value

    def get_adjacent(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """Return the values of ascending keys below the cursor's end. Consecutive keys take one step each.

        It stops early, and returns only the first values, once the keys turn out to be scattered.
        """
        key_here = self._at.key
        value = self._at.value
        step = self._at.next
        values: list[bytes | None] = []
        seek_count = 0
        current = self.seek(keys[0])
        for key in keys:
            if current < key:
                step()
                current = key_here() or self._resume(current + b"\0")
                if current < key:
                    seek_count += 1
                    if seek_count > 1 + len(values) // KEYS_PER_SEEK_MIN:
                        break
                    current = self.seek(key)
            values.append(value() if current == key else None)
        return values

    def read(self, start: bytes, end: bytes, count_max: int) -> tuple[list[bytes], list[bytes]]:
        at = self._at
        keys: list[bytes] = []
        values: list[bytes] = []
        key = self.seek(start)
        for _ in range(count_max):
            if key >= end:
                break
            keys.append(key)
            values.append(at.value())
            at.next()
            key = at.key() or self._resume(key + b"\0")
        if keys:
            self._passed = keys[-1] + b"\0"
        return keys, values

    def iterate(self, start: bytes, end: bytes, *, reverse: bool = False) -> Iterator[Pair]:
        return self._backward(start, end) if reverse else self._forward(start, end)

    def _forward(self, start: bytes, end: bytes) -> Iterator[Pair]:
        key_here = self._at.key
        value = self._at.value
        step = self._at.next
        key = self.seek(start)
        self._passed = max(start, end)
        while key < end:
            yield key, value()
            step()
            key = key_here() or self._resume(key + b"\0")

    def _backward(self, start: bytes, end: bytes) -> Iterator[Pair]:
        key_here = self._at.key
        value = self._at.value
        step = self._at.prev
        self._passed = None
        self._at.seek_for_prev(end)
        while True:
            key = key_here()
            if key is None:
                key = self._resume_backward(start, end)
            if key is None or key < start:
                return
            if key < end:
                yield key, value()
                end = key
            step()

    def _resume(self, start: bytes) -> bytes:
        """Complete a move to the first key from `start` on, after the iterator has stopped without a key."""
        if not self._is_in_gap():
            return self._end
        key = self._owner.cross_gap(start, self._end, reverse=False)
        if key is None:
            return self._end
        self._at.seek(key)
        self._must_be_at(key)
        return key

    def _resume_backward(self, start: bytes, end: bytes) -> bytes | None:
        """Complete a move to the last key in [start, end), after the iterator has stopped without a key."""
        # An iterator has no lower bound. In an empty span, it would cross all deleted keys of the tables before it.
        if not self._is_in_gap() or self._owner.cursor(end).seek(start) == end:
            return None
        key = self._owner.cross_gap(start, end, reverse=True)
        if key is not None:
            self._at.seek(key)
            self._must_be_at(key)
        return key

    def _is_in_gap(self) -> bool:
        """Return whether the iterator has stopped in a gap, and not at its end. Raise if a read has failed."""
        try:
            self._at.status()
        except Exception as error:  # the binding raises plain Exception
            if str(error).startswith("Result incomplete"):
                return True
            raise self._owner.report_read_failure(error) from error
        return False

    def _must_be_at(self, key: bytes) -> None:
        if self._at.key() != key:
            self._is_in_gap()
            raise InternalError(f"a cursor did not find the key {key.hex()}: it was used after a write")
