"""Binds WITH RECURSIVE. In the recursive term, the CTE's name refers to the rows of the previous iteration.

WITH RECURSIVE r(n) AS (VALUES (1) UNION SELECT n + 1 FROM r WHERE n < 5)
=> Recursive(ValuesRows(1), Project(Filter(WorkingRows, n < 5), n + 1))
"""

from __future__ import annotations

from itertools import takewhile

import msgspec

from txndb.exceptions import FeatureNotSupportedError, SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.binder.query.cte_search_cycle import SearchCycleColumns
from txndb.sql.binder.scalar import functions as fns
from txndb.sql.binder.scalar.coerce import common_type, type_display
from txndb.sql.binder.scalar.expressions import BindsQueries, start_of, target_places
from txndb.sql.binder.scope import BindContext, Recursion, Scope
from txndb.sql.parse import ast
from txndb.sql.parse.walk import nodes_in
from txndb.sql.plan.logical import Aggregation, Join, Logical, Recursive, SetOp, WorkingRows
from txndb.sql.types.core import INT8, TEXT, UNKNOWN


def names_itself(table: ast.CommonTable) -> bool:
    """Whether a CTE's query references the CTE itself."""
    return _place_of_name(table.query, table.name) > 0


def _place_of_name(tree: object, name: str) -> int:
    """Return the position of the first reference to `name` that no inner CTE shadows, or 0."""
    if isinstance(tree, ast.TableRef):
        return (tree.pos or 1) if tree.name.parts == (name,) else 0  # restored syntax has no positions
    if isinstance(tree, ast.Query | ast.Insert | ast.Update | ast.Delete | ast.Merge):
        for at, inner in enumerate(tree.with_):
            if inner.name == name:
                return 0 if inner.recursive else _place_of_name(tree.with_[: at + 1], name)
    parts = msgspec.structs.astuple(tree) if isinstance(tree, ast.Node) else tree
    places = [_place_of_name(part, name) for part in parts] if isinstance(parts, tuple) else []
    return min(filter(None, places), default=0)


def _misplaced(table: ast.CommonTable, where: str, position: int) -> SqlError:
    message = f'recursive reference to query "{table.name}" must not appear {where}'
    return sql_error(SqlState.INVALID_RECURSION, message, position=position)


def _union_of(table: ast.CommonTable, query: ast.Query) -> ast.SetOperation:
    """Return the UNION of the non-recursive and the recursive term. Raise if the CTE has another form."""
    body = query.body
    while isinstance(body, ast.Query) and not (body.order_by or body.limit or body.offset or body.with_):
        body = body.body
    if isinstance(body, ast.SetOperation) and (place := _place_of_name(body.left, table.name)):
        raise _misplaced(table, "within its non-recursive term", place)
    if not isinstance(body, ast.SetOperation) or body.op != "UNION":
        raise sql_error(
            SqlState.INVALID_RECURSION,
            f'recursive query "{table.name}" does not have the form '
            "non-recursive-term UNION [ALL] recursive-term",
            position=table.pos,
        )
    for given, clause in (
        (query.order_by, "ORDER BY"),
        (query.offset, "OFFSET"),
        (query.limit, "LIMIT"),
        (query.locking, "FOR UPDATE/SHARE"),
    ):
        if given:
            first = given[0] if isinstance(given, tuple) else given
            place = start_of(first.expr) if isinstance(first, ast.SortKey) else first.pos
            raise FeatureNotSupportedError(
                f"{clause} in a recursive query is not implemented", position=place
            )
    if place := _place_of_name(query.with_, table.name):
        raise _misplaced(table, "within a subquery", place)
    return body


def bind_recursive(binder: BindsQueries, table: ast.CommonTable, scope: Scope) -> tuple[Logical, list[str]]:
    """Return the plan and the column names of a recursive CTE."""
    st = binder.st
    query = table.query
    assert isinstance(query, ast.Query)
    body = _union_of(table, query)
    depth = len(st.ctes)
    st.define(query.with_, scope)
    try:
        return _rounds(binder, table, body, scope)
    finally:
        del st.ctes[depth:]


def _rounds(
    binder: BindsQueries, table: ast.CommonTable, body: ast.SetOperation, scope: Scope
) -> tuple[Logical, list[str]]:
    st = binder.st
    base, names = binder.bind_operand(body.left, scope)
    base = binder.coerce_unknown_outputs(
        base, [TEXT if c.type.oid == UNKNOWN.oid else c.type for c in base.columns]
    )
    if len(table.columns) > len(names):
        return base, names  # the caller reports this error
    names = [*table.columns, *names[len(table.columns) :]]
    trail = SearchCycleColumns(binder.exprs(Scope(), "CYCLE"), table, names)
    second = body.right
    if trail.names:
        base = trail.extended(base)
        names = [*names, *trail.names]
        second = trail.with_added_columns(second)
    columns = tuple(st.new_col(c.type, name) for c, name in zip(base.columns, names, strict=False))
    recursion = Recursion(table, names, columns, len(st.recursions) + st.recursions_done, scope.parent)
    recursion.added = len(trail.names)
    st.recursions.append(recursion)
    try:
        step, _ = binder.bind_operand(second, scope)
    finally:
        st.recursions.pop()
        st.recursions_done += 1
    if len(step.columns) != len(columns):
        place = target_places(body.right, 1)[0]
        raise sql_error(
            SqlState.SYNTAX_ERROR, "each UNION query must have the same number of columns", position=place
        )
    _check(step, recursion, body.right)
    types = [c.type for c in columns]
    step = binder.coerce_unknown_outputs(step, types)
    places = target_places(body.left, len(types))
    for number, (own, made) in enumerate(zip(types, step.columns, strict=True), 1):
        overall = common_type([own, made.type], "UNION")
        is_bigint = INT8.oid in (own.oid, own.element)  # The modifier of xid8 does not restrict the values.
        if overall != own and not (is_bigint and overall == own.base):
            raise sql_error(
                SqlState.DATATYPE_MISMATCH,
                f'recursive query "{table.name}" column {number} has type {type_display(own)} in non-recursive '
                f"term but type {type_display(overall)} overall",
                hint="Cast the output of the non-recursive term to the correct type.",
                position=places[number - 1],
            )
    step = binder.retype(step, types)
    return Recursive(
        columns, base, trail.extended(step) if trail.names else step, recursion.number, body.all
    ), names


def reference(
    st: BindContext, recursion: Recursion, scope: Scope, position: int
) -> tuple[Logical, list[str]]:
    """Bind the reference to a CTE in its own recursive term."""
    recursion.uses.add(position)
    if len(recursion.uses) > 1:
        raise _misplaced(recursion.table, "more than once", position)
    if any(
        inner.host
        for inner in takewhile(lambda inner: inner.parent is not recursion.parent, scope.enclosing_scopes())
    ):
        raise _misplaced(recursion.table, "within a subquery", position)
    columns = tuple(st.new_col(c.type, c.name) for c in recursion.columns)
    return WorkingRows(columns, recursion.number), recursion.names


def _check(plan: Logical, recursion: Recursion, body: ast.QueryBody) -> bool:
    """Whether the plan reads the working table. Raise 42P19 if it does so where that is not allowed."""
    if isinstance(plan, WorkingRows):
        return plan.number == recursion.number
    found = [_check(child, recursion, body) for child in plan.inputs()]
    what = ""
    if isinstance(plan, Aggregation) and plan.aggregates and any(found):
        message = "aggregate functions are not allowed in a recursive query's recursive term"
        calls = (node for node in nodes_in(body) if isinstance(node, ast.FunctionCall) and node.pos)
        place = min((call.pos for call in calls if fns.is_aggregate(call.name[-1])), default=0)
        raise sql_error(SqlState.INVALID_RECURSION, message, position=place)
    if isinstance(plan, Join):
        padded = {"LEFT": found[1], "RIGHT": found[0], "FULL": any(found), "INNER": False}
        what = "an outer join" if padded[plan.kind] else ""
    elif isinstance(plan, SetOp) and plan.op != "UNION" and (found[1] if plan.op == "EXCEPT" else plan.all):
        what = plan.op if any(found) else ""
    if what:
        raise _misplaced(recursion.table, f"within {what}", _place_of_name(body, recursion.table.name))
    return any(found)
