"""Parser actions for COPY."""

from __future__ import annotations

from typing import Any

from txndb.errors import sql_error
from txndb.sql.parse import ast
from txndb.sql.parse.actions.context import ParseContext, unsupported
from txndb.sql.parse.copyoptions import CopySetting, copy_options
from txndb.sql.parse.tokens import Token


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
        raise sql_error("42601", "WHERE clause not allowed with COPY TO", position=where.pos)
    early: list[CopySetting] = [("format", "binary", pos)] if binary else []
    if delimiter is not None:
        early.append(("delimiter", delimiter, pos))
    options = copy_options(pos, direction, [*early, *(settings or ())])
    return ast.Copy(direction, table, tuple(columns or ()), None, options, where, pos=pos)


def copy_query(
    ctx: ParseContext, pos: int, query: Any, _source: None, settings: list[CopySetting] | None
) -> ast.Copy:
    return ast.Copy("TO", None, (), query, copy_options(pos, "TO", settings or []), pos=pos)


def copy_from(ctx: ParseContext, pos: int, word: Token) -> str:
    return word.kind


def copy_source(ctx: ParseContext, pos: int, word: Token) -> None:
    if word.kind in ("STRING", "PROGRAM"):
        unsupported("COPY with a file or a program on the server is", pos)


def copy_options_new(ctx: ParseContext, pos: int, settings: list[CopySetting]) -> list[CopySetting]:
    return settings


def copy_options_old(ctx: ParseContext, pos: int, settings: list[CopySetting]) -> list[CopySetting]:
    return settings


def copy_option_name(ctx: ParseContext, pos: int, word: Token) -> str:
    return word.value


def copy_star(ctx: ParseContext, pos: int) -> list[str]:
    return ["*"]


def copy_option(ctx: ParseContext, pos: int, name: str, value: str | list[str] | None) -> CopySetting:
    return (name, value, pos)


def copy_binary(ctx: ParseContext, pos: int, _word: Token) -> CopySetting:
    return ("format", "binary", pos)


def copy_csv(ctx: ParseContext, pos: int) -> CopySetting:
    return ("format", "csv", pos)


def copy_freeze(ctx: ParseContext, pos: int, _word: Token) -> CopySetting:
    return ("freeze", None, pos)


def copy_header(ctx: ParseContext, pos: int, _word: Token) -> CopySetting:
    return ("header", None, pos)


def copy_delimiter(ctx: ParseContext, pos: int, text: Token) -> CopySetting:
    return ("delimiter", text.value, pos)


def copy_null(ctx: ParseContext, pos: int, text: Token) -> CopySetting:
    return ("null", text.value, pos)


def copy_quote(ctx: ParseContext, pos: int, text: Token) -> CopySetting:
    return ("quote", text.value, pos)


def copy_escape(ctx: ParseContext, pos: int, text: Token) -> CopySetting:
    return ("escape", text.value, pos)


def copy_encoding(ctx: ParseContext, pos: int, text: Token) -> CopySetting:
    return ("encoding", text.value, pos)


def copy_force_quote(ctx: ParseContext, pos: int, columns: list[str]) -> CopySetting:
    return ("force_quote", columns, pos)


def copy_force_not_null(ctx: ParseContext, pos: int, columns: list[str]) -> CopySetting:
    return ("force_not_null", columns, pos)


def copy_force_null(ctx: ParseContext, pos: int, columns: list[str]) -> CopySetting:
    return ("force_null", columns, pos)
