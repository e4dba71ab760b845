"""Set-returning functions in FROM. Their rows are generated lazily, as there may be millions."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import zip_longest

from txndb.primitives.datum import Datum
from txndb.sql.binder.scalar.functions import CATALOG_ROWS
from txndb.sql.executor.codegen import Row
from txndb.sql.functions.arguments import admit_arguments
from txndb.sql.functions.lookup import resolve_set
from txndb.sql.types import EvalContext
from txndb.sql.types.core import SqlType

Maker = Callable[[Row, Sequence[Datum], EvalContext], Iterator[Row]]


def function_rows(
    parts: Sequence[tuple[str, int, int]],
    args: Callable[[Row, Sequence[Datum], EvalContext], Row],
    arg_types: list[SqlType],
    ordinality: bool,
) -> Maker:
    """Return `(_, p, ctx) -> rows`. Each of `parts` is a function's name and its numbers of arguments and columns."""

    def make(_row: Row, p: Sequence[Datum], ctx: EvalContext) -> Iterator[Row]:
        values = args((), p, ctx)
        made: list[Iterator[Row]] = []
        at = 0
        for name, count, _ in parts:
            made.append(iter(_call(name, values[at : at + count], arg_types[at : at + count], ctx)))
            at += count
        rows = made[0] if len(made) == 1 else _in_lockstep(made, [width for *_, width in parts])
        return ((*r, i) for i, r in enumerate(rows, 1)) if ordinality else rows

    return make


def _call(name: str, values: Row, arg_types: list[SqlType], ctx: EvalContext) -> Iterable[Row]:
    if name == CATALOG_ROWS:
        return values[0] or ()
    found = resolve_set(name, tuple(arg_types))
    if found.strict and None in values:
        return ()
    admit_arguments(name, values)
    rows: Iterable[Row] = found.fn(ctx, *values) if found.needs else found.fn(*values)
    return rows


def _in_lockstep(made: list[Iterator[Row]], widths: list[int]) -> Iterator[Row]:
    """Put the functions' rows side by side, and pad the shorter results with NULLs."""
    missing = [(None,) * width for width in widths]
    return (
        tuple(v for row, none in zip(rows, missing, strict=True) for v in (none if row is None else row))
        for rows in zip_longest(*made)
    )
