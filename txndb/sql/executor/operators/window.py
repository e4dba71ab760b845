"""Window functions, which compute a value for each row from the rows around it.

Rows arrive sorted by partition and order. One partition is held at a time, and may spill. A function is a generator
whose values are taken in pieces, so a long partition does not block the event loop.

An aggregate over a frame that only grows carries its state from row to row. If the start of the frame moves too,
partial states form a queue of two stacks, and each row costs at most two of them, however wide the frame is. That needs
an exact `combine`, so floating-point sums are recomputed for each frame, as in PostgreSQL.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from itertools import chain, compress, repeat
from operator import concat
from typing import Any, Final

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.bridge import yield_point
from txndb.sql.executor.codegen import (
    Batch,
    Codegen,
    Row,
    batch_project,
    bounded_project,
    may_widen,
    row_tuple,
)
from txndb.sql.executor.context import PAUSE_ROWS, ExecContext
from txndb.sql.executor.operators.base import Operator, Rows, over_given
from txndb.sql.executor.operators.frames import Partition, Ranges, Spans, checked, frames
from txndb.sql.executor.runs import Runs, at_least
from txndb.sql.executor.scans.accumulate import builds_value
from txndb.sql.executor.spill.accounts import MemoryAccount
from txndb.sql.executor.spill.sizes import in_batches, rows_bytes
from txndb.sql.executor.spill.stores import RowStore, pieces_of
from txndb.sql.large_values import check_room
from txndb.sql.plan.expr import Const, WindowCall
from txndb.sql.types import sort_key
from txndb.sql.types.core import BOOL
from txndb.sql.types.representations import ValueKind

Values = Iterator[Datum]
SHORT_FRAME_ROWS: Final = 8


class Window(Operator):
    """Appends the values of window functions to each row."""

    input: Operator
    partition: Batch | None
    peers: Batch | None
    functions: Sequence[Function]

    async def collect_each(self, runs: Runs, enough: int | None) -> list[Rows]:
        return await over_given(self, runs, input=await self.input.collect_each(runs, at_least(enough)))

    async def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        are_wide = any(function.has_wide_results for function in self.functions)
        with x.holding() as hold:
            async for rows in self._partitions(x, hold):
                part = Partition(rows, self.peers and _computed(x, self.peers, rows), hold)
                columns = zip(*[function.column(x, part) for function in self.functions], strict=True)
                # Each result of a spilled partition may come from another block.
                must_measure = are_wide or (type(rows) is RowStore and bool(rows.refs))
                for batch in in_batches(map(concat, rows, columns), PAUSE_ROWS, are_wide=must_measure):
                    yield batch
                    await x.yield_to_loop(len(batch) * len(self.functions))

    async def _partitions(self, x: ExecContext, hold: MemoryAccount) -> AsyncIterator[Sequence[Row]]:
        """Yield the rows of each partition, as a list if it is short."""
        unfinished = RowStore(hold)
        last: Any = None
        async for batch in self.input.batches(x):
            first = 0
            for place, key in enumerate(await x.call(self.partition, batch) if self.partition else ()):
                if key != last:
                    if not first and unfinished:
                        unfinished.extend(batch[:place])
                        yield _simplest(unfinished)
                        unfinished = RowStore(hold)
                    elif place:
                        yield batch[first:place]
                    first = place
                    last = key
            unfinished.extend(batch[first:])
        if unfinished:
            yield _simplest(unfinished)


def _simplest(store: RowStore) -> Sequence[Row]:
    return store if store.refs or len(store) > PAUSE_ROWS else store.rows


def _computed(x: ExecContext, compute: Batch, rows: Sequence[Row]) -> Iterator[list[Datum]]:
    """Yield the values of an expression for the rows of a partition, in batches."""
    for batch in pieces_of(rows, PAUSE_ROWS):
        yield compute(batch, x.params, x.env)
        yield_point(len(batch) // 4)


class Function:
    """A compiled call of a window function."""

    __slots__ = ("args", "call", "descending", "distances", "has_wide_results", "keep", "ranges", "wide")

    def __init__(self, new_gen: Callable[[], Codegen], call: WindowCall) -> None:
        frame = call.frame
        null = Const(BOOL, None)
        self.call = call
        self.wide = any(map(may_widen, call.args))
        self.has_wide_results = call.type.length < 0 and call.type.kind != ValueKind.DECIMAL
        self.args: Any = (bounded_project if self.wide else batch_project)(new_gen(), call.args)
        self.keep: Batch | None = None
        if call.filter is not None:
            gen = new_gen()
            self.keep = gen.function("rows, p, ctx", f"[bool({gen.truth(call.filter)}) for r in rows]")
        self.distances = row_tuple(new_gen(), (frame.first or null, frame.last or null))
        self.descending = bool(call.order) and call.order[0][1]
        self.ranges: Batch | None = None
        if frame.value is not None:
            limits = (frame.value, frame.low or null, frame.high or null)
            self.ranges = batch_project(new_gen(), limits)

    def column(self, x: ExecContext, part: Partition) -> Values:
        """Return an iterator over the function's value for each row of a partition."""
        call = self.call
        args = part.new_sequence(is_wide=self.wide)
        for rows in pieces_of(part.rows, PAUSE_ROWS):
            if self.keep is None:
                for computed in self._arguments(x, rows):
                    args.extend(computed)
                continue
            kept = self.keep(rows, x.params, x.env)
            places = iter(kept)
            for computed in self._arguments(x, list(compress(rows, kept))):
                args.extend(_with_gaps(computed, places))
            args.extend([None for _ in places])
            yield_point(len(rows) // 4)
        distances = checked(call.frame, self.distances((), x.params, x.env))
        spans = frames(call.frame, part, distances, self._ranges(x, part))
        if call.spec is not None:
            return aggregated(call, part, args, spans)
        if call.name in _BY_PLACE:
            return _BY_PLACE[call.name](part, args)
        return _in_frame(call.name, args, spans)

    def _arguments(self, x: ExecContext, rows: Rows) -> Iterator[list[Any]]:
        """Yield the rows' arguments, a few at a time if they are large. A row that the function ignores gets None."""
        while rows:
            computed = self.args(rows, x.params, x.env)
            args: list[Any] = computed[0] if self.wide else computed
            if self.call.spec is not None and self.call.spec.strict:
                args = [None if None in values else values for values in args]
            yield args
            yield_point(len(rows) // 4)
            rows = rows[len(args) :]

    def _ranges(self, x: ExecContext, part: Partition) -> Ranges | None:
        if self.ranges is None:
            return None
        assert self.call.frame.value is not None
        triples: Iterator[Row] = chain.from_iterable(_computed(x, self.ranges, part.rows))
        if (key := sort_key(self.call.frame.value.type)) is not None:
            triples = (tuple(None if value is None else key(value) for value in triple) for triple in triples)
        return Ranges(part.keep(triples), self.descending)


def _with_gaps(args: list[Any], kept: Iterator[bool]) -> list[Any]:
    """Put None before the arguments of each row for the rows before it that FILTER has dropped."""
    spread: list[Any] = []
    for values in args:
        while not next(kept):
            spread.append(None)
        spread.append(values)
    return spread


# --- aggregates over frames


def aggregated(
    call: WindowCall, part: Partition, inputs: Sequence[tuple[Datum, ...] | None], spans: Iterator[Spans]
) -> Values:
    """Yield an aggregate's value for each frame. `inputs` has each row's arguments, or None if the row is excluded."""
    spec = call.spec
    exact = spec.combine is not None and not any(arg.type.kind == ValueKind.FLOAT for arg in call.args)
    running = _GrowingState if builds_value(call.name, spec) else _RunningState
    state = _Queue(spec, part, inputs) if exact else running(spec, inputs)
    before: Spans | None = None
    value = None
    for span in spans:
        if span != before:
            value = spec.final(state.over(span))
            before = span
        yield list(value) if type(value) is list else value


class _RunningState:
    """An aggregate state that is carried on while the frame only grows, and is otherwise recomputed."""

    def __init__(self, spec: Any, inputs: Sequence[tuple[Datum, ...] | None]) -> None:
        self.spec = spec
        self.inputs = inputs
        self.first = self.last = 0
        self.state = spec.init()

    def over(self, spans: Spans) -> Any:
        """Return the state for the rows in these spans."""
        if len(spans) != 1 or spans[0][0] != self.first or spans[0][1] < self.last:
            self.state, self.first = self.spec.init(), spans[0][0] if len(spans) == 1 else -1
            self.last = self.first
        for first, last in spans:
            self._take(max(first, self.last) if len(spans) == 1 else first, last)
        self.last = spans[-1][1] if spans else -1
        return self.state

    def _take(self, first: int, last: int) -> None:
        state = self.state
        step = self.spec.step
        inputs = self.inputs
        for place in range(first, last):
            if (values := inputs[place]) is not None:
                state = step(state, *values)
            if not place & 255:
                yield_point(32)
        self.state = state


class _GrowingState(_RunningState):
    """The state of an aggregate such as `array_agg`, which holds all values of the frame and must fit in memory."""

    size = 0

    def _take(self, first: int, last: int) -> None:
        if not self.state:
            self.size = 0
        if type(self.inputs) is list:
            super()._take(first, last)
            return
        assert isinstance(self.inputs, RowStore)
        for piece in self.inputs.pieces(PAUSE_ROWS, first, last):
            self.size += rows_bytes(piece)
            check_room(2 * self.size)
            super()._take(first, first + len(piece))
            first += len(piece)


class _Queue:
    """Aggregates over a sliding window frame, using a queue made of two stacks.

    The frame's rows [first, last) are split at `middle`. `front` has a partial state for each suffix of the rows before
    `middle`, and `back` is the running state of the rows from `middle` on. So one `combine` gives the state of the
    frame.
    """

    def __init__(self, spec: Any, part: Partition, inputs: Sequence[tuple[Datum, ...] | None]) -> None:
        self.spec = spec
        self.part = part
        self.inputs = inputs
        self.plain = _RunningState(spec, inputs)
        self.base = self.middle = 0
        self.front: Sequence[Any] = []
        """The partial states of the rows from `base` up to `middle`: entry i covers the last i + 1 of them."""
        self.back = _RunningState(spec, inputs)

    def over(self, spans: Spans) -> Any:
        """Return the state for the rows in these spans."""
        if len(spans) != 1 or spans[0][0] == 0:
            return self.plain.over(spans)
        first, last = spans[0]
        if not self.base <= first < self.middle <= last:  # With EXCLUDE, the first row can also move back.
            self._divide(first, last)
        front = self.front[self.middle - 1 - first]
        return (
            self.spec.combine(front, self.back.over(((self.middle, last),))) if last > self.middle else front
        )

    def _divide(self, first: int, last: int) -> None:
        """Move all rows of the frame to the front stack."""
        self.base = first
        self.middle = last
        states = self._suffix_states(first, last)
        if type(self.inputs) is list or last - first <= SHORT_FRAME_ROWS:
            self.front = list(states)
        else:
            self.front = self.part.keep(states, are_wide=True)

    def _suffix_states(self, first: int, last: int) -> Iterator[Any]:
        spec = self.spec
        state = None
        for place in range(last - 1, first - 1, -1):
            values = self.inputs[place]
            own = spec.init() if values is None else spec.step(spec.init(), *values)
            state = own if place == last - 1 else spec.combine(own, state)
            yield state


# --- functions of a row's place


def _row_number(part: Partition, args: Sequence[Row]) -> Values:
    return iter(range(1, len(part.rows) + 1))


def _rank(part: Partition, args: Sequence[Row]) -> Values:
    return (part.starts[group] + 1 for group in part.groups)


def _dense_rank(part: Partition, args: Sequence[Row]) -> Values:
    return (group + 1 for group in part.groups)


def _percent_rank(part: Partition, args: Sequence[Row]) -> Values:
    others = len(part.rows) - 1
    return (part.starts[group] / others if others else 0.0 for group in part.groups)


def _cume_dist(part: Partition, args: Sequence[Row]) -> Values:
    return (part.ends[group] / len(part.rows) for group in part.groups)


def _ntile(part: Partition, args: Sequence[Row]) -> Values:
    """Compute ntile(n): number the rows by n buckets of equal size, the earlier ones getting any extra rows.

    As in PostgreSQL, n is taken from the first row in which it is not NULL, and the numbering begins at that row.
    """
    skipped, count = next(((at, row[0]) for at, row in enumerate(args) if row[0] is not None), (0, None))
    if count is None:
        return iter([None] * len(part.rows))
    if count <= 0:
        raise sql_error(
            SqlState.INVALID_ARGUMENT_FOR_NTILE_FUNCTION, "argument of ntile must be greater than zero"
        )
    size, larger = divmod(len(part.rows), count)
    edge = larger * (size + 1)
    buckets = (
        place // (size + 1) + 1 if place < edge else larger + (place - edge) // size + 1
        for place in range(len(part.rows) - skipped)
    )
    return chain(repeat(None, skipped), buckets)


def _shifted(sign: int) -> Callable[[Partition, Sequence[Row]], Values]:
    def values(part: Partition, args: Sequence[Row]) -> Values:
        for place, given in enumerate(args):
            distance = given[1] if len(given) > 1 else 1
            if distance is None:
                yield None
                continue
            other = place + sign * distance
            if 0 <= other < len(args):
                yield args[other][0]
            else:
                yield given[2] if len(given) > 2 else None

    return values


_BY_PLACE: dict[str, Callable[[Partition, Sequence[Row]], Values]] = {
    "row_number": _row_number,
    "rank": _rank,
    "dense_rank": _dense_rank,
    "percent_rank": _percent_rank,
    "cume_dist": _cume_dist,
    "ntile": _ntile,
    "lag": _shifted(-1),
    "lead": _shifted(1),
}


def _in_frame(name: str, args: Sequence[Row], spans: Iterator[Spans]) -> Values:
    """Compute first_value, last_value or nth_value for each frame."""
    for given, seen in zip(args, spans, strict=True):
        if name == "nth_value":
            if given[1] is None:
                yield None
                continue
            if given[1] <= 0:
                raise sql_error(
                    SqlState.INVALID_ARGUMENT_FOR_NTH_VALUE_FUNCTION,
                    "argument of nth_value must be greater than zero",
                )
        if not seen:
            yield None
        elif name == "last_value":
            yield args[seen[-1][1] - 1][0]
        else:
            yield _nth(args, seen, 0 if name == "first_value" else given[1] - 1)


def _nth(args: Sequence[Row], seen: Spans, number: int) -> Datum:
    for first, last in seen:
        if number < last - first:
            return args[first + number][0]
        number -= last - first
    return None
