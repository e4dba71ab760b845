"""Parser actions for COPY."""

from __future__ import annotations

from typing import Any

from txndb.errors import sql_error
from txndb.sql.parse import ast
from txndb.sql.parse.actions.reading import Reading, unsupported
from txndb.sql.parse.copyoptions import CopySetting, copy_options
from txndb.sql.parse.tokens import Token


def copy_table(
    reading: Reading,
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
    reading: Reading, pos: int, query: Any, _source: None, settings: list[CopySetting] | None
) -> ast.Copy:
    return ast.Copy("TO", None, (), query, copy_options(pos, "TO", settings or []), pos=pos)


def copy_from(reading: Reading, pos: int, word: Token) -> str:
    return word.kind


def copy_source(reading: Reading, pos: int, word: Token) -> None:
    if word.kind in ("STRING", "PROGRAM"):
        unsupported("COPY with a file or a program on the server is", pos)


def copy_options_new(reading: Reading, pos: int, settings: list[CopySetting]) -> list[CopySetting]:
    return settings


def copy_options_old(reading: Reading, pos: int, settings: list[CopySetting]) -> list[CopySetting]:
    return settings


def copy_option_name(reading: Reading, pos: int, word: Token) -> str:
    return word.value


def copy_star(reading: Reading, pos: int) -> list[str]:
    return ["*"]


def copy_option(reading: Reading, pos: int, name: str, value: str | list[str] | None) -> CopySetting:
    return (name, value, pos)


def copy_binary(reading: Reading, pos: int, _word: Token) -> CopySetting:
    return ("format", "binary", pos)


def copy_csv(reading: Reading, pos: int) -> CopySetting:
    return ("format", "csv", pos)


def copy_freeze(reading: Reading, pos: int, _word: Token) -> CopySetting:
    return ("freeze", None, pos)


def copy_header(reading: Reading, pos: int, _word: Token) -> CopySetting:
    return ("header", None, pos)


def copy_delimiter(reading: Reading, pos: int, text: Token) -> CopySetting:
    return ("delimiter", text.value, pos)


def copy_null(reading: Reading, pos: int, text: Token) -> CopySetting:
    return ("null", text.value, pos)


def copy_quote(reading: Reading, pos: int, text: Token) -> CopySetting:
    return ("quote", text.value, pos)


def copy_escape(reading: Reading, pos: int, text: Token) -> CopySetting:
    return ("escape", text.value, pos)


def copy_encoding(reading: Reading, pos: int, text: Token) -> CopySetting:
    return ("encoding", text.value, pos)


def copy_force_quote(reading: Reading, pos: int, columns: list[str]) -> CopySetting:
    return ("force_quote", columns, pos)


def copy_force_not_null(reading: Reading, pos: int, columns: list[str]) -> CopySetting:
    return ("force_not_null", columns, pos)


def copy_force_null(reading: Reading, pos: int, columns: list[str]) -> CopySetting:
    return ("force_null", columns, pos)
