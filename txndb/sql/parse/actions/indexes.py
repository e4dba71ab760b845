"""Parser actions for indexes, exclusion constraints, CREATE DATABASE and the settings of databases and roles."""

from __future__ import annotations

from typing import Any, NamedTuple

from txndb.sql.parse import ast
from txndb.sql.parse.actions.context import ParseContext, pairs_of
from txndb.sql.parse.tokens import Token


class IndexName(NamedTuple):
    name: str
    if_not_exists: bool


def create_index(
    ctx: ParseContext,
    pos: int,
    unique: bool | None,
    concurrently: bool | None,
    name: IndexName | None,
    table: ast.Name,
    method: str | None,
    elements: list[ast.IndexElement],
    include: list[str] | None,
    nulls_distinct: bool | None,
    options: list[ast.StorageParameter] | None,
    tablespace: str | None,
    where: ast.Expr | None,
) -> ast.CreateIndex:
    return ast.CreateIndex(
        table,
        tuple(elements),
        name.name if name else None,
        bool(unique),
        bool(concurrently),
        name is not None and name.if_not_exists,
        method or "btree",
        tuple(include or ()),
        where,
        nulls_distinct is not False,
        ast.Storage(pairs_of(options), tablespace),
        pos=pos,
    )


def index_name(ctx: ParseContext, pos: int, name: Token) -> IndexName:
    return IndexName(name.value, False)


def index_name_if(ctx: ParseContext, pos: int, _if: bool, name: Token) -> IndexName:
    return IndexName(name.value, True)


def index_element(
    ctx: ParseContext,
    pos: int,
    expr: ast.Expr,
    collation: ast.Name | None,
    opclass: list[str] | None,
    down: Any,
    nulls: Any,
) -> ast.IndexElement:
    if collation is not None:
        expr = ast.Collate(expr, collation, pos=pos)
    return ast.IndexElement(expr, bool(down), nulls, opclass[-1] if opclass else "", pos=pos)


def index_column(ctx: ParseContext, pos: int, parts: list[str]) -> ast.Expr:
    return ast.ColumnRef(tuple(parts), pos=pos)


def reindex(ctx: ParseContext, pos: int, kind: str, concurrently: bool | None, name: ast.Name) -> ast.Reindex:
    return ast.Reindex(kind, name, bool(concurrently), pos=pos)


def database_setting(ctx: ParseContext, pos: int, database: str, change: Any) -> ast.AlterSettings:
    return ast.AlterSettings(database, None, change, pos=pos)


def role_setting(
    ctx: ParseContext, pos: int, _noun: None, role: str, database: str | None, change: Any
) -> ast.AlterSettings:
    return ast.AlterSettings(database, role, change, pos=pos)


def create_database(
    ctx: ParseContext,
    pos: int,
    if_not_exists: bool | None,
    name: Token,
    options: list[ast.StorageParameter] | None,
) -> ast.CreateDatabase:
    return ast.CreateDatabase(name.value, tuple(options or ()), bool(if_not_exists), pos=pos)


def alter_database(
    ctx: ParseContext, pos: int, name: str, options: list[ast.StorageParameter]
) -> ast.AlterDatabase:
    return ast.AlterDatabase(name, tuple(options), pos=pos)


def word_connection_limit(ctx: ParseContext, pos: int) -> str:
    return "connection_limit"


def database_option(ctx: ParseContext, pos: int, name: str, value: str) -> ast.StorageParameter:
    return ast.StorageParameter(name, value, pos=pos)


def word_tablespace(ctx: ParseContext, pos: int) -> str:
    return "tablespace"


def word_encoding(ctx: ParseContext, pos: int) -> str:
    return "encoding"


def excluding(ctx: ParseContext, pos: int, operator: Token) -> str:
    return operator.value


def excluded(
    ctx: ParseContext, pos: int, element: ast.IndexElement, operator: str
) -> tuple[ast.IndexElement, str]:
    return element, operator


def exclude(
    ctx: ParseContext,
    pos: int,
    method: str | None,
    pairs: list[tuple[ast.IndexElement, str]],
    include: list[str] | None,
    options: list[ast.StorageParameter] | None,
    where: ast.Expr | None,
) -> ast.Constraint:
    elements, operators = zip(*pairs, strict=True)
    storage = ast.Storage(pairs_of(options))
    index = ast.CreateIndex(
        ast.Name(()),
        elements,
        method=method or "btree",
        include=tuple(include or ()),
        where=where,
        storage=storage,
    )
    return ast.Exclude(None, index, operators, pos=pos)
