"""Parser actions for schemas, views, sequences and comments, DROP and TRUNCATE."""

from __future__ import annotations

from typing import Any

import msgspec

from txndb.errors import sql_error
from txndb.sql.parse import ast
from txndb.sql.parse.actions.reading import Reading
from txndb.sql.parse.tokens import Token


def create_table_as(
    reading: Reading,
    pos: int,
    persistence: Any,
    if_not_exists: bool | None,
    name: ast.Name,
    columns: list[str] | None,
    on_commit: Any,
    query: ast.Query,
    with_data: bool | None,
) -> ast.CreateTableAs:
    return ast.CreateTableAs(
        name,
        query,
        tuple(columns or ()),
        bool(if_not_exists),
        persistence or "PERMANENT",
        with_data is not False,
        on_commit or "",
        pos=pos,
    )


def create_enum(reading: Reading, pos: int, name: ast.Name, labels: list[str] | None) -> ast.CreateEnum:
    return ast.CreateEnum(name, tuple(labels or ()), pos=pos)


def create_domain(
    reading: Reading, pos: int, name: ast.Name, type_: ast.TypeName, constraints: list[Any] | None
) -> ast.CreateDomain:
    found = [one for one in constraints or () if isinstance(one, ast.Constraint)]
    return ast.CreateDomain(name, type_, tuple(found), pos=pos)


def enum_before(reading: Reading, pos: int, label: str) -> tuple[str, bool]:
    return label, True


def enum_after(reading: Reading, pos: int, label: str) -> tuple[str, bool]:
    return label, False


def add_enum_value(
    reading: Reading,
    pos: int,
    name: ast.Name,
    if_not_exists: bool | None,
    label: str,
    place: tuple[str, bool] | None,
) -> ast.AlterEnum:
    neighbor, before = place or (None, False)
    return ast.AlterEnum(name, label, None, neighbor, before, bool(if_not_exists), pos=pos)


def rename_enum_value(reading: Reading, pos: int, name: ast.Name, old: str, new: str) -> ast.AlterEnum:
    return ast.AlterEnum(name, new, old, pos=pos)


def create_extension(
    reading: Reading, pos: int, if_not_exists: bool | None, name: Token, *_: object
) -> ast.CreateExtension:
    return ast.CreateExtension(name.value, bool(if_not_exists), pos=pos)


def create_schema(
    reading: Reading, pos: int, if_not_exists: bool | None, name: Token, role: str | None
) -> ast.CreateSchema:
    return ast.CreateSchema(name.value, bool(if_not_exists), role, pos=pos)


def create_schema_of(reading: Reading, pos: int, if_not_exists: bool | None, role: str) -> ast.CreateSchema:
    return ast.CreateSchema(None, bool(if_not_exists), role, pos=pos)


def create_materialized(
    reading: Reading,
    pos: int,
    if_not_exists: bool | None,
    name: ast.Name,
    columns: list[str] | None,
    as_: Token,
    query: ast.Query,
    with_data: bool | None,
) -> ast.CreateView:
    view = ast.CreateView(
        name, query, reading.sql[as_.end : reading.lookahead.start], as_.end, tuple(columns or ()), pos=pos
    )
    if with_data is not None:
        text = view.text[: view.text.lower().rindex("with")]
        view = msgspec.structs.replace(view, text=text)
    return msgspec.structs.replace(
        view, materialized=True, if_not_exists=bool(if_not_exists), with_data=with_data is not False
    )


def refresh(
    reading: Reading, pos: int, _concurrently: bool | None, name: ast.Name, with_data: bool | None
) -> ast.Refresh:
    return ast.Refresh(name, with_data is not False, pos=pos)


def create_sequence(
    reading: Reading,
    pos: int,
    persistence: Any,
    if_not_exists: bool | None,
    name: ast.Name,
    options: list[dict[str, Any]],
) -> ast.CreateSequence:
    return ast.CreateSequence(
        name,
        sequence_definition(reading, pos, options),
        bool(if_not_exists),
        persistence or "PERMANENT",
        pos=pos,
    )


def alter_sequence(
    reading: Reading, pos: int, if_exists: bool | None, name: ast.Name, options: list[dict[str, Any]]
) -> ast.AlterSequence:
    return ast.AlterSequence(name, sequence_definition(reading, pos, options), bool(if_exists), pos=pos)


def sequence_definition(reading: Reading, pos: int, options: list[dict[str, Any]]) -> ast.SequenceOptions:
    merged: dict[str, Any] = {}
    for option in options:
        if option.keys() & merged.keys():
            raise sql_error("42601", "conflicting or redundant options", position=option["pos"])
        merged |= {name: value for name, value in option.items() if name != "pos"}
    return ast.SequenceOptions(**merged, pos=pos)


def whole_number(reading: Reading, pos: int, token: Token) -> int:
    value = int(token.value)
    if value >= 2**63:
        raise sql_error("22003", f'value "{token.value}" is out of range for type bigint', position=pos)
    return value


def whole_signed(reading: Reading, pos: int, sign: Token, token: Token) -> int:
    return -int(token.value) if sign.kind == "MINUS" else whole_number(reading, pos, token)


def sequence_type(reading: Reading, pos: int, type_: ast.TypeName) -> dict[str, Any]:
    return {"type": type_, "pos": pos}


def sequence_increment(reading: Reading, pos: int, value: int) -> dict[str, Any]:
    return {"increment": value, "pos": pos}


def sequence_min(reading: Reading, pos: int, value: int) -> dict[str, Any]:
    return {"min_value": value, "pos": pos}


def sequence_no_min(reading: Reading, pos: int) -> dict[str, Any]:
    return {"no_min_value": True, "pos": pos}


def sequence_max(reading: Reading, pos: int, value: int) -> dict[str, Any]:
    return {"max_value": value, "pos": pos}


def sequence_no_max(reading: Reading, pos: int) -> dict[str, Any]:
    return {"no_max_value": True, "pos": pos}


def sequence_start(reading: Reading, pos: int, value: int) -> dict[str, Any]:
    return {"start": value, "pos": pos}


def sequence_cache(reading: Reading, pos: int, value: int) -> dict[str, Any]:
    return {"cache": value, "pos": pos}


def sequence_cycle(reading: Reading, pos: int) -> dict[str, Any]:
    return {"cycle": True, "pos": pos}


def sequence_no_cycle(reading: Reading, pos: int) -> dict[str, Any]:
    return {"cycle": False, "pos": pos}


def sequence_owner(reading: Reading, pos: int, parts: list[str]) -> dict[str, Any]:
    return {"owner": tuple(parts), "pos": pos}


def sequence_restart(reading: Reading, pos: int, value: int | None) -> dict[str, Any]:
    return {"restart": "START" if value is None else value, "pos": pos}


def materialized_view(reading: Reading, pos: int, _view: Token) -> str:
    return "MATERIALIZED VIEW"


def object_kind(reading: Reading, pos: int, word: Token) -> str:
    return word.kind


def comment_kind(reading: Reading, pos: int, word: Token) -> str:
    return word.kind


def rename_object(
    reading: Reading, pos: int, kind: Any, if_exists: bool | None, name: ast.Name, new: Token
) -> ast.Rename:
    return ast.Rename(kind, name, new.value, False, bool(if_exists), pos=pos)


def move_object(
    reading: Reading, pos: int, kind: Any, if_exists: bool | None, name: ast.Name, schema: Token
) -> ast.Rename:
    return ast.Rename(kind, name, schema.value, True, bool(if_exists), pos=pos)


def own_object(
    reading: Reading, pos: int, kind: str, if_exists: bool | None, name: ast.Name, role: str
) -> ast.Owner:
    return ast.Owner(kind, name, role, bool(if_exists), pos=pos)


def rename_sequence(
    reading: Reading, pos: int, if_exists: bool | None, name: ast.Name, new: Token
) -> ast.Rename:
    return rename_object(reading, pos, "SEQUENCE", if_exists, name, new)


def move_sequence(
    reading: Reading, pos: int, if_exists: bool | None, name: ast.Name, new: Token
) -> ast.Rename:
    return move_object(reading, pos, "SEQUENCE", if_exists, name, new)


def own_sequence(reading: Reading, pos: int, if_exists: bool | None, name: ast.Name, role: str) -> ast.Owner:
    return own_object(reading, pos, "SEQUENCE", if_exists, name, role)


def rename_type(reading: Reading, pos: int, name: ast.Name, new: Token) -> ast.Rename:
    return rename_object(reading, pos, "TYPE", None, name, new)


def move_type(reading: Reading, pos: int, name: ast.Name, new: Token) -> ast.Rename:
    return move_object(reading, pos, "TYPE", None, name, new)


def own_database(reading: Reading, pos: int, name: str, role: str) -> ast.Owner:
    return own_object(reading, pos, "DATABASE", None, ast.Name((name,), pos=pos), role)


def own_type(reading: Reading, pos: int, name: ast.Name, role: str) -> ast.Owner:
    return own_object(reading, pos, "TYPE", None, name, role)


def move_table(reading: Reading, pos: int, if_exists: bool | None, name: ast.Name, new: Token) -> ast.Rename:
    return move_object(reading, pos, "TABLE", if_exists, name, new)


def own_table(reading: Reading, pos: int, if_exists: bool | None, name: ast.Name, role: str) -> ast.Owner:
    return own_object(reading, pos, "TABLE", if_exists, name, role)


def comment(reading: Reading, pos: int, kind: str, name: ast.Name, text: str | None) -> ast.Comment:
    return ast.Comment(kind, name, text, pos=pos)


def comment_constraint(
    reading: Reading, pos: int, name: Token, table: ast.Name, text: str | None
) -> ast.Comment:
    constraint = ast.Name((name.value,), pos=name.start + 1)
    return ast.Comment("CONSTRAINT", constraint, text, table, pos=pos)


def drop(
    reading: Reading,
    pos: int,
    kind: Any,
    _concurrently: bool | None,
    if_exists: bool | None,
    names: list[ast.Name],
    cascade: bool | None,
) -> ast.Drop:
    if kind == "DATABASE" and (len(names) > 1 or len(names[0].parts) > 1 or cascade is not None):
        raise reading.fail(None)
    return ast.Drop(kind, tuple(names), bool(if_exists), bool(cascade), pos=pos)


def drop_kind(reading: Reading, pos: int, word: Token) -> str:
    return word.kind


def truncate(
    reading: Reading, pos: int, tables: list[ast.Name], restart: bool | None, cascade: bool | None
) -> ast.Truncate:
    return ast.Truncate(tuple(tables), bool(restart), bool(cascade), pos=pos)
