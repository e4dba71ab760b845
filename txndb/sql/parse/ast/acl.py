"""Syntax-tree nodes for roles, privileges and policies."""

from __future__ import annotations

from typing import Any, Final

from txndb.sql.parse import ast
from txndb.sql.parse.ast.kinds import ObjectKind
from txndb.sql.parse.ast.routines import Signature

CURRENT_USER: Final = ""
SESSION_USER: Final = "\0"
"""Placeholders for the keywords CURRENT_USER and SESSION_USER in fields that hold a role name.

No identifier can equal them.
"""


class RoleOption(ast.Node, frozen=True, eq=False):
    """One option of CREATE ROLE or ALTER ROLE.

    `name` is an attribute of `RoleDesc` such as "login", or "password". It can also be "in", "members" or "admins", for
    the clauses IN ROLE, ROLE and ADMIN, whose `value` is a tuple of role names.
    """

    name: str
    value: Any


class CreateRole(ast.Statement, frozen=True, eq=False):
    name: str
    options: tuple[RoleOption, ...]
    login: bool


class AlterRole(ast.Statement, frozen=True, eq=False):
    """ALTER ROLE. RENAME TO and COMMENT ON are represented as the options "name" and "comment"."""

    name: str
    options: tuple[RoleOption, ...]


class DropRole(ast.Statement, frozen=True, eq=False):
    names: tuple[str, ...]
    if_exists: bool


class GrantRole(ast.Statement, frozen=True, eq=False):
    """GRANT or REVOKE of role membership.

    `options` holds those of "admin", "inherit" and "set" that a GRANT mentions. REVOKE … OPTION FOR has one, as False.
    """

    gives: bool
    roles: tuple[str, ...]
    members: tuple[str, ...]
    options: tuple[tuple[str, bool], ...] = ()
    cascade: bool = False
    grantor: str | None = None
    tag: str = ""


class Privilege(ast.Node, frozen=True, eq=False):
    word: str
    columns: tuple[str, ...] = ()


class Grant(ast.Statement, frozen=True, eq=False):
    """GRANT or REVOKE of privileges. With `in_schemas` (ON ALL … IN SCHEMA), `names` are schemas."""

    gives: bool
    privileges: tuple[Privilege, ...]
    kind: ObjectKind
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
    """REASSIGN OWNED to the role `new_owner`, or DROP OWNED if `new_owner` is None."""

    roles: tuple[str, ...]
    new_owner: str | None
    cascade: bool = False


class Policy(ast.Statement, frozen=True, eq=False):
    """A statement on a row-level security policy.

    `verb` is CREATE, ALTER, DROP, RENAME or COMMENT. `text` holds the new name for RENAME, and the comment for COMMENT.
    """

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
    """ENABLE or DISABLE ROW LEVEL SECURITY, or if `force` is set, FORCE or NO FORCE ROW LEVEL SECURITY."""

    on: bool
    force: bool = False
