"""Parser actions for triggers."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final, NoReturn

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.parse import ast
from txndb.sql.parse.actions.context import NodeBuilder, ParseContext, unsupported
from txndb.sql.parse.actions.tables import Attribute, deferral_of
from txndb.sql.parse.ast.routines import AlterTrigger, CreateTrigger, DropTrigger, EnableTrigger
from txndb.sql.parse.tokens import Token

_STATES: Final = {"ENABLE": "O", "DISABLE": "D", "ALWAYS": "A", "REPLICA": "R"}


trigger_when = NodeBuilder(ast.Check, "_open expr _close", name=None)
drop_trigger = NodeBuilder(DropTrigger, "if_exists name table _cascade")
rename_trigger = NodeBuilder(AlterTrigger, "name table new")
comment_trigger = NodeBuilder(AlterTrigger, "name table comment")


def trigger_head(
    ctx: ParseContext,
    pos: int,
    or_replace: bool | None,
    constraint: Token | None,
    name: str,
    timing: str,
    events: list[tuple[str, list[str]]],
    table: ast.Name,
) -> Callable[..., CreateTrigger]:
    columns = dict(events)
    if len(columns) < len(events):
        raise sql_error(SqlState.SYNTAX_ERROR, "duplicate trigger events specified", position=pos)
    return partial(
        CreateTrigger,
        name=name,
        table=table,
        timing=timing,
        events=tuple(columns),
        columns=tuple(columns.get("UPDATE", ())),
        or_replace=bool(or_replace),
        constraint=constraint is not None,
    )


def unsupported_trigger_from(ctx: ParseContext, pos: int, *_: object) -> NoReturn:
    unsupported("FROM of a constraint trigger is", pos)


def trigger_event(
    ctx: ParseContext, pos: int, word: Token, columns: list[str] | None = None
) -> tuple[str, list[str]]:
    return word.kind, columns or []


def transition(ctx: ParseContext, pos: int, side: str, name: str) -> tuple[str, str]:
    if side not in ("old", "new"):
        raise sql_error(SqlState.SYNTAX_ERROR, f'syntax error at or near "{side}"', position=pos)
    return side, name


def trigger_call(
    ctx: ParseContext, pos: int, _kind: str, name: ast.Name, given: list[str] | None
) -> tuple[ast.Name, tuple[str, ...]]:
    return name, tuple(given or ())


def create_trigger(
    ctx: ParseContext,
    pos: int,
    head: Callable[..., CreateTrigger],
    attributes: list[Attribute],
    transitions: list[tuple[str, str]] | None,
    for_each_row: bool,
    when: ast.Check | None,
    call: tuple[ast.Name, tuple[str, ...]],
) -> CreateTrigger:
    made = head(
        deferral=deferral_of(attributes),
        transitions=tuple(transitions or ()),
        for_each_row=for_each_row,
        when=when,
        function=call[0],
        arguments=call[1],
        pos=pos,
    )
    if attributes and not made.constraint:
        raise sql_error(
            SqlState.SYNTAX_ERROR, "only constraint triggers can be deferred", position=attributes[0].pos
        )
    if made.constraint and (made.timing != "AFTER" or not for_each_row or transitions):
        raise sql_error(
            SqlState.SYNTAX_ERROR, "a constraint trigger fires AFTER and FOR EACH ROW", position=pos
        )
    return made


def enable_trigger(ctx: ParseContext, pos: int, state: str, name: str) -> EnableTrigger:
    return EnableTrigger(name, _STATES[state], pos=pos)


def enable_triggers(ctx: ParseContext, pos: int, state: str, which: Token) -> EnableTrigger:
    if state not in ("ENABLE", "DISABLE"):
        raise ctx.fail(which.start + 1)
    return EnableTrigger(None, _STATES[state], foreign_keys=which.kind == "ALL", pos=pos)
