"""Hash aggregation. If the input is sorted by the keys, each group is emitted as soon as it ends."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from itertools import islice
from operator import itemgetter
from typing import Any, Final

from txndb.sql.binder.functions import GATHER
from txndb.sql.executor.codegen import Batch, Codegen, batch_project
from txndb.sql.executor.context import PAUSE_ROWS, ExecContext
from txndb.sql.executor.memory import MemoryAccount, Partitions, Ref
from txndb.sql.executor.operators.base import Operator, Rows
from txndb.sql.executor.operators.scan import SpanScan, program_results
from txndb.sql.executor.operators.sort import Reversed
from txndb.sql.executor.pushdown import read_groups
from txndb.sql.executor.sizes import rows_bytes
from txndb.sql.plan import physical as ph
from txndb.sql.plan.expr import Aggregate
from txndb.sql.types import group_key, sort_key


class _Spec:
    """A compiled aggregate call, with its DISTINCT, FILTER and ORDER BY."""

    def __init__(self, new_gen: Callable[[], Codegen], node: Aggregate) -> None:
        spec = node.spec
        self.init: Callable[[], Any] = spec.init
        self.step: Callable[..., Any] = spec.step
        self.final: Callable[[Any], Any] = spec.final
        self.strict: bool = spec.strict
        self.many = len(node.args)
        self.args: Batch | None = None
        if node.args:
            gen = new_gen()
            items = ", ".join(gen.value(a) for a in node.args)
            body = f"({items})" if self.many > 1 else items
            self.args = gen.function("rows, p, ctx", f"[{body} for r in rows]")
        self.keep: Batch | None = None
        if node.filter is not None:
            gen = new_gen()
            self.keep = gen.function("rows, p, ctx", f"[bool({gen.truth(node.filter)}) for r in rows]")
        self.distinct_key: Callable[[Any], Any] | None = None
        if node.distinct:
            keys = [group_key(a.type) or _identity for a in node.args]
            self.distinct_key = keys[0] if len(keys) == 1 else _tuple_key(keys)
        self.order: Batch | None = None
        order = node.order_by
        if node.distinct and (order or node.name in ("array_agg", "string_agg", GATHER)):
            given = [item[0] for item in order]
            order = (*order, *((a, False, False) for a in node.args if a not in given))
        if order:
            self.order = _order_keys(new_gen(), order)
        self.counts = node.name == "count" and not node.args
        self.keeps_values = node.distinct or bool(order) or node.name in ("array_agg", "string_agg", GATHER)
        """Whether a group grows with its rows."""

    def start(self) -> list[Any]:
        """Return the cell of a new group: the state, the distinct values seen, and the values that await sorting."""
        seen: Any = set() if self.distinct_key is not None else None
        return [self.init(), seen, [] if self.order is not None else None]

    def feed(self, cell: list[Any], values: Sequence[Any], orders: Sequence[Any] | None) -> None:
        """Add a group's values from one batch."""
        if self.strict and self.many:
            if self.many == 1:
                keep = [i for i, v in enumerate(values) if v is not None]
            else:
                keep = [i for i, v in enumerate(values) if None not in v]
            if len(keep) != len(values):
                values = [values[i] for i in keep]
                orders = [orders[i] for i in keep] if orders is not None else None
        if self.distinct_key is not None:
            fresh = self._distinct(cell[1], values)
            values = [values[i] for i in fresh]
            orders = [orders[i] for i in fresh] if orders is not None else None
        if cell[2] is not None and orders is not None:
            cell[2] += zip(orders, values, strict=False)
        else:
            self._steps(cell, values)

    def _distinct(self, seen: set[Any], values: Sequence[Any]) -> list[int]:
        """Return the indexes of the values that were not seen before."""
        fresh = []
        assert self.distinct_key is not None
        for i, value in enumerate(values):
            key = None if value is None else self.distinct_key(value)
            if key not in seen:
                seen.add(key)
                fresh.append(i)
        return fresh

    def _steps(self, cell: list[Any], values: Sequence[Any]) -> None:
        state, step = cell[0], self.step
        if self.counts:
            state += len(values)
        elif self.many == 0:
            for _ in values:
                state = step(state)
        elif self.many == 1:
            for value in values:
                state = step(state, value)
        else:
            for value in values:
                state = step(state, *value)
        cell[0] = state

    def result(self, cell: list[Any]) -> Any:
        """The aggregate's value for a finished group."""
        if cell[2]:
            cell[2].sort(key=itemgetter(0))
            self._steps(cell, [v for _, v in cell[2]])
        return self.final(cell[0])


def _identity(value: Any) -> Any:
    return value


def _tuple_key(keys: Sequence[Callable[[Any], Any]]) -> Callable[[Any], Any]:
    return lambda values: tuple(None if v is None else k(v) for k, v in zip(keys, values, strict=True))


def _order_keys(gen: Codegen, order: Sequence[Any]) -> Batch:
    parts = []
    for expr, descending, nulls_first in order:
        name = gen.temp()
        key = sort_key(expr.type)
        value = f"{gen.bind(key, 'key')}({name})" if key is not None else name
        if descending:
            value = f"{gen.bind(Reversed, 'rev')}({value})"
        null = "0" if nulls_first else "2"
        parts.append(f"({null}, 0) if ({name} := {gen.value(expr)}) is None else (1, {value})")
    made: Batch = gen.function("rows, p, ctx", f"[({', '.join(parts)},) for r in rows]")
    return made


Groups = dict[Any, tuple[Any, list[list[Any]]]]
GROUP_BYTES: Final = 250
STATE_BYTES: Final = 50
"""The approximate memory of a group, and of the state of one aggregate."""


async def _parts(hold: MemoryAccount, refs: list[Ref]) -> AsyncIterator[Rows]:
    """Read spilled rows back."""
    for ref in refs:
        rows: Rows = await hold.read(ref)
        yield rows


class HashAggregate(Operator):
    """Groups rows by hash. Without keys it emits one row, even if the input is empty."""

    input: Operator
    key: Batch | None
    key_values: Batch | None
    specs: list[_Spec]
    ordered: bool

    async def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        given = False
        with x.holding() as hold:
            async for rows in self._groups(x, hold, self.input.batches(x), 0):
                given = True
                yield rows
        if self.key is None and not given:
            yield self._rows({(): ((), [s.start() for s in self.specs])})

    async def _groups(
        self, x: ExecContext, hold: MemoryAccount, batches: AsyncIterator[Rows], level: int
    ) -> AsyncIterator[Rows]:
        """Aggregate the batches. Once the budget is used up, the rows of new groups are spilled, partitioned by key,
        and aggregated after the groups in memory."""
        groups: Groups = {}
        aside: Partitions | None = None
        async for batch in batches:
            if aside is not None:
                batch = await self._known(x, batch, groups, aside)
            if not batch:
                continue
            before = len(groups)
            last = await self._feed(batch, groups, x)
            size = (len(groups) - before) * (GROUP_BYTES + STATE_BYTES * len(self.specs))
            if any(spec.keeps_values for spec in self.specs):
                size += rows_bytes(batch)
            elif len(groups) > before:  # A new group keeps its key, and min and max keep a value.
                size += rows_bytes(batch) * (len(groups) - before) // len(batch)
            if hold.add(size) and self.key is not None and aside is None and not self.ordered:
                aside = Partitions(hold, level)
            if self.ordered and len(groups) > 1:
                open_group = groups.pop(last)
                yield self._rows(groups)
                hold.clear()
                groups = {last: open_group}
        for rows in self._finished(groups):
            await x.yield_to_loop(len(rows))
            yield rows
        if aside is None:
            return
        groups.clear()
        hold.clear()
        await aside.finish()
        for refs in aside.refs:
            if refs:
                async for rows in self._groups(x, hold, _parts(hold, refs), level + 1):
                    yield rows

    async def _known(self, x: ExecContext, batch: Rows, groups: Groups, aside: Partitions) -> Rows:
        """Return the rows of the groups that are in memory, and spill the others."""
        assert self.key is not None
        known: Rows = []
        for row, key in zip(batch, await x.call(self.key, batch), strict=True):
            if key in groups:
                known.append(row)
            else:
                await aside.add(key, row)
        await x.yield_to_loop(len(batch))
        return known

    def _finished(self, groups: Groups) -> Iterator[Rows]:
        """Yield the rows of finished groups, a few thousand at a time."""
        cells = iter(groups.items())
        while part := dict(islice(cells, PAUSE_ROWS)):
            yield self._rows(part)

    async def _feed(self, batch: Rows, groups: dict[Any, Any], x: ExecContext) -> Any:
        """Add a batch to its groups, and return the last row's key."""
        members: dict[Any, list[int]] | None = None
        last: Any = ()
        if self.key is None:
            if () not in groups:
                groups[()] = ((), [s.start() for s in self.specs])
        else:
            assert self.key_values is not None
            keys = await x.call(self.key, batch)
            members = {}
            for i, key in enumerate(keys):
                found = members.get(key)
                if found is None:
                    members[key] = [i]
                else:
                    found.append(i)
            values = await x.call(self.key_values, [batch[m[0]] for m in members.values()])
            for key, value in zip(members, values, strict=True):
                if key not in groups:
                    groups[key] = (value, [s.start() for s in self.specs])
            last = keys[-1]
        for at, spec in enumerate(self.specs):
            await self._feed_one(at, spec, batch, groups, members, x)
        return last

    async def _feed_one(
        self,
        at: int,
        spec: _Spec,
        batch: Rows,
        groups: dict[Any, Any],
        members: dict[Any, list[int]] | None,
        x: ExecContext,
    ) -> None:
        keep = await x.call(spec.keep, batch) if spec.keep is not None else None
        if keep is not None:
            # arguments of rows that the filter drops are not evaluated
            chosen = [i for i, k in enumerate(keep) if k]
            rows: Rows = [batch[i] for i in chosen]
            place = {i: at for at, i in enumerate(chosen)}
        else:
            rows = batch
        values = await x.call(spec.args, rows) if spec.args is not None else rows
        orders = await x.call(spec.order, rows) if spec.order is not None else None
        if members is None:
            spec.feed(groups[()][1][at], values, orders)
            return
        for key, indices in members.items():
            if keep is not None:
                indices = [place[i] for i in indices if keep[i]]
            part = [values[i] for i in indices]
            spec.feed(groups[key][1][at], part, [orders[i] for i in indices] if orders is not None else None)

    def _rows(self, groups: dict[Any, Any]) -> Rows:
        return [
            (*values, *(s.result(cell) for s, cell in zip(self.specs, cells, strict=True)))
            for values, cells in groups.values()
        ]


class FinalAggregate(Operator):
    """Combines the partial aggregates that leaseholders compute for each page. If pushdown is not possible, `whole`
    does the aggregation."""

    whole: Operator
    scan: SpanScan
    program: Callable[[Sequence[Any], Any], bytes]
    key_count: int
    specs: list[tuple[Any, Callable[[Any], Any] | None]]
    """The definition of each aggregate, and the function that deserializes its state."""

    async def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        spans = self.scan.bounds.listed((), x)
        if not spans or not x.view.can_push_down(spans[0][0], spans[-1][1]):
            async for rows in self.whole.batches(x):
                yield rows
            return
        groups: dict[Any, list[Any]] = {}
        full = False
        with x.holding() as hold:
            async for answer in program_results(x, spans, self.program(x.params, x.env)):
                before = len(groups)
                self._combine(groups, found_groups := read_groups(answer))
                each = GROUP_BYTES + STATE_BYTES * len(self.specs) + len(answer) // max(1, len(found_groups))
                if full := hold.add((len(groups) - before) * each):
                    break
        if full:  # nothing was emitted yet, so start over with the operator that can spill
            groups.clear()
            async for rows in self.whole.batches(x):
                yield rows
            return
        if not self.key_count and not groups:
            groups[()] = [spec.init() for spec, _ in self.specs]
        finals = [spec.final for spec, _ in self.specs]
        found = iter(groups.items())
        while part := list(islice(found, PAUSE_ROWS)):
            yield [
                (*key, *[final(state) for final, state in zip(finals, states, strict=True)])
                for key, states in part
            ]
            await x.yield_to_loop(len(part))

    def _combine(self, groups: dict[Any, list[Any]], found: list[list[Any]]) -> None:
        """Merge the partial groups of one page into `groups`."""
        count = self.key_count
        readers = [(at, read) for at, (_, read) in enumerate(self.specs) if read is not None]
        combine = [spec.combine for spec, _ in self.specs]
        for group in found:
            key, states = tuple(group[:count]), group[count:]
            for at, read in readers:
                states[at] = read(states[at])
            known = groups.get(key)
            if known is None:
                groups[key] = states
            else:
                groups[key] = [join(a, b) for join, a, b in zip(combine, known, states, strict=True)]


def aggregate_operator(
    new_gen: Callable[[], Codegen], node: ph.HashAggregate, below: Operator, key: Batch | None
) -> Operator:
    """Build the operator of an aggregation over its built input. `key` computes hashable group keys."""
    key_values = batch_project(new_gen(), node.keys) if node.keys else None
    specs = [_Spec(new_gen, a) for a in node.aggregates]
    return HashAggregate(below, key, key_values, specs, node.ordered)
