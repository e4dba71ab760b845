"""Judges a SQL function that is not marked IMMUTABLE by its body, if PostgreSQL would inline it.

Such a body is a single expression, as in `SELECT lower($1)`. As in PostgreSQL 18's CREATE INDEX, its names are
looked up only in pg_catalog, so the result does not depend on the session.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from txndb.exceptions import FeatureNotSupportedError, SqlError
from txndb.sql.binder.definitions.restorer import restore
from txndb.sql.binder.query.queries import QueryBinder
from txndb.sql.binder.scalar.coerce import coerce
from txndb.sql.binder.scalar.function_bodies import calls_in, has_simple_header, is_strict, single_expression
from txndb.sql.binder.scalar.variables import Variables, argument_slots
from txndb.sql.binder.scope import BindContext, Scope
from txndb.sql.catalog.descriptors import ROOT_ROLE_ID, FunctionDesc
from txndb.sql.parse import ast, parse
from txndb.sql.plan.canonical import canonical
from txndb.sql.plan.expr import Const, Expr
from txndb.sql.plan.routine_call import RoutineCall
from txndb.sql.types.casts import Coercion
from txndb.sql.types.core import type_by_oid

NESTING_MAX: Final = 16
"""How deeply the functions that are judged may call each other. This also ends a recursion."""


def inlined_functions(st: BindContext, function: FunctionDesc, depth: int = 0) -> list[FunctionDesc] | None:
    """Return a function and the unmarked ones that it calls if all are immutable, and otherwise None."""
    if function.volatility == "i":
        return []
    if depth > NESTING_MAX or not _may_be_inlined(function):
        return None
    try:
        body = _bind_body(st, function)
    except (SqlError, FeatureNotSupportedError):
        return None
    if body is None or (function.strict and not is_strict(body, len(function.inputs))):
        return None
    functions = [function]
    for call in calls_in(body):
        if isinstance(call.fn, RoutineCall):
            callee = st.catalog.by_id(call.fn.function_id)
            inlined = inlined_functions(st, callee, depth + 1) if isinstance(callee, FunctionDesc) else None
            if inlined is None:
                return None
            functions += inlined
        elif call.volatility != "i" and not isinstance(canonical(call), Const):
            return None
    return functions


def _may_be_inlined(function: FunctionDesc) -> bool:
    has_pseudo_type = any(
        type_by_oid(one.type_oid).category == "P" for one in (*function.arguments, function.result)
    )
    return has_simple_header(function) and not (function.returns_set or has_pseudo_type)


def _bind_body(outer: BindContext, function: FunctionDesc) -> Expr | None:
    """Bind the expression that a function's body consists of, or return None if it is more than that."""
    statements = restore(outer.catalog, function.sql_body) if function.sql_body else parse(function.body)
    if len(statements) != 1 or not isinstance(statements[0], ast.Query):
        return None
    info = replace(outer.info, database_id=function.database_id, search_path=(), role_id=ROOT_ROLE_ID)
    types = [type_by_oid(argument.type_oid) for argument in function.inputs]
    st = BindContext(outer.catalog, info, outer.virtual, list(types), outer.context)
    st.variables = Variables(argument_slots(function.name, function.inputs), len(types))
    query = st.variables.prepared(st, statements[0])
    assert isinstance(query, ast.Query)
    plan, _ = QueryBinder(st).bind_query(query, Scope())
    if (body := single_expression(query, plan)) is None or st.session_value_count:
        return None
    return coerce(st, body, type_by_oid(function.result.type_oid), Coercion.ASSIGNMENT)
