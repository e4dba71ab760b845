"""Reading a table through the union or intersection of several indexes, like PostgreSQL's bitmap scan."""

from __future__ import annotations

from collections.abc import AsyncIterator

from msgspec import Struct

from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.operators.base import Operator, Rows
from txndb.sql.executor.operators.scan import Fetcher, SpanScan
from txndb.sql.executor.operators.sort import INPUT_ORDER, KEY_BYTES, in_order
from txndb.sql.executor.spill.accounts import MemoryAccount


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
    found: set[bytes] = set()
    if isinstance(source, SpanScan):
        async for entries in source.batches(x):
            keys = source.primary_keys(entries)
            before = len(found)
            found.update(keys if among is None else among.intersection(keys))
            await x.yield_to_loop(len(keys))
            if among is None and hold.add(KEY_BYTES * (len(found) - before) + sum(map(len, keys))):
                return None
        return found
    if source.is_union:
        for member in source.members:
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
