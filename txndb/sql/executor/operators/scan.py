"""Table access: point lookups, index scans, and the lookup of rows from index entries.

A NULL bound matches nothing. In a read-write transaction the view locks the span that is read. With `EXCLUSIVE` the
chosen rows are locked exclusively (rule K2), while the entries of a secondary index are locked shared.

The planner ensures that bounds, filters and limits here contain nothing volatile.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from typing import Any, TypeVar

from msgspec import field

from txndb.encoding.keys import prefix_end
from txndb.encoding.rows import narrow_decoder, pays_to_skip
from txndb.sql.catalog.virtual import VirtualTable, session_of
from txndb.sql.executor.codegen import Batch, Row
from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.operators.base import Operator, Rows, check_bound
from txndb.sql.executor.operators.locking_scan import ScanLocking
from txndb.sql.executor.sizes import BATCH_BYTES, rows_bytes
from txndb.sql.executor.table import IndexCodec, TableCodec
from txndb.sql.plan.physical import Bounds
from txndb.sql.types.ordering import elements
from txndb.txn.api import Lock

T = TypeVar("T")
Span = tuple[bytes, bytes]
Candidates = list[tuple[Row, Rows, bool]]
"""Left rows, each with some inner rows that may match it, and whether these are its last."""
Values = Callable[[Any, Sequence[Any], Any], Row]

GET_KEYS_MAX = 2048
"""The most keys that one get fetches when rows are looked up."""
GET_KEYS_FIRST = 64
"""The number of keys in the first get, before the width of the rows is known."""
GET_BYTES = 8 * BATCH_BYTES


class Fetcher:
    """Gets rows by key, about GET_BYTES at a time, judging by the rows that its plan fetched last."""

    __slots__ = ("keys_at_once",)

    def __init__(self) -> None:
        self.keys_at_once = GET_KEYS_FIRST

    def slices(self, items: list[T]) -> Iterator[list[T]]:
        """Cut keys, or rows that have one each, into slices for one `get` each."""
        at = 0
        while piece := items[at : at + self.keys_at_once]:
            at += len(piece)
            yield piece

    async def get(self, x: ExecContext, keys: list[bytes], lock: Lock) -> list[bytes | None]:
        values = await x.view.get(keys, lock)
        sizes = [len(value) for value in values if value is not None]
        self.keys_at_once = min(GET_KEYS_MAX, 1 + GET_BYTES * (len(sizes) or 1) // (1 + sum(sizes)))
        return values

    async def rows(
        self, x: ExecContext, table: TableCodec, keys: list[bytes], lock: Lock
    ) -> AsyncIterator[Rows]:
        """Yield the rows with these primary keys."""
        decode = table.decode
        for piece in self.slices(keys):
            yield [decode(value) for value in await self.get(x, piece, lock) if value is not None]


def _primary_keys(table: TableCodec, index: IndexCodec, entries: Rows) -> list[bytes]:
    key_of, slots = table.primary_key_of_values, index.pk_slots
    return [key_of([entry[slot] for slot in slots]) for entry in entries]


class BoundsCode:
    """Compiled `Bounds`: computes the leading column values, the IN list and the range from parameters and a row."""

    def __init__(
        self,
        index: IndexCodec,
        bounds: Bounds,
        values: Values,
        list_values: Values | None,
        range_values: Values | None,
    ) -> None:
        self.index = index
        self.values = values
        self.list_values = list_values
        if bounds.spread and list_values is not None:
            self.list_values = lambda row, p, ctx: tuple(elements(list_values(row, p, ctx)[0] or []))
        self.range = range_values
        self.inclusive = (bounds.low_inclusive, bounds.high_inclusive)
        self.count = bounds.prefix_count
        self.encode_prefix = index.encoder(self.count)
        self.encode_range = index.encoder(self.count + 1) if range_values is not None else self.encode_prefix

    def prefixes(self, row: Any, p: Sequence[Any], ctx: Any) -> list[Sequence[Any]]:
        """Return the tuples of leading column values, except those with a NULL."""
        values = self.values(row, p, ctx)
        if None in values:
            return []
        if self.list_values is None:
            return [self.index.normalize(values)]
        made: dict[Any, Sequence[Any]] = {}
        for item in self.list_values(row, p, ctx):
            if item is not None:
                full = self.index.normalize((*values, item))
                made.setdefault(full[-1], full)
        return list(made.values())

    def keys(self, row: Any, p: Sequence[Any], ctx: Any) -> list[bytes]:
        """Return the keys to read from a unique index whose columns are all given."""
        encode = self.encode_prefix
        if self.list_values is None:
            values = self.values(row, p, ctx)
            if None in values:
                return []
            return [encode(self.index.normalize(values))]
        return sorted({encode(v) for v in self.prefixes(row, p, ctx)})

    def spans(self, row: Any, p: Sequence[Any], ctx: Any) -> list[Span]:
        """Return the spans to read, in key order."""
        if self.range is None:
            if self.count == 0:
                return [(self.index.start, self.index.end)]
            made = {self.encode_prefix(v) for v in self.prefixes(row, p, ctx)}
            return [(start, prefix_end(start)) for start in sorted(made)]
        low, high, has_low, has_high = self.range(row, p, ctx)
        if (has_low and low is None) or (has_high and high is None):
            return []
        spans = {self._span(v, low, high, has_low, has_high) for v in self.prefixes(row, p, ctx)}
        return sorted(s for s in spans if s[0] < s[1])

    def _span(self, values: Sequence[Any], low: Any, high: Any, has_low: bool, has_high: bool) -> Span:
        prefix = self.encode_prefix(values) if self.count else self.index.prefix
        null = self.index.null_bound(self.count)
        low_inclusive, high_inclusive = self.inclusive
        if self.index.descending[self.count]:
            low, high, has_low, has_high = high, low, has_high, has_low
            low_inclusive, high_inclusive = high_inclusive, low_inclusive
            start, end = prefix_end(prefix + null), prefix_end(prefix)
        else:
            start, end = max(prefix, self.index.start), prefix + null
        if has_low:
            start = self._element(values, low)
            start = start if low_inclusive else prefix_end(start)
        if has_high:
            end = self._element(values, high)
            end = prefix_end(end) if high_inclusive else end
        return start, end

    def _element(self, values: Sequence[Any], value: Any) -> bytes:
        return self.encode_range((*values, self.index.normalize_at(self.count, value)))


class PointScan(Operator):
    """Reads rows by their whole primary key."""

    table: TableCodec
    bounds: BoundsCode
    keep: Batch | None
    lock: Lock
    fetcher: Fetcher = field(default_factory=Fetcher)

    @property
    def streams(self) -> bool:
        return self.bounds.list_values is not None

    async def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        async for found in self.fetcher.rows(x, self.table, self.bounds.keys((), x.params, x.env), self.lock):
            if rows := found if self.keep is None else self.keep(found, x.params, x.env):
                yield rows

    async def collect(self, x: ExecContext) -> Rows:
        keys = self.bounds.keys((), x.params, x.env)
        if not keys:
            return []
        if len(keys) > 1:
            return await super().collect(x)
        decode = self.table.decode
        rows = [decode(v) for v in await x.view.get(keys, self.lock) if v is not None]
        return rows if self.keep is None else self.keep(rows, x.params, x.env)


class SpanScan(Operator):
    """Scans spans of an index. Rows come from its entries, or with `lookup` from the primary index.

    `program` builds the filter that runs at the leaseholder; if it is set, `keep` is None. `pages` builds a program
    that returns whole pages, and is preferred wherever pushdown is allowed.
    """

    table: TableCodec
    index: IndexCodec
    bounds: BoundsCode
    point: bool
    lookup: bool
    reverse: bool
    keep: Batch | None
    program: Callable[[Sequence[Any], Any], bytes] | None
    limit: Values | None
    lock: Lock
    pages: Callable[[Sequence[Any], Any], bytes] | None = None
    used: frozenset[int] | None = None
    """The slots that are read by any operator above, or None for all."""
    fetcher: Fetcher = field(default_factory=Fetcher)

    def pushdown_spans(self, x: ExecContext) -> list[Span] | None:
        """Return the spans to read if all of them allow pushdown, else None."""
        spans = self.bounds.spans((), x.params, x.env)
        can_push_down = x.view.can_push_down
        return spans if all([can_push_down(start, end) for start, end in spans]) else None

    async def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        if self.pages is not None and (spans := self.pushdown_spans(x)) is not None:
            program = self.pages(x.params, x.env)
            decode_page = self._page_decoder()
            async for answer in program_results(x, spans, program):
                rows = decode_page(answer)
                if self.keep is not None:
                    rows = self.keep(rows, x.params, x.env)
                if rows:
                    yield rows
            return
        async for rows in self._single(x):
            yield rows

    def _page_decoder(self) -> Callable[[bytes], Rows]:
        table, index = self.table, self.index
        kinds = table.kinds if index.primary else tuple(table.kinds[p] for p in index.stored)
        if self.used is None or not pays_to_skip(kinds, self.used):
            return table.decode_page if index.primary else index.decode_page
        return narrow_decoder(kinds, table.missing if index.primary else (), self.used)

    async def _single(self, x: ExecContext) -> AsyncIterator[Rows]:
        """Scan with rows that arrive as separate key-value pairs instead of as pages."""
        limit = 0
        if self.limit is not None:
            sums = self.limit((), x.params, x.env)
            if None not in sums:
                limit = sum(check_bound(v, "LIMIT") or 0 for v in sums)
                if limit == 0:
                    return
        left = limit
        async for found in self._rows(x, limit if self.keep is None else 0):
            rows = found
            if self.keep is not None:
                rows = self.keep(rows, x.params, x.env)
            if limit:
                rows = rows[:left]
                left -= len(rows)
            if rows:
                yield rows
            if limit and left <= 0:
                return

    async def _entries(self, x: ExecContext, limit: int) -> AsyncIterator[list[bytes]]:
        """Yield the stored values of the index's entries."""
        lock = Lock.NONE if self.lookup else self.lock
        if self.point:
            found = await x.view.get(self.bounds.keys((), x.params, x.env), lock)
            yield [v for v in found if v is not None]
            return
        spans = self.bounds.spans((), x.params, x.env)
        program = self.program(x.params, x.env) if self.program is not None else b""
        for start, end in reversed(spans) if self.reverse else spans:
            async for batch in x.view.scan(
                start, end, lock=lock, limit=limit, reverse=self.reverse, program=program
            ):
                yield [value for _, value in batch]

    async def _rows(self, x: ExecContext, limit: int) -> AsyncIterator[Rows]:
        """Yield the index's entries, or the table's rows that they point to."""
        decode = self.index.decode if self.lookup or not self.index.primary else self.table.decode
        async for values in self._entries(x, limit):
            entries = [decode(v) for v in values]
            if not self.lookup:
                yield entries
                continue
            async for rows in self.fetcher.rows(
                x, self.table, _primary_keys(self.table, self.index, entries), self.lock
            ):
                yield rows


async def program_results(x: ExecContext, spans: Sequence[Span], program: bytes) -> AsyncIterator[bytes]:
    """Yield the results of a pushed-down program, page by page."""
    for start, end in spans:
        async for page in x.view.scan(start, end, program=program):
            for _, answer in page:
                yield answer


class VirtualScan(Operator):
    """Emits the rows of a virtual table."""

    table: VirtualTable

    async def collect(self, x: ExecContext) -> Rows:
        info = session_of(x.env).info
        if self.table.fetch is not None:
            return await self.table.fetch(x.catalog.tracking(None))
        if self.table.of_cluster:
            info.survey = await info.sessions.survey()
        if self.table.of_sequences:
            sequences = list(x.catalog.tracking(None).sequences(info.database_id))
            info.last_values = await session_of(x.env).sequences.last_values(sequences)
        # A query of the catalog adds nothing to the read set (rule D10).
        return [tuple(r) for r in self.table.rows(x.catalog.tracking(None), info)]


class LookupJoin(Operator):
    """Looks up the inner rows for each left batch through an index. Each distinct key is fetched once."""

    left: Operator
    table: TableCodec
    index: IndexCodec
    bounds: BoundsCode
    kind: str
    point: bool
    lookup: bool
    inner_width: int
    condition: Callable[[Row, Sequence[Any], Any], bool] | None
    lock: Lock
    locking: ScanLocking | None
    fetcher: Fetcher = field(default_factory=Fetcher)

    async def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        reading = x if self.locking is None else self.locking.context(x)
        padding = (None,) * self.inner_width
        condition, p, env = self.condition, x.params, x.env
        matched = False
        async for batch in self.left.batches(x):
            async for candidates in (self._by_keys if self.point else self._by_spans)(reading, batch):
                out: Rows = []
                for row, matches, is_last in candidates:
                    for inner in matches:
                        joined = row + inner
                        if condition is None or condition(joined, p, env):
                            out.append(joined)
                            matched = True
                    if is_last:
                        if self.kind == "LEFT" and not matched:
                            out.append(row + padding)
                        matched = False
                if out:
                    yield out

    async def _by_keys(self, x: ExecContext, batch: Rows) -> AsyncIterator[Candidates]:
        for rows in self.fetcher.slices(batch):
            keys = [self.bounds.keys(row, x.params, x.env) for row in rows]
            fetched = await self._get(x, [k for ks in keys for k in ks])
            yield [
                (row, [fetched[k] for k in ks if k in fetched], True)
                for row, ks in zip(rows, keys, strict=True)
            ]

    async def _by_spans(self, x: ExecContext, batch: Rows) -> AsyncIterator[Candidates]:
        """A span is read once for all left rows that ask for it, until GET_BYTES were read."""
        memo: dict[Span, Rows] = {}
        candidates: Candidates = []
        size = 0
        for row in batch:
            for span in self.bounds.spans(row, x.params, x.env):
                if span in memo:
                    candidates.append((row, memo[span], False))
                    continue
                memo[span] = []
                async for rows in self._scan(x, span):
                    candidates.append((row, rows, False))
                    if span in memo:
                        memo[span] += rows
                    size += rows_bytes(rows)
                    if size >= GET_BYTES:
                        yield candidates
                        memo, candidates, size = {}, [], 0
            candidates.append((row, [], True))
        yield candidates

    async def _get(self, x: ExecContext, keys: list[bytes]) -> dict[bytes, Row]:
        distinct = list(dict.fromkeys(keys))
        if not distinct:
            return {}
        decode = self.index.decode if not self.index.primary else self.table.decode
        values = await (
            x.view.get(distinct, Lock.NONE) if self.lookup else self.fetcher.get(x, distinct, self.lock)
        )
        rows = {k: decode(v) for k, v in zip(distinct, values, strict=True) if v is not None}
        if not self.lookup or not rows:
            return rows
        values = await self.fetcher.get(
            x, _primary_keys(self.table, self.index, list(rows.values())), self.lock
        )
        return {k: self.table.decode(v) for k, v in zip(rows, values, strict=True) if v is not None}

    async def _scan(self, x: ExecContext, span: Span) -> AsyncIterator[Rows]:
        decode = self.index.decode if not self.index.primary else self.table.decode
        async for batch in x.view.scan(span[0], span[1], lock=Lock.NONE if self.lookup else self.lock):
            entries = [decode(v) for _, v in batch]
            if not self.lookup:
                yield entries
                continue
            async for rows in self.fetcher.rows(
                x, self.table, _primary_keys(self.table, self.index, entries), self.lock
            ):
                yield rows
