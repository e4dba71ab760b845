"""Parser actions for prepared statements and cursors."""

from __future__ import annotations

from typing import Any

from txndb.sql.parse import ast
from txndb.sql.parse.actions.context import ParseContext
from txndb.sql.parse.tokens import Token


def prepare(
    ctx: ParseContext, pos: int, name: Token, types: list[ast.TypeName] | None, statement: ast.Statement
) -> ast.Prepare:
    return ast.Prepare(name.value, tuple(types or ()), statement, pos=pos)


def execute(ctx: ParseContext, pos: int, name: Token, args: list[ast.Expr] | None) -> ast.Execute:
    return ast.Execute(name.value, tuple(args or ()), pos=pos)


def deallocate(ctx: ParseContext, pos: int, name: Token) -> ast.Deallocate:
    return ast.Deallocate(name.value, pos=pos)


def deallocate_all(ctx: ParseContext, pos: int) -> ast.Deallocate:
    return ast.Deallocate(None, pos=pos)


def listen(ctx: ParseContext, pos: int, channel: Token) -> ast.Listen:
    return ast.Listen(channel.value, pos=pos)


def unlisten(ctx: ParseContext, pos: int, channel: Token | None = None) -> ast.Listen:
    return ast.Listen("" if channel is None else channel.value, on=False, pos=pos)


def notify(ctx: ParseContext, pos: int, channel: Token, payload: Token | None) -> ast.Notify:
    return ast.Notify(channel.value, "" if payload is None else payload.value, pos=pos)


def set_constraints(
    ctx: ParseContext, pos: int, names: list[ast.Name] | None, deferred: bool
) -> ast.SetConstraints:
    return ast.SetConstraints(tuple(names or ()), deferred, pos=pos)


def discard(ctx: ParseContext, pos: int, target: Any) -> ast.Discard:
    return ast.Discard(target, pos=pos)


def discard_target(ctx: ParseContext, pos: int, word: Token) -> str:
    return "TEMP" if word.kind == "TEMPORARY" else word.kind


def declare(
    ctx: ParseContext, pos: int, name: Token, options: list[str] | None, hold: bool | None, query: ast.Query
) -> ast.DeclareCursor:
    words = options or []
    scroll: bool | None = None
    if "SCROLL" in words:
        scroll = True
    if "NO" in words:
        scroll = False
    return ast.DeclareCursor(name.value, query, "BINARY" in words, scroll, bool(hold), pos=pos)


def cursor_option(ctx: ParseContext, pos: int, word: Token) -> str:
    return word.kind


def fetch_word(ctx: ParseContext, pos: int, word: Token) -> bool:
    return word.kind == "MOVE"


def from_in(ctx: ParseContext, pos: int) -> None:
    return None


def fetch(
    ctx: ParseContext,
    pos: int,
    move: bool,
    direction: tuple[str, int | None] | None,
    _from: None,
    name: Token,
) -> ast.FetchCursor:
    word, count = direction or ("FORWARD", 1)
    return ast.FetchCursor(name.value, word, count, move, pos=pos)


def direction_word(ctx: ParseContext, pos: int, word: Token) -> tuple[str, int | None]:
    return (word.kind, 1)


def direction_count(ctx: ParseContext, pos: int, word: Token, count: int) -> tuple[str, int | None]:
    return (word.kind, count)


def direction_forward(ctx: ParseContext, pos: int, count: int) -> tuple[str, int | None]:
    return ("FORWARD", count)


def direction_all(ctx: ParseContext, pos: int) -> tuple[str, int | None]:
    return ("FORWARD", None)


def direction_count_all(ctx: ParseContext, pos: int, word: Token) -> tuple[str, int | None]:
    return (word.kind, None)


def close(ctx: ParseContext, pos: int, name: Token) -> ast.CloseCursor:
    return ast.CloseCursor(name.value, pos=pos)


def close_all(ctx: ParseContext, pos: int) -> ast.CloseCursor:
    return ast.CloseCursor(None, pos=pos)
