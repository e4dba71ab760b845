"""Reading a table through the union or intersection of several indexes, like PostgreSQL's bitmap scan."""

from __future__ import annotations

from collections.abc import AsyncIterator

from msgspec import Struct

from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.operators.base import Operator, Rows
from txndb.sql.executor.operators.scan import Fetcher, SpanScan
from txndb.sql.executor.operators.sort import INPUT_ORDER, KEY_BYTES, in_order
from txndb.sql.executor.spill.accounts import MemoryAccount
from txndb.txn.api import Span


class Combination(Struct, eq=False):
    """The union or intersection of the primary keys that scans of index entries find."""

    is_union: bool
    members: list[SpanScan | Combination]


class CombinedScan(Operator):
    """Fetches rows by the primary keys that a union or intersection of index scans finds, in key order.

    All conditions are checked again on the fetched rows. So an intersection can safely skip an index whose keys exceed
    the memory budget.
    """

    combination: Combination
    table: Fetcher
    whole: Operator
    """The scan of the table, for a combination that exceeds the budget."""

    async def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        with x.holding() as hold:
            found = await _keys(x, hold, self.combination, None)
            if found is None:
                hold.clear()
                async for rows in self.whole.batches(x):
                    yield rows
                return
            keys = list(found)
            async for places in in_order(INPUT_ORDER, [keys], range(len(keys))):
                async for rows in self.table.rows(x, [keys[at] for at in places]):
                    yield rows


async def _keys(
    x: ExecContext, hold: MemoryAccount, source: SpanScan | Combination, among: set[bytes] | None
) -> set[bytes] | None:
    """Return the primary keys that `source` finds, restricted to `among` if given, or None if they exceed
    the budget.
    """
    if isinstance(source, SpanScan):
        return await _keys_of_entries(x, hold, source, source.batches(x), among)
    if source.is_union:
        found: set[bytes] = set()
        others, spans_by_index = _with_shared_spans(x, source.members)
        for scan, spans in spans_by_index.values():
            if (
                more := await _keys_of_entries(x, hold, scan, _entries(x, scan, sorted(spans)), among)
            ) is None:
                return None
            found |= more
        for member in others:
            if (more := await _keys(x, hold, member, among)) is None:
                return None
            found |= more
        return found
    for member in source.members:
        held = hold.bytes
        if (among := await _keys(x, hold, member, among)) is None:
            hold.add(held - hold.bytes)
        elif not among:
            break
    return among


def _with_shared_spans(
    x: ExecContext, members: list[SpanScan | Combination]
) -> tuple[list[SpanScan | Combination], dict[int, tuple[SpanScan, set[Span]]]]:
    """Collect the spans of a union by index, so that they share their requests. Return the other members too.

    A member that EXPLAIN ANALYZE measures is of another class, and runs alone.
    """
    others = []
    spans_by_index: dict[int, tuple[SpanScan, set[Span]]] = {}
    for member in members:
        if type(member) is SpanScan and member.bounds.is_single:
            x.env.scans[member.bounds.target] += 1
            _, spans = spans_by_index.setdefault(member.bounds.index.id, (member, set()))
            spans.update(member.bounds.listed((), x) or ())
        else:
            others.append(member)
    return others, spans_by_index


async def _entries(x: ExecContext, scan: SpanScan, spans: list[Span]) -> AsyncIterator[Rows]:
    if spans:
        async for page in scan.pages_of(x, _disjoint(spans), 0):
            yield scan.entries.page(x, page)


def _disjoint(spans: list[Span]) -> list[Span]:
    """Merge those of the sorted spans that overlap."""
    merged = spans[:1]
    for start, end in spans[1:]:
        if start <= merged[-1][1]:
            merged[-1] = merged[-1][0], max(end, merged[-1][1])
        else:
            merged.append((start, end))
    return merged


async def _keys_of_entries(
    x: ExecContext,
    hold: MemoryAccount,
    scan: SpanScan,
    batches: AsyncIterator[Rows],
    among: set[bytes] | None,
) -> set[bytes] | None:
    found: set[bytes] = set()
    async for entries in batches:
        keys = scan.primary_keys(entries)
        before = len(found)
        found.update(keys if among is None else among.intersection(keys))
        await x.yield_to_loop(len(keys))
        if among is None and hold.add(KEY_BYTES * (len(found) - before) + sum(map(len, keys))):
            return None
    return found
