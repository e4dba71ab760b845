"""Parser actions for transactions and locks."""

from __future__ import annotations

from typing import Any

from txndb.sql.parse import ast
from txndb.sql.parse.actions.reading import Reading
from txndb.sql.parse.tokens import Token


def begin(reading: Reading, pos: int, _word: None, modes: list[dict[str, Any]] | None) -> ast.Begin:
    return ast.Begin(_modes(reading, pos, modes), pos=pos)


def start_transaction(reading: Reading, pos: int, modes: list[dict[str, Any]] | None) -> ast.Begin:
    return ast.Begin(_modes(reading, pos, modes), True, pos=pos)


def _modes(reading: Reading, pos: int, modes: list[dict[str, Any]] | None) -> ast.TransactionModes:
    merged: dict[str, Any] = {}
    for mode in modes or ():
        merged |= mode
    return ast.TransactionModes(**merged, pos=pos)


def lock_tables(
    reading: Reading, pos: int, names: list[ast.Name], mode: str | None, nowait: Token | None
) -> ast.LockTables:
    return ast.LockTables(tuple(names), mode or "ACCESS EXCLUSIVE", nowait is not None, pos=pos)


def lock_mode(reading: Reading, pos: int, *words: Token) -> str:
    return " ".join(word.kind for word in words)


def sequence_name(reading: Reading, pos: int, word: Token, name: ast.Name) -> dict[str, Any]:
    if word.value != "name":
        raise reading.fail(word.start + 1)
    return {"name": name, "pos": pos}


def transaction_word(reading: Reading, pos: int) -> None:
    return None


def commit_word(reading: Reading, pos: int) -> None:
    return None


def rollback_word(reading: Reading, pos: int) -> None:
    return None


def commit(reading: Reading, pos: int, _verb: None, _word: None, chain: bool | None) -> ast.Commit:
    return ast.Commit(bool(chain), pos=pos)


def rollback(reading: Reading, pos: int, _verb: None, _word: None, chain: bool | None) -> ast.Rollback:
    return ast.Rollback(bool(chain), pos=pos)


def savepoint(reading: Reading, pos: int, name: Token) -> ast.Savepoint:
    return ast.Savepoint(name.value, pos=pos)


def release(reading: Reading, pos: int, name: Token) -> ast.Release:
    return ast.Release(name.value, pos=pos)


def rollback_to(reading: Reading, pos: int, _verb: None, _word: None, name: Token) -> ast.RollbackTo:
    return ast.RollbackTo(name.value, pos=pos)


def set_transaction(reading: Reading, pos: int, modes: list[dict[str, Any]]) -> ast.SetTransaction:
    return ast.SetTransaction(_modes(reading, pos, modes), pos=pos)


def set_characteristics(reading: Reading, pos: int, modes: list[dict[str, Any]]) -> ast.SetTransaction:
    return ast.SetTransaction(_modes(reading, pos, modes), True, pos=pos)


def mode_isolation(reading: Reading, pos: int, level: str) -> dict[str, Any]:
    return {"isolation": level}


def mode_read_only(reading: Reading, pos: int) -> dict[str, Any]:
    return {"read_only": True}


def mode_read_write(reading: Reading, pos: int) -> dict[str, Any]:
    return {"read_only": False}


def mode_deferrable(reading: Reading, pos: int) -> dict[str, Any]:
    return {"deferrable": True}


def mode_not_deferrable(reading: Reading, pos: int) -> dict[str, Any]:
    return {"deferrable": False}


def mode_as_of(reading: Reading, pos: int, time: ast.Expr) -> dict[str, Any]:
    return {"as_of": time}


def isolation_serializable(reading: Reading, pos: int) -> str:
    return "serializable"


def isolation_repeatable(reading: Reading, pos: int) -> str:
    return "repeatable read"


def isolation_committed(reading: Reading, pos: int) -> str:
    return "read committed"


def isolation_uncommitted(reading: Reading, pos: int) -> str:
    return "read uncommitted"
