"""Parser actions for SQL/JSON. The grammar allows any clauses in any call, so these check them."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from txndb.exceptions import FeatureNotSupportedError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.parse import ast, precedence
from txndb.sql.parse.actions.context import NodeBuilder, ParseContext
from txndb.sql.parse.precedence import Postfix
from txndb.sql.parse.tokens import Token

_OF_QUERY: Final = ("WRAPPER", "QUOTES", "ON EMPTY", "ON ERROR")
_OF_OBJECT: Final = ("ON NULL", "UNIQUE KEYS", "RETURNING")
_CLAUSES: Final[dict[tuple[str, ...], tuple[str, ...]]] = {
    ("json",): ("UNIQUE KEYS",),
    ("json_array",): ("QUERY", "ON NULL", "RETURNING"),
    ("json_arrayagg",): ("ON NULL", "RETURNING"),
    ("json_exists",): ("PASSING", "ON ERROR"),
    ("json_object",): _OF_OBJECT,
    ("json_objectagg",): _OF_OBJECT,
    ("json_query",): ("PASSING", "RETURNING", *_OF_QUERY),
    ("json_serialize",): ("RETURNING",),
    ("json_table",): ("AS", "PASSING", "COLUMNS", "ON ERROR"),
    ("json_value",): ("PASSING", "RETURNING", "ON EMPTY", "ON ERROR"),
}
"""The clauses of each function, in their order."""

json_formatted = NodeBuilder(ast.JsonFormatted, "arg format")
json_variable = NodeBuilder(ast.NamedArg, "value name")
json_passing = NodeBuilder(ast.JsonClause, "args", kind="PASSING")
json_path_name = NodeBuilder(ast.JsonClause, "word", kind="AS")
json_columns = NodeBuilder(ast.JsonClause, "args", kind="COLUMNS")
json_column_format = NodeBuilder(ast.JsonClause, "word", kind="FORMAT")
json_column_exists = NodeBuilder(ast.JsonClause, kind="EXISTS")
json_ordinality = NodeBuilder(ast.JsonColumn, "name")


def _check_order(ctx: ParseContext, clauses: Sequence[ast.JsonClause], allowed: Sequence[str]) -> None:
    for clause in clauses:
        if clause.kind not in allowed:
            raise ctx.fail(clause.pos)
        allowed = allowed[allowed.index(clause.kind) + 1 :]


def call_json(
    ctx: ParseContext,
    pos: int,
    name: list[str],
    args: list[ast.Expr],
    order_by: list[ast.SortKey] | None,
    clauses: list[ast.JsonClause],
) -> ast.FunctionCall:
    _check_order(ctx, clauses, _CLAUSES.get(tuple(name), ()))
    return ast.FunctionCall(tuple(name), (*args, *clauses), order_by=tuple(order_by or ()), pos=pos)


def call_json_empty(
    ctx: ParseContext, pos: int, name: list[str], returning: ast.JsonClause
) -> ast.FunctionCall:
    return call_json(ctx, pos, name, [], None, [returning])


def call_json_query(
    ctx: ParseContext, pos: int, name: list[str], query: ast.Query, returning: ast.JsonClause | None
) -> ast.FunctionCall:
    clause = ast.JsonClause("QUERY", args=(query,), pos=query.pos)
    return call_json(ctx, pos, name, [], None, [clause, returning] if returning else [clause])


def json_pair(ctx: ParseContext, pos: int, key: ast.Expr, separator: Token, value: ast.Expr) -> ast.JsonPair:
    return ast.JsonPair(key, value, pos=separator.start + 1)


def json_format(ctx: ParseContext, pos: int, encoding: str | None) -> str:
    if encoding is None:
        return "JSON"
    if encoding.lower() in ("utf16", "utf32"):
        raise FeatureNotSupportedError(
            "unsupported JSON encoding", hint="Only UTF8 is supported.", position=pos
        )
    if encoding.lower() != "utf8":
        raise sql_error(
            SqlState.INVALID_PARAMETER_VALUE, f"unrecognized JSON encoding: {encoding}", position=pos
        )
    return "JSON ENCODING UTF8"


def json_unique(ctx: ParseContext, pos: int, word: Token) -> ast.JsonClause:
    return ast.JsonClause("UNIQUE KEYS", word.value.upper(), pos=pos)


def json_returning(ctx: ParseContext, pos: int, type_: ast.TypeName, format_: str | None) -> ast.JsonClause:
    return ast.JsonClause("RETURNING", format_ or "", (type_,), pos=pos)


def json_on(ctx: ParseContext, pos: int, behavior: str, event: Token) -> ast.JsonClause:
    if behavior != "NULL" and (behavior == "ABSENT") != (event.kind == "NULL"):
        raise ctx.fail(event.start + 1)
    return ast.JsonClause(f"ON {event.kind}", "EMPTY ARRAY" if behavior == "EMPTY" else behavior, pos=pos)


def json_default(ctx: ParseContext, pos: int, value: ast.Expr, event: Token) -> ast.JsonClause:
    return ast.JsonClause(f"ON {event.kind}", "DEFAULT", (value,), pos=pos)


def json_wrapper(ctx: ParseContext, pos: int, *words: Token) -> ast.JsonClause:
    word = " ".join(word.kind for word in words)
    return ast.JsonClause("WRAPPER", "WITH UNCONDITIONAL" if word == "WITH" else word, pos=pos)


def json_quotes(ctx: ParseContext, pos: int, word: Token, scalar: str | None) -> ast.JsonClause:
    if scalar not in (None, "string"):
        raise ctx.fail(pos)
    return ast.JsonClause("QUOTES", word.kind, pos=pos)


def _path(text: Token) -> ast.JsonClause:
    return ast.JsonClause("PATH", text.value, pos=text.start + 1)


def json_column(
    ctx: ParseContext,
    pos: int,
    name: str,
    type_: ast.TypeName,
    kind: ast.JsonClause | None,
    path: Token | None,
    options: list[ast.JsonClause] | None,
) -> ast.JsonColumn:
    _check_order(ctx, options or (), ("ON ERROR",) if kind and kind.kind == "EXISTS" else _OF_QUERY)
    clauses = (kind, _path(path) if path else None, *(options or ()))
    return ast.JsonColumn(name, type_, tuple(filter(None, clauses)), pos=pos)


def json_nested(
    ctx: ParseContext, pos: int, path: Token, name: ast.JsonClause | None, columns: ast.JsonClause
) -> ast.JsonColumn:
    return ast.JsonColumn("", None, tuple(filter(None, (_path(path), name, columns))), pos=pos)


def suffix_is_json(
    ctx: ParseContext, pos: int, negated: Token | None, kind: str | None, unique: ast.JsonClause | None
) -> Postfix:
    wanted = "" if kind in (None, "VALUE") else str(kind)
    is_unique = unique is not None and unique.word == "WITH"
    return Postfix(precedence.IS, pos, lambda arg: ast.IsJson(arg, wanted, is_unique, bool(negated), pos=pos))
