"""Window functions, which compute a value for each row from the rows around it.

Rows arrive sorted by partition and order. One partition is in memory at a time. A function is a generator whose values
are taken in pieces, so a long partition does not block the event loop.

An aggregate over a frame that only grows carries its state from row to row. If the start of the frame moves too,
partial states form a queue of two stacks, and each row costs at most two of them, however wide the frame is. That needs
an exact `combine`, so floating-point sums are recomputed for each frame, as in PostgreSQL.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from itertools import islice
from typing import Any

from txndb.datum import Datum
from txndb.errors import sql_error
from txndb.sql.executor.codegen import (
    Batch,
    Codegen,
    Row,
    batch_project,
    bounded_project,
    may_widen,
    row_tuple,
)
from txndb.sql.executor.context import PAUSE_ROWS, ROWS_HELD_MAX, ExecContext
from txndb.sql.executor.memory import ResidentRows
from txndb.sql.executor.operators.base import Operator, Rows
from txndb.sql.executor.operators.frames import Partition, Ranges, Spans, checked, frames
from txndb.sql.plan.expr import Const, WindowCall
from txndb.sql.types import sort_key
from txndb.sql.types.core import BOOL
from txndb.sql.types.representations import ValueKind
from txndb.sqlstate import SqlState

Values = Iterator[Datum]


class Window(Operator):
    """Appends the values of window functions to each row."""

    input: Operator
    partition: Batch | None
    peers: Batch | None
    functions: Sequence[Function]

    async def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        async for rows in self._partitions(x):
            peers = await x.map(self.peers, rows) if self.peers is not None else None
            part = Partition(rows, peers)
            columns = [await function.column(x, part) for function in self.functions]
            for at in range(0, len(rows), PAUSE_ROWS):
                made = zip(*(column[at : at + PAUSE_ROWS] for column in columns), strict=True)
                yield [row + values for row, values in zip(rows[at : at + PAUSE_ROWS], made, strict=True)]

    async def _partitions(self, x: ExecContext) -> AsyncIterator[Rows]:
        rows: Rows = []
        resident = None
        last: Any = None
        async for batch in self.input.batches(x):
            first = 0
            for place, key in enumerate(await x.call(self.partition, batch) if self.partition else ()):
                if key != last and (rows or place):
                    rows += batch[first:place]
                    if rows:
                        yield rows
                    rows = []
                    first = place
                    resident = None
                last = key
            rows += batch[first:]
            _check(rows)
            resident = resident or ResidentRows(x.holding().budget, "a window's partition")
            await resident.add(batch[first:], x.yield_to_loop)
        if rows:
            yield rows


def _check(rows: Rows) -> None:
    if len(rows) > ROWS_HELD_MAX:
        raise sql_error(
            SqlState.PROGRAM_LIMIT_EXCEEDED, f"a window's partition has more than {ROWS_HELD_MAX} rows"
        )


class Function:
    """A compiled call of a window function."""

    __slots__ = ("args", "call", "descending", "distances", "keep", "ranges", "wide")

    def __init__(self, new_gen: Callable[[], Codegen], call: WindowCall) -> None:
        frame = call.frame
        null = Const(BOOL, None)
        self.call = call
        self.wide = any(map(may_widen, call.args))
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

    async def column(self, x: ExecContext, part: Partition) -> list[Datum]:
        """Return the function's value for each row of a partition."""
        args = await (self._wide_args(x, part.rows) if self.wide else x.map(self.args, part.rows))
        keep = await x.map(self.keep, part.rows) if self.keep is not None else None
        distances = checked(self.call.frame, await x.call(self.distances, ()))
        ranges = None
        if self.ranges is not None:
            assert self.call.frame.value is not None
            key = sort_key(self.call.frame.value.type)
            triples = await x.map(self.ranges, part.rows)
            if key is not None:
                triples = [tuple(None if v is None else key(v) for v in triple) for triple in triples]
            measured, lows, highs = zip(*triples, strict=True)
            ranges = Ranges(measured, lows, highs, self.descending)
        spans = frames(self.call.frame, part, distances, ranges)
        made = self._values(part, args, keep, spans)
        values: list[Datum] = []
        while piece := list(islice(made, PAUSE_ROWS)):
            values += piece
            await x.yield_to_loop(len(piece))
        return values

    async def _wide_args(self, x: ExecContext, rows: Rows) -> Rows:
        """Compute potentially large arguments in small batches, so that the memory limit is checked as they
        accumulate.
        """
        resident = ResidentRows(x.holding().budget, "a window function's input")
        args: Rows = []
        while len(args) < len(rows):
            made, _ = await x.call(self.args, rows[len(args) : len(args) + PAUSE_ROWS])
            args += made
            await resident.add(made, x.yield_to_loop)
            await x.yield_to_loop(0)
        return args

    def _values(
        self, part: Partition, args: list[Row], keep: list[bool] | None, spans: Iterator[Spans]
    ) -> Values:
        call = self.call
        if call.spec is not None:
            if call.spec.strict:
                seen = [None not in values for values in args]
                keep = seen if keep is None else [a and b for a, b in zip(seen, keep, strict=True)]
            inputs = args if keep is None else [v if k else None for v, k in zip(args, keep, strict=True)]
            return aggregated(call, inputs, spans)
        if call.name in _BY_PLACE:
            return _BY_PLACE[call.name](part, args)
        return _in_frame(call.name, args, spans)


# --- aggregates over frames


def aggregated(
    call: WindowCall, inputs: Sequence[tuple[Datum, ...] | None], spans: Iterator[Spans]
) -> Values:
    """Yield an aggregate's value for each frame. `inputs` has each row's arguments, or None if the row is excluded."""
    spec = call.spec
    exact = spec.combine is not None and not any(arg.type.kind == ValueKind.FLOAT for arg in call.args)
    state = _Queue(spec, inputs) if exact else _RunningState(spec, inputs)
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
        for values in islice(self.inputs, first, last):
            if values is not None:
                state = step(state, *values)
        self.state = state


class _Queue:
    """Aggregates over a sliding window frame, using a queue made of two stacks.

    The frame's rows [first, last) are split at `middle`. `front` has a partial state for each suffix of the rows before
    `middle`, and `back` is the running state of the rows from `middle` on. So one `combine` gives the state of the
    frame.
    """

    def __init__(self, spec: Any, inputs: Sequence[tuple[Datum, ...] | None]) -> None:
        self.spec = spec
        self.inputs = inputs
        self.plain = _RunningState(spec, inputs)
        self.base = self.middle = 0
        self.front: list[Any] = []
        """The partial states of the rows before `middle`: entry i covers the last i + 1 of them."""
        self.back = _RunningState(spec, inputs)

    def over(self, spans: Spans) -> Any:
        """Return the state for the rows in these spans."""
        if len(spans) != 1 or spans[0][0] == 0:
            return self.plain.over(spans)
        first, last = spans[0]
        if first >= self.middle or last < self.middle:
            self._divide(first, last)
        front = self.front[self.middle - 1 - first]
        return (
            self.spec.combine(front, self.back.over(((self.middle, last),))) if last > self.middle else front
        )

    def _divide(self, first: int, last: int) -> None:
        """Move all rows of the frame to the front stack."""
        spec = self.spec
        state = None
        self.front = []
        self.middle = last
        for place in range(last - 1, first - 1, -1):
            values = self.inputs[place]
            own = spec.init() if values is None else spec.step(spec.init(), *values)
            state = own if place == last - 1 else spec.combine(own, state)
            self.front.append(state)


# --- functions of a row's place


def _row_number(part: Partition, args: list[Row]) -> Values:
    return iter(range(1, len(part.rows) + 1))


def _rank(part: Partition, args: list[Row]) -> Values:
    return (part.starts[group] + 1 for group in part.groups)


def _dense_rank(part: Partition, args: list[Row]) -> Values:
    return (group + 1 for group in part.groups)


def _percent_rank(part: Partition, args: list[Row]) -> Values:
    others = len(part.rows) - 1
    return (part.starts[group] / others if others else 0.0 for group in part.groups)


def _cume_dist(part: Partition, args: list[Row]) -> Values:
    return (part.ends[group] / len(part.rows) for group in part.groups)


def _ntile(part: Partition, args: list[Row]) -> Values:
    """Compute ntile(n): number the rows by n buckets of equal size, the earlier ones getting any extra rows.

    The argument n is taken from the partition's first row.
    """
    count = args[0][0]
    if count is None:
        return iter([None] * len(part.rows))
    if count <= 0:
        raise sql_error(
            SqlState.INVALID_ARGUMENT_FOR_NTILE_FUNCTION, "argument of ntile must be greater than zero"
        )
    size, larger = divmod(len(part.rows), count)
    edge = larger * (size + 1)
    return (
        place // (size + 1) + 1 if place < edge else larger + (place - edge) // size + 1
        for place in range(len(part.rows))
    )


def _shifted(sign: int) -> Callable[[Partition, list[Row]], Values]:
    def values(part: Partition, args: list[Row]) -> Values:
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


_BY_PLACE: dict[str, Callable[[Partition, list[Row]], Values]] = {
    "row_number": _row_number,
    "rank": _rank,
    "dense_rank": _dense_rank,
    "percent_rank": _percent_rank,
    "cume_dist": _cume_dist,
    "ntile": _ntile,
    "lag": _shifted(-1),
    "lead": _shifted(1),
}


def _in_frame(name: str, args: list[Row], spans: Iterator[Spans]) -> Values:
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


def _nth(args: list[Row], seen: Spans, number: int) -> Datum:
    for first, last in seen:
        if number < last - first:
            return args[first + number][0]
        number -= last - first
    return None
