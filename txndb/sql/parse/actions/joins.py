"""Parser actions for the FROM clause."""

from __future__ import annotations

from typing import Any, NamedTuple

import msgspec

from txndb.errors import sql_error
from txndb.sql.parse import ast
from txndb.sql.parse.actions.context import ParseContext
from txndb.sql.parse.actions.queries import Row
from txndb.sql.parse.tokens import Token


class Using(NamedTuple):
    columns: tuple[str, ...]
    alias: str | None


def alias(ctx: ParseContext, pos: int, name: Token, columns: list[str] | None) -> ast.Alias:
    return ast.Alias(name.value, tuple(columns or ()), pos=pos)


def table_relation(ctx: ParseContext, pos: int, name: ast.Name, alias: ast.Alias | None) -> ast.FromItem:
    return ast.TableRef(name, alias, pos=pos)


def table_sample(
    ctx: ParseContext,
    pos: int,
    name: ast.Name,
    alias: ast.Alias | None,
    method: ast.Name,
    args: Row,
    seed: ast.Expr | None,
) -> ast.FromItem:
    return ast.SampledTable(ast.TableRef(name, alias, pos=pos), method, tuple(args), seed, pos=pos)


def rows_from(
    ctx: ParseContext,
    pos: int,
    rows: Token,
    from_: Token,
    calls: list[Any],
    ordinality: bool | None,
    alias: ast.Alias | None,
) -> ast.FromItem:
    if rows.value != "rows":
        raise ctx.fail(from_.start + 1)
    return ast.FunctionRef(calls[0], alias, False, bool(ordinality), tuple(calls[1:]), pos=pos)


def table_function(
    ctx: ParseContext, pos: int, call: Any, ordinality: bool | None = None, alias: ast.Alias | None = None
) -> Any:
    return ast.FunctionRef(call, alias, False, bool(ordinality), pos=pos)


def table_function_lateral(
    ctx: ParseContext, pos: int, _lateral: Token, call: Any, ordinality: bool | None, alias: ast.Alias | None
) -> ast.FromItem:
    return ast.FunctionRef(call, alias, True, bool(ordinality), pos=pos)


def column_type(ctx: ParseContext, pos: int, name: Token, type_: ast.TypeName) -> ast.ColumnType:
    return ast.ColumnType(name.value, type_, pos=pos)


def record_columns(
    ctx: ParseContext, pos: int, columns: list[ast.ColumnType]
) -> tuple[None, list[ast.ColumnType]]:
    return None, columns


def record_alias(
    ctx: ParseContext, pos: int, name: Token, columns: list[ast.ColumnType]
) -> tuple[ast.Alias, list[ast.ColumnType]]:
    return ast.Alias(name.value, pos=pos), columns


def table_record(ctx: ParseContext, pos: int, call: Any, alias: tuple[ast.Alias | None, Any]) -> ast.FromItem:
    return ast.FunctionRef(call, alias[0], definitions=tuple(alias[1]), pos=pos)


def table_record_lateral(
    ctx: ParseContext, pos: int, _lateral: Token, call: Any, alias: tuple[ast.Alias | None, Any]
) -> ast.FromItem:
    return ast.FunctionRef(call, alias[0], True, definitions=tuple(alias[1]), pos=pos)


def table_query(ctx: ParseContext, pos: int, query: ast.Query, alias: ast.Alias | None) -> ast.FromItem:
    return _subquery(ctx, pos, query, alias, False)


def table_query_lateral(
    ctx: ParseContext, pos: int, _lateral: Token, query: ast.Query, alias: ast.Alias | None
) -> ast.FromItem:
    return _subquery(ctx, pos, query, alias, True)


def _subquery(
    ctx: ParseContext, pos: int, query: ast.Query, alias: ast.Alias | None, lateral: bool
) -> ast.FromItem:
    if alias is None:
        what = "VALUES" if isinstance(query.body, ast.Values) else "subquery"
        example = "VALUES ..." if what == "VALUES" else "SELECT ..."
        hint = f"For example, FROM ({example}) [AS] foo."
        raise sql_error("42601", f"{what} in FROM must have an alias", hint=hint, position=pos)
    return ast.SubqueryRef(query, alias, lateral, pos=pos)


def table_join(ctx: ParseContext, pos: int, join: ast.Join, alias: ast.Alias | None) -> ast.FromItem:
    if alias is None:
        return join
    return msgspec.structs.replace(join, alias=alias)


def join_cross(ctx: ParseContext, pos: int, left: ast.FromItem, right: ast.FromItem) -> ast.Join:
    return ast.Join("CROSS", left, right, pos=pos)


def join_qualified(
    ctx: ParseContext,
    pos: int,
    left: ast.FromItem,
    kind: Any,
    right: ast.FromItem,
    condition: ast.Expr | Using,
) -> ast.Join:
    if isinstance(condition, Using):
        return ast.Join(kind, left, right, using=condition.columns, using_alias=condition.alias, pos=pos)
    return ast.Join(kind, left, right, condition, pos=pos)


def join_natural(ctx: ParseContext, pos: int, left: ast.FromItem, kind: Any, right: ast.FromItem) -> ast.Join:
    return ast.Join(kind, left, right, natural=True, pos=pos)


def join_inner(ctx: ParseContext, pos: int) -> str:
    return "INNER"


def join_left(ctx: ParseContext, pos: int) -> str:
    return "LEFT"


def join_right(ctx: ParseContext, pos: int) -> str:
    return "RIGHT"


def join_full(ctx: ParseContext, pos: int) -> str:
    return "FULL"


def join_on(ctx: ParseContext, pos: int, condition: ast.Expr) -> ast.Expr:
    return condition


def join_using(ctx: ParseContext, pos: int, columns: list[str], alias: str | None) -> Using:
    return Using(tuple(columns), alias)
