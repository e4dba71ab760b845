"""Checks EXCLUDE constraints, such as `EXCLUDE (room WITH =, during WITH &&)`.

The constraint is backed by an ordinary ordered index. Two rows can conflict only if they agree on the leading `WITH =`
columns, so the check scans the entries with that prefix. Writers whose rows may conflict queue before it
(`writes.guards`), so the second one sees the first one's row. Range values `WITH &&` are sorted, so that each is
compared only with those that it may overlap.

If one range `WITH &&` is all that follows that prefix, its stored entries are disjoint and in the order of their
ranges. A new range can then overlap only the entries that begin within it, and the last stored one before it. The
transaction's own entries do not count as that last one, because they may not have been checked yet.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Sequence
from functools import cached_property, partial
from operator import itemgetter
from typing import Any, Final, cast

from txndb.encoding.keys import encode_bytes, prefix_end
from txndb.exceptions import ConcurrentUpdateError, SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql import functions as builtin
from txndb.sql.catalog.descriptors import column_type, table_fields
from txndb.sql.executor.codegen import Batch, Row
from txndb.sql.executor.context import REQUEST_ROWS, ExecContext
from txndb.sql.executor.operators.base import Operator, Rows
from txndb.sql.executor.operators.sort import Order, Sort
from txndb.sql.executor.spill.sizes import rows_bytes
from txndb.sql.executor.spill.spool import Spool
from txndb.sql.executor.table import IndexCodec, TableCodec
from txndb.sql.executor.writes.guards import guard_of, guards_span, lock_guards
from txndb.sql.executor.writes.writer import txn_of, value_text
from txndb.sql.types import sort_key
from txndb.sql.types.context import EvalContext
from txndb.sql.types.core import BOOL, SqlType, is_range
from txndb.sql.types.nested.multiranges import NO_RANGES
from txndb.sql.types.nested.ranges import EMPTY, key_span
from txndb.sql.types.ordering import group_key
from txndb.txn.api import KeyValue, Lock, ReadView, Span

ENTRY_WORK: Final = 16
"""The cost of sorting or comparing one entry, counted in rows of an ordinary operator."""
NEIGHBORS_PER_ROW: Final = 3
NEIGHBORS_MAX: Final = 1024
"""A request for the entries around new ranges asks for so many for each range, up to this limit."""
Entry = tuple[bool, Row]
"""An index entry: whether it belongs to a newly written row, which has to be checked, and its column values."""


class _Spooled(Operator):
    rows: Spool[Rows]

    async def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        for batch in self.rows:
            yield batch
            await x.yield_to_loop(ENTRY_WORK * len(batch))


class Exclusion:
    """A compiled EXCLUDE constraint."""

    def __init__(self, codec: TableCodec, index: IndexCodec) -> None:
        self._codec = codec
        self._index = index
        operators = index.index.operators
        kinds = [column_type(codec.table.column_at(position)) for position in index.columns]
        self._tests = [comparison(*pair) for pair in zip(operators, kinds, strict=True)]
        self._depth = next((at for at, one in enumerate(operators) if one != "="), len(operators))
        self._prefix = index.encoder(self._depth)
        self._is_equal = [operator == "=" for operator in operators]
        swept = [at for at, one in enumerate(operators) if one == "&&" and is_range(kinds[at].oid)]
        self._swept = (swept[0], cast(Callable[[Datum], Any], sort_key(kinds[swept[0]]))) if swept else None
        self._is_disjoint = swept == [self._depth] == [len(operators) - 1] and not index.descending[-1]
        """Whether the stored entries of one prefix have disjoint ranges, in ascending order."""

    def _span(self, row: Row) -> bytes | None:
        """Return the key prefix of the index entries that a row may conflict with, or None if it cannot conflict."""
        values = [row[position] for position in self._index.columns]
        if self._index.index.temporal_key and values[-1] in (EMPTY, NO_RANGES):
            table = self._codec.table
            column = table.column_at(self._index.columns[-1]).name
            message = f'empty WITHOUT OVERLAPS value found in column "{column}" in relation "{table.name}"'
            raise sql_error(SqlState.CHECK_VIOLATION, message)
        if None in values or not self._index.holds(row):
            return None
        return self._prefix(values[: self._depth])

    def _start(self, prefix: bytes) -> bytes:
        return prefix if self._depth else prefix + self._index.floor

    @cached_property
    def _encode(self) -> Callable[[Sequence[Datum]], bytes]:
        return self._index.leading_encoder(len(self._is_equal))

    def _equal_values(self, entry: Row) -> bytes:
        """Encode an entry's columns `WITH =`."""
        return self._encode(
            [value if counts else None for value, counts in zip(entry, self._is_equal, strict=False)]
        )

    def _guards(self, row: Row) -> list[Span]:
        """Return the row's guard, or none if its range is empty."""
        entry = self._index.entry_values(row)
        outside_prefix = self._equal_values(entry) if any(self._is_equal[self._depth :]) else b""
        if not self._swept:
            return [guard_of(outside_prefix)]
        period = entry[self._swept[0]]
        return [] if period == EMPTY else [guard_of(outside_prefix, key_span(period))]

    async def _entries(
        self, prefix: bytes, rows: Rows, view: ReadView, x: ExecContext
    ) -> list[tuple[bytes, Row]]:
        """Return the entries that rows with this prefix may conflict with, and perhaps others, in key order."""
        if self._is_disjoint:
            pairs = await self._neighbors(prefix, rows, view, x)
        else:
            pairs = await _read(view, self._start(prefix), prefix_end(prefix))
        count = len(self._tests)
        found = [(key, self._index.decode(value)[:count]) for key, value in pairs]
        return [pair for pair in found if None not in pair[1]]

    async def _neighbors(self, prefix: bytes, rows: Rows, view: ReadView, x: ExecContext) -> list[KeyValue]:
        """Read backward from the end of each row's range, until a stored entry begins before that range."""
        txn = txn_of(x)
        start = self._start(prefix)
        if not txn.may_use_guards:
            await _read(view, *guards_span(start))  # Its lock shuts out the writers that read without locks.
        periods = (row[self._index.columns[-1]] for row in rows)
        spans = sorted((key_span(period) for period in periods if period != EMPTY), key=itemgetter(1))
        pairs: list[KeyValue] = []
        reached = lowest_stored = prefix_end(prefix)
        while spans:
            limit = min(NEIGHBORS_MAX, NEIGHBORS_PER_ROW * len(spans))
            lower, upper = (prefix + encode_bytes(bound) for bound in spans.pop())
            reached = min(reached, upper)
            while lowest_stored >= lower and reached > start:
                page = await _read(view, start, reached, limit=limit, reverse=True)
                pairs += page
                reached = page[-1][0] if len(page) == limit else start
                own = txn.buffered([key for key, _ in page])
                lowest_stored = next((key for key, _ in reversed(page) if key not in own), lowest_stored)
                limit = min(NEIGHBORS_MAX, 8 * limit)
                await x.yield_to_loop(REQUEST_ROWS + len(page))
        return pairs[::-1]

    def _conflict(self, one: Row, other: Row) -> bool:
        return all(test(a, b) for test, a, b in zip(self._tests, one, other, strict=False))

    async def refuses(self, row: Row, x: ExecContext) -> bool:
        """Return whether inserting the row would violate the constraint. ON CONFLICT DO NOTHING asks this before it
        writes.
        """
        prefix = self._span(row)
        if prefix is None:
            return False
        txn = txn_of(x)
        mark = txn.lock_mark()
        view = await lock_guards({self._start(prefix): self._guards(row)}, x)
        if not await self._has_conflict(row, prefix, view, x):
            return False
        if txn.no_wound:
            await txn.downgrade_locks(mark)
        if txn.snapshot is not None and not await self._has_conflict(row, prefix, txn.snapshot.view(), x):
            raise ConcurrentUpdateError
        return True

    async def _has_conflict(self, row: Row, prefix: bytes, view: ReadView, x: ExecContext) -> bool:
        own = self._index.entry_values(row)
        return any(self._conflict(own, other) for _, other in await self._entries(prefix, [row], view, x))

    async def check(self, rows: Rows, x: ExecContext) -> None:
        """Raise 23P01 if one of these written rows conflicts with another row."""
        groups: dict[bytes, Rows] = {}
        guards: dict[bytes, list[Span]] = {}
        for row in rows:
            await x.yield_to_loop(ENTRY_WORK)
            if (prefix := self._span(row)) is not None:
                groups.setdefault(prefix, []).append(row)
                guards.setdefault(self._start(prefix), []).extend(self._guards(row))
        view = await lock_guards(guards, x)
        for prefix, group in groups.items():
            keys = set(self._index.full_keys(group))
            entries = await self._entries(prefix, group, view, x)
            await self._sweep([(key in keys, one) for key, one in entries], x)

    def entries_of(self, rows: Rows) -> Rows:
        """Return the index entries of those rows that can conflict with others."""
        return [self._index.entry_values(row) for row in rows if self._span(row) is not None]

    async def conflicts_among(self, entries: Spool[Rows], x: ExecContext) -> AsyncIterator[tuple[Row, Row]]:
        """Yield each of a whole table's entries that conflicts with another, and that other. This reads no index.

        The entries are sorted, so that only those stay in memory which may still conflict with a later one.
        """
        keys: list[Batch] = [lambda rows, *_: list(map(self._equal_values, rows))]
        if self._swept:
            at, order = self._swept
            keys.append(lambda rows, *_: [order(entry[at]) for entry in rows])
        group = None
        earlier: Rows = []
        with x.holding() as hold:
            async for batch in Sort(
                _Spooled(entries), keys, Order([(False, False)] * len(keys)), None
            ).batches(x):
                for entry in batch:
                    if (own_group := self._equal_values(entry)) != group:
                        group = own_group
                        earlier = []
                    await x.yield_to_loop(ENTRY_WORK * (1 + len(earlier)))
                    earlier = self._still_open(earlier, entry)
                    other = next((other for other in earlier if self._conflict(entry, other)), None)
                    if other is None:
                        earlier.append(entry)
                    else:
                        yield entry, other
                hold.pin_total(rows_bytes(earlier))

    def _still_open(self, earlier: Rows, entry: Row) -> Rows:
        """Drop the entries whose range ends before that of `entry` begins, because they overlap no later one."""
        if not self._swept:
            return earlier
        at, _ = self._swept
        return [other for other in earlier if self._tests[at](entry[at], other[at])]

    async def _sweep(self, entries: list[Entry], x: ExecContext) -> None:
        if self._swept:
            at, order = self._swept
            entries.sort(key=lambda entry: order(entry[1][at]))
        earlier: dict[bool, Rows] = {False: [], True: []}
        for new, one in entries:
            for kind in (True, False) if new else (True,):
                await x.yield_to_loop(1 + len(earlier[kind]))
                earlier[kind] = self._still_open(earlier[kind], one)
                for other in earlier[kind]:
                    if self._conflict(one, other):
                        raise self.violation((one, other) if new else (other, one), x.env)
            earlier[new].append(one)

    def violation(self, pair: tuple[Row, Row], env: EvalContext) -> SqlError:
        table = self._codec.table
        index = self._index.index
        names = ", ".join(table.column_at(position).name for position in index.columns)
        text_of = partial(value_text, self._codec, env=env)
        new, old = (", ".join(map(text_of, index.columns, one)) for one in pair)
        return sql_error(
            SqlState.EXCLUSION_VIOLATION,
            f'conflicting key value violates exclusion constraint "{index.name}"',
            detail=f"Key ({names})=({new}) conflicts with existing key ({names})=({old}).",
            **table_fields(table),
            constraint=index.name,
        ).restrict_detail_to(table, index.columns)


async def _read(
    view: ReadView, start: bytes, end: bytes, *, limit: int = 0, reverse: bool = False
) -> list[KeyValue]:
    pages = view.scan(start, end, lock=Lock.SHARED, limit=limit, reverse=reverse)
    return [pair async for page in pages for pair in page]


def comparison(operator: str, type_: SqlType) -> Callable[[Datum, Datum], Datum]:
    """Return the function of an operator on two values of a type; raise 42809 unless it is commutative."""
    if operator in ("=", "<>"):
        form = group_key(type_) or (lambda value: value)
        return lambda a, b: (form(a) == form(b)) == (operator == "=")
    found = builtin.resolve_operator(operator, type_, type_)
    if operator not in ("&&", "-|-") or found.result.oid != BOOL.oid:
        raise sql_error(
            SqlState.WRONG_OBJECT_TYPE, f"operator {operator} cannot be used in an exclusion constraint"
        )
    return found.fn
