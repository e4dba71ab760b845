"""Binds JOIN: USING, conditions with subqueries, and a right side that reads the left one (LATERAL).

FROM t LEFT JOIN u USING (a)
=> Join(LEFT, Scan(t), Scan(u), t.a = u.a)
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.binder.definitions.resolver import list_node, type_node
from txndb.sql.binder.scalar import functions as fns
from txndb.sql.binder.scalar.coerce import unify
from txndb.sql.binder.scalar.expressions import BindsQueries, ExprBinder
from txndb.sql.binder.scalar.inline_subqueries import inlined
from txndb.sql.binder.scalar.subqueries import guard_subqueries
from txndb.sql.binder.scope import BindContext, Scope, ScopeColumn
from txndb.sql.catalog.definitions import node
from txndb.sql.parse import ast
from txndb.sql.plan.expr import Coalesce, Col, Const, Expr, Param, transform
from txndb.sql.plan.logical import (
    Apply,
    ApplyKind,
    Filter,
    Join,
    JoinKind,
    Logical,
    Project,
    Scan,
    is_volatile_plan,
)
from txndb.sql.types.core import BOOL

PRESENT: Final = "(present)"

BindItem = Callable[[ast.FromItem, Scope, Scope | None], Logical]


def may_be_lateral(item: ast.FromItem) -> bool:
    """Whether a FROM item, or an item that it joins, may refer to the items before it."""
    return getattr(item, "lateral", False) or isinstance(item, ast.FunctionRef | ast.Join)


def bind_join(
    binder: BindsQueries, bind_item: BindItem, item: ast.Join, scope: Scope, before: Scope | None
) -> tuple[Logical, Scope]:
    """Return a join's plan and scope. `before` is the scope outside the join that its lateral items may read."""
    kind = "INNER" if item.kind == "CROSS" else item.kind
    left_names = scope.sibling()
    right_names = scope.sibling()
    names = scope.sibling()
    left = bind_item(item.left, left_names, before if may_be_lateral(item.left) else None)
    visible = (before or scope).sibling()
    visible.merge(left_names)
    lateral = Scope(visible)
    visible.forbidden = kind in ("RIGHT", "FULL")
    right = bind_item(item.right, right_names, lateral if may_be_lateral(item.right) else None)
    left = marked(binder.st, left, left_names) if kind in ("RIGHT", "FULL") else left
    right = marked(binder.st, right, right_names) if kind in ("LEFT", "FULL") else right
    names.merge(left_names)
    right_names = names.merge(right_names)
    conditions = _merge_columns(binder.st, item, left_names, right_names, names)
    exprs = binder.exprs(names, "JOIN conditions")
    if item.on is not None:
        conditions.append(exprs.bind_condition(item.on, "JOIN/ON"))
    if kind != "INNER" and exprs.applies:
        left, right, conditions[-1] = _with_subqueries(exprs, left, right, conditions[-1])
    if kind == "INNER" and (exprs.applies or lateral.outer):
        plan = exprs.take_applies(joined(binder.st, JoinKind(kind), left, right, [], lateral))
        return (Filter(plan.columns, plan, tuple(conditions)) if conditions else plan), names
    return joined(binder.st, JoinKind(kind), left, right, conditions, lateral), names


def marked(st: BindContext, side: Logical, names: Scope) -> Logical:
    """Give the nullable side of an outer join a column that distinguishes a missing row from a row of NULLs."""
    unmarked = [table for table in names.tables if table not in names.marks]
    if not unmarked:
        return side
    if isinstance(side, Scan):  # it stays a plain scan, so that an index can serve the join
        by_position = dict(zip((column.position for column in side.table.columns), side.columns, strict=True))
        names.marks |= dict.fromkeys(unmarked, by_position[side.table.primary.columns[0]])
        return side
    mark = st.new_col(BOOL, PRESENT)
    names.marks |= dict.fromkeys(unmarked, mark)
    return Project((*side.columns, mark), side, (*side.columns, Const(BOOL, True)))


def joined(
    st: BindContext, kind: JoinKind, left: Logical, right: Logical, conditions: list[Expr], lateral: Scope
) -> Logical:
    """Join two plans: with a `Join`, or with a lateral `Apply` if the right side refers to columns outside itself.

    The scope `lateral` has recorded those references.
    """
    columns = (*left.columns, *right.columns)
    if not lateral.outer:
        return Join(columns, kind, left, right, tuple(conditions))

    def of_left(node: Expr) -> Param | None:
        return lateral.outer_param(st, node) if isinstance(node, Col) and node in left.columns else None

    if conditions:
        right = Filter(right.columns, right, tuple(transform(condition, of_left) for condition in conditions))
    return Apply(
        columns,
        left,
        right,
        ApplyKind.LATERAL_LEFT if kind == JoinKind.LEFT else ApplyKind.LATERAL,
        tuple(lateral.outer.values()),
    )


def _with_subqueries(
    exprs: ExprBinder, left: Logical, right: Logical, condition: Expr
) -> tuple[Logical, Logical, Expr]:
    """Place the subqueries of an outer join's condition, which cannot be evaluated above the join. A subquery that
    reads one side is applied to that side. One that reads both, or is volatile, is inlined."""
    condition = guard_subqueries(exprs, condition, 0)
    sides = [left, right]
    of_both = []
    for subquery in list(exprs.applies):
        _, plan, _, outer = subquery
        at = next((at for at in (0, 1) if all(column in sides[at].columns for column, _ in outer)), None)
        if at is None or is_volatile_plan(plan):
            of_both.append(subquery)
        else:
            exprs.applies = [subquery]
            sides[at] = exprs.take_applies(sides[at])
    exprs.applies = []
    return sides[0], sides[1], inlined(exprs.st, of_both, condition)


def _merge_columns(st: BindContext, item: ast.Join, left: Scope, right: Scope, names: Scope) -> list[Expr]:
    """Return the equalities of USING or NATURAL, and put the merged columns first in `names`."""
    using = item.using
    if item.natural:
        right_names = {c.name for c in right.columns if c.starred}
        using = tuple(dict.fromkeys(c.name for c in left.columns if c.starred and c.name in right_names))
    if item.using_alias:
        names.add_table(item.using_alias, [], [])
    conditions = []
    stored = []
    for at, name in enumerate(using):
        if name in using[:at]:
            raise sql_error(
                SqlState.DUPLICATE_COLUMN, f'column name "{name}" appears more than once in USING clause'
            )
        sides = _take_name(left, name, "left"), _take_name(right, name, "right")
        a, b = (side.read() for side in sides)
        pair = unify(st, [a, b], "JOIN/USING", positions=[0, 0])
        conditions.append(fns.make_operator(st, "=", a, b))
        merged = ScopeColumn(name, item.using_alias or "", _merged(item.kind, *pair))
        names.columns.insert(at, merged)
        if st.resolving(item):
            stored.append(node("binary", "=", *(side.origin for side in sides)))
            origins = [
                side.origin if value is side.col else node("cast", side.origin, type_node(value.type))
                for side, value in zip(sides, pair, strict=True)
            ]
            is_full = item.kind == "FULL"
            merged.origin = (
                node("call", "coalesce", list_node(origins)) if is_full else origins[merged.col is pair[1]]
            )
    if resolver := st.resolving(item):
        resolver.joins[item.pos] = stored
    return conditions


def _take_name(side: Scope, name: str, word: str) -> ScopeColumn:
    """Find a USING column on one side of a join, and hide it from `*` and from unqualified references.

    Those see the join's merged column instead. Raise an error if the name is missing or ambiguous.
    """
    found = side.lookup((name,))
    if not found:
        raise sql_error(
            SqlState.UNDEFINED_COLUMN,
            f'column "{name}" specified in USING clause does not exist in {word} table',
        )
    if len(found) > 1:
        raise sql_error(
            SqlState.AMBIGUOUS_COLUMN, f'common column name "{name}" appears more than once in {word} table'
        )
    found[0].unqualified = found[0].starred = False
    return found[0]


def _merged(kind: str, left: Expr, right: Expr) -> Expr:
    if kind == "FULL":
        return Coalesce(left.type, (left, right))
    if kind == "RIGHT" or (kind == "INNER" and not isinstance(left, Col) and isinstance(right, Col)):
        return right
    return left
