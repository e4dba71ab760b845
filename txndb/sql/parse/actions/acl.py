"""Parser actions for roles, privileges and policies."""

from __future__ import annotations

from typing import Any, Final

from msgspec.structs import replace

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.parse import ast
from txndb.sql.parse.actions.context import NodeBuilder, ParseContext
from txndb.sql.parse.ast.acl import (
    CURRENT_USER,
    SESSION_USER,
    AlterRole,
    ChangeOwned,
    CreateRole,
    DefaultPrivileges,
    DropRole,
    Grant,
    GrantRole,
    Policy,
    Privilege,
    RoleOption,
    RowSecurity,
)
from txndb.sql.parse.ast.kinds import ObjectKind
from txndb.sql.parse.ast.routines import Signature
from txndb.sql.parse.tokens import Token

_FLAGS: Final = ("superuser", "login", "inherit", "createrole", "createdb", "replication", "bypassrls")
_Objects = tuple[ObjectKind, tuple[ast.Name | Signature, ...], bool]
_Parts = tuple[tuple[str, ...], ast.Check | None, ast.Check | None]


def _once_each(options: list[RoleOption] | None) -> tuple[RoleOption, ...]:
    found: dict[str, RoleOption] = {}
    for option in options or ():
        if found.setdefault(option.name, option) is not option:
            raise sql_error(SqlState.SYNTAX_ERROR, "conflicting or redundant options", position=option.pos)
    return tuple(found.values())


def _singular(ctx: ParseContext, word: Token, *others: str) -> ObjectKind:
    if word.value not in ("tables", "sequences", "functions", "routines", *others):
        raise ctx.fail(word.start + 1)
    return ObjectKind(word.value[:-1].upper())


def _role_names(granted: list[Privilege]) -> tuple[str, ...]:
    if any(one.columns for one in granted):
        raise sql_error(
            SqlState.INVALID_GRANT_OPERATION, "column names cannot be included in GRANT/REVOKE ROLE"
        )
    return tuple(one.word for one in granted)


# --- roles


role_password = NodeBuilder(RoleOption, "value", name="password")
role_limit = NodeBuilder(RoleOption, "value", name="connection_limit")
role_valid = NodeBuilder(RoleOption, "value", name="valid_until")
drop_role = NodeBuilder(DropRole, "_noun if_exists names", if_exists=False)
drop_owned = NodeBuilder(ChangeOwned, "roles cascade", new_owner=None)
reassign_owned = NodeBuilder(ChangeOwned, "roles new_owner")
reset_authorization = NodeBuilder(ast.ResetParameter, name="session_authorization")


def own_role(ctx: ParseContext, pos: int) -> str:
    return CURRENT_USER


def session_role(ctx: ParseContext, pos: int) -> str:
    return SESSION_USER


def role_flag(ctx: ParseContext, pos: int, word: str) -> RoleOption:
    if word.removeprefix("no") not in _FLAGS:
        raise sql_error(SqlState.SYNTAX_ERROR, f'unrecognized role option "{word}"', position=pos)
    return RoleOption(word.removeprefix("no"), word in _FLAGS, pos=pos)


def role_list(ctx: ParseContext, pos: int, word: Token, roles: list[str]) -> RoleOption:
    return RoleOption({"IN": "in", "ADMIN": "admins"}.get(word.kind, "members"), tuple(roles), pos=pos)


def create_role(
    ctx: ParseContext, pos: int, noun: str, name: str, options: list[RoleOption] | None
) -> CreateRole:
    return CreateRole(name, _once_each(options), noun == "USER", pos=pos)


def alter_role(
    ctx: ParseContext, pos: int, _noun: str, name: str, options: list[RoleOption] | None
) -> AlterRole:
    return AlterRole(name, _once_each(options), pos=pos)


def rename_role(ctx: ParseContext, pos: int, _noun: str, name: str, new: str) -> AlterRole:
    return AlterRole(name, (RoleOption("name", new),), pos=pos)


def comment_role(ctx: ParseContext, pos: int, name: str, text: str | None) -> AlterRole:
    return AlterRole(name, (RoleOption("comment", text or ""),), pos=pos)


def alter_group(
    ctx: ParseContext, pos: int, _noun: str, name: str, verb: Token, members: list[str]
) -> GrantRole:
    return GrantRole(verb.kind == "ADD", (name,), tuple(members), tag="ALTER ROLE", pos=pos)


def grant_role(
    ctx: ParseContext,
    pos: int,
    roles: list[Privilege],
    members: list[str],
    options: list[RoleOption] | None,
    by: str | None,
) -> GrantRole:
    given = tuple((option.name, option.value) for option in options or ())
    return GrantRole(True, _role_names(roles), tuple(members), given, grantor=by, pos=pos)


def membership_option(ctx: ParseContext, pos: int, name: str, value: bool) -> RoleOption:
    if name not in ("admin", "inherit", "set"):
        raise sql_error(SqlState.SYNTAX_ERROR, f'unrecognized role option "{name}"', position=pos)
    return RoleOption(name, value, pos=pos)


def revoke_role(
    ctx: ParseContext,
    pos: int,
    option: Token | None,
    roles: list[Privilege],
    members: list[str],
    by: str | None,
    cascade: bool | None,
) -> GrantRole:
    given = (
        ()
        if option is None
        else ((membership_option(ctx, option.start + 1, option.value, False).name, False),)
    )
    return GrantRole(False, _role_names(roles), tuple(members), given, bool(cascade), by, pos=pos)


def set_role(
    ctx: ParseContext, pos: int, local: bool | None, _to: None, name: str | None
) -> ast.SetParameter:
    return ast.SetParameter("role", () if name is None else (name,), bool(local), pos=pos)


def set_authorization(ctx: ParseContext, pos: int, local: bool | None, name: str | None) -> ast.SetParameter:
    return replace(set_role(ctx, pos, local, None, name), name="session_authorization")


# --- privileges


privilege = NodeBuilder(Privilege, "word columns")
all_privileges = NodeBuilder(Privilege, "columns", word="all")


def grant_tables(ctx: ParseContext, pos: int, names: list[ast.Name]) -> _Objects:
    return ObjectKind.TABLE, tuple(names), False


def grant_others(ctx: ParseContext, pos: int, kind: Token, names: list[ast.Name]) -> _Objects:
    return ObjectKind(kind.kind), tuple(names), False


def grant_large_objects(ctx: ParseContext, pos: int, oids: list[ast.Name]) -> _Objects:
    return ObjectKind.LARGE_OBJECT, tuple(oids), False


def grant_routines(ctx: ParseContext, pos: int, kind: ObjectKind, which: list[Signature]) -> _Objects:
    return kind, tuple(which), False


def grant_in_schemas(ctx: ParseContext, pos: int, kinds: Token, names: list[ast.Name]) -> _Objects:
    return _singular(ctx, kinds, "procedures"), tuple(names), True


def grant(
    ctx: ParseContext,
    pos: int,
    what: list[Privilege],
    on: _Objects,
    roles: list[str],
    option: bool | None,
    by: str | None,
) -> Grant:
    return Grant(True, tuple(what), *on, tuple(roles), bool(option), by, pos=pos)


def revoke(
    ctx: ParseContext,
    pos: int,
    option: bool | None,
    what: list[Privilege],
    on: _Objects,
    roles: list[str],
    by: str | None,
    cascade: bool | None,
) -> Grant:
    return Grant(False, tuple(what), *on, tuple(roles), bool(option), by, bool(cascade), pos=pos)


def default_scope(ctx: ParseContext, pos: int, word: Token, _noun: Any, names: list[str]) -> RoleOption:
    return RoleOption(word.kind, tuple(names), pos=pos)


def default_kind(ctx: ParseContext, pos: int, kinds: Token) -> ObjectKind:
    return _singular(ctx, kinds, "types", "schemas")


def default_large_objects(ctx: ParseContext, pos: int, word: Token) -> ObjectKind:
    if word.value != "objects":
        raise ctx.fail(word.start + 1)
    return ObjectKind.LARGE_OBJECT


def default_grant(
    ctx: ParseContext,
    pos: int,
    what: list[Privilege],
    kind: ObjectKind,
    roles: list[str],
    option: bool | None,
) -> Grant:
    return grant(ctx, pos, what, (kind, (), False), roles, option, None)


def default_revoke(
    ctx: ParseContext,
    pos: int,
    option: bool | None,
    what: list[Privilege],
    kind: ObjectKind,
    roles: list[str],
    _cascade: bool | None,
) -> Grant:
    return replace(default_grant(ctx, pos, what, kind, roles, option), gives=False)


def default_privileges(
    ctx: ParseContext, pos: int, scopes: list[RoleOption] | None, change: Grant
) -> DefaultPrivileges:
    given = {scope.name: scope.value for scope in _once_each(scopes)}
    return DefaultPrivileges(given.get("FOR", (CURRENT_USER,)), given.get("IN", ()), change, pos=pos)


# --- policies


rename_policy = NodeBuilder(Policy, "name table text", verb="RENAME")
comment_policy = NodeBuilder(Policy, "name table text", verb="COMMENT")
drop_policy = NodeBuilder(Policy, "if_exists name table _cascade", verb="DROP")
enable_row_security = NodeBuilder(RowSecurity, "on")


def policy_parts(
    ctx: ParseContext, pos: int, roles: list[str] | None, using: ast.Check | None, check: ast.Check | None
) -> _Parts:
    return tuple(roles or ()), using, check


def create_policy(
    ctx: ParseContext,
    pos: int,
    name: str,
    table: ast.Name,
    kind: Token | None,
    command: str | None,
    parts: _Parts,
) -> Policy:
    if kind is not None and kind.value not in ("permissive", "restrictive"):
        raise sql_error(
            SqlState.SYNTAX_ERROR, f'unrecognized row security option "{kind.value}"', position=kind.start + 1
        )
    permissive = kind is None or kind.value == "permissive"
    return Policy("CREATE", name, table, *parts, command or "ALL", permissive, pos=pos)


def alter_policy(ctx: ParseContext, pos: int, name: str, table: ast.Name, parts: _Parts) -> Policy:
    return Policy("ALTER", name, table, *parts, pos=pos)


def force_row_security(ctx: ParseContext, pos: int, no: Token | None) -> RowSecurity:
    return RowSecurity(no is None, force=True, pos=pos)
