"""Parser actions for roles, rights and policies."""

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
from txndb.sql.parse.actions.reading import Reading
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


def _singular(reading: Reading, word: Token, *others: str) -> str:
    if word.value not in ("tables", "sequences", "functions", "routines", *others):
        raise reading.fail(word.start + 1)
    return word.value[:-1].upper()


def _role_names(granted: list[Privilege]) -> tuple[str, ...]:
    if any(one.columns for one in granted):
        raise sql_error("0LP01", "column names cannot be included in GRANT/REVOKE ROLE")
    return tuple(one.word for one in granted)


# --- roles


def own_role(reading: Reading, pos: int) -> str:
    return CURRENT_USER


def session_role(reading: Reading, pos: int) -> str:
    return SESSION_USER


def role_flag(reading: Reading, pos: int, word: str) -> RoleOption:
    if word.removeprefix("no") not in _FLAGS:
        raise sql_error("42601", f'unrecognized role option "{word}"', position=pos)
    return RoleOption(word.removeprefix("no"), word in _FLAGS, pos=pos)


def role_password(reading: Reading, pos: int, password: str | None) -> RoleOption:
    return RoleOption("password", password, pos=pos)


def role_limit(reading: Reading, pos: int, count: int) -> RoleOption:
    return RoleOption("connection_limit", count, pos=pos)


def role_valid(reading: Reading, pos: int, until: Token) -> RoleOption:
    return RoleOption("valid_until", until.value, pos=pos)


def role_list(reading: Reading, pos: int, word: Token, roles: list[str]) -> RoleOption:
    return RoleOption({"IN": "in", "ADMIN": "admins"}.get(word.kind, "members"), tuple(roles), pos=pos)


def create_role(
    reading: Reading, pos: int, noun: str, name: str, options: list[RoleOption] | None
) -> CreateRole:
    return CreateRole(name, _once_each(options), noun == "USER", pos=pos)


def alter_role(
    reading: Reading, pos: int, _noun: str, name: str, options: list[RoleOption] | None
) -> AlterRole:
    return AlterRole(name, _once_each(options), pos=pos)


def rename_role(reading: Reading, pos: int, _noun: str, name: str, new: str) -> AlterRole:
    return AlterRole(name, (RoleOption("name", new),), pos=pos)


def comment_role(reading: Reading, pos: int, name: str, text: str | None) -> AlterRole:
    return AlterRole(name, (RoleOption("comment", text or ""),), pos=pos)


def alter_group(
    reading: Reading, pos: int, _noun: str, name: str, verb: Token, members: list[str]
) -> GrantRole:
    return GrantRole(verb.kind == "ADD", (name,), tuple(members), tag="ALTER ROLE", pos=pos)


def drop_role(reading: Reading, pos: int, _noun: str, if_exists: bool | None, names: list[str]) -> DropRole:
    return DropRole(tuple(names), bool(if_exists), pos=pos)


def drop_owned(reading: Reading, pos: int, roles: list[str], cascade: bool | None) -> ChangeOwned:
    return ChangeOwned(tuple(roles), None, bool(cascade), pos=pos)


def reassign_owned(reading: Reading, pos: int, roles: list[str], heir: str) -> ChangeOwned:
    return ChangeOwned(tuple(roles), heir, pos=pos)


def grant_role(
    reading: Reading,
    pos: int,
    roles: list[Privilege],
    members: list[str],
    admin: Token | None,
    by: str | None,
) -> GrantRole:
    return GrantRole(True, _role_names(roles), tuple(members), admin is not None, by, pos=pos)


def revoke_role(
    reading: Reading, pos: int, admin: Token | None, roles: list[Privilege], members: list[str], *_: object
) -> GrantRole:
    return GrantRole(False, _role_names(roles), tuple(members), admin is not None, pos=pos)


def set_role(reading: Reading, pos: int, local: bool | None, _to: None, name: str | None) -> ast.SetParameter:
    return ast.SetParameter("role", () if name is None else (name,), bool(local), pos=pos)


def set_authorization(reading: Reading, pos: int, local: bool | None, name: str | None) -> ast.SetParameter:
    return replace(set_role(reading, pos, local, None, name), name="session_authorization")


def reset_authorization(reading: Reading, pos: int) -> ast.ResetParameter:
    return ast.ResetParameter("session_authorization", pos=pos)


# --- rights


def privilege(reading: Reading, pos: int, word: str, columns: list[str] | None) -> Privilege:
    return Privilege(word, tuple(columns or ()), pos=pos)


def all_privileges(reading: Reading, pos: int, columns: list[str] | None) -> Privilege:
    return privilege(reading, pos, "all", columns)


def grant_tables(reading: Reading, pos: int, names: list[ast.Name]) -> _Objects:
    return "TABLE", tuple(names), False


def grant_others(reading: Reading, pos: int, kind: Token, names: list[ast.Name]) -> _Objects:
    return kind.kind, tuple(names), False


def grant_routines(reading: Reading, pos: int, kind: str, which: list[Signature]) -> _Objects:
    return kind, tuple(which), False


def grant_in_schemas(reading: Reading, pos: int, kinds: Token, names: list[ast.Name]) -> _Objects:
    return _singular(reading, kinds, "procedures"), tuple(names), True


def grant(
    reading: Reading,
    pos: int,
    what: list[Privilege],
    on: _Objects,
    roles: list[str],
    option: bool | None,
    by: str | None,
) -> Grant:
    return Grant(True, tuple(what), *on, tuple(roles), bool(option), by, pos=pos)


def revoke(
    reading: Reading,
    pos: int,
    option: bool | None,
    what: list[Privilege],
    on: _Objects,
    roles: list[str],
    by: str | None,
    cascade: bool | None,
) -> Grant:
    return Grant(False, tuple(what), *on, tuple(roles), bool(option), by, bool(cascade), pos=pos)


def default_scope(reading: Reading, pos: int, word: Token, _noun: Any, names: list[str]) -> RoleOption:
    return RoleOption(word.kind, tuple(names), pos=pos)


def default_grant(
    reading: Reading, pos: int, what: list[Privilege], kinds: Token, roles: list[str], option: bool | None
) -> Grant:
    on = _singular(reading, kinds, "types", "schemas"), (), False
    return grant(reading, pos, what, on, roles, option, None)


def default_revoke(
    reading: Reading,
    pos: int,
    option: bool | None,
    what: list[Privilege],
    kinds: Token,
    roles: list[str],
    _cascade: bool | None,
) -> Grant:
    return replace(default_grant(reading, pos, what, kinds, roles, option), gives=False)


def default_privileges(
    reading: Reading, pos: int, scopes: list[RoleOption] | None, change: Grant
) -> DefaultPrivileges:
    given = {scope.name: scope.value for scope in _once_each(scopes)}
    return DefaultPrivileges(given.get("FOR", (CURRENT_USER,)), given.get("IN", ()), change, pos=pos)


# --- policies


def policy_command(reading: Reading, pos: int, word: Token) -> str:
    return word.kind


def policy_parts(
    reading: Reading, pos: int, roles: list[str] | None, using: ast.Check | None, check: ast.Check | None
) -> _Parts:
    return tuple(roles or ()), using, check


def create_policy(
    reading: Reading,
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


def alter_policy(reading: Reading, pos: int, name: str, table: ast.Name, parts: _Parts) -> Policy:
    return Policy("ALTER", name, table, *parts, pos=pos)


def rename_policy(reading: Reading, pos: int, name: str, table: ast.Name, new: str) -> Policy:
    return Policy("RENAME", name, table, text=new, pos=pos)


def comment_policy(reading: Reading, pos: int, name: str, table: ast.Name, text: str | None) -> Policy:
    return Policy("COMMENT", name, table, text=text or "", pos=pos)


def drop_policy(
    reading: Reading, pos: int, if_exists: bool | None, name: str, table: ast.Name, _cascade: bool | None
) -> Policy:
    return Policy("DROP", name, table, if_exists=bool(if_exists), pos=pos)


def enable_row_security(reading: Reading, pos: int, on: bool) -> RowSecurity:
    return RowSecurity(on, pos=pos)


def force_row_security(reading: Reading, pos: int, no: Token | None) -> RowSecurity:
    return RowSecurity(no is None, force=True, pos=pos)
