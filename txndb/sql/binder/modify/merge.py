"""Binds MERGE as a join of the source with the target. Each WHEN clause becomes an action on the joined rows.

MERGE INTO t USING s ON t.k = s.k WHEN MATCHED THEN DELETE WHEN NOT MATCHED THEN INSERT VALUES (s.k)
=> s LEFT JOIN t ON t.k = s.k, with a DELETE where a row of t was found and an INSERT elsewhere
"""

from __future__ import annotations

from typing import cast

from txndb.errors import FeatureNotSupportedError, sql_error
from txndb.errors.sqlstate import SqlState
from txndb.sql.binder.modify.dml import BoundDml, DmlBinder
from txndb.sql.binder.modify.fk_relations import use_children, use_parents
from txndb.sql.binder.query.from_clause import bind_from
from txndb.sql.binder.query.inheritance import key_of
from txndb.sql.binder.scope import Scope
from txndb.sql.catalog.descriptors import TableDesc, ViewDesc
from txndb.sql.parse import ast
from txndb.sql.plan.expr import Col, Expr, IsTest
from txndb.sql.plan.logical import Join, JoinKind, StatementKind
from txndb.sql.plan.physical import MergeAction
from txndb.sql.types.core import BOOL


def bind_merge(binder: DmlBinder, node: ast.Merge) -> BoundDml:
    st = binder.st
    queries = binder.queries
    _check_clauses(node)
    found = st.find_relation(node.table)
    if isinstance(found, ViewDesc) or (isinstance(found, TableDesc) and found.query):
        raise FeatureNotSupportedError(f'cannot execute MERGE on relation "{found.name}"')
    table = binder.resolve_target(node.table, node.with_, "UPDATE")
    alias = node.alias or table.name
    rows = binder.target.rows(alias)
    own = binder.target.scope(rows.columns, alias)
    source = Scope()
    both = Scope()
    given = bind_from(queries, (node.source,), source)
    both.merge(own)
    both.merge(source)
    on = binder.condition(node.on, queries.exprs(both, "JOIN conditions"), "JOIN/ON")
    kind: JoinKind = JoinKind.INNER if all(when.matched for when in node.whens) else JoinKind.LEFT
    key = key_of(table, rows.columns)[0]
    actions = tuple(_action(binder, when, both if when.matched else source, own, key) for when in node.whens)
    use_parents(st.catalog, table)
    use_children(st.catalog, table)
    st.calls = True
    return BoundDml(
        kind=StatementKind.MERGE,
        table=table,
        input=Join((*given.columns, *rows.columns), kind, given, rows, (on,)),
        columns=rows.columns,
        checks=binder.checks(table, rows.columns),
        generated=binder.generated(table, rows.columns),
        actions=actions,
    )


def _check_clauses(node: ast.Merge) -> None:
    if any(table.recursive for table in node.with_):
        raise sql_error(SqlState.SYNTAX_ERROR, "WITH RECURSIVE is not supported for MERGE statement")
    for at, when in enumerate(node.whens):
        if any(other.matched == when.matched and other.condition is None for other in node.whens[:at]):
            raise sql_error(
                SqlState.SYNTAX_ERROR, "unreachable WHEN clause specified after unconditional WHEN clause"
            )


def _action(binder: DmlBinder, when: ast.MergeWhen, scope: Scope, own: Scope, key: Col) -> MergeAction:
    exprs = binder.queries.exprs(scope, "MERGE")
    conditions: tuple[Expr, ...] = (IsTest(BOOL, key, "NULL", when.matched),)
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
