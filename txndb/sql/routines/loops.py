"""What the loops of PL/pgSQL iterate over."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import partial
from itertools import repeat
from typing import Any, Final, NamedTuple

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.bridge import wait
from txndb.sql.executor.codegen import Row
from txndb.sql.parse import ast
from txndb.sql.parse.plpgsql import tree as pl
from txndb.sql.routines.cursors import cursor_of, cursor_over, open_cursor, row_class
from txndb.sql.routines.frame import Activation, Reader
from txndb.sql.session.queries.cursors import Cursor
from txndb.sql.session.queries.streams import LockingStream
from txndb.sql.types.core import INT4, element_of
from txndb.sql.types.nested.arraytext import shape
from txndb.sql.types.nested.records import Record
from txndb.sql.types.representations import ValueKind

FIRST_PREFETCH_ROWS: Final = 10
PREFETCH_ROWS: Final = 50


class Rounds(NamedTuple):
    """The rounds of a loop."""

    items: Iterable[Any]
    begin: Callable[[Any], None]
    """Assigns one of the items to the loop's variables."""
    are_known: bool = True
    """Whether items may be taken early. Those of a cursor may not, because fetching moves it and locks rows."""


def rounds_of(frame: Activation, step: pl.While | pl.For) -> AbstractContextManager[Rounds]:
    if isinstance(step, pl.While):
        return nullcontext(Rounds(repeat(None), lambda _: None))
    match step.over:
        case pl.Counting():
            assign = partial(frame.values.__setitem__, step.places[0].slot)
            return nullcontext(Rounds(numbers_of(frame, step.over), assign))
        case pl.Elements():
            return nullcontext(_elements(frame, step.places, step.over))
        case pl.Open():
            return _fetched(frame, step.places, step.over)
    outcome = frame.query(step.over, reader=Reader.LOOP)
    if outcome.locking_query is not None:
        return _locked_rows(frame, step.places, cursor_over(frame, outcome, scroll=False))
    rows, made = outcome.result_set()
    if not rows:
        frame.assign_row(step.places, None, made)
    return nullcontext(Rounds(rows, partial(frame.assign_row, step.places, made=made)))


def _number(frame: Activation, sql: pl.Sql, what: str) -> int:
    value: int | None = frame.value(sql, INT4)
    if value is None:
        raise sql_error(SqlState.NULL_VALUE_NOT_ALLOWED, f"{what} of FOR loop cannot be null")
    return value


def numbers_of(frame: Activation, over: pl.Counting) -> range:
    first = _number(frame, over.first, "lower bound")
    last = _number(frame, over.last, "upper bound")
    by = 1 if over.by is None else _number(frame, over.by, "BY value")
    if by <= 0:
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, "BY value of FOR loop must be greater than zero")
    return range(first, last - 1, -by) if over.reverse else range(first, last + 1, by)


@contextmanager
def _locked_rows(frame: Activation, places: Sequence[pl.Place], cursor: Cursor) -> Iterator[Rounds]:
    """Loop over a query with a locking clause. Like PostgreSQL, this fetches some rows ahead unless it may commit."""
    made = row_class(cursor)

    def fetch() -> Iterator[Row]:
        count = 1 if frame.may_commit else FIRST_PREFETCH_ROWS
        while rows := wait(cursor.fetch(ast.FetchCursor("", "FORWARD", count))):
            yield from rows
            count = 1 if frame.may_commit else PREFETCH_ROWS

    with _looping_over(frame, cursor):
        yield Rounds(fetch(), partial(frame.assign_row, places, made=made), are_known=False)
    if not cursor.read_count:
        frame.assign_row(places, None, made)


@contextmanager
def _looping_over(frame: Activation, cursor: Cursor) -> Iterator[None]:
    frame.call_stack.looped.append(cursor)
    try:
        yield
    finally:
        frame.call_stack.looped.remove(cursor)
        if isinstance(cursor.stream, LockingStream):
            cursor.stream.stop_watching()


@contextmanager
def _fetched(frame: Activation, places: Sequence[pl.Place], over: pl.Open) -> Iterator[Rounds]:
    def fetch() -> Iterator[Row]:
        while rows := wait(cursor.fetch(ast.FetchCursor(""))):
            yield rows[0]

    frame.call_stack.require_real_run()
    earlier_name = frame.values[over.slot]
    open_cursor(frame, over)
    cursor = cursor_of(frame, over.slot)
    try:
        with _looping_over(frame, cursor):
            yield Rounds(fetch(), partial(frame.assign_row, places, made=row_class(cursor)), are_known=False)
    finally:
        frame.call_stack.session.queries.cursors.pop(frame.values[over.slot], None)
        frame.values[over.slot] = earlier_name
        frame.open_cursor_slots -= {over.slot}


def _elements(frame: Activation, places: Sequence[pl.Place], over: pl.Elements) -> Rounds:
    array, type_ = frame.evaluate(over.array)
    if array is None:
        raise sql_error(SqlState.NULL_VALUE_NOT_ALLOWED, "FOREACH expression must not be null")
    element = element_of(type_)
    dimensions = len(shape(array))
    if element is None:
        raise sql_error(
            SqlState.DATATYPE_MISMATCH, f"FOREACH expression must yield an array, not type {type_}"
        )
    if over.dimensions > dimensions:
        raise sql_error(
            SqlState.ARRAY_SUBSCRIPT_ERROR,
            f"slice dimension ({over.dimensions}) is out of the valid range 0..{dimensions}",
        )
    if not places[0].field and bool(over.dimensions) != bool(frame.declared[places[0].slot].type.element):
        raise sql_error(
            SqlState.DATATYPE_MISMATCH,
            f"FOREACH loop variable must {'' if over.dimensions else 'not '}be of an array type",
        )
    items = [array] if array else []
    for _ in range(dimensions - over.dimensions):
        items = [inner for item in items for inner in item]

    def begin(item: Any) -> None:
        if len(places) == 1:
            frame.assign(places[0], item, type_ if over.dimensions else element)
        elif element.kind == ValueKind.RECORD:
            frame.assign_row(places, item, Record if item is None else type(item))
        else:
            raise sql_error(SqlState.DATATYPE_MISMATCH, "cannot assign non-composite value to a row variable")

    return Rounds(items, begin)
