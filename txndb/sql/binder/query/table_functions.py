"""Binds functions in FROM: one or several in lockstep, built-in or user-defined, set-returning or scalar.

FROM ROWS FROM (generate_series(1, 2), unnest(ARRAY['a']))
=> one scan that yields (1, 'a') and (2, NULL)
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from itertools import compress
from typing import NamedTuple

from txndb.exceptions import SqlError, TxndbError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.releases.versions import Since
from txndb.sql.binder.definitions.former_catalog import former_order
from txndb.sql.binder.query.inlined_functions import inlined_rows
from txndb.sql.binder.query.json_table import bind_json_table, is_json_table
from txndb.sql.binder.scalar import functions as fns
from txndb.sql.binder.scalar.calls import bind_routine
from txndb.sql.binder.scalar.coerce import resolve_type_name
from txndb.sql.binder.scalar.domains import find_domain
from txndb.sql.binder.scalar.expressions import ExprBinder
from txndb.sql.binder.scalar.fields import spread_rows
from txndb.sql.binder.scalar.functions import CATALOG_ROWS
from txndb.sql.binder.scalar.srf import join_function_scan
from txndb.sql.binder.scalar.user_aggregates import called_id
from txndb.sql.binder.scalar.void_params import without_void_params
from txndb.sql.catalog.descriptors import FunctionDesc
from txndb.sql.functions.json_records import ROW_FUNCTIONS
from txndb.sql.parse import ast
from txndb.sql.plan.expr import Call, Expr, SetCall
from txndb.sql.plan.logical import FunctionScan, Logical, Project, ValuesRows, as_single_row
from txndb.sql.plan.routine_call import RoutineCall
from txndb.sql.types.core import INT8, RECORD, TEXT, SqlType, row_type
from txndb.sql.types.nested.records import Record, field_types


class _Rows(NamedTuple):
    """One bound function in FROM: the executor's name for it (`maker`), its arguments, and its result columns."""

    maker: str
    args: tuple[Expr, ...]
    results: Sequence[tuple[SqlType, str]]
    is_defined: bool = False
    """Whether the results are already the columns of the column definition list."""


def bind_functions(exprs: ExprBinder, item: ast.FunctionRef) -> tuple[Logical, list[str], str, list[SqlType]]:
    """Bind a function or ROWS FROM item in FROM. Return its plan, column names, alias and result types."""
    st = exprs.st
    enclosing = st.expression
    st.expression = item.call
    try:
        return _bind_functions(exprs, item)
    finally:
        st.expression = enclosing


def _bind_functions(
    exprs: ExprBinder, item: ast.FunctionRef
) -> tuple[Logical, list[str], str, list[SqlType]]:
    st = exprs.st
    first = item.call
    alias = item.alias.name if item.alias else _name(first)
    if isinstance(first, ast.FunctionCall) and is_json_table(item):
        table = bind_json_table(exprs, first)
        return table, [column.name for column in table.columns], alias, [TEXT] * len(table.columns)
    defined = (
        row_type((resolve_type_name(st, d.type), d.name) for d in item.definitions)
        if item.definitions
        else None
    )
    flags = st.calls, st.shares_snapshot
    parts = [part for call in (first, *item.more_calls) for part in _bind(exprs, item, call, defined)]
    results = [result for part in parts for result in part.results]
    if len(results) == 1 and results[0][1] == _name(first):  # other functions name their own result
        results = [(results[0][0], alias)]
    if len(parts) == 1 and parts[0].maker == CATALOG_ROWS and not (item.ordinality or item.definitions):
        if (rows := inlined_rows(exprs, parts[0].args[0], results[0][1], flags)) is not None:
            return rows, [column.name for column in rows.columns], alias, [results[0][0]]
    columns = tuple(st.new_col(*result) for result in results)
    if item.ordinality:
        columns += (st.new_col(INT8, "ordinality", nullable=False),)
    lockstep = (
        tuple((part.maker, len(part.args), len(part.results)) for part in parts) if len(parts) > 1 else ()
    )
    scan = FunctionScan(
        columns, parts[0].maker, tuple(a for part in parts for a in part.args), item.ordinality, lockstep
    )
    plan: Logical = scan
    if exprs.applies:  # subqueries in the arguments run first
        plan = Project(
            columns, join_function_scan(st, exprs.take_applies(ValuesRows((), ((),))), scan), columns
        )
    if defined is not None and not parts[0].is_defined:
        if len(results) > 1 or results[0][0].oid != RECORD.oid:
            raise _needs_no_definitions(item)
        row = Call(defined, "defined", columns[:1], partial(_as_defined, defined))
        plan = Project((st.new_col(defined, alias), *columns[1:]), plan, (row, *columns[1:]))
    names = [column.name for column in columns]
    types = [column.type for column in plan.columns]
    if defined is None or not parts[0].is_defined:
        # A function with several result columns keeps a row in one of them whole.
        are_whole = [len(part.results) > 1 for part in parts for _ in part.results]
        whole_ids = {column.id for column in compress(columns, are_whole)}
        types = [TEXT if column.id in whole_ids else column.type for column in plan.columns]
        plan, names = spread_rows(st, plan, names, whole_ids)
    return _in_domains(exprs, plan, item.definitions), names, alias, [TEXT] * len(names) if defined else types


def _in_domains(exprs: ExprBinder, plan: Logical, definitions: Sequence[ast.ColumnType]) -> Logical:
    """Test the rows of a function against the domains that its column definition list names."""
    values: list[Expr] = list(plan.columns)
    for at, definition in enumerate(definitions):
        domain = find_domain(exprs.st, definition.type)
        values[at] = exprs.in_domain(values[at], domain.id if domain is not None else 0)
    if tuple(values) == plan.columns:
        return plan
    return Project(tuple(exprs.st.new_col(c.type, c.name) for c in plan.columns), plan, tuple(values))


def _name(call: ast.FunctionCall | ast.SqlValueFunction) -> str:
    return call.name if isinstance(call, ast.SqlValueFunction) else call.name[-1]


def _bind(
    exprs: ExprBinder,
    item: ast.FunctionRef,
    call: ast.FunctionCall | ast.SqlValueFunction,
    defined: SqlType | None,
) -> list[_Rows]:
    st = exprs.st
    name = _name(call)
    if isinstance(call, ast.FunctionCall):
        call = without_void_params(exprs, call)
        own = _of_user(exprs, item, call, defined)
        if own is not None:
            return [own]
        if former_order(name):
            st.check_storable(f"function {name}", Since.ONE_CATALOG)
        if name in ROW_FUNCTIONS or name == "crosstab":
            args = [exprs.bind(a) for a in call.args]
            if defined is None:
                raise _needs_definitions(call)
            return [_Rows(*fns.defined_rows(st, call, args, item.definitions), is_defined=True)]
        if fns.is_set_returning(st, name, len(call.args)):
            calls = fns.lockstep_calls(st, call)
            return [_Rows(*fns.bind_set(st, c, [exprs.bind(a) for a in c.args], item.pos)) for c in calls]
    return [_one_row(exprs.bind_known(call), name)]


def _of_user(
    exprs: ExprBinder, item: ast.FunctionRef, call: ast.FunctionCall, defined: SqlType | None
) -> _Rows | None:
    try:
        value = bind_routine(exprs, call, defined, is_from_item=True)
    except TxndbError as error:
        error.position = error.position or call.pos
        raise
    if value is None:
        return None
    if getattr(exprs.st.catalog.by_id(called_id(value)), "aggregate", None):
        raise sql_error(
            SqlState.GROUPING_ERROR,
            "aggregate functions are not allowed in functions in FROM",
            position=call.pos,
        )
    if value.type == RECORD:
        raise _needs_definitions(call)
    routine = getattr(value.args[0] if isinstance(value, SetCall) else value, "fn", None)
    function = exprs.st.catalog.by_id(routine.function_id) if isinstance(routine, RoutineCall) else None
    outputs = [argument.name for argument in function.outputs] if isinstance(function, FunctionDesc) else []
    if defined is not None and len(outputs) > 1:
        raise _needs_no_definitions(item)
    name = (outputs and outputs[0]) or _name(call)
    return (
        _Rows(value.maker, value.args, [(value.type, name)])
        if isinstance(value, SetCall)
        else _one_row(value, name)
    )


def _one_row(value: Expr, name: str) -> _Rows:
    rows = Call(RECORD, name, (value,), as_single_row, None, False, "s")
    return _Rows(CATALOG_ROWS, (rows,), [(value.type, name)])


def _needs_definitions(call: ast.FunctionCall) -> SqlError:
    message = 'a column definition list is required for functions returning "record"'
    return sql_error(SqlState.SYNTAX_ERROR, message, position=call.pos)


def _needs_no_definitions(item: ast.FunctionRef) -> SqlError:
    message = 'a column definition list is only allowed for functions returning "record"'
    return sql_error(SqlState.SYNTAX_ERROR, message, position=item.definitions[0].pos)


def _as_defined(defined: SqlType, row: Record) -> Record:
    if [type_.oid for type_ in field_types(row)] != [type_.oid for _, type_ in defined.fields]:
        raise sql_error(
            SqlState.DATATYPE_MISMATCH, "function return row and query-specified return row do not match"
        )
    return row
