"""Parser actions for COPY."""

from __future__ import annotations

from typing import Any

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.parse import ast
from txndb.sql.parse.actions.context import ParseContext, unsupported
from txndb.sql.parse.copyoptions import CopySetting, copy_options
from txndb.sql.parse.tokens import Token
from txndb.sql.parse.walk import nodes_in


def copy_table(
    ctx: ParseContext,
    pos: int,
    binary: Token | None,
    table: ast.Name,
    columns: list[str] | None,
    direction: Any,
    _source: None,
    delimiter: str | None,
    settings: list[CopySetting] | None,
    where: ast.Expr | None,
) -> ast.Copy:
    if where is not None and direction == "TO":
        raise sql_error(SqlState.SYNTAX_ERROR, "WHERE clause not allowed with COPY TO", position=where.pos)
    for node in nodes_in(where):
        if isinstance(node, ast.Param):
            raise sql_error(
                SqlState.UNDEFINED_PARAMETER, f"there is no parameter ${node.index}", position=node.pos
            )
    early: list[CopySetting] = [("format", "binary", pos)] if binary else []
    if delimiter is not None:
        early.append(("delimiter", delimiter, pos))
    options = copy_options(pos, direction, [*early, *(settings or ())])
    return ast.Copy(direction, table, tuple(columns or ()), None, options, where, pos=pos)


def copy_query(
    ctx: ParseContext,
    pos: int,
    query: ast.Query | ast.Insert | ast.Update | ast.Delete,
    _source: None,
    settings: list[CopySetting] | None,
) -> ast.Copy:
    return ast.Copy("TO", None, (), query, copy_options(pos, "TO", settings or []), pos=pos)


def copy_source(ctx: ParseContext, pos: int, word: Token) -> None:
    if word.kind in ("STRING", "PROGRAM"):
        unsupported("COPY with a file or a program on the server is", pos)


def copy_star(ctx: ParseContext, pos: int) -> list[str]:
    return ["*"]


def copy_option(ctx: ParseContext, pos: int, name: str, value: str | list[str] | None) -> CopySetting:
    return (name, value, pos)


def copy_format(ctx: ParseContext, pos: int, word: Token) -> CopySetting:
    return ("format", word.value, pos)


def copy_word(ctx: ParseContext, pos: int, word: Token, text: Token | None = None) -> CopySetting:
    return (word.value, None if text is None else text.value, pos)


def copy_force(ctx: ParseContext, pos: int, *children: Any) -> CopySetting:
    *words, columns = children
    return ("_".join(word.value for word in words), columns, pos)
