"""Parser actions for functions, procedures and aggregates."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.parse import ast
from txndb.sql.parse.actions.context import NodeBuilder, ParseContext
from txndb.sql.parse.ast.kinds import ObjectKind
from txndb.sql.parse.ast.routines import (
    AlterRoutine,
    Body,
    CallProcedure,
    CreateAggregate,
    CreateRoutine,
    Do,
    DropRoutine,
    Formal,
    RoutineOption,
    Signature,
    TypeOfColumn,
)
from txndb.sql.parse.tokens import Token, split_statements

_MODES: Final = {"IN": "i", "OUT": "o", "INOUT": "b", "VARIADIC": "v"}
_Type = ast.TypeName | TypeOfColumn


class _Returns(NamedTuple):
    type: _Type | None = None
    is_set: bool = False
    columns: tuple[Formal, ...] = ()


formal_unnamed = NodeBuilder(Formal, "type", name="")
formal_mode_first = NodeBuilder(Formal, "mode name type", name="")
formal_name_first = NodeBuilder(Formal, "name mode type")
routine_valued = NodeBuilder(RoutineOption, "name value", value="")
routine_strict = NodeBuilder(RoutineOption, name="strict", value=True)
routine_called = NodeBuilder(RoutineOption, name="strict", value=False)
signature = NodeBuilder(Signature, "name formals")
drop_routine = NodeBuilder(DropRoutine, "kind if_exists signatures cascade")
call_procedure = NodeBuilder(CallProcedure, "call")
aggregate_option = NodeBuilder(RoutineOption, "name value")


def create_routine(
    ctx: ParseContext,
    pos: int,
    or_replace: bool | None,
    kind: ObjectKind,
    name: ast.Name,
    formals: tuple[Formal, ...],
    returns: _Returns | None,
    options: list[RoutineOption],
    body: Body | None,
) -> CreateRoutine:
    if kind == ObjectKind.ROUTINE or (kind == ObjectKind.PROCEDURE and returns is not None):
        raise ctx.fail(None)
    if body is not None:
        if any(option.name == "body" for option in options):
            raise sql_error(SqlState.INVALID_FUNCTION_DEFINITION, "duplicate function body specified")
        options = [*options, RoutineOption("body", body)]
    type_, is_set, columns = returns or _Returns()
    if columns and any(formal.mode in "ob" for formal in formals):
        raise sql_error(SqlState.SYNTAX_ERROR, "OUT and INOUT arguments aren't allowed in TABLE functions")
    return CreateRoutine(
        kind, name, formals + columns, type_, is_set, tuple(options), bool(or_replace), pos=pos
    )


def formals(ctx: ParseContext, pos: int, formals: list[Formal] | None) -> tuple[Formal, ...]:
    return tuple(formals or ())


def formal_default(ctx: ParseContext, pos: int, formal: Formal, default: ast.Expr) -> Formal:
    return replace(formal, default=default)


def formal_mode(ctx: ParseContext, pos: int, *words: Token) -> str:
    return _MODES["".join(word.kind for word in words)]


def type_of_column(ctx: ParseContext, pos: int, first: Token, rest: list[str]) -> TypeOfColumn:
    return TypeOfColumn((first.value, *rest), pos=pos)


def returns(ctx: ParseContext, pos: int, setof: Token | None, type_: _Type) -> _Returns:
    return _Returns(type_, setof is not None)


def returns_table(ctx: ParseContext, pos: int, columns: list[Formal]) -> _Returns:
    return _Returns(None, True, tuple(replace(column, mode="t") for column in columns))


def _body(ctx: ParseContext, text: Token) -> Body:
    return Body(text.value, pos=ctx.sql.find(text.value, text.start, text.end) + 1)


def routine_body(ctx: ParseContext, pos: int, text: Token, symbol: Token | None) -> RoutineOption:
    if symbol is not None:
        raise sql_error(
            SqlState.FEATURE_NOT_SUPPORTED, "functions in a C library are not supported", position=pos
        )
    return RoutineOption("body", _body(ctx, text), pos=pos)


def return_body(ctx: ParseContext, pos: int, _value: ast.Expr) -> Body:
    return Body("SELECT" + ctx.sql[pos - 1 + len("RETURN") : ctx.lookahead.start], "RETURN", pos=pos)


def atomic_body(ctx: ParseContext, pos: int, text: Token) -> Body:
    body = text.value
    for start, _ in split_statements(body):  # SELECT is as long as RETURN, so the offsets stay valid
        body = body[:start] + re.sub(r"(?i)\Areturn\b", "SELECT", body[start:])
    return Body(body, "ATOMIC", pos=text.start + 1)


def routine_volatility(ctx: ParseContext, pos: int, word: Token) -> RoutineOption:
    return RoutineOption("volatility", word.value[0], pos=pos)


def routine_leakproof(ctx: ParseContext, pos: int, negated: Token | None) -> RoutineOption:
    return RoutineOption("leakproof", negated is None, pos=pos)


def routine_set(ctx: ParseContext, pos: int, name: str, _to: None, values: list[str | None]) -> RoutineOption:
    return RoutineOption("set", (name, tuple(v for v in values if v is not None)), pos=pos)


def routine_zone(ctx: ParseContext, pos: int, zone: str | None) -> RoutineOption:
    return routine_set(ctx, pos, "timezone", None, [zone])


def routine_set_current(ctx: ParseContext, pos: int, name: str) -> RoutineOption:
    return RoutineOption("set", (name, None), pos=pos)


def routine_reset(ctx: ParseContext, pos: int, name: str = "") -> RoutineOption:
    return RoutineOption("set", (name, ()), pos=pos)


def alter_routine(
    ctx: ParseContext, pos: int, kind: ObjectKind, which: Signature, options: list[RoutineOption]
) -> AlterRoutine:
    for option in options:
        if option.name in ("body", "language"):
            raise sql_error(
                SqlState.SYNTAX_ERROR, f"ALTER cannot change the {option.name}", position=option.pos
            )
    return AlterRoutine(kind, which, tuple(options), pos=pos)


def rename_routine(ctx: ParseContext, pos: int, kind: ObjectKind, which: Signature, new: str) -> AlterRoutine:
    return alter_routine(ctx, pos, kind, which, [RoutineOption("name", new)])


def move_routine(
    ctx: ParseContext, pos: int, kind: ObjectKind, which: Signature, schema: str
) -> AlterRoutine:
    return alter_routine(ctx, pos, kind, which, [RoutineOption("schema", schema)])


def own_routine(ctx: ParseContext, pos: int, kind: ObjectKind, which: Signature, role: str) -> AlterRoutine:
    return alter_routine(ctx, pos, kind, which, [RoutineOption("owner", role)])


def comment_routine(
    ctx: ParseContext, pos: int, kind: ObjectKind, which: Signature, text: str | None
) -> AlterRoutine:
    return alter_routine(ctx, pos, kind, which, [RoutineOption("comment", text or "")])


def do(ctx: ParseContext, pos: int, text: Token, language: str | None) -> Do:
    return Do(_body(ctx, text), language or "plpgsql", pos=pos)


def do_language_first(ctx: ParseContext, pos: int, language: str | None, text: Token) -> Do:
    return do(ctx, pos, text, language)


def aggregate(ctx: ParseContext, pos: int, name: ast.Name, formals: Sequence[Formal] = ()) -> Signature:
    return Signature(name, tuple(formals), pos=pos)


def create_aggregate(
    ctx: ParseContext, pos: int, or_replace: bool | None, which: Signature, options: list[RoutineOption]
) -> ast.Statement:
    base = next((option for option in options if option.name == "basetype" and option.value), None)
    if base is not None and not which.formals:
        options.remove(base)
        type_ = base.value if isinstance(base.value, ast.TypeName) else ast.TypeName((str(base.value),))
        which = replace(which, formals=() if type_.name.lower() == "any" else (Formal("", type_),))
    return CreateAggregate(which, tuple(options), bool(or_replace), pos=pos)
