"""Parser actions for the FROM clause."""

from __future__ import annotations

from typing import Any, NamedTuple

import msgspec

from txndb.exceptions import FeatureNotSupportedError
from txndb.sql.parse import ast
from txndb.sql.parse.actions.context import NodeBuilder, ParseContext
from txndb.sql.parse.actions.queries import Row
from txndb.sql.parse.tokens import Token


class Using(NamedTuple):
    columns: tuple[str, ...]
    alias: str | None


column_type = NodeBuilder(ast.ColumnType, "name type")
join_cross = NodeBuilder(ast.Join, "left right", kind="CROSS")
join_natural = NodeBuilder(ast.Join, "left kind right", natural=True)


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


def rows_function(
    ctx: ParseContext, pos: int, call: ast.FunctionCall, columns: list[ast.ColumnType] | None
) -> tuple[ast.FunctionCall, tuple[ast.ColumnType, ...]]:
    return call, tuple(columns or ())


def rows_from(
    ctx: ParseContext,
    pos: int,
    rows: Token,
    from_: Token,
    functions: list[tuple[ast.FunctionCall, tuple[ast.ColumnType, ...]]],
    ordinality: bool | None,
    alias: ast.Alias | None,
) -> ast.FromItem:
    if rows.value != "rows":
        raise ctx.fail(from_.start + 1)
    calls, definitions = zip(*functions, strict=True)
    if len(calls) > 1 and any(definitions):
        raise FeatureNotSupportedError(
            "column definition lists in ROWS FROM with several functions are not supported", position=pos
        )
    return ast.FunctionRef(calls[0], alias, False, bool(ordinality), calls[1:], definitions[0], pos=pos)


def table_function(
    ctx: ParseContext,
    pos: int,
    lateral: Token | None,
    call: ast.FunctionCall | ast.SqlValueFunction,
    ordinality: bool | None,
    alias: ast.Alias | None,
) -> ast.FromItem:
    return ast.FunctionRef(call, alias, lateral is not None, bool(ordinality), pos=pos)


def record_columns(
    ctx: ParseContext, pos: int, columns: list[ast.ColumnType]
) -> tuple[None, list[ast.ColumnType]]:
    return None, columns


def record_alias(
    ctx: ParseContext, pos: int, name: Token, columns: list[ast.ColumnType]
) -> tuple[ast.Alias, list[ast.ColumnType]]:
    return ast.Alias(name.value, pos=pos), columns


def table_record(
    ctx: ParseContext,
    pos: int,
    lateral: Token | None,
    call: ast.FunctionCall | ast.SqlValueFunction,
    alias: tuple[ast.Alias | None, list[ast.ColumnType]],
) -> ast.FromItem:
    return ast.FunctionRef(call, alias[0], lateral is not None, definitions=tuple(alias[1]), pos=pos)


def table_query(
    ctx: ParseContext, pos: int, lateral: Token | None, query: ast.Query, alias: ast.Alias | None
) -> ast.FromItem:
    return ast.SubqueryRef(query, alias, lateral is not None, pos=pos)


def table_join(ctx: ParseContext, pos: int, join: ast.Join, alias: ast.Alias | None) -> ast.FromItem:
    if alias is None:
        return join
    return msgspec.structs.replace(join, alias=alias)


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


def join_inner(ctx: ParseContext, pos: int) -> str:
    return "INNER"


def join_using(ctx: ParseContext, pos: int, columns: list[str], alias: str | None) -> Using:
    return Using(tuple(columns), alias)
