"""Parser actions for lists, words, names and integers."""

from __future__ import annotations

from decimal import Decimal
from typing import Any

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.parse import ast, precedence
from txndb.sql.parse.actions.context import ParseContext
from txndb.sql.parse.ast.kinds import ObjectKind
from txndb.sql.parse.tokens import Token, capped_integer


def list_first(ctx: ParseContext, pos: int, item: Any) -> list[Any]:
    return [item]


def list_more(ctx: ParseContext, pos: int, items: list[Any], item: Any) -> list[Any]:
    items.append(item)
    return items


def list_first_value(ctx: ParseContext, pos: int, item: Token) -> list[str]:
    return [item.value]


def list_more_value(ctx: ParseContext, pos: int, items: list[str], item: Token) -> list[str]:
    items.append(item.value)
    return items


def empty_list(ctx: ParseContext, pos: int) -> list[Any]:
    return []


def pass_one(ctx: ParseContext, pos: int, item: Any) -> Any:
    return item


def name(ctx: ParseContext, pos: int, item: Token) -> str:
    return item.value


def key_words(ctx: ParseContext, pos: int, *words: Token) -> str:
    return " ".join(word.kind for word in words)


def kind_of_object(ctx: ParseContext, pos: int, *words: Token) -> ObjectKind:
    return ObjectKind(key_words(ctx, pos, *words))


def lower_words(ctx: ParseContext, pos: int, *words: Token) -> str:
    return " ".join(word.value for word in words)


def pair(ctx: ParseContext, pos: int, first: Any, second: Any) -> tuple[Any, Any]:
    return first, second


def integer_value(ctx: ParseContext, pos: int, item: Token) -> int:
    value = capped_integer(item.value)
    if value >= 2**31:
        raise sql_error(SqlState.NUMERIC_VALUE_OUT_OF_RANGE, "integer out of range", position=pos)
    return value


def negative_value(ctx: ParseContext, pos: int, item: Token) -> int:
    return -integer_value(ctx, pos, item)


def true_(ctx: ParseContext, pos: int) -> bool:
    return True


def false_(ctx: ParseContext, pos: int) -> bool:
    return False


def none(ctx: ParseContext, pos: int, *_ignored: object) -> None:
    return None


def qname(ctx: ParseContext, pos: int, parts: list[str]) -> ast.Name:
    if len(parts) > 3:
        raise sql_error(
            SqlState.SYNTAX_ERROR,
            f"improper qualified name (too many dotted names): {'.'.join(parts)}",
            position=pos,
        )
    return ast.Name(tuple(parts), pos=pos)


def constant_integer(ctx: ParseContext, pos: int, token: Token) -> ast.Expr:
    ctx.constant_positions.append(pos)
    return integer_literal(pos, token)


def integer_literal(pos: int, token: Token) -> ast.Literal:
    if len(token.value) < 19:
        return ast.Literal("integer", int(token.value), pos=pos)
    return precedence.number(Decimal(token.value), pos)
