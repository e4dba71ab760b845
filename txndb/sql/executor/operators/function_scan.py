"""Set-returning functions in FROM."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from decimal import Decimal
from itertools import zip_longest
from typing import Any

from txndb.errors import sql_error
from txndb.sql import functions as builtin
from txndb.sql.binder.functions import CATALOG_ROWS
from txndb.sql.executor.codegen import Row
from txndb.sql.functions.srf import SETS, resolve_set
from txndb.sql.types.core import INTERVAL, TIMESTAMP, SqlType, lookup_type
from txndb.sql.types.numeric import decimals
from txndb.sql.types.ordering import lower_bounds, shape

Maker = Callable[[Any, Sequence[Any], Any], list[Row]]


def function_rows(
    parts: Sequence[tuple[str, int, int]],
    args: Callable[[Any, Sequence[Any], Any], Row],
    arg_types: list[SqlType],
    ordinality: bool,
) -> Maker:
    """`(_, p, ctx) -> rows` of the functions, (name, number of arguments, number of columns) each; a NULL argument
    gives none."""

    def rows_of(name: str, values: Row, types_: list[SqlType], ctx: Any) -> list[Row]:
        if name in SETS:
            return list(_set_rows(name, values, types_, ctx))
        if None in values:
            return []
        return values[0] if name == CATALOG_ROWS else [(v,) for v in _values(name, values, types_, ctx)]

    def make(_: Any, p: Sequence[Any], ctx: Any) -> list[Row]:
        values = args((), p, ctx)
        made: list[list[Row]] = []
        at = 0
        for name, count, _ in parts:
            made.append(rows_of(name, values[at : at + count], arg_types[at : at + count], ctx))
            at += count
        rows = made[0] if len(made) == 1 else _in_lockstep(made, [width for *_, width in parts])
        return [(*r, i) for i, r in enumerate(rows, 1)] if ordinality else rows

    return make


def one_by_one(
    name: str, args: Callable[[Any, Sequence[Any], Any], Row], arg_types: list[SqlType]
) -> Callable[[Any, Sequence[Any], Any], Iterator[Row]]:
    """The rows of one function, made as they are asked for: there may be millions."""

    def make(_: Any, p: Sequence[Any], ctx: Any) -> Iterator[Row]:
        values = args((), p, ctx)
        if name in SETS:
            return iter(_set_rows(name, values, arg_types, ctx))
        return iter(()) if None in values else ((v,) for v in _values(name, values, arg_types, ctx))

    return make


def _set_rows(name: str, values: Row, arg_types: list[SqlType], ctx: Any) -> Iterable[Row]:
    """The rows of a function of the types package's own."""
    found = resolve_set(name, arg_types)
    if found.strict and None in values:
        return ()
    return found.fn(ctx, *values) if found.session else found.fn(*values)


def _in_lockstep(made: list[list[Row]], widths: list[int]) -> list[Row]:
    """Rows side by side, the shorter padded with NULL."""
    missing = [(None,) * width for width in widths]
    return [
        tuple(v for row, none in zip(rows, missing, strict=True) for v in (none if row is None else row))
        for rows in zip_longest(*made)
    ]


def _values(name: str, values: Row, arg_types: list[SqlType], ctx: Any) -> Iterator[Any]:
    if name == "unnest":
        yield from _flatten(values[0])
    elif name == "generate_subscripts":
        yield from _subscripts(values[0], values[1], arg_types[0].oid in (22, 30), values[2:] == (True,))
    elif len(values) == 3 and arg_types[2].oid == INTERVAL.oid:
        yield from _stamps(values, arg_types, ctx)
    else:
        yield from _series(values)


def _subscripts(array: list[Any], dimension: int, from_zero: bool, reverse: bool) -> Iterator[int]:
    sizes = shape(array)
    if 1 <= dimension <= len(sizes):
        first = 0 if from_zero else lower_bounds(array)[dimension - 1]
        found = range(first, first + sizes[dimension - 1])
        yield from reversed(found) if reverse else found


def _flatten(items: list[Any]) -> Iterator[Any]:
    for item in items:
        if isinstance(item, list):
            yield from _flatten(item)
        else:
            yield item


def _series(values: Row) -> Iterator[Any]:
    current, stop = values[0], values[1]
    step = values[2] if len(values) > 2 else 1
    if step == 0:
        raise sql_error("22023", "step size cannot equal zero")
    if type(current) is int:
        yield from range(current, stop + (1 if step > 0 else -1), step)
        return
    for name, value in zip(("start value", "stop value", "step size"), values, strict=False):
        if not value.is_finite():
            raise sql_error("22023", f"{name} cannot be {'NaN' if value.is_nan() else 'infinity'}")
    while current <= stop if step > 0 else current >= stop:
        yield current
        current = decimals.add(current, Decimal(step))


def _stamps(values: Row, arg_types: list[SqlType], ctx: Any) -> Iterator[int]:
    current, stop, step = values
    add = builtin.resolve_operator("+", arg_types[0], lookup_type("interval"))
    zero = TIMESTAMP
    plain = builtin.resolve_operator("+", zero, lookup_type("interval"))
    forward = plain.fn(0, step)
    if forward == 0:
        raise sql_error("22023", "step size cannot equal zero")
    while current <= stop if forward > 0 else current >= stop:
        yield current
        current = add.fn(ctx, current, step) if add.needs else add.fn(current, step)
