"""Parser actions for chains of prefix, infix and postfix operators."""

from __future__ import annotations

from typing import Any

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.parse import ast, precedence
from txndb.sql.parse.actions.context import ParseContext
from txndb.sql.parse.precedence import Infix, Item, Postfix, Prefix
from txndb.sql.parse.tokens import Token


def expr(ctx: ParseContext, pos: int, items: list[Item]) -> ast.Expr:
    first = items[0]
    if len(items) == 1 and isinstance(first, ast.Expr):
        return first
    return precedence.resolve(items, ctx.fail)


def chain_suffix(ctx: ParseContext, pos: int, items: list[Item], suffix: Postfix) -> list[Item]:
    items.append(suffix)
    return items


def chain_infix(
    ctx: ParseContext, pos: int, items: list[Item], infix: Infix, operand: list[Item]
) -> list[Item]:
    items.append(infix)
    # The operand's prefix operators were collected innermost first, so the list is in reverse order.
    items.extend(reversed(operand))
    return items


def chain_cast(ctx: ParseContext, pos: int, items: list[Item], op: Token, type_: ast.TypeName) -> list[Item]:
    items.append(suffix_cast(ctx, op.start + 1, op, type_))
    return items


def operand_first(ctx: ParseContext, pos: int, item: ast.Expr) -> list[Item]:
    return [item]


def operand_prefix(ctx: ParseContext, pos: int, prefix: Prefix, items: list[Item]) -> list[Item]:
    items.append(prefix)
    return items


def chain_start(ctx: ParseContext, pos: int, items: list[Item]) -> list[Item]:
    items.reverse()
    return items


def prefix(ctx: ParseContext, pos: int, op: Token) -> Prefix:
    if op.kind == "NOT":
        return Prefix("NOT", precedence.NOT, pos)
    level = precedence.SIGN if op.kind in ("PLUS", "MINUS") else precedence.OPERATOR
    return Prefix(op.value, level, pos)


def prefix_operator(ctx: ParseContext, pos: int, op: Infix) -> Prefix:
    if op.schema:
        raise sql_error(
            SqlState.UNDEFINED_FUNCTION, f"operator does not exist: {op.schema}.{op.op}", position=op.pos
        )
    return Prefix(op.op, precedence.OPERATOR, pos)


def operator_name(ctx: ParseContext, pos: int, op: Token) -> Infix:
    return Infix(op.value, precedence.OPERATOR, pos)


def operator_schema(ctx: ParseContext, pos: int, schema: Token, op: Infix) -> Infix:
    return op._replace(pos=pos, schema=op.schema or ("" if schema.value == "pg_catalog" else schema.value))


def comparison_op(ctx: ParseContext, pos: int, op: Token) -> Infix:
    return precedence.infix(op.value if op.kind not in ("LIKE", "ILIKE") else op.kind, pos)


def infix(ctx: ParseContext, pos: int, op: Infix | Token) -> Infix:
    return op if isinstance(op, Infix) else precedence.infix(op.kind, pos)


def infix_operator(ctx: ParseContext, pos: int, op: Infix) -> Infix:
    return op._replace(pos=pos)


def infix_words(ctx: ParseContext, pos: int, *words: Token) -> Infix:
    return precedence.infix(" ".join(word.value.upper() for word in words), pos)


def suffix_cast(ctx: ParseContext, pos: int, _op: Token, type_: ast.TypeName) -> Postfix:
    return Postfix(precedence.CAST, pos, lambda arg: ast.Cast(arg, type_, pos=pos))


def suffix_is(ctx: ParseContext, pos: int, negated: Token | None, test: Any) -> Postfix:
    return Postfix(precedence.IS, pos, lambda arg: ast.IsTest(arg, test, negated is not None, pos=pos))


def suffix_normalized(ctx: ParseContext, pos: int, negated: Token | None, form: str | None) -> Postfix:
    def apply(arg: ast.Expr) -> ast.Expr:
        call = ast.FunctionCall(
            ("is_normalized",),
            (arg, ast.Literal("string", form or "NFC", pos=pos)),
            oid=ast.BUILT_IN,
            pos=pos,
        )
        return ast.Not(call, pos=pos) if negated else call

    return Postfix(precedence.IS, pos, apply)


def suffix_at_local(ctx: ParseContext, pos: int) -> Postfix:
    return Postfix(
        precedence.AT, pos, lambda arg: ast.FunctionCall(("pg_catalog", "timezone"), (arg,), pos=pos)
    )


def suffix_isnull(ctx: ParseContext, pos: int, word: Token) -> Postfix:
    return suffix_is(ctx, pos, word if word.kind == "NOTNULL" else None, "NULL")


def suffix_collate(ctx: ParseContext, pos: int, collation: ast.Name) -> Postfix:
    return Postfix(precedence.COLLATE, pos, lambda arg: ast.Collate(arg, collation, pos=pos))


def suffix_in(
    ctx: ParseContext, pos: int, not_: Token | None, operand: ast.Query | list[ast.Expr]
) -> Postfix:
    negated = not_ is not None
    if isinstance(operand, ast.Query):
        return Postfix(precedence.LIKE, pos, lambda arg: ast.InSubquery(arg, operand, negated, pos=pos))
    return Postfix(precedence.LIKE, pos, lambda arg: ast.InList(arg, tuple(operand), negated, pos=pos))


def quantifier(ctx: ParseContext, pos: int, word: Token) -> str:
    return "ALL" if word.kind == "ALL" else "ANY"


def suffix_any(ctx: ParseContext, pos: int, op: Infix, quantifier: Any, operand: Any) -> Postfix:
    node = ast.QuantifiedSubquery if isinstance(operand, ast.Query) else ast.QuantifiedArray
    return Postfix(
        op.level, pos, lambda arg: node(op.op, quantifier, arg, operand, schema=op.schema, pos=pos)
    )
