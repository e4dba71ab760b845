"""Binds a set-returning SQL function in FROM as a subquery, into which filters can be pushed.

`txndb.sql.binder.scalar.function_bodies` has the conditions that hold for all inlined functions.
"""

from __future__ import annotations

from msgspec.structs import replace

from txndb.exceptions import SqlError
from txndb.sql.binder.query.views import inside_definition
from txndb.sql.binder.scalar.calls import gives_whole_result
from txndb.sql.binder.scalar.coerce import coerce
from txndb.sql.binder.scalar.expressions import ExprBinder
from txndb.sql.binder.scalar.function_bodies import try_body
from txndb.sql.binder.scope import Scope
from txndb.sql.catalog.descriptors import FunctionDesc
from txndb.sql.catalog.rowtypes import attributes_of, fields_of
from txndb.sql.parse import ast
from txndb.sql.parse.walk import nodes_in
from txndb.sql.plan.expr import OUTER_PARAM, Call, Expr, Param, walk
from txndb.sql.plan.logical import Logical, Project
from txndb.sql.plan.routine_call import RoutineCall
from txndb.sql.types.casts import Coercion
from txndb.sql.types.representations import ValueKind


def inlined_rows(exprs: ExprBinder, call: Expr, name: str, flags: tuple[bool, bool]) -> Logical | None:
    """Return the plan of a call's rows, or None. `name` is that of a single result.

    `flags` are the context's `calls` and `shares_snapshot` from before the call was bound.
    """
    st = exprs.st
    if not (isinstance(call, Call) and isinstance(call.fn, RoutineCall)) or exprs.applies:
        return None
    function = st.catalog.by_id(call.fn.function_id)
    assert isinstance(function, FunctionDesc)
    if not function.returns_set or function.strict or function.volatility == "v":
        return None
    result = call.type
    is_row = result.kind == ValueKind.RECORD
    fields = (
        [(type_, field) for field, type_ in fields_of(st.catalog, result)] if is_row else [(result, name)]
    )
    has_domains = result.category == "C" and any(
        one.domain_id for one in attributes_of(st.catalog, result.oid)
    )
    if not fields or has_domains or any(type_.category == "P" for type_, _ in fields):
        return None
    if (tried := try_body(st, function, call)) is None:
        return None
    inner, query, plan = tried
    try:
        is_whole = gives_whole_result(st.catalog, [column.type for column in plan.columns], result)
    except SqlError:
        return None
    parts = [part for arg in call.args for part in walk(arg)]
    is_lateral = any(isinstance(part, Param) and part.index >= OUTER_PARAM for part in parts)
    # A CTE would be computed only once, for the first outer row.
    if is_whole == is_row or (
        is_lateral and any(isinstance(node, ast.CommonTable) for node in nodes_in(query))
    ):
        return None
    if not any(isinstance(part, Call) and part.needs == "session" for part in parts):
        st.calls, st.shares_snapshot = flags
    assert inner.variables is not None
    saved = st.inlining, st.is_top
    with inside_definition(st, st.required_privileges.user):
        st.variables = replace(inner.variables, values=call.args)
        st.inlining = inner.inlining
        st.is_top = False
        try:
            plan, _ = exprs.bind_query(query, Scope())
        finally:
            st.inlining, st.is_top = saved
    pairs = zip(plan.columns, fields, strict=True)
    values = tuple(coerce(st, column, type_, Coercion.ASSIGNMENT) for column, (type_, _) in pairs)
    return Project(tuple(st.new_col(*field) for field in fields), plan, values)
