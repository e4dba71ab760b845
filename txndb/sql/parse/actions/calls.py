"""Parser actions for function calls."""

from __future__ import annotations

from typing import Any, Final

import msgspec

from txndb.errors import sql_error
from txndb.sql.parse import ast, precedence
from txndb.sql.parse.actions.reading import Reading
from txndb.sql.parse.precedence import Item
from txndb.sql.parse.tokens import Token

_TRIMS: Final = {"both": "btrim", "leading": "ltrim", "trailing": "rtrim", None: "btrim"}


def function_call(
    reading: Reading,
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
        raise sql_error("42601", f"cannot use {what} with WITHIN GROUP", position=within[0].pos)
    return msgspec.structs.replace(call, filter=filter_, over=over, within=tuple(within or ()))


def window_name(reading: Reading, pos: int, name: Token) -> ast.WindowSpec:
    return ast.WindowSpec(name.value, named=True, pos=name.start + 1)


def window_spec(
    reading: Reading,
    pos: int,
    base: Token | None,
    partition: list[ast.Expr] | None,
    order_by: list[ast.SortKey] | None,
    frame: ast.Frame | None,
) -> ast.WindowSpec:
    name = base.value if base is not None else None
    return ast.WindowSpec(name, tuple(partition or ()), tuple(order_by or ()), frame, pos=pos)


def named_window(reading: Reading, pos: int, name: Token, spec: ast.WindowSpec) -> ast.NamedWindow:
    return ast.NamedWindow(name.value, spec, pos=pos)


def frame_mode(reading: Reading, pos: int, word: Token) -> str:
    return word.kind


def frame_open(reading: Reading, pos: int, mode: Any, start: ast.FrameBound, exclude: Any) -> ast.Frame:
    return ast.Frame(mode, start, None, exclude, pos=pos)


def frame_between(
    reading: Reading, pos: int, mode: Any, start: ast.FrameBound, end: ast.FrameBound, exclude: Any
) -> ast.Frame:
    return ast.Frame(mode, start, end, exclude, pos=pos)


def frame_side(reading: Reading, pos: int, word: Token) -> bool:
    return word.kind == "PRECEDING"


def bound_unbounded(reading: Reading, pos: int, preceding: bool) -> ast.FrameBound:
    return ast.FrameBound("UNBOUNDED", preceding, pos=pos)


def bound_current(reading: Reading, pos: int) -> ast.FrameBound:
    return ast.FrameBound("CURRENT", pos=pos)


def bound_offset(reading: Reading, pos: int, offset: ast.Expr, preceding: bool) -> ast.FrameBound:
    return ast.FrameBound("OFFSET", preceding, offset, pos=pos)


def exclude_current(reading: Reading, pos: int) -> str:
    return "CURRENT"


def exclude_group(reading: Reading, pos: int) -> str:
    return "GROUP"


def exclude_ties(reading: Reading, pos: int) -> str:
    return "TIES"


def call_empty(reading: Reading, pos: int, name: list[str]) -> ast.FunctionCall:
    return ast.FunctionCall(tuple(name), pos=pos)


def call_star(reading: Reading, pos: int, name: list[str]) -> ast.FunctionCall:
    return ast.FunctionCall(tuple(name), star=True, pos=pos)


def call_args(
    reading: Reading, pos: int, name: list[str], args: list[ast.Expr], order_by: list[ast.SortKey] | None
) -> ast.FunctionCall:
    return ast.FunctionCall(tuple(name), tuple(args), order_by=tuple(order_by or ()), pos=pos)


def call_distinct(
    reading: Reading, pos: int, name: list[str], args: list[ast.Expr], order_by: list[ast.SortKey] | None
) -> ast.FunctionCall:
    return ast.FunctionCall(tuple(name), tuple(args), True, order_by=tuple(order_by or ()), pos=pos)


def call_variadic(
    reading: Reading, pos: int, name: list[str], last: ast.Expr, order_by: list[ast.SortKey] | None
) -> ast.FunctionCall:
    return call_args_variadic(reading, pos, name, [], last, order_by)


def call_args_variadic(
    reading: Reading,
    pos: int,
    name: list[str],
    args: list[ast.Expr],
    last: ast.Expr,
    order_by: list[ast.SortKey] | None,
) -> ast.FunctionCall:
    keys = tuple(order_by or ())
    return ast.FunctionCall(tuple(name), (*args, last), variadic=True, order_by=keys, pos=pos)


def named_argument(reading: Reading, pos: int, name: Token, value: ast.Expr) -> ast.Expr:
    return ast.NamedArg(name.value, value, pos=pos)


def _call(reading: Reading, pos: int, name: str, *args: ast.Expr | None) -> ast.Expr:
    return ast.FunctionCall((name,), tuple(a for a in args if a is not None), pos=pos)


def extract_field(reading: Reading, pos: int, field: Token) -> ast.Expr:
    return ast.Literal("string", field.value, pos=pos)


def extract(reading: Reading, pos: int, field: ast.Expr, source: ast.Expr) -> ast.Expr:
    return _call(reading, pos, "extract", field, source)


def substring_empty(reading: Reading, pos: int) -> ast.Expr:
    return _call(reading, pos, "substring")


def substring_call(reading: Reading, pos: int, args: list[ast.Expr]) -> ast.Expr:
    return _call(reading, pos, "substring", *args)


def substring_from(
    reading: Reading, pos: int, text: ast.Expr, start: ast.Expr, count: ast.Expr | None
) -> ast.Expr:
    return _call(reading, pos, "substring", text, start, count)


def substring_similar(
    reading: Reading, pos: int, text: list[Item], similar: Token, rest: list[Item]
) -> ast.Expr:
    like = precedence.resolve([*text, precedence.infix("SIMILAR TO", similar.start + 1), *rest], reading.fail)
    if not isinstance(like, ast.Like) or like.escape is None:
        raise sql_error("42601", "SUBSTRING … SIMILAR needs ESCAPE", position=similar.start + 1)
    return _call(reading, pos, "substring", like.arg, like.pattern, like.escape)


def substring_for(
    reading: Reading, pos: int, text: ast.Expr, count: ast.Expr, start: ast.Expr | None
) -> ast.Expr:
    return _call(reading, pos, "substring", text, start or ast.Literal("integer", 1, pos=pos), count)


def position(reading: Reading, pos: int, part: ast.Expr, whole: ast.Expr) -> ast.Expr:
    return _call(reading, pos, "position", whole, part)


def overlay(
    reading: Reading, pos: int, text: ast.Expr, new: ast.Expr, start: ast.Expr, count: ast.Expr | None
) -> ast.Expr:
    return _call(reading, pos, "overlay", text, new, start, count)


def trim_side(reading: Reading, pos: int, word: Token) -> str:
    return word.value


def trim(reading: Reading, pos: int, side: str | None, args: list[ast.Expr]) -> ast.Expr:
    return _call(reading, pos, _TRIMS[side], *args)


def trim_from(reading: Reading, pos: int, side: str | None, what: ast.Expr, args: list[ast.Expr]) -> ast.Expr:
    return _call(reading, pos, _TRIMS[side], *args, what)


def value_function(reading: Reading, pos: int, word: Token, precision: int | None = None) -> ast.Expr:
    return ast.SqlValueFunction(word.value, precision, pos=pos)


def value_function_call(reading: Reading, pos: int, word: Token) -> ast.Expr:
    return _call(reading, pos, word.value)
