"""Parser actions for prepared statements and cursors."""

from __future__ import annotations

from txndb.sql.parse import ast
from txndb.sql.parse.actions.context import NodeBuilder, ParseContext
from txndb.sql.parse.tokens import Token

prepare = NodeBuilder(ast.Prepare, "name types statement", types=())
execute = NodeBuilder(ast.Execute, "name args")
deallocate = NodeBuilder(ast.Deallocate, "name")
listen = NodeBuilder(ast.Listen, "channel")
unlisten = NodeBuilder(ast.Listen, "channel", channel="", on=False)
notify = NodeBuilder(ast.Notify, "channel payload")
set_constraints = NodeBuilder(ast.SetConstraints, "names deferred", names=())
discard = NodeBuilder(ast.Discard, "target")
close = NodeBuilder(ast.CloseCursor, "name")
current_of = NodeBuilder(ast.CurrentOf, "cursor")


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


def fetch_direction(
    ctx: ParseContext, pos: int, word: Token, count: int | None = 1
) -> tuple[str, int | None]:
    return (word.kind, count)


def direction_forward(ctx: ParseContext, pos: int, count: int | None) -> tuple[str, int | None]:
    return ("FORWARD", count)
