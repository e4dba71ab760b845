"""One table's columnar copy on one node: a DuckDB table that holds its MVCC row versions (rule V2).

A copy mirrors the versions that the node's storage engine holds in the table's primary index, whichever ranges they
belong to. So splits and merges do not affect it, and adding or removing a replica is a series of ordinary writes. The
reader must check that the node's replicas are complete and current for the keys that it needs
(`txndb.cluster.columnar.reads`).

Each version is one DuckDB row. Its column `born` is its commit timestamp, and `died` is that of the key's next version.
A tombstone has `died` equal to `born`, so it is never visible. It is kept until the engine garbage-collects it, because
an older version of the key may be written again and needs the tombstone's timestamp as its `died`.

Changes are queued in `_pending`, and applied to DuckDB in bulk, which is called *folding*.

Invariants:

1. Every version below the key `_built_to` is in DuckDB, in `_pending`, or is being moved there under `_lock`.
2. Changes reach DuckDB in the order in which they reached the engine.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_right
from collections.abc import Iterator, Sequence
from itertools import groupby
from typing import TYPE_CHECKING, Final

from txndb.cluster.columnar.key_ranges import KeyRange, range_conditions
from txndb.cluster.columnar.workers import DuckWorkers
from txndb.encoding.keys import data_span
from txndb.exceptions import ColumnarError
from txndb.primitives.datum import Datum
from txndb.primitives.ids import TIMESTAMP_MAX, Timestamp
from txndb.sql.catalog.columnar import ColumnSummary, CopiedTable
from txndb.storage.engine import DELETE, DELETE_RANGE, PUT, Op
from txndb.storage.mvcc import WALK_MAX, decode_value
from txndb.storage.versioned import VersionedEngine

if TYPE_CHECKING:
    import pyarrow as pa

    from txndb.cluster.columnar.arrow import VersionConverter


STEP_VERSIONS: Final = 512
STEP_BYTES: Final = 512 * 1024
"""How much is read or converted in one turn of the event loop, which takes about three milliseconds."""
INSERT_BYTES: Final = 8 * 1024 * 1024
PENDING_VERSIONS_MIN: Final = 8192
PENDING_SHARE: Final = 64
"""Queued changes are applied to DuckDB once they number 1/64 of the copy's versions, or when a query needs them.

They are collected first because applying them scans all keys.
"""
PENDING_BYTES: Final = 16 * 1024 * 1024
COMPACT_SHARE: Final = 4
"""The copy is compacted once a quarter of its versions have been superseded."""
COMPACT_VERSIONS_MIN: Final = 4096
OP_BYTES: Final = 160
"""The memory of a pending change, besides its key and value."""

Span = tuple[bytes, bytes]


def _value_columns(table: CopiedTable) -> Iterator[tuple[str, str]]:
    for column in table.columns:
        yield f"c{column.position}", column.duckdb_type
        if column.kind == "decimal":
            yield f"s{column.position}", "TINYINT"


def no_rows(table: CopiedTable) -> str:
    """Return a SQL subquery that has the columns of a table's copy, for a task that reads nothing of that table."""
    columns = [f"CAST(NULL AS {type_}) AS {name}" for name, type_ in _value_columns(table)]
    return f"(SELECT {', '.join(columns) or 1} WHERE false)"


class SpanWatcher:
    """Passes the storage engine's changes in one of the table's spans to its copy."""

    def __init__(self, copy: Copy, span: Span, tag: bytes) -> None:
        self._copy = copy
        self.start, self.end = data_span(*span)
        self.tag = tag
        """What stands for `start` in the copy's keys. Tags sort like their spans."""

    def record(self, op: Op) -> None:
        kind, key, value = op
        if kind == DELETE_RANGE:
            self._copy.record((kind, max(key, self.start), min(value, self.end)))
        elif self.start <= key < self.end:
            self._copy.record(op)


class Copy:
    """A table's row versions in DuckDB. Once built, it can answer queries at any timestamp from `lowest` on."""

    def __init__(
        self, table: CopiedTable, name: str, engine: VersionedEngine, workers: DuckWorkers, lowest: Timestamp
    ) -> None:
        self.table = table
        self.lowest = lowest
        spans = table.spans
        tags = [bytes([number]) for number in range(len(spans))] if len(spans) > 1 else [b""]
        self.watchers = [SpanWatcher(self, span, tag) for span, tag in zip(spans, tags, strict=True)]
        self._ends = [watcher.end for watcher in self.watchers]
        self.start = self.watchers[0].start
        self.end = self._ends[-1]
        self.is_built = self.is_dropped = False
        self.clears = 0
        """The number of range deletions applied to the copy. If it changes during a query, the query may have missed
        rows.
        """
        self.versions = self.size_bytes = self.pending_bytes = 0
        """`size_bytes` is the size before compression."""
        self._name = f"copies.{name}"
        self._engine = engine
        self._workers = workers
        self._built_to = self.start
        self._last_read = b"", 0
        """The key and the timestamp of the version before `_built_to`."""
        self._pending: list[Op] = []
        self._dead_count = 0
        self._lock = asyncio.Lock()
        self._converter: VersionConverter
        """Set by `create`."""

    @property
    def summaries(self) -> dict[int, ColumnSummary]:
        return dict(self._converter.summaries)

    @property
    def pending_versions(self) -> int:
        return len(self._pending)

    @property
    def is_current(self) -> bool:
        """Whether all changes of the engine have reached DuckDB."""
        return not self._pending and not self._lock.locked()

    @property
    def should_fold(self) -> bool:
        threshold = max(PENDING_VERSIONS_MIN, self.versions // PENDING_SHARE)
        return len(self._pending) >= threshold or self.pending_bytes >= PENDING_BYTES

    @property
    def should_compact(self) -> bool:
        return self._dead_count >= max(COMPACT_VERSIONS_MIN, self.versions // COMPACT_SHARE)

    def visible_rows(self, at: Timestamp, spans: Sequence[Span] | None, parameters: dict[str, Datum]) -> str:
        """Return a SQL subquery for the rows visible at timestamp `at`, limited to `spans` if given.

        The values of its placeholders are added to `parameters`.
        """
        parameters["at"] = at
        stamp = "CAST($at AS UBIGINT)"
        key_ranges = (
            [(b"", None)] if spans is None else [self._key_range(*data_span(*span)) for span in spans]
        )
        scans = (
            f"SELECT * FROM {self._name} WHERE born <= {stamp} AND died > {stamp} AND {condition}"
            for condition in range_conditions(key_ranges, parameters)
        )
        return f"({' UNION ALL '.join(scans)})"

    def _key_range(self, start: bytes, end: bytes) -> KeyRange:
        """Convert a span of the engine that overlaps the table to values of the column `key`."""
        return self._own_key(start) if start > self.start else b"", self._own_key(
            end
        ) if end < self.end else None

    def _watcher_at(self, engine_key: bytes) -> SpanWatcher:
        """Return the first of the table's spans that ends above a key."""
        return self.watchers[bisect_right(self._ends, engine_key)]

    def _own_key(self, engine_key: bytes) -> bytes:
        """Convert a key of the engine to a value of the column `key`. One between two spans begins the later span."""
        span = self._watcher_at(engine_key)
        return span.tag if engine_key < span.start else span.tag + engine_key[len(span.start) :]

    def record(self, op: Op) -> None:
        """Queue a change that the engine has made, unless the build has yet to read its key."""
        kind, key, value = op
        if kind == DELETE_RANGE:
            value = min(value, self._built_to)
            if key >= value:
                return
            op = kind, key, value
            self.clears += 1
        elif key >= self._built_to:
            return
        self._pending.append(op)
        self.pending_bytes += len(key) + len(value) + OP_BYTES

    # --- changes of DuckDB's table

    async def _write(
        self, *statements: str, parameters: dict[str, Datum] | None = None, **inputs: pa.Table
    ) -> list[int]:
        if self.is_dropped:
            raise ColumnarError("the table's columnar copy was dropped")
        return await self._workers.write([(sql, parameters or {}) for sql in statements], inputs)

    async def create(self) -> None:
        await self._workers.start()
        self._converter = self._workers.arrow.VersionConverter(self.table)
        columns = ["key BLOB", "place UBIGINT", "born UBIGINT", "died UBIGINT"]
        columns += [f"{name} {type_}" for name, type_ in _value_columns(self.table)]
        await self._write(f"CREATE TABLE {self._name} ({', '.join(columns)})")

    async def drop(self) -> None:
        await self._workers.write([(f"DROP TABLE IF EXISTS {self._name}", {})], {})

    async def build_more(self) -> None:
        """Continue the initial build by copying the next few megabytes from the storage engine into DuckDB."""
        async with self._lock:
            batches = [self._read_page()]
            size = batches[0].nbytes
            while size < INSERT_BYTES and self._built_to < self.end:
                await asyncio.sleep(0)
                batches.append(self._read_page())
                size += batches[-1].nbytes
            await self._write(f"INSERT INTO {self._name} FROM given", given=self._combine_and_count(batches))
            if self._built_to == self.end:
                await self._workers.checkpoint()
                self.is_built = True

    def _read_page(self) -> pa.RecordBatch:
        """Read the next batch of row versions from the storage engine, and advance `_built_to`.

        For each key, it includes the versions above `lowest` and the newest version at or below it.
        """
        keys = list[bytes]()
        born = []
        died = []
        rows = []
        span = self._watcher_at(self._built_to)
        prefix_length = len(span.start)
        iterate = self._engine.iterate
        (row, newer_ts) = self._last_read
        pairs = iterate(max(self._built_to, span.start), span.end)
        skipped_count = 0
        size = 0
        self._built_to = span.end
        while (pair := next(pairs, None)) is not None:
            key, stored = pair
            if key[:-8] != row:
                row = key[:-8]
                newer_ts = TIMESTAMP_MAX
                skipped_count = 0
            elif newer_ts <= self.lowest:
                if (skipped_count := skipped_count + 1) == WALK_MAX:
                    pairs = iterate(row + b"\xff" * 9, span.end)
                continue
            at = TIMESTAMP_MAX - int.from_bytes(key[-8:], "big")
            keys.append(span.tag + row[prefix_length:])
            born.append(at)
            died.append(newer_ts if stored else at)
            rows.append(stored and decode_value(stored))
            newer_ts = at
            size = size + len(stored)
            if len(keys) >= STEP_VERSIONS or size >= STEP_BYTES:
                self._built_to = key + b"\0"
                self._last_read = (row, at)
                break
        return self._converter.convert(keys, born, died, rows)

    def _combine_and_count(self, batches: list[pa.RecordBatch]) -> pa.Table:
        table = self._workers.arrow.table_of(batches)
        self.versions += table.num_rows
        self.size_bytes += table.nbytes
        return table

    async def fold(self) -> None:
        """Apply to DuckDB at least all changes that the storage engine made to the table before this call."""
        async with self._lock:
            pending = self._pending
            self._pending = []
            self.pending_bytes = 0
            for is_clear, group in groupby(pending, lambda op: op[0] == DELETE_RANGE):
                ops = list(group)
                for _, start, end in ops if is_clear else ():
                    parameters: dict[str, Datum] = {}
                    conditions = range_conditions([self._key_range(start, end)], parameters)
                    await self._delete(" OR ".join(conditions), parameters)
                if puts := [op for op in ops if op[0] == PUT]:
                    await self._add(puts)
                if collected := [key for kind, key, _ in ops if kind == DELETE]:
                    given = self._workers.arrow.versions_table(*self._keys_and_timestamps(collected))
                    await self._delete(
                        "died = born AND (key, born) IN (SELECT (key, born) FROM given)", given=given
                    )

    def _keys_and_timestamps(self, keys: list[bytes]) -> tuple[list[bytes], list[int]]:
        timestamps = [TIMESTAMP_MAX - int.from_bytes(key[-8:], "big") for key in keys]
        return [self._own_key(key[:-8]) for key in keys], timestamps

    async def _add(self, puts: list[Op]) -> None:
        """Insert row versions in one DuckDB transaction. If two have the same key and timestamp, only the one that
        was inserted later is visible.
        """
        batches = []
        for first in range(0, len(puts), STEP_VERSIONS):
            step = puts[first : first + STEP_VERSIONS]
            keys, born = self._keys_and_timestamps([key for _, key, _ in step])
            rows = [stored and decode_value(stored) for _, _, stored in step]
            died = [TIMESTAMP_MAX if row else at for row, at in zip(rows, born, strict=True)]
            batches.append(self._converter.convert(keys, born, died, rows))
            await asyncio.sleep(0)
        successors = (
            "SELECT rowid AS id, lead(born) OVER (PARTITION BY key ORDER BY born, rowid) AS successor "
            f"FROM {self._name} WHERE key IN (SELECT key FROM given) QUALIFY successor < died"
        )
        _, _, ended, _ = await self._write(
            "BEGIN",
            f"INSERT INTO {self._name} FROM given",
            f"UPDATE {self._name} AS old SET died = successor FROM ({successors}) WHERE old.rowid = id",
            "COMMIT",
            given=self._combine_and_count(batches),
        )
        self._dead_count += ended

    async def _delete(
        self, condition: str, parameters: dict[str, Datum] | None = None, **inputs: pa.Table
    ) -> None:
        (count,) = await self._write(
            f"DELETE FROM {self._name} WHERE {condition}", parameters=parameters, **inputs
        )
        self.size_bytes -= self.size_bytes * count // max(1, self.versions)
        self.versions -= count

    async def compact(self, lowest: Timestamp) -> None:
        """Remove the versions that no query at or above `lowest` sees."""
        async with self._lock:
            self.lowest = max(self.lowest, lowest)
            self._dead_count = 0
            await self._delete("died <= $lowest AND died > born", {"lowest": self.lowest})
            await self._workers.checkpoint()
