"""Lets indexes, generated columns and partition keys use simple SQL functions that are not marked IMMUTABLE.

PostgreSQL inlines such a function, and judges its body (`expressions.inlining`). In txndb, definitions call it.
So once one uses the function, it is treated as immutable (`FunctionDesc.has_immutable_body`), and every change of a
function is checked to keep that true.
"""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.binder.scalar.function_bodies import ids_in_definitions
from txndb.sql.catalog.descriptors import FunctionDesc, TableDesc
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.visibility import signature_of
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.expressions.inlining import inlined_functions


def follow_function_bodies(c: DdlContext, before: Catalog) -> None:
    """After any DDL, mark the simple functions that tables now use, and judge those that are marked again."""
    changes = c.catalog.changes_since(before)
    database_ids = {one.database_id for pair in changes for one in pair if isinstance(one, FunctionDesc)}
    for was, table in changes:
        if isinstance(table, TableDesc):
            earlier_ids = set(ids_in_definitions(was)) if isinstance(was, TableDesc) else set()
            for function in map(c.catalog.by_id, sorted(set(ids_in_definitions(table)) - earlier_ids)):
                if isinstance(function, FunctionDesc) and not function.is_immutable:
                    _mark(c, inlined_functions(c.statement(), function) or ())
    for database_id in sorted(database_ids):
        for function in c.catalog.tracking(None).functions(database_id):
            if function.has_immutable_body and database_id == c.info.database_id:
                _judge_again(c, function)
    for was, function in changes:
        if isinstance(was, FunctionDesc) and isinstance(function, FunctionDesc):
            _warn_if_mutable(c, was, function)


def _mark(c: DdlContext, functions: Iterable[FunctionDesc]) -> None:
    if unmarked := [replace(one, has_immutable_body=True) for one in functions if not one.is_immutable]:
        c.apply(unmarked)


def _judge_again(c: DdlContext, function: FunctionDesc) -> None:
    """Remove the mark of a function that no longer deserves it, or raise 42P17 if a table relies on that mark."""
    inlined = inlined_functions(c.statement(), function)
    if inlined is not None:
        _mark(c, inlined)
        return
    if table := _table_that_uses(c, function):
        raise sql_error(
            SqlState.INVALID_OBJECT_DEFINITION,
            f"function {signature_of(c.naming, function)} must stay immutable",
            detail=f'An index, a generated column or the partition key of table "{table.name}" uses it.',
            hint="Keep its body a simple immutable expression, or drop what uses it.",
        )
    c.apply([replace(function, has_immutable_body=False)])


def _warn_if_mutable(c: DdlContext, was: FunctionDesc, function: FunctionDesc) -> None:
    """Warn if a table uses a function that was marked IMMUTABLE, and that a change has left mutable.

    PostgreSQL accepts such a change, and so do earlier releases.
    """
    is_changed = (was.volatility, was.body) != (function.volatility, function.body)
    if not is_changed or function.is_immutable:
        return
    table = _table_that_uses(c, function)
    if table is not None and inlined_functions(c.statement(), function) is None:
        c.warn(
            f"function {signature_of(c.naming, function)} is not immutable, but an index, "
            f'a generated column or the partition key of table "{table.name}" uses it'
        )


def _table_that_uses(c: DdlContext, function: FunctionDesc) -> TableDesc | None:
    """Return a table that needs the function to be immutable, if there is one."""
    for table in c.catalog.dependents(function.id):
        if isinstance(table, TableDesc) and function.id in ids_in_definitions(table):
            return table
    return None
