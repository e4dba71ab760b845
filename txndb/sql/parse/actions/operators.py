"""Parser actions for chains of prefix, infix and postfix operators."""

from __future__ import annotations

from typing import Any

from txndb.errors import sql_error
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
    # a chain of prefixes was collected from the inside out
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
        raise sql_error("42883", f"operator does not exist: {op.schema}.{op.op}", position=op.pos)
    return Prefix(op.op, precedence.OPERATOR, pos)


def any_operator(ctx: ParseContext, pos: int, op: Token) -> Token:
    return op


def operator_name(ctx: ParseContext, pos: int, op: Token) -> Infix:
    return Infix(op.value, precedence.OPERATOR, pos)


def operator_schema(ctx: ParseContext, pos: int, schema: Token, op: Infix) -> Infix:
    return op._replace(pos=pos, schema=op.schema or ("" if schema.value == "pg_catalog" else schema.value))


def comparison_op(ctx: ParseContext, pos: int, op: Token) -> Infix:
    return precedence.infix(op.value if op.kind not in ("LIKE", "ILIKE") else op.kind, pos)


def infix(ctx: ParseContext, pos: int, op: Infix | Token) -> Infix:
    return op if isinstance(op, Infix) else precedence.infix(op.kind, pos)


def infix_token(ctx: ParseContext, pos: int, op: Token) -> Infix:
    return precedence.infix(op.value, pos)


def infix_operator(ctx: ParseContext, pos: int, op: Infix) -> Infix:
    return op._replace(pos=pos)


def infix_not(ctx: ParseContext, pos: int, _not: Token, op: Token) -> Infix:
    return precedence.infix(f"NOT {op.kind}", pos)


def infix_symmetric(ctx: ParseContext, pos: int, _between: Token) -> Infix:
    return precedence.infix("BETWEEN SYMMETRIC", pos)


def infix_asymmetric(ctx: ParseContext, pos: int, _between: Token) -> Infix:
    return precedence.infix("BETWEEN", pos)


def infix_not_symmetric(ctx: ParseContext, pos: int, _not: Token, _between: Token) -> Infix:
    return precedence.infix("NOT BETWEEN SYMMETRIC", pos)


def infix_not_asymmetric(ctx: ParseContext, pos: int, _not: Token, _between: Token) -> Infix:
    return precedence.infix("NOT BETWEEN", pos)


def infix_is_distinct(ctx: ParseContext, pos: int, _is: Token) -> Infix:
    return precedence.infix("IS DISTINCT FROM", pos)


def infix_is_not_distinct(ctx: ParseContext, pos: int, _is: Token) -> Infix:
    return precedence.infix("IS NOT DISTINCT FROM", pos)


def infix_at_time_zone(ctx: ParseContext, pos: int, _at: Token) -> Infix:
    return precedence.infix("AT TIME ZONE", pos)


def infix_similar(ctx: ParseContext, pos: int, _similar: Token) -> Infix:
    return precedence.infix("SIMILAR TO", pos)


def infix_not_similar(ctx: ParseContext, pos: int, _not: Token, _similar: Token) -> Infix:
    return precedence.infix("NOT SIMILAR TO", pos)


def suffix_cast(ctx: ParseContext, pos: int, _op: Token, type_: ast.TypeName) -> Postfix:
    return Postfix(precedence.CAST, pos, lambda arg: ast.Cast(arg, type_, pos=pos))


def is_test(ctx: ParseContext, pos: int, word: Token) -> str:
    return word.kind


def suffix_is(ctx: ParseContext, pos: int, _is: Token, test: Any) -> Postfix:
    return Postfix(precedence.IS, pos, lambda arg: ast.IsTest(arg, test, False, pos=pos))


def suffix_is_not(ctx: ParseContext, pos: int, _is: Token, _not: Token, test: Any) -> Postfix:
    return Postfix(precedence.IS, pos, lambda arg: ast.IsTest(arg, test, True, pos=pos))


def suffix_isnull(ctx: ParseContext, pos: int, word: Token) -> Postfix:
    return suffix_is(ctx, pos, word, "NULL")


def suffix_notnull(ctx: ParseContext, pos: int, word: Token) -> Postfix:
    return suffix_is_not(ctx, pos, word, word, "NULL")


def suffix_collate(ctx: ParseContext, pos: int, _word: Token, collation: ast.Name) -> Postfix:
    return Postfix(precedence.COLLATE, pos, lambda arg: ast.Collate(arg, collation, pos=pos))


def suffix_in(
    ctx: ParseContext, pos: int, _in: Token, operand: ast.Query | list[ast.Expr], negated: bool = False
) -> Postfix:
    if isinstance(operand, ast.Query):
        query = operand
        return Postfix(precedence.LIKE, pos, lambda arg: ast.InSubquery(arg, query, negated, pos=pos))
    items = tuple(operand)
    return Postfix(precedence.LIKE, pos, lambda arg: ast.InList(arg, items, negated, pos=pos))


def suffix_not_in(
    ctx: ParseContext, pos: int, _not: Token, word: Token, operand: ast.Query | list[ast.Expr]
) -> Postfix:
    return suffix_in(ctx, pos, word, operand, True)


def quantifier(ctx: ParseContext, pos: int, word: Token) -> str:
    return "ALL" if word.kind == "ALL" else "ANY"


def suffix_any_query(ctx: ParseContext, pos: int, op: Infix, quantifier: Any, query: ast.Query) -> Postfix:
    return Postfix(
        op.level,
        pos,
        lambda arg: ast.QuantifiedSubquery(op.op, quantifier, arg, query, schema=op.schema, pos=pos),
    )


def suffix_any_array(ctx: ParseContext, pos: int, op: Infix, quantifier: Any, array: ast.Expr) -> Postfix:
    return Postfix(
        op.level,
        pos,
        lambda arg: ast.QuantifiedArray(op.op, quantifier, arg, array, schema=op.schema, pos=pos),
    )
