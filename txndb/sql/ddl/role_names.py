"""Finds the role that a statement names."""

from __future__ import annotations

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.catalog.descriptors import PUBLIC, RoleDesc
from txndb.sql.ddl.context import DdlContext
from txndb.sql.parse.ast.acl import CURRENT_USER, SESSION_USER


def find_role(c: DdlContext, name: str) -> RoleDesc:
    """Return the role with this name, or raise 42704."""
    own = {CURRENT_USER: c.info.role_id, SESSION_USER: c.info.session_role_id}.get(name)
    found = c.catalog.role(name) if own is None else c.catalog.by_id(own)
    if not isinstance(found, RoleDesc):
        raise sql_error(
            SqlState.UNDEFINED_OBJECT, f'role "{name if own is None else c.info.user}" does not exist'
        )
    return found


def grantee_id(c: DdlContext, name: str) -> int:
    return PUBLIC if name == "public" else find_role(c, name).id


def must_not_be_reserved(name: str) -> None:
    if name in (CURRENT_USER, SESSION_USER):
        raise sql_error(
            SqlState.RESERVED_NAME, "CURRENT_USER and SESSION_USER cannot be used as a role name here"
        )
    if name in ("public", "none") or name.startswith("pg_"):
        raise sql_error(SqlState.RESERVED_NAME, f'role name "{name}" is reserved')
