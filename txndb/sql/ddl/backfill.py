"""Filling a new index from a table's rows, and rewriting a table under a new primary key.

The primary span is read through the DDL's own transaction, so it stays locked (shared) until commit and own writes are
included (rule D7). A small index is buffered in the transaction. A larger one is written by side transactions, chunk by
chunk, under an index id that no committed descriptor names: nobody reads it before the descriptor commits, and a
garbage row written first takes it away if that never happens. The DDL deletes that garbage row when it commits.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from itertools import chain, islice, zip_longest
from operator import itemgetter
from typing import Any

import msgspec

from txndb.encoding.keys import index_prefix, prefix_end
from txndb.errors import LimitError, RetryError, SqlError, sql_error
from txndb.limits import KEY_BYTES_MAX, ROW_BYTES_MAX
from txndb.sql import types
from txndb.sql.binder.dml import default_of
from txndb.sql.catalog.descriptors import ColumnDesc, IndexDesc, TableDesc, rowid_name
from txndb.sql.catalog.store import allocate_ids, garbage_key
from txndb.sql.ddl.context import DdlContext
from txndb.sql.executor.codegen import Batch, Codegen
from txndb.sql.executor.pushdown import Rows as AllRows
from txndb.sql.executor.scan_spec import make_program
from txndb.sql.executor.table import IndexCodec, Row, TableCodec
from txndb.sql.executor.writer import size_check
from txndb.sql.types.core import INT8
from txndb.txn.api import KV, Txn
from txndb.txn.recovery import gather
from txndb.txn.run import run

BUFFERED_ROWS_MAX = 2000
CHUNK_ROWS = 2000
SORTED_ROWS = 16_000
"""Entries that are sorted before they are written: some ten milliseconds."""
PAGE_ROWS = 500
"""Rows whose entries are made at once."""
CHUNKS_SENT = 4
"""Chunks on their way at once."""
CHUNK_BYTES = 4 * 1024 * 1024
"""No more than a quarter of what the node lets a transaction write; a longer row is a chunk of its own."""
UNIQUE_KEYS_MAX = 20_000_000
"""They are held in memory, some hundred bytes each."""

Write = tuple[bytes, bytes]
_KEY = itemgetter(0)


class IndexWriter:
    """Writes entries of indexes that nobody reads yet; small amounts within the transaction."""

    def __init__(self, kv: KV, txn: Txn, indexes: Sequence[tuple[int, int]]) -> None:
        self.kv = kv
        self.txn = txn
        self._indexes = indexes
        """The ids of each one's table and its own."""
        self.pending: list[Write] = []
        self.pending_bytes = 0
        self.bytes_max = min(CHUNK_BYTES, kv.limits.transaction_bytes // 4)
        self._marks = [(garbage_key(*index), b"\x01") for index in indexes]
        self.side = False
        self.owned = False
        """Whether the transaction has the indexes to itself, and writes there at once."""
        self._writing: asyncio.Task[None] | None = None

    async def write(self, writes: list[Write]) -> None:
        """Take some entries; 54000 for those that INSERT would refuse."""
        size = sum(map(len, chain.from_iterable(writes)))
        if size <= self.bytes_max // 4 and max(map(len, map(_KEY, writes)), default=0) <= KEY_BYTES_MAX:
            if self._add(writes, size):
                await self.flush()
            return
        for one in writes:
            if self._add([one], _size(one)):
                await self.flush()

    def _add(self, writes: list[Write], size: int) -> bool:
        """True: `flush` before the next."""
        self.pending += writes
        self.pending_bytes += size
        rows_max = (SORTED_ROWS if self.owned else CHUNK_ROWS) if self.side else BUFFERED_ROWS_MAX
        return len(self.pending) >= rows_max or self.pending_bytes > self.bytes_max

    async def flush(self) -> None:
        """Write what has gathered."""
        if not self.side:
            self.side = True
            await ingest_batch(self.kv, self._marks)
            # Locked until the DDL ends: else a collector takes the new entries for garbage.
            await self.txn.lock([key for key, _ in self._marks])
            self.owned = True
            for index in self._indexes:
                start = index_prefix(*index)
                self.owned = self.owned and await self.txn.own(start, prefix_end(start))
        pending, self.pending, self.pending_bytes = self.pending, [], 0
        if self.owned:
            await self._written()
            self._writing = asyncio.create_task(self._ingest(pending))
        else:
            await ingest_batch(self.kv, pending)

    async def _ingest(self, pending: list[Write]) -> None:
        """In order, for neighbours cost the engine less."""
        pending.sort(key=_KEY)
        chunks = iter([pending[first : first + CHUNK_ROWS] for first in range(0, len(pending), CHUNK_ROWS)])

        async def send() -> None:
            for chunk in chunks:
                await self.txn.ingest(chunk)

        await gather([send() for _ in range(CHUNKS_SENT)])

    async def _written(self) -> None:
        """Wait for the entries that are on their way, while which the next ones were made."""
        if self._writing is not None:
            await self._writing
            self._writing = None

    async def __aenter__(self) -> IndexWriter:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, error: object, trace: object) -> None:
        if kind is None:
            await self.finish()
        else:
            self.abandon()

    def abandon(self) -> None:
        """The statement has failed: nothing more is sent."""
        writing, self._writing = self._writing, None
        if writing is not None and not writing.cancel() and not writing.cancelled():
            writing.exception()  # the statement's own error is the one to tell

    async def finish(self) -> None:
        """Write the rest; the descriptor may commit afterwards."""
        if not self.side:
            for key, value in self.pending:
                self.txn.put(key, value)
            return
        if self.pending:
            await self.flush()
        await self._written()
        try:
            await self.txn.check()
        except RetryError:
            # With the lock on the marks gone, a collector may have finished before the last entries came.
            await self.txn.rollback()
            await ingest_batch(self.kv, self._marks)
            raise
        for key, _ in self._marks:
            self.txn.delete(key)


def _size(write: Write) -> int:
    key, value = write
    if len(key) > KEY_BYTES_MAX or len(value) > ROW_BYTES_MAX:
        size_check(key, value)
    return len(key) + len(value)


async def ingest_batch(kv: KV, writes: list[Write]) -> None:
    """One transaction of its own."""

    async def write(txn: Txn) -> None:
        for key, value in writes:
            txn.put(key, value)
        await txn.commit()

    await run(kv, write)


def duplicate_key(codec: TableCodec, index: IndexDesc, row: Row) -> SqlError:
    """23505 for a unique index that cannot be made."""
    names = ", ".join(codec.table.column_at(p).name for p in index.columns)
    values = []
    for position in index.columns:
        type_ = codec.types[position]
        values.append(
            "null" if row[position] is None or type_ is None else types.format_text(type_, row[position])
        )
    return sql_error(
        "23505",
        f'could not create unique index "{index.name}"',
        detail=f"Key ({names})=({', '.join(values)}) is duplicated.",
        schema="public",
        table=codec.table.name,
        constraint=index.name,
    ).showing(codec.table, index.columns)


def _unique_keys(entries: IndexCodec, rows: list[Row]) -> list[bytes]:
    """What a deferrable unique constraint wants to be different: the rows' own keys where a column is NULL."""
    nulls, columns = entries.nulls_distinct, entries.columns
    return [
        entries.full_key(row) if nulls and None in [row[p] for p in columns] else entries.unique_key(row)
        for row in rows
    ]


async def each_row(c: DdlContext, codec: TableCodec, fn: Callable[[list[Row]], Any]) -> None:
    """Call `await fn(rows)` for batches of all rows, own writes included. They stay locked, so that no row can come
    without its entry (rule D7)."""
    start, end = codec.primary.start, codec.primary.end
    pages = make_program(codec, codec.primary, {}, (), Codegen({}, 0), AllRows())
    if pages is None or not c.txn.can_push_down(start, end):
        async for batch in c.txn.scan(start, end):
            await fn([codec.decode(value) for _, value in batch])
        return
    async for batch in c.txn.scan(start, end, program=pages((), None)):
        for _, page in batch:
            await fn(codec.decode_page(page))


class NewEntries:
    """What rows put into indexes that were empty. Keys that must be unique are remembered, so that none is read."""

    def __init__(
        self,
        codec: TableCodec,
        indexes: Sequence[IndexCodec],
        duplicate: Callable[[TableCodec, IndexDesc, Row], SqlError] = duplicate_key,
    ) -> None:
        self._codec = codec
        self._indexes = indexes
        self._duplicate = duplicate
        self._seen: dict[bytes, None] = {}
        """Not a set: the collector of garbage would look through it."""

    def of(self, rows: list[Row]) -> list[Write]:
        """The entries of some more rows; 23505 for the first of them whose key is taken."""
        codec = self._codec
        made: list[Write] = []
        taken: list[tuple[int, IndexCodec]] = []
        for index in self._indexes:
            held = rows if index.where < 0 else [row for row in rows if index.holds(row)]
            if index.primary:
                keys = index.unique_keys(rows)
                made += zip(keys, map(codec.encode, rows), strict=True)
                if not codec.table.has_primary_key:
                    continue
            else:
                writes = codec.entries(index, held)
                made += writes
                if not (index.unique or index.index.deferral) or index.index.operators:
                    continue
                keys = list(map(_KEY, writes)) if index.unique else _unique_keys(index, held)
            if (place := self._known(keys)) is not None:
                taken.append(([at for at, row in enumerate(rows) if index.holds(row)][place], index))
        if taken:
            at, index = min(taken, key=_KEY)
            error = self._duplicate(codec, index.index, rows[at])
            error.row = at
            raise error
        for inverted in codec.inverted:
            made += [pair for row in rows for pair in inverted.keys(row).items()]
        return made

    def _known(self, keys: list[bytes]) -> int | None:
        """Add the keys to those seen; the place of the first that was among them."""
        seen, before = self._seen, len(self._seen)
        seen.update(dict.fromkeys(keys))
        if len(seen) > UNIQUE_KEYS_MAX:
            raise LimitError(
                f"one statement cannot test more than {UNIQUE_KEYS_MAX} keys for uniqueness",
                hint="Use CREATE UNIQUE INDEX CONCURRENTLY, or load the rows in parts.",
            )
        if len(seen) == before + len(keys):
            return None
        added = list(islice(reversed(seen), len(seen) - before))[::-1]
        return next(at for at, (key, new) in enumerate(zip_longest(keys, added)) if key != new)


async def backfill_index(c: DdlContext, table: TableDesc, index: IndexDesc) -> None:
    """Entries of `index` for all rows of the table."""
    codec = TableCodec(msgspec.structs.replace(table, indexes=(index,)))
    entries = NewEntries(codec, codec.secondary)

    async def fill(rows: list[Row]) -> None:
        for at in range(0, len(rows), PAGE_ROWS):
            await writer.write(entries.of(rows[at : at + PAGE_ROWS]))

    async with IndexWriter(c.kv, c.txn, [(table.id, index.id)]) as writer:
        await each_row(c, codec, fill)


async def rewrite_table(
    c: DdlContext,
    old: TableDesc,
    new: TableDesc,
    change: Callable[[list[Row]], Awaitable[list[Row]]] | None = None,
) -> None:
    """All rows of `old`, changed or as they are, under the (new) primary key and index ids of `new`."""
    # An unfinished index stays empty: rows lack the values of its expressions, and its building begins anew.
    finished = tuple(index for index in new.indexes if index.valid)
    source, target = TableCodec(old), TableCodec(msgspec.structs.replace(new, indexes=finished))
    indexes = (target.primary, *target.secondary)
    entries = NewEntries(target, indexes)

    async def fill(rows: list[Row]) -> None:
        if change is not None:
            rows = await change(rows)
        for at in range(0, len(rows), PAGE_ROWS):
            page = rows[at : at + PAGE_ROWS]
            _must_have_keys(new, page, entries)
            await writer.write(entries.of(page))

    async with IndexWriter(c.kv, c.txn, new.index_ids) as writer:
        await each_row(c, source, fill)


def _must_have_keys(table: TableDesc, rows: list[Row], entries: NewEntries) -> None:
    """23502 for a NULL in the primary key; duplicates among the other rows are told first."""
    for position in table.primary.columns:
        if None in map(itemgetter(position), rows):
            entries.of([row for row in rows if all(row[p] is not None for p in table.primary.columns)])
            name = table.column_at(position).name
            message = f'column "{name}" of relation "{table.name}" contains null values'
            raise sql_error("23502", message, schema="public", table=table.name, column=name)


async def without_primary_key(c: DdlContext, table: TableDesc) -> TableDesc:
    """The table with its rows rewritten under hidden row ids."""
    place = table.next_position
    rowid = ColumnDesc(place, rowid_name(col.name for col in table.columns), INT8.oid, -1, True, hidden=True)
    first = await allocate_ids(c.kv, 1 + len(table.indexes))
    changed = msgspec.structs.replace(
        table,
        columns=(*table.columns, rowid),
        next_position=place + 1,
        primary=IndexDesc(first, f"{table.name}_rowid", (place,), (False,), True),
        has_primary_key=False,
        indexes=tuple(
            msgspec.structs.replace(index, id=first + i) for i, index in enumerate(table.indexes, 1)
        ),
    )
    gen = Codegen({}, 0)
    number = gen.value(default_of(c.statement(), rowid))
    numbered: Batch = gen.function("rows, p, ctx", f"[(*r, {number}) for r in rows]")

    async def with_number(rows: list[Row]) -> list[Row]:
        made: list[Row] = await c.x.call(numbered, rows)
        return made

    await rewrite_table(c, table, changed, with_number)
    for index in (table.primary, *table.indexes):
        c.discard(table, index)
    return changed
