"""Parser actions for transactions and locks."""

from __future__ import annotations

from typing import Any

from txndb.sql.parse import ast
from txndb.sql.parse.actions.context import NodeBuilder, ParseContext
from txndb.sql.parse.tokens import Token

lock_tables = NodeBuilder(ast.LockTables, "names mode nowait", mode="ACCESS EXCLUSIVE")
commit = NodeBuilder(ast.Commit, "_verb _word chain")
rollback = NodeBuilder(ast.Rollback, "_verb _word chain")
savepoint = NodeBuilder(ast.Savepoint, "name")
release = NodeBuilder(ast.Release, "name")
rollback_to = NodeBuilder(ast.RollbackTo, "_verb _word name")


def begin(ctx: ParseContext, pos: int, _word: None, modes: list[dict[str, Any]] | None) -> ast.Begin:
    return ast.Begin(_modes(ctx, pos, modes), pos=pos)


def start_transaction(ctx: ParseContext, pos: int, modes: list[dict[str, Any]] | None) -> ast.Begin:
    return ast.Begin(_modes(ctx, pos, modes), True, pos=pos)


def _modes(ctx: ParseContext, pos: int, modes: list[dict[str, Any]] | None) -> ast.TransactionModes:
    merged: dict[str, Any] = {}
    for mode in modes or ():
        merged |= mode
    return ast.TransactionModes(**merged, pos=pos)


def sequence_name(ctx: ParseContext, pos: int, word: Token, name: ast.Name) -> dict[str, Any]:
    if word.value != "name":
        raise ctx.fail(word.start + 1)
    return {"name": name, "pos": pos}


def set_transaction(ctx: ParseContext, pos: int, modes: list[dict[str, Any]]) -> ast.SetTransaction:
    return ast.SetTransaction(_modes(ctx, pos, modes), pos=pos)


def set_snapshot(ctx: ParseContext, pos: int, identifier: Token) -> ast.SetTransaction:
    return ast.SetTransaction(ast.TransactionModes(pos=pos), snapshot=identifier.value, pos=pos)


def set_characteristics(ctx: ParseContext, pos: int, modes: list[dict[str, Any]]) -> ast.SetTransaction:
    return ast.SetTransaction(_modes(ctx, pos, modes), True, pos=pos)


def mode_isolation(ctx: ParseContext, pos: int, level: str) -> dict[str, Any]:
    return {"isolation": level}


def mode_read_only(ctx: ParseContext, pos: int, word: Token) -> dict[str, Any]:
    return {"read_only": word.kind == "ONLY"}


def mode_deferrable(ctx: ParseContext, pos: int, negated: Token | None) -> dict[str, Any]:
    return {"deferrable": negated is None}


def mode_as_of(ctx: ParseContext, pos: int, time: ast.Expr) -> dict[str, Any]:
    return {"as_of": time}
