"""The restrictions on VIRTUAL generated columns, which are those of PostgreSQL 18."""

from __future__ import annotations

from collections.abc import Iterable

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.catalog.descriptors import ColumnDesc
from txndb.sql.plan.expr import Call, Expr, walk
from txndb.sql.plan.routine_call import RoutineCall
from txndb.sql.types.core import USER_TYPES


def refuse_virtual(columns: Iterable[ColumnDesc], what: str) -> None:
    """Raise 0A000 if one of the columns is virtual. `what` names the kind of objects that need stored values."""
    if any(column.is_computed_on_read for column in columns):
        raise sql_error(
            SqlState.FEATURE_NOT_SUPPORTED, f"{what} on virtual generated columns are not supported"
        )


def check_virtual_column(column: ColumnDesc, value: Expr) -> None:
    """Raise 0A000 if reading a virtual column could run a user's code, which would have the reader's privileges."""
    if column.domain_id or column.type_oid >= USER_TYPES:
        message = f'virtual generated column "{column.name}" cannot have a domain or user-defined type'
        raise sql_error(SqlState.FEATURE_NOT_SUPPORTED, message)
    for part in walk(value):
        calls = isinstance(part, Call) and (
            isinstance(part.fn, RoutineCall) or part.name.startswith("domain")
        )
        if calls or part.type.oid >= USER_TYPES:
            raise sql_error(
                SqlState.FEATURE_NOT_SUPPORTED,
                "generation expression uses a user-defined function or type",
                detail="A virtual generated column can use only built-in ones.",
                hint="Declare the column STORED.",
            )
