"""Parser actions for functions, procedures, triggers and MERGE, and for changes of types and views."""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import partial
from typing import Any, Final, NamedTuple, NoReturn

from msgspec.structs import replace

from txndb.errors import sql_error
from txndb.sql.parse import ast
from txndb.sql.parse.actions_ddl import Attribute, deferral_of
from txndb.sql.parse.actions_expr import unsupported
from txndb.sql.parse.actions_objects import ObjectActions
from txndb.sql.parse.routinetree import (
    AlterComposite,
    AlterDomain,
    AlterRoutine,
    AlterTrigger,
    AlterView,
    Body,
    CallProcedure,
    CommentConstraint,
    CreateComposite,
    CreateRoutine,
    CreateTrigger,
    Do,
    DropRoutine,
    DropTrigger,
    EnableTrigger,
    Formal,
    RoutineOption,
    SetViewOptions,
    Signature,
    TypeOfColumn,
)
from txndb.sql.parse.tokens import Token, split_statements

_MODES: Final = {"IN": "i", "OUT": "o", "INOUT": "b", "VARIADIC": "v"}
_STATES: Final = {"ENABLE": "O", "DISABLE": "D", "ALWAYS": "A", "REPLICA": "R"}
_NO_TABLE: Final = ast.Name(("",))
_Type = ast.TypeName | TypeOfColumn


class _Returns(NamedTuple):
    type: _Type | None = None
    is_set: bool = False
    columns: tuple[Formal, ...] = ()


def _pairs(options: list[ast.StorageParameter] | None) -> tuple[tuple[str, str], ...]:
    return tuple((option.name, option.value or "true") for option in options or ())


class RoutineActions(ObjectActions):
    def word_kind(self, pos: int, word: Token) -> str:
        return word.kind

    # --- MERGE

    def merge(
        self,
        pos: int,
        with_: list[ast.CommonTable] | None,
        table: ast.Name,
        alias: str | None,
        source: ast.FromItem,
        on: ast.Expr,
        whens: list[ast.MergeWhen],
    ) -> ast.Merge:
        return ast.Merge(table, alias, source, on, tuple(whens), tuple(with_ or ()), pos=pos)

    def when_matched(self, pos: int, condition: ast.Expr | None, action: Any) -> ast.MergeWhen:
        return ast.MergeWhen(True, condition, action, pos=pos)

    def when_not_matched(self, pos: int, condition: ast.Expr | None, action: Any) -> ast.MergeWhen:
        return ast.MergeWhen(False, condition, action, pos=pos)

    def merge_update(self, pos: int, assignments: list[ast.Assignment]) -> ast.Update:
        return ast.Update(_NO_TABLE, None, tuple(assignments), pos=pos)

    def merge_delete(self, pos: int) -> ast.Delete:
        return ast.Delete(_NO_TABLE, None, pos=pos)

    def merge_nothing(self, pos: int) -> None:
        return None

    def merge_insert(self, pos: int, columns: Any, overriding: Any, row: list[ast.Expr]) -> ast.Insert:
        query = ast.Query(ast.Values((tuple(row),), pos=pos), pos=pos)
        source = self.insert_columns_overriding(pos, columns or [], overriding, query)
        return self.insert(pos, None, _NO_TABLE, None, source, None, None)

    def merge_defaults(self, pos: int) -> ast.Insert:
        return ast.Insert(_NO_TABLE, None, (), (), None, pos=pos)

    # --- functions and procedures

    def create_routine(
        self,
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
            raise self.fail(None)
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

    def formals(self, pos: int, formals: list[Formal] | None) -> tuple[Formal, ...]:
        return tuple(formals or ())

    def formal_default(self, pos: int, formal: Formal, default: ast.Expr) -> Formal:
        return replace(formal, default=default)

    def formal_unnamed(self, pos: int, type_: _Type) -> Formal:
        return Formal("", type_, pos=pos)

    def formal_mode_first(self, pos: int, mode: str, name: Token | None, type_: _Type) -> Formal:
        return Formal(name.value if name else "", type_, mode, pos=pos)

    def formal_name_first(self, pos: int, name: Token, mode: str | None, type_: _Type) -> Formal:
        return Formal(name.value, type_, mode or "i", pos=pos)

    def formal_mode(self, pos: int, *words: Token) -> str:
        return _MODES["".join(word.kind for word in words)]

    def type_of_column(self, pos: int, first: Token, rest: list[str]) -> TypeOfColumn:
        return TypeOfColumn((first.value, *rest), pos=pos)

    def returns(self, pos: int, setof: Token | None, type_: _Type) -> _Returns:
        return _Returns(type_, setof is not None)

    def returns_table(self, pos: int, columns: list[Formal]) -> _Returns:
        return _Returns(None, True, tuple(replace(column, mode="t") for column in columns))

    def _body(self, text: Token) -> Body:
        return Body(text.value, pos=self.sql.find(text.value, text.start, text.end) + 1)

    def routine_body(self, pos: int, text: Token, _symbol: Token | None) -> RoutineOption:
        return RoutineOption("body", self._body(text), pos=pos)

    def return_body(self, pos: int, _value: ast.Expr) -> Body:
        return Body("SELECT" + self.sql[pos - 1 + len("RETURN") : self.lookahead.start], "RETURN", pos=pos)

    def atomic_body(self, pos: int, text: Token) -> Body:
        body = text.value
        for start, _ in split_statements(body):  # RETURN is SELECT here, and as long
            body = body[:start] + re.sub(r"(?i)\Areturn\b", "SELECT", body[start:])
        return Body(body, "ATOMIC", pos=text.start + 1)

    def routine_valued(self, pos: int, word: Token, value: str | None) -> RoutineOption:
        return RoutineOption(word.value, value or "", pos=pos)

    def routine_volatility(self, pos: int, word: Token) -> RoutineOption:
        return RoutineOption("volatility", word.value[0], pos=pos)

    def routine_strict(self, pos: int) -> RoutineOption:
        return RoutineOption("strict", True, pos=pos)

    def routine_called(self, pos: int) -> RoutineOption:
        return RoutineOption("strict", False, pos=pos)

    def routine_leakproof(self, pos: int, negated: Token | None) -> RoutineOption:
        return RoutineOption("leakproof", negated is None, pos=pos)

    def routine_set(self, pos: int, name: str, _to: None, values: list[str | None]) -> RoutineOption:
        return RoutineOption("set", (name, tuple(v for v in values if v is not None)), pos=pos)

    def routine_zone(self, pos: int, zone: str | None) -> RoutineOption:
        return self.routine_set(pos, "timezone", None, [zone])

    def routine_set_current(self, pos: int, name: str) -> RoutineOption:
        return RoutineOption("set", (name, None), pos=pos)

    def routine_reset(self, pos: int, name: str = "") -> RoutineOption:
        return RoutineOption("set", (name, ()), pos=pos)

    def signature(self, pos: int, name: ast.Name, formals: tuple[Formal, ...] | None) -> Signature:
        return Signature(name, formals, pos=pos)

    def alter_routine(
        self, pos: int, kind: str, which: Signature, options: list[RoutineOption]
    ) -> AlterRoutine:
        for option in options:
            if option.name in ("body", "language"):
                raise sql_error("42601", f"ALTER cannot change the {option.name}", position=option.pos)
        return AlterRoutine(kind, which, tuple(options), pos=pos)

    def rename_routine(self, pos: int, kind: str, which: Signature, new: str) -> AlterRoutine:
        return self.alter_routine(pos, kind, which, [RoutineOption("name", new)])

    def move_routine(self, pos: int, kind: str, which: Signature, schema: str) -> AlterRoutine:
        return self.alter_routine(pos, kind, which, [RoutineOption("schema", schema)])

    def own_routine(self, pos: int, kind: str, which: Signature, role: str) -> AlterRoutine:
        return self.alter_routine(pos, kind, which, [RoutineOption("owner", role)])

    def comment_routine(self, pos: int, kind: str, which: Signature, text: str | None) -> AlterRoutine:
        return self.alter_routine(pos, kind, which, [RoutineOption("comment", text or "")])

    def drop_routine(
        self, pos: int, kind: str, if_exists: bool | None, which: list[Signature], cascade: bool | None
    ) -> DropRoutine:
        return DropRoutine(kind, tuple(which), bool(if_exists), bool(cascade), pos=pos)

    def grant_routines(self, pos: int, _kind: str, which: list[Signature]) -> tuple[str, list[ast.Name]]:
        return "FUNCTION", [signature.name for signature in which]

    def call_procedure(self, pos: int, call: ast.FunctionCall) -> CallProcedure:
        return CallProcedure(call, pos=pos)

    def do(self, pos: int, text: Token, language: str | None) -> Do:
        return Do(self._body(text), language or "plpgsql", pos=pos)

    def do_language_first(self, pos: int, language: str | None, text: Token) -> Do:
        return self.do(pos, text, language)

    # --- triggers

    def trigger_head(
        self,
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
            raise sql_error("42601", "duplicate trigger events specified", position=pos)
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

    def unsupported_trigger_from(self, pos: int, *_: object) -> NoReturn:
        unsupported("FROM of a constraint trigger is", pos)

    def trigger_event(self, pos: int, word: Token, columns: list[str] | None = None) -> tuple[str, list[str]]:
        return word.kind, columns or []

    def transition(self, pos: int, side: str, name: str) -> tuple[str, str]:
        if side not in ("old", "new"):
            raise sql_error("42601", f'syntax error at or near "{side}"', position=pos)
        return side, name

    def trigger_when(self, pos: int, opening: Token, condition: ast.Expr, closing: Token) -> ast.Check:
        return ast.Check(None, condition, self.sql[opening.end : closing.start], pos=pos)

    def trigger_call(
        self, pos: int, _kind: str, name: ast.Name, given: list[str] | None
    ) -> tuple[ast.Name, tuple[str, ...]]:
        return name, tuple(given or ())

    def create_trigger(
        self,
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
            raise sql_error("42601", "only constraint triggers can be deferred", position=attributes[0].pos)
        if made.constraint and (made.timing != "AFTER" or not for_each_row or transitions):
            raise sql_error("42601", "a constraint trigger fires AFTER and FOR EACH ROW", position=pos)
        return made

    def drop_trigger(
        self, pos: int, if_exists: bool | None, name: str, table: ast.Name, _cascade: bool | None
    ) -> DropTrigger:
        return DropTrigger(name, table, bool(if_exists), pos=pos)

    def rename_trigger(self, pos: int, name: str, table: ast.Name, new: str) -> AlterTrigger:
        return AlterTrigger(name, table, new, pos=pos)

    def comment_trigger(self, pos: int, name: str, table: ast.Name, text: str | None) -> AlterTrigger:
        return AlterTrigger(name, table, comment=text or "", pos=pos)

    def enable_trigger(self, pos: int, state: str, name: str | None) -> EnableTrigger:
        return EnableTrigger(name, _STATES[state], pos=pos)

    # --- views

    def view_head(
        self,
        pos: int,
        or_replace: bool | None,
        persistence: Any,
        name: ast.Name,
        columns: list[str] | None,
        options: list[ast.StorageParameter] | None,
    ) -> Callable[..., ast.CreateView]:
        return partial(
            ast.CreateView,
            name,
            columns=tuple(columns or ()),
            or_replace=bool(or_replace),
            options=_pairs(options),
            persistence=persistence or "PERMANENT",
        )

    def create_view(
        self,
        pos: int,
        head: Callable[..., ast.CreateView],
        as_: Token,
        query: ast.Query,
        check: ast.StorageParameter | None,
    ) -> ast.CreateView:
        end = self.lookahead.start if check is None else check.pos - 1
        made = head(query, self.sql[as_.end : end], as_.end, pos=pos)
        return made if check is None else replace(made, options=made.options + _pairs([check]))

    def check_cascaded(self, pos: int) -> ast.StorageParameter:
        return ast.StorageParameter("check_option", "cascaded", pos=pos)

    def check_local(self, pos: int) -> ast.StorageParameter:
        return ast.StorageParameter("check_option", "local", pos=pos)

    def alter_view(
        self, pos: int, kind: str, if_exists: bool | None, name: ast.Name, action: ast.AlterAction
    ) -> AlterView:
        if kind == "SCHEMA":
            raise self.fail(None)
        return AlterView(kind, name, action, bool(if_exists), pos=pos)

    def view_options_change(
        self, pos: int, word: Token, options: list[ast.StorageParameter]
    ) -> SetViewOptions:
        return SetViewOptions(_pairs(options), word.kind == "RESET", pos=pos)

    # --- composite types and domains

    def create_composite(
        self, pos: int, name: ast.Name, attributes: list[ast.ColumnDef] | None
    ) -> CreateComposite:
        return CreateComposite(name, tuple(attributes or ()), pos=pos)

    def alter_composite(self, pos: int, name: ast.Name, actions: list[ast.AlterAction]) -> AlterComposite:
        return AlterComposite(name, tuple(actions), pos=pos)

    def add_attribute(self, pos: int, attribute: ast.ColumnDef, _cascade: bool | None) -> ast.AlterAction:
        return ast.AddColumn(attribute, pos=pos)

    def rename_attribute(self, pos: int, old: Token, new: Token, _cascade: bool | None) -> ast.AlterAction:
        return self.rename_column(pos, old, new)

    def retype_attribute(
        self, pos: int, name: Token, type_: ast.TypeName, _cascade: bool | None
    ) -> ast.AlterAction:
        return self.set_type(pos, name, type_, None, None)

    def alter_domain(self, pos: int, name: ast.Name, action: ast.AlterAction) -> AlterDomain:
        return AlterDomain(name, action, pos=pos)

    def domain_default(self, pos: int, value: ast.Expr | None = None) -> ast.AlterAction:
        return ast.SetDefault("", value, pos=pos)

    def domain_not_null(self, pos: int, word: Token) -> ast.AlterAction:
        return ast.SetNotNull("", word.kind == "SET", pos=pos)

    def rename_domain(self, pos: int, name: ast.Name, new: Token) -> ast.Rename:
        return self.rename_object(pos, "DOMAIN", None, name, new)

    def move_domain(self, pos: int, name: ast.Name, schema: Token) -> ast.Rename:
        return self.move_object(pos, "DOMAIN", None, name, schema)

    def own_domain(self, pos: int, name: ast.Name, role: str) -> ast.Owner:
        return self.own_object(pos, "DOMAIN", None, name, role)

    def comment_domain_constraint(
        self, pos: int, constraint: Token, name: ast.Name, text: str | None
    ) -> AlterDomain:
        return AlterDomain(name, CommentConstraint(constraint.value, text or ""), pos=pos)

    def comment_domain(self, pos: int, name: ast.Name, text: str | None) -> ast.Comment:
        return self.comment(pos, "TYPE", name, text)
