"""Binds a set-returning SQL function in FROM as a subquery, into which filters can be pushed.

`txndb.sql.binder.scalar.function_bodies` has the conditions that hold for all inlined functions.
"""

from __future__ import annotations

from msgspec.structs import replace

from txndb.exceptions import SqlError
from txndb.sql.binder.query.views import inside_definition
from txndb.sql.binder.scalar.calls import gives_whole_result
from txndb.sql.binder.scalar.coerce import coerce, retype
from txndb.sql.binder.scalar.expressions import ExprBinder
from txndb.sql.binder.scalar.function_bodies import can_take_collation, try_body
from txndb.sql.binder.scope import BindContext, Scope
from txndb.sql.catalog.descriptors import FunctionDesc
from txndb.sql.catalog.rowtypes import attributes_of, fields_of
from txndb.sql.parse import ast
from txndb.sql.parse.walk import nodes_in
from txndb.sql.plan.expr import OUTER_PARAM, Call, Expr, Param, walk
from txndb.sql.plan.logical import Logical, Project, is_volatile_plan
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
    # A CTE would be computed only once, for the first outer row. Grouping sets would take equal arguments for one key.
    obstacles = (ast.GroupingSet, ast.CommonTable) if is_lateral else (ast.GroupingSet,)
    if is_whole == is_row or any(isinstance(node, obstacles) for node in nodes_in(query)):
        return None
    if is_volatile_plan(plan) or (args := _as_parameters(inner, call.args)) is None:
        return None
    if not any(isinstance(part, Call) and part.needs == "session" for part in parts):
        st.calls, st.shares_snapshot = flags
    assert inner.variables is not None
    saved = st.inlining, st.is_top
    first_id = st.next_column_id
    with inside_definition(st, st.required_privileges.user):
        st.variables = replace(inner.variables, values=args)
        st.inlining = inner.inlining
        st.is_top = False
        try:
            plan, _ = exprs.bind_query(query, Scope())
        finally:
            st.inlining, st.is_top = saved
    st.inlined_functions += (range(first_id, st.next_column_id),)
    pairs = zip(plan.columns, fields, strict=True)
    values = tuple(coerce(st, column, type_, Coercion.ASSIGNMENT) for column, (type_, _) in pairs)
    return Project(tuple(st.new_col(*field) for field in fields), plan, values)


def _as_parameters(inner: BindContext, args: tuple[Expr, ...]) -> list[Expr] | None:
    """Give the arguments the collations that the function's parameters have, or return None if that fails."""
    values = []
    for arg, type_ in zip(args, inner.param_types, strict=True):
        assert type_ is not None
        if not can_take_collation(inner, arg, type_):
            return None
        values.append(arg if type_.collation in (None, arg.type.collation) else retype(arg, type_))
    return values
