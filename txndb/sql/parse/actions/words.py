"""Parser actions for lists, words, names and integers."""

from __future__ import annotations

from decimal import Decimal
from typing import Any

from txndb.errors import sql_error
from txndb.sql.parse import ast, precedence
from txndb.sql.parse.actions.reading import Reading
from txndb.sql.parse.tokens import Token


def list_first(reading: Reading, pos: int, item: Any) -> list[Any]:
    return [item]


def list_more(reading: Reading, pos: int, items: list[Any], item: Any) -> list[Any]:
    items.append(item)
    return items


def list_first_value(reading: Reading, pos: int, item: Token) -> list[str]:
    return [item.value]


def list_more_value(reading: Reading, pos: int, items: list[str], item: Token) -> list[str]:
    items.append(item.value)
    return items


def empty_list(reading: Reading, pos: int) -> list[Any]:
    return []


def pass_one(reading: Reading, pos: int, item: Any) -> Any:
    return item


def pass_list(reading: Reading, pos: int, items: list[Any]) -> list[Any]:
    return items


def name(reading: Reading, pos: int, item: Token) -> str:
    return item.value


def string_value(reading: Reading, pos: int, item: Token) -> str:
    return item.value


def integer_value(reading: Reading, pos: int, item: Token) -> int:
    value = int(item.value) if len(item.value) <= 19 else 2**63
    if value >= 2**31:
        raise sql_error("22003", "integer out of range", position=pos)
    return value


def negative_value(reading: Reading, pos: int, item: Token) -> int:
    return -integer_value(reading, pos, item)


def true_(reading: Reading, pos: int) -> bool:
    return True


def false_(reading: Reading, pos: int) -> bool:
    return False


def none(reading: Reading, pos: int, *_ignored: object) -> None:
    return None


def qname(reading: Reading, pos: int, parts: list[str]) -> ast.Name:
    if len(parts) > 3:
        raise sql_error(
            "42601", f"improper qualified name (too many dotted names): {'.'.join(parts)}", position=pos
        )
    return ast.Name(tuple(parts), pos=pos)


def constant_integer(reading: Reading, pos: int, token: Token) -> ast.Expr:
    if len(token.value) < 19:
        return ast.Literal("integer", int(token.value), pos=pos)
    return precedence.number(Decimal(token.value), pos)
