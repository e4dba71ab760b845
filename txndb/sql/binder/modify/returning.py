"""Binds RETURNING, which may also read a row as it was before and after the statement changed it.

    UPDATE t SET n = n + 1 RETURNING old.n, new.n
    => two more sets of the table's columns, which the executor fills in for each row

OLD and NEW are only default aliases. They give way to a table, a column or a routine's variable of the same name.
"""

from __future__ import annotations

from typing import NamedTuple

from msgspec.structs import replace

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.binder.modify.targets import DmlTarget
from txndb.sql.binder.query.from_clause import make_scan
from txndb.sql.binder.query.queries import QueryBinder
from txndb.sql.binder.query.system_columns import with_upsert_xmax
from txndb.sql.binder.scalar.expressions import MERGE_ACTION
from txndb.sql.binder.scalar.inline_subqueries import all_inlined
from txndb.sql.binder.scope import BindContext, Scope, ScopeColumn
from txndb.sql.parse import ast
from txndb.sql.parse.column_names import output_name
from txndb.sql.parse.walk import nodes_in
from txndb.sql.plan.expr import Case, Col, Const, Expr, IsTest
from txndb.sql.types.core import BOOL, TEXT

Dml = ast.Insert | ast.Update | ast.Delete | ast.Merge


class Returning(NamedTuple):
    values: tuple[Expr, ...] | None = None
    names: tuple[str, ...] = ()
    change_layout: dict[int, int] | None = None
    """See `physical.InsertPlan`."""


def bind_returning(
    queries: QueryBinder, target: DmlTarget, node: Dml, tables: Scope, was_updated: Col | None = None
) -> Returning:
    """Bind a statement's RETURNING clause, in which the columns of `tables` are visible.

    `was_updated` tells for each row of an upsert whether it met a conflict.
    """
    if not node.returning:
        return Returning()
    st = queries.st
    scope = tables
    layout: dict[int, int] = {}
    aliases = _row_aliases(st, node, tables)
    if aliases or isinstance(node, ast.Merge):
        st.calls = True  # Only the execution by single rows keeps both versions.
        scope = Scope()
        scope.merge(tables)
        for row, alias in aliases.items():
            start = 1 if row == "old" else 2 + target.table.next_position
            scope.merge(_row_version(st, target, alias, start, layout, was_updated))
        if isinstance(node, ast.Merge):
            action = st.new_col(TEXT, "merge_action")
            layout[action.id] = 0
            scope.columns.append(ScopeColumn(MERGE_ACTION, "", action, starred=False, listed=False))
    exprs = queries.exprs(scope, "RETURNING")
    values: list[Expr] = []
    names: list[str] = []
    for item in node.returning:
        columns = exprs.expand_star(item.expr)
        if columns is None:
            value = exprs.bind_known(item.expr)
            columns = [(item.alias or output_name(item.expr, exprs.st.subquery_names), value)]
        names += [name for name, _ in columns]
        values += [value for _, value in columns]
    return Returning(all_inlined(st, exprs.applies, values), tuple(names), layout or None)


def _row_aliases(st: BindContext, node: Dml, tables: Scope) -> dict[str, str]:
    """Return the aliases of the old and the new row, as far as the statement declares or uses them."""
    aliases: dict[str, str] = {}
    for one in node.row_aliases:
        if one.row in aliases:
            message = f"{one.row.upper()} cannot be specified multiple times"
            raise sql_error(SqlState.SYNTAX_ERROR, message, position=one.pos)
        if tables.has_table(one.alias) or one.alias in aliases.values():
            message = f'table name "{one.alias}" specified more than once'
            raise sql_error(SqlState.DUPLICATE_ALIAS, message, position=one.pos)
        aliases[one.row] = one.alias
    for part in nodes_in(node.returning):
        match part:
            case ast.ColumnRef(parts=("old" | "new" as name,)) if not tables.lookup((name,)):
                pass
            case (
                ast.ColumnRef(parts=("old" | "new" as name, _)) | ast.Star(qualifier=("old" | "new" as name,))
            ):
                pass
            case _:
                continue
        is_variable = (
            part.pos and st.variables is not None and any(key[0] == name for key in st.variables.slots)
        )
        if not (is_variable or tables.has_table(name) or name in aliases.values()):
            aliases.setdefault(name, name)
    return aliases


def _row_version(
    st: BindContext,
    target: DmlTarget,
    alias: str,
    start: int,
    layout: dict[int, int],
    was_updated: Col | None,
) -> Scope:
    """Return the scope of the old or the new row, and add its columns to `layout`, beginning at the slot `start`."""
    table = target.table
    mark = st.new_col(BOOL, "exists")
    cols = [replace(col, nullable=True) for col in make_scan(st, table, alias).columns]
    layout[mark.id] = start
    layout.update(
        (col.id, start + 1 + column.position) for column, col in zip(table.columns, cols, strict=True)
    )
    scope = target.scope(cols, alias, is_version=True)
    if was_updated is not None:
        scope.columns = with_upsert_xmax(scope.columns, was_updated)
    scope.marks[alias] = mark
    for column in scope.columns:
        column.unqualified = column.starred = False
        if not isinstance(column.col, Col):  # What a view computes is NULL too if the row does not exist.
            exists = IsTest(BOOL, mark, "NULL", True)
            column.col = Case(column.col.type, ((exists, column.col),), Const(column.col.type, None))
    return scope
