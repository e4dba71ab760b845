"""Parser actions for constants, columns and the other operands."""

from __future__ import annotations

from decimal import Decimal, InvalidOperation
from typing import Final

from msgspec.structs import replace

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.parse import ast
from txndb.sql.parse.actions.context import NodeBuilder, ParseContext
from txndb.sql.parse.actions.typenames import plain_type, type_interval_fields, type_interval_precision
from txndb.sql.parse.tokens import Token

NUMERIC_EXPONENT_MAX: Final = 131_071


qualified_star = NodeBuilder(ast.Star, "qualifier _star")
row = NodeBuilder(ast.RowExpr, "items", items=(), has_key_word=True)
array_subquery = NodeBuilder(ast.ArraySubquery, "query")
array_empty = NodeBuilder(ast.ArrayExpr, items=())
array_items = NodeBuilder(ast.ArrayExpr, "items")
default = NodeBuilder(ast.Default)
array_slice = NodeBuilder(ast.Slice, "base lower upper")
field_select = NodeBuilder(ast.FieldSelect, "base field")
field_star = NodeBuilder(ast.FieldSelect, "base _star", field="*")


def constant_numeric(ctx: ParseContext, pos: int, token: Token) -> ast.Expr:
    try:
        value = Decimal(token.value)
    except InvalidOperation:  # The exponent alone has too many digits.
        value = None
    if value is None or value.adjusted() > NUMERIC_EXPONENT_MAX or int(value.as_tuple().exponent) < -16_383:
        raise sql_error(SqlState.NUMERIC_VALUE_OUT_OF_RANGE, "value overflows numeric format", position=pos)
    ctx.constant_positions.append(pos)
    return ast.Literal("numeric", value, pos=pos)


def constant_string(ctx: ParseContext, pos: int, token: Token) -> ast.Expr:
    ctx.constant_positions.append(pos)
    return ast.Literal("string", token.value, is_national=ctx.sql[token.start] in "nN", pos=pos)


def constant_bit(ctx: ParseContext, pos: int, token: Token) -> ast.Expr:
    return ast.Literal("bit", token.value, pos=pos)


def constant_true(ctx: ParseContext, pos: int) -> ast.Expr:
    return ast.Literal("boolean", True, pos=pos)


def constant_false(ctx: ParseContext, pos: int) -> ast.Expr:
    return ast.Literal("boolean", False, pos=pos)


def constant_null(ctx: ParseContext, pos: int) -> ast.Expr:
    return ast.Literal("null", None, pos=pos)


def param(ctx: ParseContext, pos: int, token: Token) -> ast.Expr:
    return ast.Param(int(token.value), pos=pos)


def column(ctx: ParseContext, pos: int, parts: list[str]) -> ast.Expr:
    return ast.ColumnRef(tuple(parts), pos=pos)


def parens(ctx: ParseContext, pos: int, inner: ast.Expr) -> ast.Expr:
    return replace(inner, enclosed=True) if isinstance(inner, ast.Subscript | ast.Slice) else inner


def row_implicit(ctx: ParseContext, pos: int, first: ast.Expr, rest: list[ast.Expr]) -> ast.Expr:
    return ast.RowExpr((first, *rest), pos=pos)


def array(ctx: ParseContext, pos: int, body: ast.ArrayExpr) -> ast.Expr:
    return ast.ArrayExpr(body.items, pos=pos)


def cast(ctx: ParseContext, pos: int, arg: ast.Expr, type_: ast.TypeName) -> ast.Expr:
    return ast.Cast(arg, type_, pos=pos)


def literal_named(
    ctx: ParseContext, pos: int, parts: list[str], modifiers: list[ast.Expr] | None, text: Token
) -> ast.Expr:
    type_ = plain_type(ctx, pos, parts, modifiers or (), quoted=ctx.sql[pos - 1] == '"')
    if (
        not modifiers
    ):  # Unlike in a cast, CHAR and BIT without a length do not cut the value to one character.
        type_ = ast.TypeName(type_.parts, pos=type_.pos)
    return literal_builtin(ctx, pos, type_, text)


def literal_builtin(ctx: ParseContext, pos: int, type_: ast.TypeName, text: Token) -> ast.Expr:
    return ast.Cast(ast.Literal("string", text.value, pos=text.start + 1), type_, pos=pos)


def literal_interval(
    ctx: ParseContext, pos: int, text: Token, fields: tuple[str, Token | None] | None
) -> ast.Expr:
    type_ = ast.TypeName(("interval",), pos=pos) if fields is None else type_interval_fields(ctx, pos, fields)
    return literal_builtin(ctx, pos, type_, text)


def literal_interval_precision(ctx: ParseContext, pos: int, precision: Token, text: Token) -> ast.Expr:
    return literal_builtin(ctx, pos, type_interval_precision(ctx, pos, precision), text)


def when(ctx: ParseContext, pos: int, condition: ast.Expr, result: ast.Expr) -> ast.When:
    return ast.When(condition, result, pos=pos)


def scalar_subquery(ctx: ParseContext, pos: int, query: ast.Query) -> ast.Expr:
    return ast.ScalarSubquery(query, pos=pos)


def exists(ctx: ParseContext, pos: int, query: ast.Query) -> ast.Expr:
    return ast.Exists(query, pos=pos)


def subscript(ctx: ParseContext, pos: int, base: ast.Expr, index: ast.Expr) -> ast.Expr:
    return ast.Subscript(base, index, pos=pos)


def case(
    ctx: ParseContext, pos: int, operand: ast.Expr | None, whens: list[ast.When], otherwise: ast.Expr | None
) -> ast.Expr:
    return ast.Case(operand, tuple(whens), otherwise, pos=pos)
