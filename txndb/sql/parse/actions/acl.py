"""Parser actions for roles, privileges and policies."""

from __future__ import annotations

from typing import Any, Final

from msgspec.structs import replace

from txndb.errors import sql_error
from txndb.sql.parse import ast
from txndb.sql.parse.acltree import (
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
from txndb.sql.parse.actions.context import ParseContext
from txndb.sql.parse.routinetree import Signature
from txndb.sql.parse.tokens import Token

_FLAGS: Final = ("superuser", "login", "inherit", "createrole", "createdb", "replication", "bypassrls")
_Objects = tuple[str, tuple[ast.Name | Signature, ...], bool]
_Parts = tuple[tuple[str, ...], ast.Check | None, ast.Check | None]


def _once_each(options: list[RoleOption] | None) -> tuple[RoleOption, ...]:
    found: dict[str, RoleOption] = {}
    for option in options or ():
        if found.setdefault(option.name, option) is not option:
            raise sql_error("42601", "conflicting or redundant options", position=option.pos)
    return tuple(found.values())


def _singular(ctx: ParseContext, word: Token, *others: str) -> str:
    if word.value not in ("tables", "sequences", "functions", "routines", *others):
        raise ctx.fail(word.start + 1)
    return word.value[:-1].upper()


def _role_names(granted: list[Privilege]) -> tuple[str, ...]:
    if any(one.columns for one in granted):
        raise sql_error("0LP01", "column names cannot be included in GRANT/REVOKE ROLE")
    return tuple(one.word for one in granted)


# --- roles


def own_role(ctx: ParseContext, pos: int) -> str:
    return CURRENT_USER


def session_role(ctx: ParseContext, pos: int) -> str:
    return SESSION_USER


def role_flag(ctx: ParseContext, pos: int, word: str) -> RoleOption:
    if word.removeprefix("no") not in _FLAGS:
        raise sql_error("42601", f'unrecognized role option "{word}"', position=pos)
    return RoleOption(word.removeprefix("no"), word in _FLAGS, pos=pos)


def role_password(ctx: ParseContext, pos: int, password: str | None) -> RoleOption:
    return RoleOption("password", password, pos=pos)


def role_limit(ctx: ParseContext, pos: int, count: int) -> RoleOption:
    return RoleOption("connection_limit", count, pos=pos)


def role_valid(ctx: ParseContext, pos: int, until: Token) -> RoleOption:
    return RoleOption("valid_until", until.value, pos=pos)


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


def drop_role(ctx: ParseContext, pos: int, _noun: str, if_exists: bool | None, names: list[str]) -> DropRole:
    return DropRole(tuple(names), bool(if_exists), pos=pos)


def drop_owned(ctx: ParseContext, pos: int, roles: list[str], cascade: bool | None) -> ChangeOwned:
    return ChangeOwned(tuple(roles), None, bool(cascade), pos=pos)


def reassign_owned(ctx: ParseContext, pos: int, roles: list[str], heir: str) -> ChangeOwned:
    return ChangeOwned(tuple(roles), heir, pos=pos)


def grant_role(
    ctx: ParseContext,
    pos: int,
    roles: list[Privilege],
    members: list[str],
    admin: Token | None,
    by: str | None,
) -> GrantRole:
    return GrantRole(True, _role_names(roles), tuple(members), admin is not None, by, pos=pos)


def revoke_role(
    ctx: ParseContext, pos: int, admin: Token | None, roles: list[Privilege], members: list[str], *_: object
) -> GrantRole:
    return GrantRole(False, _role_names(roles), tuple(members), admin is not None, pos=pos)


def set_role(
    ctx: ParseContext, pos: int, local: bool | None, _to: None, name: str | None
) -> ast.SetParameter:
    return ast.SetParameter("role", () if name is None else (name,), bool(local), pos=pos)


def set_authorization(ctx: ParseContext, pos: int, local: bool | None, name: str | None) -> ast.SetParameter:
    return replace(set_role(ctx, pos, local, None, name), name="session_authorization")


def reset_authorization(ctx: ParseContext, pos: int) -> ast.ResetParameter:
    return ast.ResetParameter("session_authorization", pos=pos)


# --- privileges


def privilege(ctx: ParseContext, pos: int, word: str, columns: list[str] | None) -> Privilege:
    return Privilege(word, tuple(columns or ()), pos=pos)


def all_privileges(ctx: ParseContext, pos: int, columns: list[str] | None) -> Privilege:
    return privilege(ctx, pos, "all", columns)


def grant_tables(ctx: ParseContext, pos: int, names: list[ast.Name]) -> _Objects:
    return "TABLE", tuple(names), False


def grant_others(ctx: ParseContext, pos: int, kind: Token, names: list[ast.Name]) -> _Objects:
    return kind.kind, tuple(names), False


def grant_routines(ctx: ParseContext, pos: int, kind: str, which: list[Signature]) -> _Objects:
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


def default_grant(
    ctx: ParseContext, pos: int, what: list[Privilege], kinds: Token, roles: list[str], option: bool | None
) -> Grant:
    on = _singular(ctx, kinds, "types", "schemas"), (), False
    return grant(ctx, pos, what, on, roles, option, None)


def default_revoke(
    ctx: ParseContext,
    pos: int,
    option: bool | None,
    what: list[Privilege],
    kinds: Token,
    roles: list[str],
    _cascade: bool | None,
) -> Grant:
    return replace(default_grant(ctx, pos, what, kinds, roles, option), gives=False)


def default_privileges(
    ctx: ParseContext, pos: int, scopes: list[RoleOption] | None, change: Grant
) -> DefaultPrivileges:
    given = {scope.name: scope.value for scope in _once_each(scopes)}
    return DefaultPrivileges(given.get("FOR", (CURRENT_USER,)), given.get("IN", ()), change, pos=pos)


# --- policies


def policy_command(ctx: ParseContext, pos: int, word: Token) -> str:
    return word.kind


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
        raise sql_error("42601", f'unrecognized row security option "{kind.value}"', position=kind.start + 1)
    permissive = kind is None or kind.value == "permissive"
    return Policy("CREATE", name, table, *parts, command or "ALL", permissive, pos=pos)


def alter_policy(ctx: ParseContext, pos: int, name: str, table: ast.Name, parts: _Parts) -> Policy:
    return Policy("ALTER", name, table, *parts, pos=pos)


def rename_policy(ctx: ParseContext, pos: int, name: str, table: ast.Name, new: str) -> Policy:
    return Policy("RENAME", name, table, text=new, pos=pos)


def comment_policy(ctx: ParseContext, pos: int, name: str, table: ast.Name, text: str | None) -> Policy:
    return Policy("COMMENT", name, table, text=text or "", pos=pos)


def drop_policy(
    ctx: ParseContext, pos: int, if_exists: bool | None, name: str, table: ast.Name, _cascade: bool | None
) -> Policy:
    return Policy("DROP", name, table, if_exists=bool(if_exists), pos=pos)


def enable_row_security(ctx: ParseContext, pos: int, on: bool) -> RowSecurity:
    return RowSecurity(on, pos=pos)


def force_row_security(ctx: ParseContext, pos: int, no: Token | None) -> RowSecurity:
    return RowSecurity(no is None, force=True, pos=pos)
