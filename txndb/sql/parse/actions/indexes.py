"""Parser actions for indexes, exclusion constraints, CREATE DATABASE and the settings of databases and roles."""

from __future__ import annotations

import re
from typing import Any

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.parse import ast
from txndb.sql.parse.actions.context import NodeBuilder, ParseContext, index_storage, pairs_of
from txndb.sql.parse.ast.kinds import ObjectKind
from txndb.sql.parse.tokens import Token

index_column = NodeBuilder(ast.ColumnRef, "parts")
database_setting = NodeBuilder(ast.AlterSettings, "database change", role=None)
role_setting = NodeBuilder(ast.AlterSettings, "_noun role database change")
create_database = NodeBuilder(ast.CreateDatabase, "if_not_exists name options")
alter_database = NodeBuilder(ast.AlterDatabase, "name options")
database_option = NodeBuilder(ast.StorageParameter, "name value")


def reindex(
    ctx: ParseContext, pos: int, kind: ObjectKind, concurrently: bool | None, name: ast.Name | None
) -> ast.Reindex:
    if name is None and kind != ObjectKind.DATABASE:
        raise ctx.fail(None)
    return ast.Reindex(kind, name or ast.Name(("",)), bool(concurrently), pos=pos)


def create_index(
    ctx: ParseContext,
    pos: int,
    unique: bool | None,
    concurrently: bool | None,
    name: tuple[bool | None, Token] | None,
    table: ast.Name,
    method: str | None,
    elements: list[ast.IndexElement],
    using_hash: bool | None,
    include: list[str] | None,
    nulls_distinct: bool | None,
    options: list[ast.StorageParameter] | None,
    tablespace: str | None,
    where: ast.Expr | None,
) -> ast.CreateIndex:
    return ast.CreateIndex(
        table,
        tuple(elements),
        name[1].value if name else None,
        bool(unique),
        bool(concurrently),
        bool(name and name[0]),
        method or "btree",
        tuple(include or ()),
        where,
        nulls_distinct is not False,
        index_storage(using_hash, options, tablespace),
        pos=pos,
    )


def operator_class(ctx: ParseContext, pos: int, name: list[str], options: Any) -> list[str]:
    """Validate the parameters of an index column's operator class, and return the name of the class.

    The only accepted parameter is GiST's signature length, `siglen`.
    """
    for option in options or ():
        if option.name != "siglen" or not name[-1].startswith(("gist_", "tsvector_")):
            raise sql_error(SqlState.INVALID_PARAMETER_VALUE, f'unrecognized parameter "{option.name}"')
        if not re.fullmatch("[0-9]{1,4}", option.value or "") or not 1 <= int(option.value) <= 2024:
            raise sql_error(
                SqlState.INVALID_PARAMETER_VALUE, f'value {option.value} out of bounds for option "siglen"'
            )
    return name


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


def word_connection_limit(ctx: ParseContext, pos: int) -> str:
    return "connection_limit"


def exclude(
    ctx: ParseContext,
    pos: int,
    method: str | None,
    pairs: list[tuple[ast.IndexElement, str]],
    include: list[str] | None,
    options: list[ast.StorageParameter] | None,
    tablespace: str | None,
    where: ast.Expr | None,
) -> ast.Constraint:
    elements, operators = zip(*pairs, strict=True)
    storage = ast.Storage(pairs_of(options), tablespace)
    index = ast.CreateIndex(
        ast.Name(()),
        elements,
        method=method or "btree",
        include=tuple(include or ()),
        where=where,
        storage=storage,
    )
    return ast.Exclude(None, index, operators, pos=pos)
