"""Binds GROUP BY: splits expressions into the parts that are computed below and above the aggregation.

SELECT a, sum(b) + 1 FROM t GROUP BY a
=> Project(Aggregation(Scan(t), keys a, aggregates sum(b) as s), a, s + 1)
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, TypeVar

import msgspec

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.binder.query.grouping_sets import group_by_sets
from txndb.sql.binder.query.joins import PRESENT
from txndb.sql.binder.scalar.expressions import ExprBinder
from txndb.sql.binder.scalar.srf import transform_all
from txndb.sql.binder.scope import BindContext, ScopeColumn
from txndb.sql.catalog.definitions import PRIMARY_KEY, Reference
from txndb.sql.catalog.descriptors import TableDesc
from txndb.sql.plan.expr import (
    OUTER_PARAM,
    Aggregate,
    Case,
    Col,
    Const,
    Expr,
    ExprIndex,
    Grouping,
    Param,
    SetCall,
    WindowCall,
    columns_of,
    is_volatile,
    walk,
)
from txndb.sql.plan.logical import Aggregation, Apply, Barrier, Filter, Join, Logical, Project, Scan

N = TypeVar("N", bound=Expr)
_VIRTUAL_KEY: Final = "virtual key"


def compute_virtual_keys(st: BindContext, plan: Logical, keys: list[ScopeColumn]) -> Logical:
    """Compute the virtual columns among the keys over `plan`, so that a subquery need not read their inputs."""
    for key in keys:
        value = key.col
        if isinstance(value, Case) and isinstance(value.otherwise, Col) and key.source:
            column = key.col = st.new_col(value.type, _VIRTUAL_KEY)
            if origin := st.table_columns.get(value.otherwise.id):
                st.table_columns[column.id] = origin
            plan = Project((*plan.columns, column), plan, (*plan.columns, value))
    return plan


def group(
    st: BindContext,
    binder: ExprBinder,
    plan: Logical,
    keys: list[Expr],
    exprs: list[Expr],
    sets: list[list[int]] | None = None,
) -> tuple[Logical, list[Expr]]:
    """Put the aggregation over `plan`, and return it with `exprs` rewritten over its columns. `sets` lists the key
    indexes of each grouping set. Subqueries inside aggregates or keys run below the aggregation, the others above."""
    count = len(exprs)
    exprs = [*exprs, *binder.for_subqueries.values(), *binder.direct]
    _refuse_missing_direct(binder, keys, sets or [])
    plan = _lower_applies(binder, plan, keys, exprs)
    if sets is None:
        varied = _distinct(k for k in keys if not isinstance(k, Const | Param))
        keys = varied or keys[:1]  # keep one constant key, so that an empty input yields no group
        keys += _dependent_columns(plan, keys, keys, exprs, binder)
    else:
        common = [key for place, key in enumerate(keys) if all(place in held for held in sets)]
        _check_groupings(_found(exprs, Grouping), keys, binder)  # They may not name a dependent column.
        if dependent := _dependent_columns(plan, common, keys, exprs, binder):
            sets = [[*held, *range(len(keys), len(keys) + len(dependent))] for held in sets]
            keys = keys + dependent
    plan, groups = _computed_once(st, plan, keys)
    aggregates = _found(exprs, Aggregate)
    groupings = _found(exprs, Grouping)
    _check_groupings(groupings, keys, binder)
    made = (
        _by_keys(st, plan, groups, aggregates)
        if sets is None
        else group_by_sets(st, plan, groups, tuple(aggregates), groupings, sets)
    )
    key_cols = made.columns[: len(groups)]
    rest = made.columns[len(groups) :]
    aggregate_cols = rest[: len(aggregates)]
    grouping_cols = rest[len(aggregates) :]

    key_places = ExprIndex(keys)
    aggregate_places = ExprIndex(aggregates)

    def replace(node: Expr) -> Expr | None:
        if isinstance(node, Aggregate):
            return aggregate_cols[aggregate_places[node]]
        if isinstance(node, Grouping):
            return grouping_cols[groupings.index(node)] if grouping_cols else Const(node.type, 0)
        if isinstance(node, Const | Param) and not sets:
            return node
        at = key_places.get(node)
        if at is None:
            return None
        is_equal_constant = sets and _is_constant(node) and not any(node is key for key in keys)
        return node if is_equal_constant else key_cols[at]

    rewritten = transform_all(exprs, replace)
    # Subqueries read their outer aggregates, and the keys, which grouping sets output under new column ids.
    read = dict(zip(binder.for_subqueries, rewritten[count:], strict=False))
    if binder.applies:
        read |= {
            k: c for k, c in zip(keys, key_cols, strict=True) if isinstance(k, Col) and k not in made.columns
        }
    if read:
        made = Project((*made.columns, *read), made, (*made.columns, *read.values()))
    known = {c.id for c in made.columns}
    known |= {col.id for col, *_ in binder.applies}
    for expr in [*rewritten, *(col for *_, outer in binder.applies for col, _ in outer)]:
        _check_grouped(expr, known, binder)
    return binder.take_applies(made), rewritten[:count]


def _is_constant(expr: Expr) -> bool:
    """Whether an expression has one value in the whole statement, as a literal, a parameter or CURRENT_DATE has."""
    return not is_volatile(expr) and not any(
        isinstance(node, Col | SetCall) or (isinstance(node, Param) and node.index >= OUTER_PARAM)
        for node in walk(expr)
    )


def as_output(key: Expr, outputs: list[Expr]) -> Expr:
    """Return the output column that a constant key of grouping sets stands for, or else the key itself.

    As in PostgreSQL, only that column is NULL in the sets that lack the key, and equal constants stay as they are. A
    key that names no column stands for the first one that equals it.
    """
    is_constant = isinstance(key, Param) or _is_constant(key)
    if not is_constant or any(key is output for output in outputs):
        return key
    return next((output for output in outputs if output == key), key)


def with_window_keys_as_outputs(exprs: list[Expr], outputs: list[Expr]) -> list[Expr]:
    """Let each constant by which a window is partitioned or sorted stand for the first of `outputs` that equals it."""

    def rewrite(node: Expr) -> Expr | None:
        if not isinstance(node, WindowCall):
            return None
        return msgspec.structs.replace(
            node,
            partition=tuple(as_output(key, outputs) for key in node.partition),
            order=tuple((as_output(key, outputs), *direction) for key, *direction in node.order),
        )

    return transform_all(exprs, rewrite)


def _refuse_missing_direct(binder: ExprBinder, keys: list[Expr], sets: list[list[int]]) -> None:
    for key in [node for arg in binder.direct for node in walk(arg) if node in keys]:
        if any(keys.index(key) not in held for held in sets):
            message = "an argument before WITHIN GROUP that some grouping sets lack is not supported"
            raise sql_error(
                SqlState.FEATURE_NOT_SUPPORTED,
                message,
                position=binder.positions.get(min(columns_of(key), default=0), 0),
            )


def _found(exprs: list[Expr], kind: type[N]) -> list[N]:
    """Return the distinct subexpressions of `exprs` that are instances of `kind`, such as `Aggregate`."""
    return _distinct(node for expr in exprs for node in walk(expr) if isinstance(node, kind))


def _distinct(exprs: Iterable[N]) -> list[N]:
    """Deduplicate expressions. Equal volatile expressions stay distinct unless they are the same object."""
    places = ExprIndex()
    return [expr for expr in exprs if places.add(expr)]


def _by_keys(st: BindContext, plan: Logical, groups: list[Expr], aggregates: list[Aggregate]) -> Logical:
    key_cols = [k if isinstance(k, Col) else st.new_col(k.type, "key") for k in groups]
    aggregate_cols = [st.new_col(a.type, a.name) for a in aggregates]
    return Aggregation((*key_cols, *aggregate_cols), plan, tuple(groups), tuple(aggregates))


def _check_groupings(groupings: list[Grouping], keys: list[Expr], binder: ExprBinder) -> None:
    for arg in [arg for grouping in groupings for arg in grouping.args if arg not in keys]:
        message = "arguments to GROUPING must be grouping expressions of the associated query level"
        place = min((binder.positions.get(column, 0) for column in columns_of(arg)), default=0)
        raise sql_error(SqlState.GROUPING_ERROR, message, position=place)


def _computed_once(st: BindContext, plan: Logical, keys: list[Expr]) -> tuple[Logical, list[Expr]]:
    """Compute volatile keys as columns below the aggregation, which evaluates its keys more than once."""
    made = {i: st.new_col(key.type, "key") for i, key in enumerate(keys) if is_volatile(key)}
    if not made:
        return plan, keys
    columns = (*plan.columns, *made.values())
    plan = Project(columns, plan, (*plan.columns, *(keys[i] for i in made)))
    return plan, [made.get(i, key) for i, key in enumerate(keys)]


def _lower_applies(binder: ExprBinder, plan: Logical, keys: list[Expr], exprs: list[Expr]) -> Logical:
    inside: set[int] = set()
    for key in keys:
        inside |= columns_of(key).keys()
    for expr in exprs:
        for node in walk(expr):
            if isinstance(node, Aggregate):
                inside |= columns_of(node).keys()
    above = [a for a in binder.applies if a[0].id not in inside]
    binder.applies = [a for a in binder.applies if a[0].id in inside]
    for column in [
        column for *_, outer in binder.applies for column, _ in outer if column in binder.for_subqueries
    ]:
        message = "aggregate functions are not allowed in GROUP BY"
        raise sql_error(SqlState.GROUPING_ERROR, message, position=binder.positions[column.id])
    plan = binder.take_applies(plan)
    binder.applies = above
    return plan


def _dependent_columns(
    plan: Logical, common: list[Expr], keys: list[Expr], exprs: list[Expr], binder: ExprBinder
) -> list[Expr]:
    """Return the ungrouped columns that depend on a primary key among `common`, the keys of every grouping set."""
    key_ids = {k.id for k in common if isinstance(k, Col)}
    allowed: dict[int, int] = {}
    for scan in _scans(plan):
        table: TableDesc = scan.table
        if not table.has_primary_key:
            continue
        by_position = {c.position: col for c, col in zip(table.columns, scan.columns, strict=True)}
        if all(by_position[p].id in key_ids for p in table.primary.columns):
            allowed |= {c.id: table.id for c in scan.columns}
    if not allowed:
        return []
    extra: dict[int, Expr] = {}

    def visit(node: Expr) -> None:
        if isinstance(node, Aggregate) or node in keys:
            return
        if isinstance(node, Col) and node.id in allowed:
            extra.setdefault(node.id, node)
        for child in node.children():
            visit(child)

    for expr in exprs:
        visit(expr)
    for _, _, _, outer in binder.applies:
        for col, _ in outer:
            visit(col)
    if binder.st.resolver is not None:
        binder.st.resolver.references |= {Reference(allowed[column], PRIMARY_KEY) for column in extra}
    return list(extra.values())


def _scans(plan: Logical) -> list[Scan]:
    if isinstance(plan, Scan):
        return [plan]
    is_marked = isinstance(plan, Project) and any(c.name in (PRESENT, _VIRTUAL_KEY) for c in plan.columns)
    if isinstance(plan, Filter | Barrier | Apply) or is_marked:
        return _scans(plan.inputs()[0])
    if isinstance(plan, Join):
        return [*_scans(plan.left), *_scans(plan.right)]
    return []


def _check_grouped(expr: Expr, known: set[int], binder: ExprBinder) -> None:
    for col_id, col in columns_of(expr).items():
        if col_id in known:
            continue
        name = col.name
        for entry in binder.scope.columns:
            if isinstance(entry.col, Col) and entry.col.id == col_id:
                name = f"{entry.table}.{entry.name}" if entry.table else entry.name
                break
        raise sql_error(
            SqlState.GROUPING_ERROR,
            f'column "{name}" must appear in the GROUP BY clause or be used in an aggregate function',
            position=binder.positions.get(col_id, 0),
        )
