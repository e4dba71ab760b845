"""Shows a statement its tables as they were when it began, while it, its functions and its triggers write to them.

A transaction reads its own writes, but a statement must not find the rows that it has just written (the Halloween
problem). Most statements avoid that by reading everything before they write. For the others, every writer reports its
old and new rows to the running statements (`StatementSnapshot.note`), which substitute the old versions in their reads.
At READ COMMITTED the old versions may be newer than the statement's snapshot, so there the underlying view hides the
writes instead.

Invariants:
1. For each key that was written since the statement began, `_before` has the value before the first write. So it stays
   correct when a rollback to a savepoint undoes a write.
2. Reported rows are encoded only when their table is read.
"""

from __future__ import annotations

import sys
from collections.abc import AsyncIterator, Iterator, Sequence
from typing import Any

from txndb.datum import Datum
from txndb.encoding.keys import index_prefix
from txndb.sql.executor.context import PAUSE_ROWS, StatementState
from txndb.sql.executor.scan_spec import ProgramCompiler
from txndb.sql.executor.table import TableCodec
from txndb.sql.executor.writer import row_writes
from txndb.txn.api import KeyValue, Lock, ReadView, ScanOptions, Span, SpanBatch
from txndb.txn.keyorder import KeyOrder
from txndb.txn.multispan import one_by_one
from txndb.versions import Since


class StatementSnapshot:
    """A `ReadView` that hides the writes to another view since its creation."""

    def __init__(self, view: ReadView, owner: StatementState, *, restores_rows: bool) -> None:
        self.below = view
        self._restores_rows = restores_rows
        self._owner = owner
        self._noted: dict[
            tuple[bytes, ...], list[tuple[TableCodec, Sequence[Datum], Sequence[Datum], bool]]
        ] = {}
        """The writes reported through `note` that are not encoded yet, grouped by the key prefixes of their table's
        indexes.
        """
        self._before: dict[bytes, bytes | None] = {}
        self._own: set[bytes] = set()
        self._order = KeyOrder()
        self._compile = ProgramCompiler()
        self.tables: set[int] = set()
        """The ids of the tables that other statements have written to."""

    def note(
        self, codec: TableCodec, old: Sequence[Datum], new: Sequence[Datum], writer: StatementState
    ) -> None:
        """Record that `writer` has replaced the rows `old` by the rows `new`."""
        prefixes = (
            codec.primary.prefix,
            *[index_prefix(codec.table.id, index.id) for index in codec.table.indexes],
        )
        self._noted.setdefault(prefixes, []).append((codec, old, new, writer is self._owner))
        if writer is not self._owner:
            self.tables.add(codec.table.id)

    def _catch_up(self, key: bytes) -> None:
        for prefixes in [prefixes for prefixes in self._noted if key.startswith(prefixes)]:
            for codec, old, new, own in self._noted.pop(prefixes):
                for at, row in enumerate((*old, *new)):
                    self._keep(row_writes(codec, row[: codec.width]), existed=at < len(old), own=own)

    def _keep(self, writes: list[tuple[bytes, bytes]], *, existed: bool, own: bool) -> None:
        if own:
            self._own.add(writes[0][0])
        for key, value in writes:
            if key not in self._before:
                self._before[key] = value if existed else None
                self._order.add(key)

    def is_own(self, key: bytes) -> bool:
        """Whether the statement itself has written the row of that key."""
        self._catch_up(key)
        return key in self._own

    def was_written(self, key: bytes) -> bool:
        """Return whether any statement has written this key, even if the write was undone since."""
        self._catch_up(key)
        return key in self._before

    async def get(self, keys: Sequence[bytes], lock: Lock = Lock.SHARED) -> list[bytes | None]:
        """Read keys, which must all belong to one table."""
        values = await self.below.get(keys, lock)
        if not (keys and self._restores_rows):
            return values
        self._catch_up(keys[0])
        return [self._before.get(key, value) for key, value in zip(keys, values, strict=True)]

    async def scan(
        self,
        start: bytes,
        end: bytes,
        *,
        lock: Lock = Lock.SHARED,
        limit: int = 0,
        reverse: bool = False,
        program: bytes = b"",
    ) -> AsyncIterator[list[KeyValue]]:
        """Scan with a new request for each page, because the consumer may write between pages."""
        left = limit or sys.maxsize
        table = start
        while left and start < end:
            wanted = min(left, PAUSE_ROWS)
            pages = self.below.scan(start, end, lock=lock, limit=wanted, reverse=reverse, program=program)
            found = [pair async for page in pages for pair in page]
            low = start
            high = end
            if len(found) == wanted:
                low, high = (found[-1][0], end) if reverse else (start, found[-1][0] + b"\0")
            start, end = (start, low) if reverse else (high, end)
            self._catch_up(table)
            if self._restores_rows and (changed := self._order.between(low, high)):
                found = sorted(self._restored(found, changed, program), reverse=reverse)[:left]
            left -= len(found)
            if found:
                yield found

    def _restored(self, found: list[KeyValue], changed: list[bytes], program: bytes) -> Iterator[KeyValue]:
        passes: Any = self._compile(program) if program else bool
        yield from (pair for pair in found if pair[0] not in self._before)
        for key in changed:
            value = self._before[key]
            if value is not None and (not program or passes(value)):
                yield key, value

    def scan_spans(self, spans: Sequence[Span], options: ScanOptions) -> AsyncIterator[SpanBatch]:
        return one_by_one(self.scan, spans, options)

    def can_push_down(self, start: bytes, end: bytes, since: int = Since.PUSHDOWN) -> bool:
        """Pushdown is never possible, because a write may come between two pages."""
        return False

    def snapshot_of(self, start: bytes, end: bytes) -> None:
        """Return None: the statement may write, so no snapshot timestamp describes this view."""
