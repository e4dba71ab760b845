"""Runs the cursor statements of PL/pgSQL: OPEN, FETCH, MOVE and CLOSE.

A cursor variable holds a name, under which the session keeps the cursor. A function can therefore return a cursor to
its client. All rows are read at OPEN. A locking clause locks each when it is fetched.
"""

from __future__ import annotations

from itertools import repeat
from sys import getsizeof
from typing import cast

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.bridge import wait
from txndb.sql.executor.spill.stores import RowStore
from txndb.sql.parse import ast
from txndb.sql.parse.plpgsql import tree as pl
from txndb.sql.plan.physical import OutputColumn
from txndb.sql.routines.frame import Activation, Reader, StatementOutcome
from txndb.sql.session.api import column_infos
from txndb.sql.session.queries import cursors
from txndb.sql.session.queries.cursors import Cursor
from txndb.sql.types.core import INT4, type_by_oid
from txndb.sql.types.nested.records import Record, class_of


def open_cursor(frame: Activation, step: pl.Open) -> None:
    """Run OPEN."""
    call_stack = frame.call_stack
    opened = call_stack.session.queries.cursors
    name = _name(frame, step.slot)
    if name in opened:
        variable = frame.variable(step.slot)
        has_default_name = variable.query is not None and name == variable.name
        is_own = step.slot in frame.open_cursor_slots
        if is_own or not has_default_name:
            raise sql_error(SqlState.DUPLICATE_CURSOR, f'cursor "{name}" already in use')
        name = None
    for slot, value in step.arguments:
        frame.assign(pl.Place(slot), *frame.evaluate(value))
    view = call_stack.view or call_stack.block.statement_view()  # The query's own snapshot is no older.
    outcome = frame.query(step.query, reader=Reader.CURSOR)
    cursor = cursor_over(frame, outcome, scroll=step.scroll)
    cursor.audited = dict.fromkeys(outcome.audited)
    if name is None:
        call_stack.cursors_named += 1
        name = frame.values[step.slot] = f"<unnamed portal {call_stack.cursors_named}>"
    call_stack.session.queries.follow_rows(cursor, outcome.row_sources, view)
    cursor.settle(getsizeof(name))
    opened[name] = cursor
    frame.open_cursor_slots |= {step.slot}


def cursor_over(frame: Activation, outcome: StatementOutcome, *, scroll: bool) -> Cursor:
    """Return a cursor without a name over the rows of a statement."""
    rows, made = outcome.result_set()
    fields = zip(made.names, made.types, made.domain_ids or repeat(0), strict=False)
    columns = (
        column_infos(tuple(OutputColumn(name, type_, domain_id=id_) for name, type_, id_ in fields)) or ()
    )
    new_account = frame.call_stack.context.result_account
    store = rows if isinstance(rows, RowStore) else RowStore(new_account())
    if store is not rows:
        store.extend(list(rows))
    return Cursor(frame.call_stack.block, outcome.locking_query, columns, new_account, store, scroll=scroll)


def _name(frame: Activation, slot: int) -> str | None:
    if frame.declared[slot].type.name != "refcursor":
        raise sql_error(
            SqlState.DATATYPE_MISMATCH,
            f'variable "{frame.variable(slot).name}" must be of type cursor or refcursor',
        )
    return cast(str | None, frame.values[slot])


def cursor_of(frame: Activation, slot: int) -> Cursor:
    """The open cursor that a variable names."""
    name = _name(frame, slot)
    if name is None:
        raise sql_error(
            SqlState.NULL_VALUE_NOT_ALLOWED, f'cursor variable "{frame.variable(slot).name}" is null'
        )
    found = cursors.find(frame.call_stack.session.queries.cursors, name)
    if getattr(found.stream, "ag_running", False):  # its own query has called this function
        raise sql_error(SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE, f'portal "{name}" cannot be run')
    return found


def row_class(cursor: Cursor) -> type[Record]:
    """The class of a cursor's rows."""
    return class_of(
        [
            (c.name, type_by_oid(c.type_oid).with_typmod(c.typmod).with_collation(c.collation))
            for c in cursor.columns
        ],
        [c.domain_id for c in cursor.columns],
    )


def fetch_rows(frame: Activation, step: pl.Fetch) -> int:
    """Run FETCH or MOVE, and return the number of rows fetched or moved over."""
    cursor = cursor_of(frame, step.slot)
    count = frame.value(step.count, INT4) if isinstance(step.count, pl.Sql) else step.count
    if count is None and step.count is not None:
        raise sql_error(SqlState.NULL_VALUE_NOT_ALLOWED, "relative or absolute cursor position is null")
    node = ast.FetchCursor("", step.direction, count)
    frame.call_stack.context.info.audited |= cursor.audited
    if not step.into:
        return len(wait(cursor.move(node)))
    rows = wait(cursor.fetch(node))
    frame.assign_row(step.into, rows[0] if rows else None, row_class(cursor))
    return len(rows)


def close_cursor(frame: Activation, slot: int) -> None:
    """Run CLOSE."""
    cursor_of(frame, slot)
    frame.open_cursor_slots -= {slot}
    wait(cursors.close(frame.call_stack.session.queries.cursors, frame.values[slot]))
