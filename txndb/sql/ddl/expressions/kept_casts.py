"""Writes out the implicit casts that a stored expression keeps when one of its columns changes its type.

PostgreSQL stores implicit casts, including that of a domain to its base type, and txndb does not. There, `n % 10` over
a smallint or over a domain of integers is `n::int % 10`, which also has a meaning if `n` becomes a float.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial

from msgspec.structs import replace

from txndb.exceptions import SqlError
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.catalog.descriptors import ColumnDesc, TableDesc, column_type
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.expressions.definitions import row_binder
from txndb.sql.parse import ast
from txndb.sql.parse.walk import nodes_in, transform_tree
from txndb.sql.plan.expr import Call, Col, Expr, walk
from txndb.sql.types.core import JSONPATH, SqlType


def with_kept_casts(c: DdlContext, table: TableDesc, new: ColumnDesc, syntax: ast.Expr) -> ast.Expr:
    """Return an expression over `table` with the casts that it keeps when a column is replaced by `new`.

    A column that has no domain keeps its casts only if the expression has no meaning without them.
    """
    old = table.column_at(new.position)
    if old.type_oid == new.type_oid:
        return syntax
    if not old.domain_id and not _lacks_function(c, table.with_column(new), syntax):
        return syntax
    numbered, uses = _number_uses(syntax, old.name)
    cast_operands = {node.arg for node in nodes_in(numbered) if isinstance(node, ast.Cast)}
    column = Col(column_type(old), old.position, old.name)

    def bind_with(use: ast.Expr, value: Col) -> Expr:
        binder = row_binder(c.statement(), table)
        binder.bound_keys = {one: (one, value if one == use else column) for one in uses}
        return binder.bind(numbered)

    def with_cast(node: ast.Node) -> ast.Node:
        if not isinstance(node, ast.ColumnRef) or node not in uses:
            return node
        type_ = None if node in cast_operands else _implicit_target(old, partial(bind_with, node))
        if type_ is None or type_.oid == new.type_oid:
            return uses[node]
        return ast.Cast(uses[node], ast.TypeName((type_.name,), oid=type_.oid))

    return transform_tree(numbered, with_cast)


def _lacks_function(c: DdlContext, table: TableDesc, syntax: ast.Expr) -> bool:
    try:
        row_binder(c.statement(), table).bind(syntax)
    except SqlError as error:  # Storing the expression reports what remains wrong.
        return error.code == SqlState.UNDEFINED_FUNCTION
    return False


def _number_uses(syntax: ast.Expr, name: str) -> tuple[ast.Expr, dict[ast.Expr, ast.Expr]]:
    """Replace each reference to a column with a distinct placeholder. Also return what each one replaced."""
    uses: dict[ast.Expr, ast.Expr] = {}

    def number(node: ast.Node) -> ast.Node:
        if not isinstance(node, ast.ColumnRef) or node.parts[-1] != name:
            return node
        placeholder = ast.ColumnRef((str(len(uses)), ""))
        uses[placeholder] = node
        return placeholder

    return transform_tree(syntax, number), uses


def _implicit_target(column: ColumnDesc, bind_with: Callable[[Col], Expr]) -> SqlType | None:
    """Return the type that one use of a column is implicitly cast to, or None if it is not cast.

    `bind_with` binds the whole expression with its argument in place of that use.
    """
    marker = Col(column_type(column), -1)
    with suppress(SqlError):
        # What accepts so unrelated a type, as IS NULL and concat() do, takes any value as it is.
        bind_with(replace(marker, type=JSONPATH))
        return None
    for part in walk(bind_with(marker)):
        if isinstance(part, Call) and part.cast and marker in part.args:
            return part.type.base
    return marker.type.base if column.domain_id else None
