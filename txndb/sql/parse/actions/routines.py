"""Parser actions for functions and procedures."""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from msgspec.structs import replace

from txndb.errors import sql_error
from txndb.sql.parse import ast
from txndb.sql.parse.actions.reading import Reading
from txndb.sql.parse.routinetree import (
    AlterRoutine,
    Body,
    CallProcedure,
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


def word_kind(reading: Reading, pos: int, word: Token) -> str:
    return word.kind


def create_routine(
    reading: Reading,
    pos: int,
    or_replace: bool | None,
    kind: str,
    name: ast.Name,
    formals: tuple[Formal, ...],
    returns: _Returns | None,
    options: list[RoutineOption],
    body: Body | None,
) -> CreateRoutine:
    if kind == "ROUTINE" or (kind == "PROCEDURE" and returns is not None):
        raise reading.fail(None)
    if body is not None:
        if any(option.name == "body" for option in options):
            raise sql_error("42P13", "duplicate function body specified")
        options = [*options, RoutineOption("body", body)]
    type_, is_set, columns = returns or _Returns()
    if columns and any(formal.mode in "ob" for formal in formals):
        raise sql_error("42601", "OUT and INOUT arguments aren't allowed in TABLE functions")
    return CreateRoutine(
        kind, name, formals + columns, type_, is_set, tuple(options), bool(or_replace), pos=pos
    )


def formals(reading: Reading, pos: int, formals: list[Formal] | None) -> tuple[Formal, ...]:
    return tuple(formals or ())


def formal_default(reading: Reading, pos: int, formal: Formal, default: ast.Expr) -> Formal:
    return replace(formal, default=default)


def formal_unnamed(reading: Reading, pos: int, type_: _Type) -> Formal:
    return Formal("", type_, pos=pos)


def formal_mode_first(reading: Reading, pos: int, mode: str, name: Token | None, type_: _Type) -> Formal:
    return Formal(name.value if name else "", type_, mode, pos=pos)


def formal_name_first(reading: Reading, pos: int, name: Token, mode: str | None, type_: _Type) -> Formal:
    return Formal(name.value, type_, mode or "i", pos=pos)


def formal_mode(reading: Reading, pos: int, *words: Token) -> str:
    return _MODES["".join(word.kind for word in words)]


def type_of_column(reading: Reading, pos: int, first: Token, rest: list[str]) -> TypeOfColumn:
    return TypeOfColumn((first.value, *rest), pos=pos)


def returns(reading: Reading, pos: int, setof: Token | None, type_: _Type) -> _Returns:
    return _Returns(type_, setof is not None)


def returns_table(reading: Reading, pos: int, columns: list[Formal]) -> _Returns:
    return _Returns(None, True, tuple(replace(column, mode="t") for column in columns))


def _body(reading: Reading, text: Token) -> Body:
    return Body(text.value, pos=reading.sql.find(text.value, text.start, text.end) + 1)


def routine_body(reading: Reading, pos: int, text: Token, _symbol: Token | None) -> RoutineOption:
    return RoutineOption("body", _body(reading, text), pos=pos)


def return_body(reading: Reading, pos: int, _value: ast.Expr) -> Body:
    return Body("SELECT" + reading.sql[pos - 1 + len("RETURN") : reading.lookahead.start], "RETURN", pos=pos)


def atomic_body(reading: Reading, pos: int, text: Token) -> Body:
    body = text.value
    for start, _ in split_statements(body):  # RETURN is SELECT here, and as long
        body = body[:start] + re.sub(r"(?i)\Areturn\b", "SELECT", body[start:])
    return Body(body, "ATOMIC", pos=text.start + 1)


def routine_valued(reading: Reading, pos: int, word: Token, value: str | None) -> RoutineOption:
    return RoutineOption(word.value, value or "", pos=pos)


def routine_volatility(reading: Reading, pos: int, word: Token) -> RoutineOption:
    return RoutineOption("volatility", word.value[0], pos=pos)


def routine_strict(reading: Reading, pos: int) -> RoutineOption:
    return RoutineOption("strict", True, pos=pos)


def routine_called(reading: Reading, pos: int) -> RoutineOption:
    return RoutineOption("strict", False, pos=pos)


def routine_leakproof(reading: Reading, pos: int, negated: Token | None) -> RoutineOption:
    return RoutineOption("leakproof", negated is None, pos=pos)


def routine_set(reading: Reading, pos: int, name: str, _to: None, values: list[str | None]) -> RoutineOption:
    return RoutineOption("set", (name, tuple(v for v in values if v is not None)), pos=pos)


def routine_zone(reading: Reading, pos: int, zone: str | None) -> RoutineOption:
    return routine_set(reading, pos, "timezone", None, [zone])


def routine_set_current(reading: Reading, pos: int, name: str) -> RoutineOption:
    return RoutineOption("set", (name, None), pos=pos)


def routine_reset(reading: Reading, pos: int, name: str = "") -> RoutineOption:
    return RoutineOption("set", (name, ()), pos=pos)


def signature(reading: Reading, pos: int, name: ast.Name, formals: tuple[Formal, ...] | None) -> Signature:
    return Signature(name, formals, pos=pos)


def alter_routine(
    reading: Reading, pos: int, kind: str, which: Signature, options: list[RoutineOption]
) -> AlterRoutine:
    for option in options:
        if option.name in ("body", "language"):
            raise sql_error("42601", f"ALTER cannot change the {option.name}", position=option.pos)
    return AlterRoutine(kind, which, tuple(options), pos=pos)


def rename_routine(reading: Reading, pos: int, kind: str, which: Signature, new: str) -> AlterRoutine:
    return alter_routine(reading, pos, kind, which, [RoutineOption("name", new)])


def move_routine(reading: Reading, pos: int, kind: str, which: Signature, schema: str) -> AlterRoutine:
    return alter_routine(reading, pos, kind, which, [RoutineOption("schema", schema)])


def own_routine(reading: Reading, pos: int, kind: str, which: Signature, role: str) -> AlterRoutine:
    return alter_routine(reading, pos, kind, which, [RoutineOption("owner", role)])


def comment_routine(
    reading: Reading, pos: int, kind: str, which: Signature, text: str | None
) -> AlterRoutine:
    return alter_routine(reading, pos, kind, which, [RoutineOption("comment", text or "")])


def drop_routine(
    reading: Reading,
    pos: int,
    kind: str,
    if_exists: bool | None,
    which: list[Signature],
    cascade: bool | None,
) -> DropRoutine:
    return DropRoutine(kind, tuple(which), bool(if_exists), bool(cascade), pos=pos)


def call_procedure(reading: Reading, pos: int, call: ast.FunctionCall) -> CallProcedure:
    return CallProcedure(call, pos=pos)


def do(reading: Reading, pos: int, text: Token, language: str | None) -> Do:
    return Do(_body(reading, text), language or "plpgsql", pos=pos)


def do_language_first(reading: Reading, pos: int, language: str | None, text: Token) -> Do:
    return do(reading, pos, text, language)
