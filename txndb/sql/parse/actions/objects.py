"""Parser actions for schemas, views, sequences, statistics objects and comments, and for DROP and TRUNCATE."""

from __future__ import annotations

from typing import Any

import msgspec

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.parse import ast
from txndb.sql.parse.actions.context import NodeBuilder, ParseContext, unsupported
from txndb.sql.parse.ast.kinds import ObjectKind
from txndb.sql.parse.ast.objects import ChangeStatistics, CreateStatistics
from txndb.sql.parse.tokens import Token, capped_integer

create_enum = NodeBuilder(ast.CreateEnum, "name labels", labels=())
rename_enum_value = NodeBuilder(ast.AlterEnum, "name old value")
create_schema = NodeBuilder(ast.CreateSchema, "if_not_exists name role")
create_schema_of = NodeBuilder(ast.CreateSchema, "if_not_exists role", name=None)
refresh = NodeBuilder(ast.Refresh, "concurrently name with_data")
rename_object = NodeBuilder(ast.Rename, "kind if_exists name new")
move_object = NodeBuilder(ast.Rename, "kind if_exists name new", schema=True)
own_object = NodeBuilder(ast.Owner, "kind if_exists name role")
rename_sequence = NodeBuilder(ast.Rename, "if_exists name new", kind=ObjectKind.SEQUENCE)
move_sequence = NodeBuilder(ast.Rename, "if_exists name new", kind=ObjectKind.SEQUENCE, schema=True)
own_sequence = NodeBuilder(ast.Owner, "if_exists name role", kind=ObjectKind.SEQUENCE)
rename_type = NodeBuilder(ast.Rename, "name new", kind=ObjectKind.TYPE)
move_type = NodeBuilder(ast.Rename, "name new", kind=ObjectKind.TYPE, schema=True)
own_type = NodeBuilder(ast.Owner, "name role", kind=ObjectKind.TYPE)
move_table = NodeBuilder(ast.Rename, "if_exists name new", kind=ObjectKind.TABLE, schema=True)
own_table = NodeBuilder(ast.Owner, "if_exists name role", kind=ObjectKind.TABLE)
comment = NodeBuilder(ast.Comment, "kind name text")
comment_large_object = NodeBuilder(ast.Comment, "name text", kind=ObjectKind.LARGE_OBJECT)
own_large_object = NodeBuilder(ast.Owner, "name role", kind=ObjectKind.LARGE_OBJECT)
truncate = NodeBuilder(ast.Truncate, "tables restart_identity cascade")
create_statistics = NodeBuilder(CreateStatistics, "if_not_exists name kinds exprs table", kinds=())
create_unnamed_statistics = NodeBuilder(CreateStatistics, "kinds exprs table", kinds=())
drop_statistics = NodeBuilder(ChangeStatistics, "if_exists names _cascade", verb="DROP")


def enum_place(ctx: ParseContext, pos: int, side: Token, label: str) -> tuple[str, bool]:
    return label, side.kind == "BEFORE"


def add_enum_value(
    ctx: ParseContext,
    pos: int,
    name: ast.Name,
    if_not_exists: bool | None,
    label: str,
    place: tuple[str, bool] | None,
) -> ast.AlterEnum:
    neighbor, before = place or (None, False)
    return ast.AlterEnum(name, label, None, neighbor, before, bool(if_not_exists), pos=pos)


def extension_option(ctx: ParseContext, pos: int, word: Token, value: str = "") -> tuple[str, str, int]:
    return word.kind, value, pos


def create_extension(
    ctx: ParseContext,
    pos: int,
    if_not_exists: bool | None,
    name: Token,
    options: list[tuple[str, str, int]] | None,
) -> ast.CreateExtension:
    given: dict[str, str] = {}
    for word, value, at in options or ():
        if word in given:
            raise sql_error(SqlState.SYNTAX_ERROR, "conflicting or redundant options", position=at)
        given[word] = value
    return ast.CreateExtension(
        name.value,
        bool(if_not_exists),
        given.get("SCHEMA"),
        given.get("VERSION"),
        "CASCADE" in given,
        pos=pos,
    )


def move_extension(ctx: ParseContext, pos: int, name: Token, schema: Token) -> ast.Rename:
    return ast.Rename(ObjectKind.EXTENSION, ast.Name((name.value,)), schema.value, True, pos=pos)


def update_extension(ctx: ParseContext, pos: int, name: Token, version: str | None) -> ast.UpdateExtension:
    return ast.UpdateExtension(ast.Name((name.value,)), version, pos=pos)


def create_sequence(
    ctx: ParseContext,
    pos: int,
    persistence: Any,
    if_not_exists: bool | None,
    name: ast.Name,
    options: list[dict[str, Any]],
) -> ast.CreateSequence:
    return ast.CreateSequence(
        name,
        sequence_definition(ctx, pos, options),
        bool(if_not_exists),
        persistence or "PERMANENT",
        pos=pos,
    )


def alter_sequence(
    ctx: ParseContext, pos: int, if_exists: bool | None, name: ast.Name, options: list[dict[str, Any]]
) -> ast.AlterSequence:
    return ast.AlterSequence(name, sequence_definition(ctx, pos, options), bool(if_exists), pos=pos)


def sequence_definition(ctx: ParseContext, pos: int, options: list[dict[str, Any]]) -> ast.SequenceOptions:
    merged: dict[str, Any] = {}
    for option in options:
        if option.keys() & merged.keys():
            raise sql_error(SqlState.SYNTAX_ERROR, "conflicting or redundant options", position=option["pos"])
        merged |= {name: value for name, value in option.items() if name != "pos"}
    return ast.SequenceOptions(**merged, pos=pos)


def whole_number(ctx: ParseContext, pos: int, token: Token) -> int:
    return _bigint(capped_integer(token.value), token.value, pos)


def whole_signed(ctx: ParseContext, pos: int, sign: Token, token: Token) -> int:
    if sign.kind == "MINUS":
        return _bigint(-capped_integer(token.value), f"-{token.value}", pos)
    return whole_number(ctx, pos, token)


def _bigint(value: int, text: str, pos: int) -> int:
    if not -(2**63) <= value < 2**63:
        message = f'value "{text}" is out of range for type bigint'
        raise sql_error(SqlState.NUMERIC_VALUE_OUT_OF_RANGE, message, position=pos)
    return value


def sequence_type(ctx: ParseContext, pos: int, type_: ast.TypeName) -> dict[str, Any]:
    return {"type": type_, "pos": pos}


def sequence_number(ctx: ParseContext, pos: int, word: Token, value: int) -> dict[str, Any]:
    return {word.value.replace("value", "_value"): value, "pos": pos}


def sequence_no_bound(ctx: ParseContext, pos: int, word: Token) -> dict[str, Any]:
    return {"no_min_value" if word.kind == "MINVALUE" else "no_max_value": True, "pos": pos}


def sequence_cycle(ctx: ParseContext, pos: int, no: Token | None) -> dict[str, Any]:
    return {"cycle": no is None, "pos": pos}


def sequence_owner(ctx: ParseContext, pos: int, parts: list[str]) -> dict[str, Any]:
    return {"owner": tuple(parts), "pos": pos}


def sequence_restart(ctx: ParseContext, pos: int, value: int | None) -> dict[str, Any]:
    return {"restart": "START" if value is None else value, "pos": pos}


def own_database(ctx: ParseContext, pos: int, name: str, role: str) -> ast.Owner:
    return own_object(ctx, pos, ObjectKind.DATABASE, None, ast.Name((name,), pos=pos), role)


def rename_database(ctx: ParseContext, pos: int, name: str, new: str) -> ast.Rename:
    return ast.Rename(ObjectKind.DATABASE, ast.Name((name,), pos=pos), new, pos=pos)


def large_object_oid(ctx: ParseContext, pos: int, number: Token) -> ast.Name:
    if capped_integer(number.value) >= 2**32:
        raise sql_error(
            SqlState.NUMERIC_VALUE_OUT_OF_RANGE, f'value "{number.value}" is out of range for type oid'
        )
    return ast.Name((str(capped_integer(number.value)),), pos=pos)


def comment_constraint(
    ctx: ParseContext, pos: int, name: Token, table: ast.Name, text: str | None
) -> ast.Comment:
    constraint = ast.Name((name.value,), pos=name.start + 1)
    return ast.Comment(ObjectKind.CONSTRAINT, constraint, text, table, pos=pos)


def drop(
    ctx: ParseContext,
    pos: int,
    kind: ObjectKind,
    concurrently: bool | None,
    if_exists: bool | None,
    names: list[ast.Name],
    cascade: bool | None,
    force: bool | None,
) -> ast.Drop:
    if force and kind != ObjectKind.DATABASE:
        raise ctx.fail(None)
    if kind in (ObjectKind.DATABASE, ObjectKind.TABLESPACE) and (
        len(names) > 1 or len(names[0].parts) > 1 or cascade is not None
    ):
        raise ctx.fail(None)
    if concurrently and kind != ObjectKind.INDEX:
        raise ctx.fail(names[0].pos)
    if concurrently and (cascade or len(names) > 1):
        raise sql_error(
            SqlState.FEATURE_NOT_SUPPORTED,
            "DROP INDEX CONCURRENTLY does not support CASCADE or multiple indexes",
        )
    return ast.Drop(
        kind, tuple(names), bool(if_exists), bool(cascade), bool(concurrently), bool(force), pos=pos
    )


def schema_with(
    ctx: ParseContext, pos: int, schema: ast.CreateSchema, elements: list[ast.Statement]
) -> ast.Statement:
    if schema.if_not_exists:
        unsupported("CREATE SCHEMA IF NOT EXISTS with contents is", elements[0].pos)
    return msgspec.structs.replace(schema, elements=tuple(elements))


def statistics_change(
    ctx: ParseContext, pos: int, verb: Token, value: str | int = -1
) -> tuple[str, str | int]:
    return verb.kind, value


def alter_statistics(
    ctx: ParseContext, pos: int, if_exists: bool | None, name: ast.Name, change: tuple[str, str | int]
) -> ast.Statement:
    return ChangeStatistics((name,), *change, bool(if_exists), pos=pos)


def comment_statistics(ctx: ParseContext, pos: int, name: ast.Name, text: str | None) -> ast.Statement:
    return ChangeStatistics((name,), "COMMENT", text or "", pos=pos)
