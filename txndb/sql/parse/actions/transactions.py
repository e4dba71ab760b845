"""Parser actions for transactions and locks."""

from __future__ import annotations

from typing import Any

from txndb.sql.parse import ast
from txndb.sql.parse.actions.context import ParseContext
from txndb.sql.parse.tokens import Token


def begin(ctx: ParseContext, pos: int, _word: None, modes: list[dict[str, Any]] | None) -> ast.Begin:
    return ast.Begin(_modes(ctx, pos, modes), pos=pos)


def start_transaction(ctx: ParseContext, pos: int, modes: list[dict[str, Any]] | None) -> ast.Begin:
    return ast.Begin(_modes(ctx, pos, modes), True, pos=pos)


def _modes(ctx: ParseContext, pos: int, modes: list[dict[str, Any]] | None) -> ast.TransactionModes:
    merged: dict[str, Any] = {}
    for mode in modes or ():
        merged |= mode
    return ast.TransactionModes(**merged, pos=pos)


def lock_tables(
    ctx: ParseContext, pos: int, names: list[ast.Name], mode: str | None, nowait: Token | None
) -> ast.LockTables:
    return ast.LockTables(tuple(names), mode or "ACCESS EXCLUSIVE", nowait is not None, pos=pos)


def lock_mode(ctx: ParseContext, pos: int, *words: Token) -> str:
    return " ".join(word.kind for word in words)


def sequence_name(ctx: ParseContext, pos: int, word: Token, name: ast.Name) -> dict[str, Any]:
    if word.value != "name":
        raise ctx.fail(word.start + 1)
    return {"name": name, "pos": pos}


def transaction_word(ctx: ParseContext, pos: int) -> None:
    return None


def commit_word(ctx: ParseContext, pos: int) -> None:
    return None


def rollback_word(ctx: ParseContext, pos: int) -> None:
    return None


def commit(ctx: ParseContext, pos: int, _verb: None, _word: None, chain: bool | None) -> ast.Commit:
    return ast.Commit(bool(chain), pos=pos)


def rollback(ctx: ParseContext, pos: int, _verb: None, _word: None, chain: bool | None) -> ast.Rollback:
    return ast.Rollback(bool(chain), pos=pos)


def savepoint(ctx: ParseContext, pos: int, name: Token) -> ast.Savepoint:
    return ast.Savepoint(name.value, pos=pos)


def release(ctx: ParseContext, pos: int, name: Token) -> ast.Release:
    return ast.Release(name.value, pos=pos)


def rollback_to(ctx: ParseContext, pos: int, _verb: None, _word: None, name: Token) -> ast.RollbackTo:
    return ast.RollbackTo(name.value, pos=pos)


def set_transaction(ctx: ParseContext, pos: int, modes: list[dict[str, Any]]) -> ast.SetTransaction:
    return ast.SetTransaction(_modes(ctx, pos, modes), pos=pos)


def set_characteristics(ctx: ParseContext, pos: int, modes: list[dict[str, Any]]) -> ast.SetTransaction:
    return ast.SetTransaction(_modes(ctx, pos, modes), True, pos=pos)


def mode_isolation(ctx: ParseContext, pos: int, level: str) -> dict[str, Any]:
    return {"isolation": level}


def mode_read_only(ctx: ParseContext, pos: int) -> dict[str, Any]:
    return {"read_only": True}


def mode_read_write(ctx: ParseContext, pos: int) -> dict[str, Any]:
    return {"read_only": False}


def mode_deferrable(ctx: ParseContext, pos: int) -> dict[str, Any]:
    return {"deferrable": True}


def mode_not_deferrable(ctx: ParseContext, pos: int) -> dict[str, Any]:
    return {"deferrable": False}


def mode_as_of(ctx: ParseContext, pos: int, time: ast.Expr) -> dict[str, Any]:
    return {"as_of": time}


def isolation_serializable(ctx: ParseContext, pos: int) -> str:
    return "serializable"


def isolation_repeatable(ctx: ParseContext, pos: int) -> str:
    return "repeatable read"


def isolation_committed(ctx: ParseContext, pos: int) -> str:
    return "read committed"


def isolation_uncommitted(ctx: ParseContext, pos: int) -> str:
    return "read uncommitted"
