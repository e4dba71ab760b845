"""Parser actions for exclusion constraints, aggregates, statistics, and schemas with their contents."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from msgspec.structs import replace

from txndb.sql.parse import ast
from txndb.sql.parse.actions.reading import Reading, unsupported
from txndb.sql.parse.objecttree import ChangeStatistics, CreateStatistics
from txndb.sql.parse.routinetree import (
    CreateAggregate,
    Formal,
    RoutineOption,
    Signature,
)
from txndb.sql.parse.tokens import Token


def excluding(reading: Reading, pos: int, operator: Token) -> str:
    return operator.value


def excluded(
    reading: Reading, pos: int, element: ast.IndexElement, operator: str
) -> tuple[ast.IndexElement, str]:
    return element, operator


def exclude(
    reading: Reading,
    pos: int,
    method: str | None,
    pairs: list[tuple[ast.IndexElement, str]],
    include: list[str] | None,
    _with: None,
    where: ast.Expr | None,
) -> ast.Constraint:
    elements, operators = zip(*pairs, strict=True)
    index = ast.CreateIndex(
        ast.Name(()), elements, method=method or "btree", include=tuple(include or ()), where=where
    )
    return ast.Exclude(None, index, operators, pos=pos)


def schema_with(
    reading: Reading, pos: int, schema: ast.CreateSchema, elements: list[ast.Statement]
) -> ast.Statement:
    if schema.if_not_exists:
        unsupported("CREATE SCHEMA IF NOT EXISTS with contents is", elements[0].pos)
    return replace(schema, elements=tuple(elements))


def aggregate(reading: Reading, pos: int, name: ast.Name, formals: Sequence[Formal] = ()) -> Signature:
    return Signature(name, tuple(formals), pos=pos)


def aggregate_option(reading: Reading, pos: int, name: str, value: Any) -> RoutineOption:
    return RoutineOption(name, value, pos=pos)


def create_aggregate(
    reading: Reading, pos: int, or_replace: bool | None, which: Signature, options: list[RoutineOption]
) -> ast.Statement:
    base = next((option for option in options if option.name == "basetype" and option.value), None)
    if base is not None and not which.formals:
        options.remove(base)
        type_ = base.value if isinstance(base.value, ast.TypeName) else ast.TypeName((str(base.value),))
        which = replace(which, formals=() if type_.name.lower() == "any" else (Formal("", type_),))
    return CreateAggregate(which, tuple(options), bool(or_replace), pos=pos)


def create_statistics(
    reading: Reading,
    pos: int,
    if_not_exists: bool | None,
    name: ast.Name,
    kinds: list[str] | None,
    exprs: list[ast.Expr],
    table: ast.Name,
) -> ast.Statement:
    return CreateStatistics(name, table, tuple(kinds or ()), tuple(exprs), bool(if_not_exists), pos=pos)


def statistics_change(reading: Reading, pos: int, verb: Token, value: str | int) -> tuple[str, str | int]:
    return verb.kind, value


def alter_statistics(
    reading: Reading, pos: int, if_exists: bool | None, name: ast.Name, change: tuple[str, str | int]
) -> ast.Statement:
    return ChangeStatistics((name,), *change, bool(if_exists), pos=pos)


def comment_statistics(reading: Reading, pos: int, name: ast.Name, text: str | None) -> ast.Statement:
    return ChangeStatistics((name,), "COMMENT", text or "", pos=pos)


def drop_statistics(
    reading: Reading, pos: int, if_exists: bool | None, names: list[ast.Name], _cascade: bool | None
) -> ast.Statement:
    return ChangeStatistics(tuple(names), "DROP", "", bool(if_exists), pos=pos)
