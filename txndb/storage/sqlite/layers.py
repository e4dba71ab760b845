"""The SQLite engine's memtables, and how a read combines them with a snapshot of the database."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Final, NamedTuple

from sortedcontainers import SortedDict

from txndb.storage.engine import DELETE, PUT, WriteBatch
from txndb.storage.span_set import Span, SpanSet
from txndb.storage.sqlite.snapshots import Large, Row, Snapshot

OP_OVERHEAD_BYTES: Final = 160
"""The memory that an entry of a memtable takes beyond its key and value."""


class Memtable:
    """Writes that are not in the database yet."""

    def __init__(self) -> None:
        self.values: SortedDict[bytes, bytes | None] = SortedDict()
        """The value of each written key, or None if it was deleted."""
        self.deleted = SpanSet()
        """The range deletions. They hide the keys of older layers, but not those in `values`."""
        self.size_bytes = 0

    def apply(self, batch: WriteBatch) -> None:
        values = self.values
        for kind, key, value in batch.ops:
            if kind == PUT:
                values[key] = value
            elif kind == DELETE:
                values[key] = None
            elif key < value:
                for doomed in list(self.keys(key, value)):
                    del values[doomed]
                self.deleted.add(key, value)
        self.size_bytes += batch.bytes + OP_OVERHEAD_BYTES * len(batch.ops)

    def keys(self, start: bytes, end: bytes, *, reverse: bool = False) -> Iterator[bytes]:
        keys: Iterator[bytes] = self.values.irange(start, end, (True, False), reverse)
        return keys

    def copy(self, start: bytes, end: bytes) -> Memtable:
        """Return a memtable that equals this one within a span."""
        copy = Memtable()
        copy.values.update({key: self.values[key] for key in self.keys(start, end)})
        copy.deleted = SpanSet(self.deleted)
        return copy


class Page(NamedTuple):
    """All rows of the first part of a span, in the order of the scan. There may be none, although more follow."""

    rows: list[Row]
    rest: Span
    """The part of the span that is still to be read, which is empty after the last page."""


class Layers(NamedTuple):
    """The engine's contents. Only the first memtable ever changes."""

    memtables: tuple[Memtable, ...]
    """The memtables, newest first. A second one exists while it is being committed."""
    snapshot: Snapshot

    def get(self, key: bytes) -> bytes | None:
        for memtable in self.memtables:
            if key in memtable.values:
                value: bytes | None = memtable.values[key]
                return value
            if key in memtable.deleted:
                return None
        return None if key in self.snapshot.deleted else self.snapshot.get(key)

    def get_all(self, keys: list[bytes]) -> list[bytes | None]:
        values: dict[bytes, bytes | Large | None] = {}
        missing = keys
        for memtable in self.memtables:
            values.update({key: memtable.values[key] for key in missing if key in memtable.values})
            missing = _outside(memtable.deleted, [key for key in missing if key not in values])
        if missing := _outside(self.snapshot.deleted, missing):
            values.update(self.snapshot.find(missing))
        return [
            self.snapshot.get(key) if isinstance(value := values.get(key), Large) else value for key in keys
        ]

    def read_page(self, start: bytes, end: bytes, count: int, *, reverse: bool = False) -> Page:
        """Read a nonempty span until one of the layers has contributed `count` keys."""
        rows: dict[bytes, bytes | Large | None] = {}
        low, high = start, end
        for stored_start, stored_end in islice(self._stored_spans(start, end, reverse=reverse), 1):
            rows.update(self.snapshot.read(stored_start, stored_end, count, reverse=reverse))
            if reverse:
                low = min(rows) if len(rows) == count else stored_start
            else:
                high = max(rows) + b"\0" if len(rows) == count else stored_end
        for memtable in reversed(self.memtables):
            if memtable.deleted:
                rows = {key: value for key, value in rows.items() if key not in memtable.deleted}
            keys = list(islice(memtable.keys(low, high, reverse=reverse), count))
            rows.update(zip(keys, map(memtable.values.__getitem__, keys), strict=True))
            if len(keys) == count:
                low, high = (keys[-1], high) if reverse else (low, keys[-1] + b"\0")
        visible = [
            (key, value)
            for key in sorted(rows, reverse=reverse)
            if (value := rows[key]) is not None and low <= key < high
        ]
        return Page(visible, (start, low) if reverse else (high, end))

    def estimate_bytes(self, start: bytes, end: bytes) -> int:
        """Estimate the size of a nonempty span. A key that is in several layers is counted in each."""
        size_bytes = sum(self.snapshot.estimate_bytes(*span) for span in self._stored_spans(start, end))
        for memtable in self.memtables:
            values = memtable.values
            size_bytes += sum(len(key) + len(values[key] or b"") for key in memtable.keys(start, end))
        return size_bytes

    def _stored_spans(self, start: bytes, end: bytes, *, reverse: bool = False) -> Iterable[Span]:
        """Return the parts of a span in which no range deletion hides the database's rows."""
        spans: Iterable[Span] = ((start, end),)
        for memtable in self.memtables:
            if memtable.deleted:
                spans = memtable.deleted.gaps(spans, reverse=reverse)
        return self.snapshot.deleted.gaps(spans, reverse=reverse) if self.snapshot.deleted else spans


def _outside(spans: SpanSet, keys: list[bytes]) -> list[bytes]:
    return [key for key in keys if key not in spans] if spans else keys
