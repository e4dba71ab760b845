"""The pivot functions of the extension tablefunc.

Consecutive rows of a query that have the same first column become one row. Values are compared and converted by way of
their text, as in PostgreSQL.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from itertools import groupby, islice, zip_longest
from typing import NoReturn

from txndb.exceptions import FeatureNotSupportedError, SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.functions.definition import Builtin, SetFunction
from txndb.sql.large_values import PART_BYTES, Progress, pause
from txndb.sql.types.context import EvalContext
from txndb.sql.types.core import INT4, RECORD, TEXT, SqlType
from txndb.sql.types.textio import text_formatter, text_parser

Texts = list[str | None]


def _query(ctx: EvalContext, sql: str) -> tuple[Sequence[SqlType], Iterator[Texts]] | None:
    """Return the types of a query's columns and its rows as text, or None if it has no rows."""
    assert ctx.routines is not None
    types, rows = ctx.routines.query(sql)
    formatters = [text_formatter(type_, ctx) for type_ in types]

    def as_texts(row: Sequence[Datum]) -> Texts:
        pause(len(row))
        return [None if value is None else show(value) for show, value in zip(formatters, row, strict=True)]

    return (types, map(as_texts, rows)) if rows else None


def _mismatch(detail: str) -> SqlError:
    return sql_error(SqlState.DATATYPE_MISMATCH, "invalid crosstab return type", detail=detail)


def _invalid_source() -> SqlError:
    detail = "Its columns must be a row's name, a category and a value."
    return sql_error(SqlState.INVALID_PARAMETER_VALUE, "invalid crosstab source data query", detail=detail)


def _by_position(
    wanted: Sequence[SqlType], types: Sequence[SqlType], rows: Iterable[Texts]
) -> Iterator[Texts]:
    if len(types) != 3:
        raise _invalid_source()
    for at, declared in enumerate(wanted):
        given = types[2 if at else 0]
        if declared.oid != given.oid:
            raise _mismatch(f"Column {at + 1} is declared as {declared}, but the query returns {given}.")
    for name, group in groupby(rows, lambda row: row[0]):
        yield [name, *(row[2] for row in islice(group, len(wanted) - 1))]


def _categories(ctx: EvalContext, sql: str) -> dict[str | None, int]:
    """Return the position of each category."""
    types, rows = _query(ctx, sql) or ((TEXT,), iter(()))
    if len(types) != 1:
        raise sql_error(
            SqlState.INVALID_PARAMETER_VALUE, "the query for crosstab's categories must have one column"
        )
    positions: dict[str | None, int] = {}
    progress = Progress()
    for (category,) in rows:
        if category is None:
            raise sql_error(SqlState.NULL_VALUE_NOT_ALLOWED, "a category of crosstab must not be null")
        if category in positions:
            raise sql_error(SqlState.DUPLICATE_OBJECT, "duplicate category name")
        progress.add(2 * PART_BYTES + len(category))
        positions[category] = len(positions)
    return progress.finish(positions)


def _by_category(
    width: int, positions: dict[str | None, int], types: Sequence[SqlType], rows: Iterable[Texts]
) -> Iterator[Texts]:
    if not positions:
        raise sql_error(
            SqlState.CARDINALITY_VIOLATION, "the query for crosstab's categories returned no rows"
        )
    if len(types) < 3:
        raise _invalid_source()
    if width != (needed := len(types) - 2 + len(positions)):
        raise _mismatch(f"It has {width} columns, but the queries give {needed}.")
    for _, group in groupby(rows, lambda row: row[0]):
        leading: Texts = []
        values: Texts = [None] * len(positions)
        for *others, category, value in group:
            leading = leading or others
            if category in positions:
                values[positions[category]] = value
        yield leading + values


def crosstab(
    wanted: Sequence[SqlType], ctx: EvalContext, sql: str, categories: str | int = 0
) -> Iterator[tuple[Datum, ...]]:
    """Run the queries, and return rows of the types `wanted`. PostgreSQL ignores a number of categories too."""
    if len(wanted) < 2:
        raise _mismatch("It must have at least two columns.")
    if isinstance(categories, str):
        pivot = partial(_by_category, len(wanted), _categories(ctx, categories))
    else:
        pivot = partial(_by_position, wanted)
    source = _query(ctx, sql)
    parsers = [text_parser(type_) for type_ in wanted]
    return (
        tuple([None if text is None else parse(text, ctx) for parse, text in zip_longest(parsers, row)])
        for row in (pivot(*source) if source else ())
    )


def _without_columns(*_args: Datum) -> NoReturn:
    raise FeatureNotSupportedError("crosstab must be called in FROM, with a column definition list")


def members() -> Iterator[Builtin]:
    function = partial(SetFunction, needs="session", runs_queries=True)
    for arguments in ((TEXT,), (TEXT, INT4), (TEXT, TEXT)):
        yield function("crosstab", arguments, RECORD, _without_columns)
    for count in (2, 3, 4):
        names = ("row_name", *(f"category_{number + 1}" for number in range(count)))
        columns = tuple((TEXT, name) for name in names)
        yield function(
            f"crosstab{count}", (TEXT,), RECORD, partial(crosstab, [TEXT] * len(names)), columns=columns
        )
