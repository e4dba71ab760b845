"""The built-in trigger functions, which maintain a tsvector column or suppress redundant updates."""

from __future__ import annotations

from itertools import compress

from txndb.encoding.rows import pack_row, written
from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.catalog.text_search import database_search_objects
from txndb.sql.catalog.virtual import session_of
from txndb.sql.executor.trigger_events import TriggerEvent
from txndb.sql.functions.triggers import SUPPRESS_UPDATES
from txndb.sql.types import EvalContext, parse_text
from txndb.sql.types.core import REGCONFIG, TSVECTOR
from txndb.sql.types.nested.records import Record
from txndb.sql.types.search import words


def fire_built_in(firing: TriggerEvent, env: EvalContext) -> Record | None:
    """Return the row to write, or None to skip it."""
    if firing.trigger.built_in == SUPPRESS_UPDATES:
        return _unless_redundant(firing)
    return _update_search_column(firing, env)


def _unless_redundant(firing: TriggerEvent) -> Record | None:
    """Compare the rows as they are stored, so that 1.0 differs from 1.00 and the types need no equality."""
    if firing.old is None or firing.new is None or firing.trigger.timing != "BEFORE":
        message = f"{SUPPRESS_UPDATES} must be fired BEFORE each row of an UPDATE"
        raise sql_error(SqlState.TRIGGER_PROTOCOL_VIOLATED, message)
    # The new row's generated columns have not been computed yet.
    is_given = [column.generated is None for column in firing.table.columns if not column.hidden]
    old, new = (pack_row(list(map(written, compress(row, is_given)))) for row in (firing.old, firing.new))
    return None if old == new else firing.new


def _update_search_column(firing: TriggerEvent, env: EvalContext) -> Record:
    """Return the new row with its tsvector column computed. The trigger's arguments name the tsvector column, the
    text search configuration (or a column that holds it), and the source text columns.
    """
    trigger = firing.trigger
    row = firing.new
    if row is None or trigger.timing != "BEFORE":
        raise sql_error(
            SqlState.INTERNAL_ERROR,
            f"{trigger.built_in} must be fired BEFORE each row of an INSERT or UPDATE",
        )
    if len(trigger.arguments) < 3:
        raise sql_error(
            SqlState.INTERNAL_ERROR,
            f"{trigger.built_in} needs a tsvector column, a configuration and text columns",
        )
    target, configuration, *sources = trigger.arguments
    place = _place(row, target, "tsvector")
    if trigger.built_in.endswith("_column"):
        if (oid := row[_place(row, configuration, "regconfig")]) is None:
            raise sql_error(
                SqlState.NULL_VALUE_NOT_ALLOWED, f'configuration column "{configuration}" must not be null'
            )
    elif "." in configuration:
        oid = parse_text(REGCONFIG, configuration, env)
    else:
        raise sql_error(
            SqlState.INVALID_PARAMETER_VALUE,
            f'text search configuration name "{configuration}" must be schema-qualified',
        )
    places = [_place(row, name, "character") for name in sources]
    is_assigned = any(firing.table.column_at(position).name in sources for position in firing.assigned)
    if firing.old is not None and not is_assigned and all(row[at] == firing.old[at] for at in places):
        return row
    cells: list[Datum] = list(row)
    session = session_of(env)
    objects = database_search_objects(session.catalog, session.info.database_id)
    cells[place] = words.to_vector(
        objects.configuration(oid), *(row[at] for at in places if row[at] is not None), gap=0
    )
    return type(row)(cells)


def _place(row: Record, name: str, kind: str) -> int:
    if name not in row.names:
        raise sql_error(SqlState.UNDEFINED_COLUMN, f'column "{name}" does not exist')
    type_ = row.types[place := row.names.index(name)]
    fits = {"tsvector": type_.oid == TSVECTOR.oid, "regconfig": type_.oid == REGCONFIG.oid}
    if not fits.get(kind, type_.category == "S"):
        raise sql_error(SqlState.DATATYPE_MISMATCH, f'column "{name}" is not of {kind} type')
    return place
