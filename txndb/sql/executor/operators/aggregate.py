"""Hash aggregation. If the input is sorted by the keys, each group is emitted as soon as it ends."""

from __future__ import annotations

import operator
from collections import defaultdict, deque
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Sequence
from itertools import islice, repeat
from operator import concat, itemgetter
from typing import Any, Final

from txndb.primitives.datum import Datum
from txndb.sql.bridge import require_yield_points
from txndb.sql.executor.codegen import Batch, Codegen, Row, batch_project, batch_value, is_unbounded
from txndb.sql.executor.context import PAUSE_ROWS, ExecContext
from txndb.sql.executor.operators.base import Operator, Rows, over_given
from txndb.sql.executor.operators.kept_values import KeptValues
from txndb.sql.executor.operators.scan import pushed_down
from txndb.sql.executor.runs import Runs, at_least, held, mapped
from txndb.sql.executor.scans.accumulate import CellAggregate, initial_source, keeps_values, step_lines
from txndb.sql.executor.scans.bounds import BoundsCode
from txndb.sql.executor.scans.pushdown import read_groups
from txndb.sql.executor.scans.scan_spec import Program
from txndb.sql.executor.spill.accounts import MemoryAccount, Partitions
from txndb.sql.executor.spill.sizes import in_batches, rows_bytes, value_bytes
from txndb.sql.functions.definition import identity
from txndb.sql.plan import physical as ph
from txndb.sql.plan.expr import Aggregate
from txndb.sql.types import EvalContext, group_key

GROUP_BYTES: Final = 250
STATE_BYTES: Final = 50
"""The approximate memory of a group, and of the state of one aggregate."""
WIDE_ROW_BYTES: Final = 512
CELL_BYTES: Final = 250
CALLS_PER_FUNCTION: Final = 16

Groups = dict[Any, list[Any]]
"""The states of each group, by its hashable key."""
Feed = Callable[[Sequence[Row], Iterable[list[Any]], Sequence[Datum], EvalContext], None]
"""A function that adds each row to the aggregate states of its group."""


def _finished(
    keys: Iterable[Iterable[Datum]], states: list[list[Any]], finals: Sequence[Callable[[Any], Datum]]
) -> Rows:
    """Build the output row of each group: its key values, then the final value of each aggregate.

    `keys` has one sequence of values for each GROUP BY column.
    """
    columns = zip(finals, zip(*states, strict=True), strict=True)
    values = [column if final is identity else map(final, column) for final, column in columns]
    return list(zip(*keys, *values, strict=True)) or [()] * len(states)


class HashAggregate(Operator):
    """Groups rows by hash. Without keys it emits one row, even if the input is empty."""

    input: Operator
    key_count: int
    values: Batch | None
    """Computes the key of each row: a value, or a tuple of several."""
    hashable: Callable[[Any], Any] | None
    """Makes a group key hashable with SQL's equality. None if Python already compares the key as SQL does."""
    start: Callable[[], list[Any]]
    feeds: list[Feed]
    finals: list[Callable[[Any], Datum]]
    cells: list[CellAggregate]
    extremes: list[int]
    """The positions of the calls of min and max on values of variable length."""
    ordered: bool
    only_counts: bool

    async def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        kept = KeptValues(x, self.cells) if self.cells else None
        try:
            if self.values is not None:
                with x.holding() as hold:
                    async for rows in self._groups(x, hold, kept, self.input.batches(x), 0):
                        yield rows
                return
            states = self.start()
            count = 0
            async for batch in self.input.batches(x):
                count += len(batch)
                if batch and not self.only_counts:
                    await self._feed(x, kept, batch, [states] * len(batch))
            if kept is None:
                yield [(count,) * len(states)] if self.only_counts else _finished((), [states], self.finals)
                return
            async for rows in self._emit(x, kept, {(): states}, {}):
                yield rows
        finally:
            if kept is not None:
                kept.close()

    async def collect_each(self, runs: Runs, enough: int | None) -> list[Rows]:
        inputs = await self.input.collect_each(
            runs, at_least(enough) if self.ordered and self.values else None
        )
        if self.values is not None:
            return await over_given(self, runs, input=inputs)
        results = await mapped(runs, inputs, self._only_row, skips_empty=False)
        return held(runs, results) if self.cells else results

    def _only_row(self, rows: Sequence[Row], params: Sequence[Datum], env: EvalContext) -> Rows:
        """Aggregate a few rows that are one group."""
        if self.only_counts:
            return [(len(rows),) * len(self.finals)]
        states = self.start()
        for feed in self.feeds if rows else ():
            feed(rows, repeat(states), params, env)
        return [tuple(map(operator.call, self.finals, states))]

    async def _feed(
        self, x: ExecContext, kept: KeptValues | None, batch: Rows, states: list[list[Any]]
    ) -> None:
        """Add each row to the states of its group."""
        if kept is not None:
            kept.before_batch(states if self.key_count else states[:1])
        for feed in self.feeds:
            feed(batch, states, x.params, x.env)
            await x.yield_to_loop(len(batch))
        if kept is not None:
            await kept.after_batch(batch)

    async def _groups(
        self,
        x: ExecContext,
        hold: MemoryAccount,
        kept: KeptValues | None,
        batches: AsyncIterator[Rows],
        level: int,
    ) -> AsyncIterator[Rows]:
        """Aggregate the batches. Once the budget is used up, the rows of new groups are spilled, partitioned by key,
        and aggregated after the groups in memory."""
        assert self.values is not None
        groups: Groups = defaultdict(self.start)
        shown: dict[Any, Any] = {}
        aside: Partitions | None = None
        widened_bytes = 0
        group_bytes = GROUP_BYTES + STATE_BYTES * len(self.finals) + CELL_BYTES * len(self.cells)

        async def add(rows: Rows, keys: list[Any], values: list[Any]) -> None:
            if self.hashable is not None:
                deque(map(shown.setdefault, keys, values), 0)
            await self._feed(x, kept, rows, list(map(groups.__getitem__, keys)))

        async for batch in batches:
            if aside is not None:
                batch = await self._known(x, batch, groups, aside)
            if not batch:
                continue
            values = await x.call(self.values, batch)
            keys = values if self.hashable is None else list(map(self.hashable, values))
            if self.ordered and keys[-1] not in groups:
                last = keys.index(keys[-1])
                await add(batch[:last], keys[:last], values[:last])
                async for rows in self._emit(x, kept, groups, shown):
                    yield rows
                await add(batch[last:], keys[last:], values[last:])
                continue
            before = len(groups)
            widening = self._widening_groups(batch, keys, groups)
            bytes_before = self._extremes_bytes(widening)
            await add(batch, keys, values)
            if widening:
                growth = max(self._extremes_bytes(widening) - bytes_before, -widened_bytes)
                hold.pin(growth)
                widened_bytes += growth
            if added := len(groups) - before:  # A new group stores its key and any min or max value.
                size = rows_bytes(batch) + (0 if self.hashable is None else rows_bytes(keys))
                if hold.add(added * (group_bytes + size // len(batch))) and aside is None:
                    aside = Partitions(hold, level)
        async for rows in self._emit(x, kept, groups, shown):
            yield rows
        hold.clear()
        if aside is None:
            return
        await aside.finish()
        for refs in filter(None, aside.refs):
            async for rows in self._groups(x, hold, kept, hold.read_all(refs), level + 1):
                yield rows

    def _widening_groups(self, batch: Rows, keys: list[Any], groups: Groups) -> list[list[Any]]:
        """Return the existing groups whose minimum or maximum may become much wider. Their states cannot spill."""
        if not self.extremes or self.ordered or rows_bytes(batch) < WIDE_ROW_BYTES * len(batch):
            return []
        return [groups[key] for key in dict.fromkeys(keys) if key in groups]

    def _extremes_bytes(self, groups: list[list[Any]]) -> int:
        return sum(value_bytes(states[at]) for states in groups for at in self.extremes)

    async def _known(self, x: ExecContext, batch: Rows, groups: Groups, aside: Partitions) -> Rows:
        """Return the rows of the groups that are in memory, and spill the others."""
        assert self.values is not None
        known: Rows = []
        others: Rows = []
        other_keys = []
        keys = map(self.hashable or identity, await x.call(self.values, batch))
        for row, key in zip(batch, keys, strict=True):
            if key in groups:
                known.append(row)
            else:
                others.append(row)
                other_keys.append(key)
        await aside.extend(other_keys, others)
        await x.yield_to_loop(len(batch))
        return known

    async def _emit(
        self, x: ExecContext, kept: KeptValues | None, groups: Groups, shown: dict[Any, Any]
    ) -> AsyncIterator[Rows]:
        """Yield the output row of each group, and then drop the groups. `shown` has the values of converted keys."""
        stored = {} if kept is None or kept.can_finish_in_cells() else await kept.finish()
        values = map(shown.__getitem__, groups) if shown else iter(groups)
        rows: Iterator[Any] = zip(values) if self.key_count == 1 else values
        columns: list[Iterable[Datum]] = []
        for at, final in enumerate(self.finals):
            states = map(itemgetter(at), groups.values())
            columns.append(stored.get(at, states if final is identity else map(final, states)))
        if columns:
            rows = map(concat, rows, zip(*columns, strict=True))
        for batch in in_batches(rows, PAUSE_ROWS, are_wide=bool(stored)):
            await x.yield_to_loop(len(batch))
            yield batch
        groups.clear()
        shown.clear()
        if kept is not None:
            kept.close()


class FinalAggregate(Operator):
    """Combines the partial aggregates that leaseholders compute for each page of a scan.

    If pushdown is not possible, or the groups exceed the memory budget, it runs `whole` instead, which aggregates all
    rows on the gateway.
    """

    whole: Operator
    bounds: BoundsCode
    program: Program
    key_count: int
    specs: list[tuple[Any, Callable[[Any], Any] | None]]
    """The definition of each aggregate, and the function that deserializes its state."""
    shares_scan: bool = False
    """Whether a run has so few rows that it pays to fetch them together with those of other runs."""

    async def collect_each(self, runs: Runs, enough: int | None) -> list[Rows]:
        if self.shares_scan:
            return await self.whole.collect_each(runs, enough)
        return await super().collect_each(runs, enough)

    async def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        answers = pushed_down(x, self.bounds, self.program)
        groups = None if answers is None else await self._combined(x, answers)
        if groups is None:  # nothing was emitted yet, so start over with the operator that can spill
            async for rows in self.whole.batches(x):
                yield rows
            return
        if not self.key_count and not groups:
            groups[()] = [spec.init() for spec, _ in self.specs]
        finals = [spec.final for spec, _ in self.specs]
        remaining = iter(groups)
        while keys := list(islice(remaining, PAUSE_ROWS)):
            yield _finished(zip(*keys, strict=True), list(map(groups.__getitem__, keys)), finals)
            await x.yield_to_loop(len(keys))

    async def _combined(self, x: ExecContext, answers: AsyncIterator[list[bytes]]) -> Groups | None:
        """Return all groups, or None if they exceed the budget."""
        groups: Groups = {}
        with x.holding() as hold:
            async for some in answers:
                for answer in some:
                    before = len(groups)
                    self._combine(groups, found := read_groups(answer))
                    each = GROUP_BYTES + STATE_BYTES * len(self.specs) + len(answer) // max(1, len(found))
                    if hold.add((len(groups) - before) * each):
                        return None
        return groups

    def _combine(self, groups: dict[Any, list[Any]], found: list[list[Any]]) -> None:
        """Merge the partial groups of one page into `groups`."""
        count = self.key_count
        readers = [(at, read) for at, (_, read) in enumerate(self.specs) if read is not None]
        combine = [spec.combine for spec, _ in self.specs]
        for group in found:
            key = tuple(group[:count])
            states = group[count:]
            for at, read in readers:
                states[at] = read(states[at])
            known = groups.get(key)
            if known is None:
                groups[key] = states
            else:
                groups[key] = [join(a, b) for join, a, b in zip(combine, known, states, strict=True)]


def aggregate_operator(
    new_gen: Callable[[], Codegen], node: ph.HashAggregate, below: Operator
) -> HashAggregate:
    """Build the operator of an aggregation over its built input."""
    keys = node.keys
    calls = node.aggregates
    gen = new_gen()
    values = None
    if keys:
        values = batch_value(new_gen(), keys[0]) if len(keys) == 1 else batch_project(new_gen(), keys)
    cells = {at: CellAggregate(call, at) for at, call in enumerate(calls) if keeps_values(call)}
    if cells or any(is_unbounded(call.type) for call in calls):
        require_yield_points()
    return HashAggregate(
        below,
        len(keys),
        values,
        _hashable(new_gen(), [group_key(key.type) for key in keys]),
        gen.function("", initial_source(gen, calls)),
        [_feed(new_gen(), calls, first) for first in range(0, len(calls), CALLS_PER_FUNCTION)],
        [cells[at].finish if at in cells else call.spec.final for at, call in enumerate(calls)],
        list(cells.values()),
        [
            at
            for at, call in enumerate(calls)
            if call.name in ("min", "max") and call.type.length < 0 and at not in cells
        ],
        node.ordered,
        not keys and all(call.name == "count" and not call.args and call.filter is None for call in calls),
    )


def _hashable(gen: Codegen, converters: list[Callable[[Any], Any] | None]) -> Callable[[Any], Any] | None:
    if not any(converters):
        return None
    cells = ["k"] if len(converters) == 1 else [f"k[{at}]" for at in range(len(converters))]
    parts = [
        cell if convert is None else f"None if {cell} is None else {gen.bind(convert)}({cell})"
        for cell, convert in zip(cells, converters, strict=True)
    ]
    made: Callable[[Any], Any] = gen.function("k", f"({', '.join(parts)})")
    return made


def _feed(gen: Codegen, calls: Sequence[Aggregate], first: int) -> Feed:
    numbered = enumerate(calls[first : first + CALLS_PER_FUNCTION], first)
    lines = [f"    {line}" for at, call in numbered for line in step_lines(gen, call, at)]
    made: Feed = gen.function("rows, states, p, ctx", "None", ["for r, s in zip(rows, states):", *lines])
    return made
