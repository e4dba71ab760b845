"""Builds the operators that read tables."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from msgspec.structs import replace

from txndb.encoding.rows import narrow_decoder, pays_to_skip
from txndb.sql.executor.bounds import BoundsCode
from txndb.sql.executor.codegen import Batch, Codegen, batch_filter, row_tuple
from txndb.sql.executor.operators.base import Operator
from txndb.sql.executor.operators.combined_scan import Combination, CombinedScan
from txndb.sql.executor.operators.inverted_scan import InvertedScan
from txndb.sql.executor.operators.scan import Fetcher, PageDecoder, PointScan, SpanScan
from txndb.sql.executor.pushdown import Rows as AllRows
from txndb.sql.executor.scan_spec import make_program
from txndb.sql.executor.table import IndexCodec, TableCodec
from txndb.sql.optimizer.leakproof import is_leakproof
from txndb.sql.plan import physical as ph
from txndb.sql.plan.expr import Expr, columns_of
from txndb.txn.api import Lock


class ScanBuilder:
    """Builds the operator of one `IndexScan`. `gen` returns a code generator for the rows of a node."""

    def __init__(
        self, table: TableCodec, node: ph.IndexScan, gen: Callable[[ph.Physical | None], Codegen]
    ) -> None:
        self.table, self.node, self.gen = table, node, gen
        self.index = table.index_codec(node.index.id)

    def build(self) -> Operator:
        """Build a scan that is not the inner side of a lookup join."""
        table, node = self.table, self.node
        if node.search is not None:
            inverted = next(one for one in table.inverted if one.id == node.search.index.id)
            value = row_tuple(self.gen(None), (node.search.value,))
            return InvertedScan(
                table, inverted, node.search, value, self._fetcher(node.filters), self._whole()
            )
        if node.combination is not None:
            return CombinedScan(self._member(node.combination), self._fetcher(node.filters), self._whole())
        if node.point and self.index.primary and all(part.kind == "equal" for part in node.bounds.prefix):
            bounds = BoundsCode(self.index, node.bounds, self.gen(None))
            return PointScan(bounds, table.decode, self._filter(node, node.filters), node.lock)
        return self.span_scan()

    def span_scan(self, outer: ph.Physical | None = None, *, limited: bool = False) -> SpanScan:
        """Build a scan whose bounds may read the rows of `outer`. With `limited`, a few rows of each span suffice."""
        table, node, index = self.table, self.node, self.index
        fetches = not (node.covering or index.primary)
        entries, early, late = self._split_filters() if fetches else (node, node.filters, ())
        lock = Lock.NONE if fetches else node.lock
        program = pages = None
        if early and not node.point and (outer is None or limited or node.limit or lock):
            program = make_program(table, index, entries.layout, early, self.gen(None))
        if not (node.point or node.reverse or lock or outer):
            pushed = early if program is not None else ()
            pages = make_program(table, index, entries.layout, pushed, self.gen(None), AllRows())
        keep = self._filter(entries, early) if program is None else None
        return SpanScan(
            BoundsCode(index, node.bounds, self.gen(outer)),
            node.point,
            node.reverse,
            Fetcher(index.decode_page if fetches else self._decoder(index), keep, lock),
            self._fetcher(late) if fetches else None,
            table.primary_keys(index),
            program,
            pages,
            row_tuple(self.gen(None), node.limit) if node.limit else None,
            node.stops_early,
        )

    def _split_filters(self) -> tuple[ph.Physical, Sequence[Expr], Sequence[Expr]]:
        """Return the layout of index entries, the filters that run on them, and those that need the fetched row. Only a
        leakproof filter may overtake another."""
        slots = {position: slot for slot, position in enumerate(self.index.stored)}
        layout = {column: slots[at] for column, at in self.node.layout.items() if at in slots}
        early: list[Expr] = []
        late: list[Expr] = []
        for one in self.node.filters:
            is_early = columns_of(one).keys() <= layout.keys() and (not late or is_leakproof(one))
            (early if is_early else late).append(one)
        return ph.Physical(layout=layout, width=len(slots), nonnull=self.node.nonnull), early, late

    def _filter(self, rows: ph.Physical, filters: Sequence[Expr]) -> Batch | None:
        return batch_filter(self.gen(rows), filters) if filters else None

    def _fetcher(self, filters: Sequence[Expr]) -> Fetcher:
        return Fetcher(self._decoder(self.table.primary), self._filter(self.node, filters), self.node.lock)

    def _decoder(self, index: IndexCodec) -> PageDecoder:
        """Return a decoder of the scan's rows that leaves out the columns that nothing reads."""
        table, node = self.table, self.node
        if node.used is not None and not node.lock:
            read = node.used.union(*map(columns_of, node.filters))
            slots = frozenset(node.layout[column] for column in read if column in node.layout)
            kinds = table.kinds if index.primary else tuple(table.kinds[p] for p in index.stored)
            if len(slots) < len(node.layout) and pays_to_skip(kinds, slots):
                return narrow_decoder(kinds, table.missing if index.primary else (), slots)
        return table.decode_page if index.primary else index.decode_page

    def _whole(self) -> Operator:
        node = replace(self.node, search=None, combination=None)
        return ScanBuilder(self.table, node, self.gen).build()

    def _member(self, node: ph.IndexCombination) -> Combination:
        members = [
            self._member(one) if isinstance(one, ph.IndexCombination) else self._entries(one)
            for one in node.members
        ]
        return Combination(node.operator == "OR", members)

    def _entries(self, member: ph.IndexRange) -> SpanScan:
        node = ph.IndexScan(
            layout={}, width=0, table=self.node.table, index=member.index, alias="", bounds=member.bounds
        )
        return ScanBuilder(self.table, node, self.gen).span_scan()
