"""Parser actions for function calls."""

from __future__ import annotations

from typing import Final

import msgspec

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.parse import ast, precedence
from txndb.sql.parse.actions.context import NodeBuilder, ParseContext
from txndb.sql.parse.precedence import Item
from txndb.sql.parse.tokens import Token

_TRIMS: Final = {"both": "btrim", "leading": "ltrim", "trailing": "rtrim", None: "btrim"}


window_spec = NodeBuilder(ast.WindowSpec, "base partition_by order_by frame")
named_window = NodeBuilder(ast.NamedWindow, "name spec")
frame_open = NodeBuilder(ast.Frame, "mode start exclude")
frame_between = NodeBuilder(ast.Frame, "mode start end exclude")
bound_unbounded = NodeBuilder(ast.FrameBound, "preceding", kind="UNBOUNDED")
bound_current = NodeBuilder(ast.FrameBound, kind="CURRENT")
bound_offset = NodeBuilder(ast.FrameBound, "offset preceding", kind="OFFSET")
call_distinct = NodeBuilder(ast.FunctionCall, "name args order_by", distinct=True)
substring_call = NodeBuilder(ast.FunctionCall, "args", name=("substring",))
named_argument = NodeBuilder(ast.NamedArg, "name value")
extract_field = NodeBuilder(ast.Literal, "value", kind="string")
value_function = NodeBuilder(ast.SqlValueFunction, "name precision")


def function_call(
    ctx: ParseContext,
    pos: int,
    call: ast.FunctionCall,
    within: list[ast.SortKey] | None,
    filter_: ast.Expr | None,
    over: ast.WindowSpec | None,
) -> ast.Expr:
    if filter_ is None and over is None and within is None:
        return call
    if within is not None and (call.order_by or call.distinct or call.variadic):
        what = "multiple ORDER BY clauses" if call.order_by else "DISTINCT"
        raise sql_error(SqlState.SYNTAX_ERROR, f"cannot use {what} with WITHIN GROUP", position=within[0].pos)
    return msgspec.structs.replace(call, filter=filter_, over=over, within=tuple(within or ()))


def collation_for(ctx: ParseContext, pos: int, value: ast.Expr) -> ast.FunctionCall:
    return ast.FunctionCall(("pg_collation_for",), (value,), oid=ast.BUILT_IN, pos=pos)


def window_name(ctx: ParseContext, pos: int, name: Token) -> ast.WindowSpec:
    return ast.WindowSpec(name.value, named=True, pos=name.start + 1)


def call_empty(ctx: ParseContext, pos: int, name: list[str]) -> ast.FunctionCall:
    return ast.FunctionCall(tuple(name), pos=pos)


def call_star(ctx: ParseContext, pos: int, name: list[str]) -> ast.FunctionCall:
    return ast.FunctionCall(tuple(name), star=True, pos=pos)


def call_args(
    ctx: ParseContext, pos: int, name: list[str], args: list[ast.Expr], order_by: list[ast.SortKey] | None
) -> ast.FunctionCall:
    if name == ["normalize"] and len(args) == 2 and isinstance(form := args[1], ast.ColumnRef):
        if form.parts in (("nfc",), ("nfd",), ("nfkc",), ("nfkd",)):
            args = [args[0], ast.Literal("string", form.parts[0].upper(), pos=form.pos)]
    return ast.FunctionCall(tuple(name), tuple(args), order_by=tuple(order_by or ()), pos=pos)


def call_variadic(
    ctx: ParseContext,
    pos: int,
    name: list[str],
    args: list[ast.Expr] | None,
    last: ast.Expr,
    order_by: list[ast.SortKey] | None,
) -> ast.FunctionCall:
    keys = tuple(order_by or ())
    return ast.FunctionCall(tuple(name), (*(args or ()), last), variadic=True, order_by=keys, pos=pos)


def _call(ctx: ParseContext, pos: int, name: str, *args: ast.Expr | None) -> ast.Expr:
    """Return the call for a piece of SQL syntax, such as TRIM. No function of a user takes its place."""
    return ast.FunctionCall((name,), tuple(a for a in args if a is not None), oid=ast.BUILT_IN, pos=pos)


def extract(ctx: ParseContext, pos: int, field: ast.Expr, source: ast.Expr) -> ast.Expr:
    return _call(ctx, pos, "extract", field, source)


def substring_from(
    ctx: ParseContext, pos: int, text: ast.Expr, start: ast.Expr, count: ast.Expr | None
) -> ast.Expr:
    return _call(ctx, pos, "substring", text, start, count)


def substring_similar(
    ctx: ParseContext, pos: int, text: list[Item], similar: Token, rest: list[Item]
) -> ast.Expr:
    like = precedence.resolve([*text, precedence.infix("SIMILAR TO", similar.start + 1), *rest], ctx.fail)
    if not isinstance(like, ast.Like) or like.escape is None:
        raise sql_error(SqlState.SYNTAX_ERROR, "SUBSTRING … SIMILAR needs ESCAPE", position=similar.start + 1)
    return _call(ctx, pos, "substring", like.arg, like.pattern, like.escape)


def substring_for(
    ctx: ParseContext, pos: int, text: ast.Expr, count: ast.Expr, start: ast.Expr | None
) -> ast.Expr:
    if start is None:
        # As in PostgreSQL, a length without a start is cast explicitly, so it may be a bigint or a text.
        start = ast.Literal("integer", 1, pos=pos)
        count = ast.Cast(count, ast.TypeName(("int4",), pos=pos), pos=pos)
    return _call(ctx, pos, "substring", text, start, count)


def position(ctx: ParseContext, pos: int, part: ast.Expr, whole: ast.Expr) -> ast.Expr:
    return _call(ctx, pos, "position", whole, part)


def overlay(
    ctx: ParseContext, pos: int, text: ast.Expr, new: ast.Expr, start: ast.Expr, count: ast.Expr | None
) -> ast.Expr:
    return _call(ctx, pos, "overlay", text, new, start, count)


def trim(ctx: ParseContext, pos: int, side: str | None, args: list[ast.Expr]) -> ast.Expr:
    return _call(ctx, pos, _TRIMS[side], *args)


def trim_from(
    ctx: ParseContext, pos: int, side: str | None, what: ast.Expr, args: list[ast.Expr]
) -> ast.Expr:
    return _call(ctx, pos, _TRIMS[side], *args, what)


def value_function_call(ctx: ParseContext, pos: int, word: Token) -> ast.Expr:
    return _call(ctx, pos, word.value)
