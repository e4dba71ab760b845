"""Binds MERGE as a join of the source with the target. Each WHEN clause becomes an action on the joined rows.

MERGE INTO t USING s ON t.k = s.k WHEN MATCHED THEN DELETE WHEN NOT MATCHED THEN INSERT VALUES (s.k)
=> s LEFT JOIN t ON t.k = s.k, with a DELETE where a row of t was found and an INSERT elsewhere
"""

from __future__ import annotations

from typing import Final, cast

from txndb.exceptions import FeatureNotSupportedError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.binder.modify.dml import BoundDml, DmlBinder
from txndb.sql.binder.modify.fk_relations import use_children, use_parents
from txndb.sql.binder.modify.returning import bind_returning
from txndb.sql.binder.query.from_clause import bind_from
from txndb.sql.binder.query.inheritance import key_of
from txndb.sql.binder.query.joins import PRESENT
from txndb.sql.binder.scope import Scope
from txndb.sql.catalog.descriptors import TableDesc
from txndb.sql.parse import ast
from txndb.sql.plan.expr import Const, Expr, IsTest, Not
from txndb.sql.plan.logical import Join, JoinKind, Project, StatementKind
from txndb.sql.plan.physical import MergeAction
from txndb.sql.types.core import BOOL

_JOINS: Final = {
    (False, False): JoinKind.INNER,
    (True, False): JoinKind.LEFT,
    (False, True): JoinKind.RIGHT,
    (True, True): JoinKind.FULL,
}
"""The join, by whether clauses need the rows of the source, and of the target, that have no match."""


def bind_merge(binder: DmlBinder, node: ast.Merge) -> BoundDml:
    st = binder.st
    queries = binder.queries
    _check_clauses(node)
    found = st.find_relation(node.table)
    if isinstance(found, TableDesc) and found.query:
        raise FeatureNotSupportedError(f'cannot execute MERGE on relation "{found.name}"')
    keeps_targets = any(when.by_source for when in node.whens)
    keeps_sources = any(not (when.matched or when.by_source) for when in node.whens)
    events = sorted({type(when.action).__name__.upper() for when in node.whens if when.action})
    table = binder.resolve_target(node.table, node.with_, "MERGE", *events)
    alias = node.alias or node.table.name
    rows = binder.target.rows(alias)
    own = binder.target.scope(rows.columns, alias)
    source = Scope()
    both = Scope()
    given = bind_from(queries, (node.source,), source)
    has_source: Expr = Const(BOOL, True)
    if keeps_targets:
        mark = st.new_col(BOOL, PRESENT)
        given = Project((*given.columns, mark), given, (*given.columns, has_source))
        source.marks = dict.fromkeys(source.tables, mark) | source.marks
        has_source = IsTest(BOOL, mark, "NULL", True)
    both.merge(source)
    both.merge(own)
    on = binder.condition(node.on, queries.exprs(both, "JOIN conditions"), "JOIN/ON")
    has_target = IsTest(BOOL, key_of(table, rows.columns)[0], "NULL", True)
    actions = []
    for when in node.whens:
        if when.matched:
            actions.append(_action(binder, when, both, own, (has_target, has_source)))
        elif when.by_source:
            actions.append(_action(binder, when, own, own, (Not(BOOL, has_source),)))
        else:
            actions.append(_action(binder, when, source, own, (Not(BOOL, has_target),)))
    use_parents(st.catalog, table)
    use_children(st.catalog, table)
    st.calls = True
    return BoundDml(
        kind=StatementKind.MERGE,
        table=table,
        input=Join((*given.columns, *rows.columns), _JOINS[keeps_sources, keeps_targets], given, rows, (on,)),
        columns=rows.columns,
        checks=binder.checks(table, rows.columns),
        generated=binder.generated(table, rows.columns),
        views=binder.target.checked(rows.columns),
        returning=bind_returning(queries, binder.target, node, both),
        actions=tuple(actions),
    )


def _check_clauses(node: ast.Merge) -> None:
    if any(table.recursive for table in node.with_):
        raise sql_error(SqlState.SYNTAX_ERROR, "WITH RECURSIVE is not supported for MERGE statement")
    for at, when in enumerate(node.whens):
        alike = (
            one for one in node.whens[:at] if (one.matched, one.by_source) == (when.matched, when.by_source)
        )
        if any(one.condition is None for one in alike):
            raise sql_error(
                SqlState.SYNTAX_ERROR, "unreachable WHEN clause specified after unconditional WHEN clause"
            )


def _action(
    binder: DmlBinder, when: ast.MergeWhen, scope: Scope, own: Scope, conditions: tuple[Expr, ...]
) -> MergeAction:
    """Bind a WHEN clause. `conditions` select the joined rows of its kind."""
    exprs = binder.queries.exprs(scope, "MERGE")
    if when.condition is not None:
        conditions += (binder.condition(when.condition, exprs, "WHEN"),)
    match when.action:
        case ast.Update(assignments=assignments):
            return MergeAction(
                "UPDATE", conditions, binder.in_place(exprs, binder.assignments(assignments, exprs, own))
            )
        case ast.Insert(source=source):
            row = () if source is None else cast(ast.Values, source.body).rows[0]
            stored = binder.values_row(when.action, binder.insert_columns(when.action, len(row)), row, exprs)
            return MergeAction("INSERT", conditions, binder.in_place(exprs, tuple(enumerate(stored))))
    return MergeAction("" if when.action is None else "DELETE", conditions)
