"""The part of the syntax tree that is about roles, rights and policies."""

from __future__ import annotations

from typing import Any, Final

from txndb.sql.parse import ast
from txndb.sql.parse.routinetree import Signature

CURRENT_USER: Final = ""
SESSION_USER: Final = "\0"
"""In the place of a role's name; no identifier is like them."""


class RoleOption(ast.Node, frozen=True, eq=False):
    """An attribute by its name in `RoleDesc`, "password", or lists of roles: "in", "members", "admins"."""

    name: str
    value: Any


class CreateRole(ast.Statement, frozen=True, eq=False):
    name: str
    options: tuple[RoleOption, ...]
    login: bool


class AlterRole(ast.Statement, frozen=True, eq=False):
    """RENAME TO and COMMENT ON are the options "name" and "comment"."""

    name: str
    options: tuple[RoleOption, ...]


class DropRole(ast.Statement, frozen=True, eq=False):
    names: tuple[str, ...]
    if_exists: bool


class GrantRole(ast.Statement, frozen=True, eq=False):
    """`admin`: WITH ADMIN OPTION, or ADMIN OPTION FOR."""

    gives: bool
    roles: tuple[str, ...]
    members: tuple[str, ...]
    admin: bool = False
    grantor: str | None = None
    tag: str = ""


class Privilege(ast.Node, frozen=True, eq=False):
    word: str
    columns: tuple[str, ...] = ()


class Grant(ast.Statement, frozen=True, eq=False):
    """GRANT, or REVOKE. With `in_schemas` the names are those of schemas, and all of the kind in them is meant."""

    gives: bool
    privileges: tuple[Privilege, ...]
    kind: str
    names: tuple[ast.Name | Signature, ...]
    in_schemas: bool
    roles: tuple[str, ...]
    option: bool
    grantor: str | None = None
    cascade: bool = False


class DefaultPrivileges(ast.Statement, frozen=True, eq=False):
    roles: tuple[str, ...]
    schemas: tuple[str, ...]
    change: Grant


class ChangeOwned(ast.Statement, frozen=True, eq=False):
    """REASSIGN OWNED; without an `heir`, DROP OWNED."""

    roles: tuple[str, ...]
    heir: str | None
    cascade: bool = False


class Policy(ast.Statement, frozen=True, eq=False):
    """`verb`: CREATE, ALTER, DROP; RENAME or COMMENT with `text`."""

    verb: str
    name: str
    table: ast.Name
    roles: tuple[str, ...] = ()
    using: ast.Check | None = None
    check: ast.Check | None = None
    command: str = "ALL"
    permissive: bool = True
    text: str = ""
    if_exists: bool = False


class RowSecurity(ast.AlterAction, frozen=True, eq=False):
    """ENABLE or DISABLE ROW LEVEL SECURITY; with `force`, FORCE or NO FORCE."""

    on: bool
    force: bool = False
