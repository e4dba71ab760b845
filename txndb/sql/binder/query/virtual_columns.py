"""Replaces references to VIRTUAL generated columns by their expressions.

Stored rows hold NULL for such a column, so nothing below the binder needs to know about it.

    SELECT b FROM t, where b is GENERATED ALWAYS AS (a * 2)
    => SELECT CASE WHEN <key of t> IS NOT NULL THEN a * 2 ELSE <the stored b> END FROM t
"""

from __future__ import annotations

from collections.abc import Sequence

from txndb.sql.binder.definitions.restorer import restore
from txndb.sql.binder.scalar.coerce import coerce, retype
from txndb.sql.binder.scalar.expressions import ExprBinder, no_rows
from txndb.sql.binder.scope import BindContext, Scope, ScopeColumn
from txndb.sql.catalog.descriptors import TableDesc, column_type
from txndb.sql.plan.expr import Case, Col, Const, Expr, IsTest
from txndb.sql.types.casts import Coercion
from txndb.sql.types.core import BOOL


def has_virtual_columns(table: TableDesc) -> bool:
    return any(column.is_computed_on_read for column in table.columns)


def expand_virtual_columns(
    st: BindContext, table: TableDesc, named: Sequence[ScopeColumn], key: Col | None = None
) -> None:
    """Make the names of a table's virtual columns stand for their values.

    `named` begins with the table's visible columns. If an outer join can null-extend the row, `key` must be a column
    that is NULL only then.
    """
    if not has_virtual_columns(table):
        return
    pairs = list(zip((column for column in table.columns if not column.hidden), named, strict=False))
    stored = Scope()
    stored.add_table(table.name, [column.name for column, _ in pairs], [one.col for _, one in pairs])
    binder = ExprBinder(st, stored, no_rows, clause="column generation expressions")
    exists: Expr = Const(BOOL, True) if key is None else IsTest(BOOL, key, "NULL", True)
    for column, one in pairs:
        if column.is_computed_on_read and column.generated is not None:
            value = binder.bind(restore(st.catalog, column.generated, table))
            value = coerce(st, value, column_type(column), Coercion.ASSIGNMENT)
            if value.type.collation != one.col.type.collation:
                value = retype(value, one.col.type)
            one.col = Case(one.col.type, ((exists, value),), one.col)
