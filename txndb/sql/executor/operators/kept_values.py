"""Finishes aggregates that keep their input values (see `accumulate`), when there are too many values for one step.

The values then move out of the groups' cells into a `RowStore` for each aggregate, tagged with their group's number.
At the end they pass through the operators for DISTINCT and for sorting, which can spill, and are aggregated one group
at a time. Only a state that becomes a single value, such as an array, has to fit in memory.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncIterator, Sequence
from itertools import groupby, islice, repeat
from operator import itemgetter
from typing import Any, Final

from txndb.sql.executor.codegen import Batch
from txndb.sql.executor.context import PAUSE_ROWS, ExecContext
from txndb.sql.executor.operators.base import Operator, Rows, StoredRows
from txndb.sql.executor.operators.distinct import Distinct
from txndb.sql.executor.operators.sort import Order, Sort
from txndb.sql.executor.scans.accumulate import CellAggregate
from txndb.sql.executor.spill.accounts import Partitions
from txndb.sql.executor.spill.sizes import HASH_ENTRY_BYTES, rows_bytes, short_key
from txndb.sql.executor.spill.stores import RowStore

CELL_VALUES_MAX: Final = 16_384
"""The most values that are sorted and aggregated without a pause."""
SORT_KEY_BYTES: Final = 200
VALUE_COPIES: Final = 2
"""The final function of an aggregate such as `string_agg` copies what its state holds."""


class KeptValues:
    """The values in the cells of a set of groups. A group is identified by its list of states."""

    def __init__(self, x: ExecContext, aggregates: Sequence[CellAggregate]) -> None:
        self._x = x
        self._aggregates = aggregates
        is_ordered = any(aggregate.is_ordered for aggregate in aggregates)
        self._entry_bytes = SORT_KEY_BYTES if is_ordered else HASH_ENTRY_BYTES
        self._in_cells = x.holding()
        self._moved = x.holding()
        self._stores: list[RowStore] = []
        self._filled: dict[int, list[Any]] = {}
        """The groups that got rows since the values were last moved, by `id`, in the order of their first rows."""
        self._numbers: dict[int, int] = {}
        self._row_count = 0
        self._batch_groups: dict[int, list[Any]] = {}
        self._count_before_batch = 0

    def _value_count(self) -> int:
        groups = self._batch_groups.values()
        return sum(
            sum(map(len, map(itemgetter(aggregate.position), groups))) for aggregate in self._aggregates
        )

    def before_batch(self, groups: list[list[Any]]) -> None:
        """Note the groups to which a batch is about to be added."""
        self._batch_groups = dict(zip(map(id, groups), groups, strict=True))
        self._filled |= self._batch_groups
        self._count_before_batch = self._value_count()

    async def after_batch(self, batch: Rows) -> None:
        """Count the values that a batch has added, and move all values out of the cells if memory is short."""
        added = self._value_count() - self._count_before_batch
        self._batch_groups = {}
        self._row_count += len(batch)
        if added and self._in_cells.add(added * (self._entry_bytes + rows_bytes(batch) // len(batch))):
            await self._move_out()

    async def _move_out(self) -> None:
        self._stores = self._stores or [RowStore(self._moved) for _ in self._aggregates]
        for identity, states in self._filled.items():
            number = self._numbers.setdefault(identity, len(self._numbers))
            for aggregate, store in zip(self._aggregates, self._stores, strict=True):
                cell = states[aggregate.position]
                if aggregate.is_distinct:
                    tagged = zip(repeat(number), map(short_key, cell), cell.values())
                else:
                    tagged = zip(repeat(number), repeat(None), cell)
                while piece := list(islice(tagged, PAUSE_ROWS)):
                    store.extend(piece)
                    await self._x.yield_to_loop(len(piece))
                cell.clear()
        self._filled.clear()
        self._in_cells.clear()

    def can_finish_in_cells(self) -> bool:
        """Whether all values are still in their cells, and `CellAggregate.finish` takes little time for each."""
        if self._stores:
            return False
        return self._row_count <= CELL_VALUES_MAX or all(
            max(map(len, map(itemgetter(aggregate.position), self._filled.values()))) <= CELL_VALUES_MAX
            for aggregate in self._aggregates
            if not aggregate.only_counts
        )

    async def finish(self) -> dict[int, RowStore]:
        """Return each aggregate's final values by its position. The groups are in the order of their first rows."""
        await self._move_out()
        return {
            aggregate.position: await self._final_values(aggregate, self._stores.pop(0))
            for aggregate in self._aggregates
        }

    def _in_order(self, aggregate: CellAggregate, store: RowStore) -> Operator:
        source: Operator = StoredRows(store)
        keys: list[Batch] = []
        if len(self._numbers) > 1:
            keys.append(lambda rows, *_: [row[0] for row in rows])
        if aggregate.is_distinct:
            identity = itemgetter(0, 1) if keys else itemgetter(1)
            source = Distinct(source, lambda rows, *_: list(map(identity, rows)))
        if aggregate.is_ordered:
            keys.append(lambda rows, *_: [row[2][0] for row in rows])
        return Sort(source, keys, Order([(False, False)] * len(keys)), None) if keys else source

    async def _final_values(self, aggregate: CellAggregate, store: RowStore) -> RowStore:
        spec = aggregate.spec
        finals = RowStore(self._moved)
        if aggregate.only_counts:
            counts = Counter[int]()
            await self._count_distinct(store.batches(PAUSE_ROWS), counts, 0)
            finals.extend([counts[number] for number in range(len(self._numbers))])
            return finals
        state = spec.init()

        async def finish_groups_before(number: int) -> None:
            nonlocal state
            while len(finals) < number:
                finals.append(spec.final(state))
                state = spec.init()
                self._in_cells.clear()
                await self._x.yield_to_loop(1)

        async for batch in self._in_order(aggregate, store).batches(self._x):
            for number, tagged in groupby(batch, itemgetter(0)):
                await finish_groups_before(number)
                entries = [entry for _, _, entry in tagged]
                if aggregate.builds_value:
                    self._in_cells.pin(VALUE_COPIES * rows_bytes(aggregate.values_of(entries)))
                state = aggregate.advance(state, entries)
                if spec.ordered_set and type(state) is list:  # Its final function needs only a sequence.
                    values = state
                    state = RowStore(self._moved)
                    state.extend(values)
        await finish_groups_before(len(self._numbers))
        return finals

    async def _count_distinct(self, batches: AsyncIterator[Rows], counts: Counter[int], level: int) -> None:
        """Count the distinct values of each group. Unlike `Distinct`, this need not restore their order."""
        identity = itemgetter(0, 1) if len(self._numbers) > 1 else itemgetter(1)
        seen: set[Any] = set()
        aside: Partitions | None = None
        async for batch in batches:
            new = [tagged for tagged in dict.fromkeys(batch) if tagged not in seen]
            if aside is not None:
                await aside.extend(map(identity, new), new)
            else:
                seen.update(new)
                counts.update(map(itemgetter(0), new))
                if self._in_cells.add(rows_bytes(new) + HASH_ENTRY_BYTES * len(new)):
                    aside = Partitions(self._moved, level)
            await self._x.yield_to_loop(len(batch))
        seen.clear()
        self._in_cells.clear()
        if aside is not None:
            await aside.finish()
            for refs in filter(None, aside.refs):
                await self._count_distinct(self._moved.read_all(refs), counts, level + 1)

    def close(self) -> None:
        """Forget the groups and release their memory. The object may be used for other groups."""
        self._stores = []
        self._filled.clear()
        self._numbers.clear()
        self._row_count = 0
        self._in_cells.close()
        self._moved.close()
