"""CREATE, ALTER and DROP ROLE.

Managing a role takes CREATEROLE and the option ADMIN on that role, which its creator gets.

The role `root` cannot be renamed or lose SUPERUSER, because internal work runs as root. One superuser always keeps
LOGIN, so that administrators cannot lock themselves out.
"""

from __future__ import annotations

import re
from typing import Any, Final

from msgspec.structs import replace

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.catalog.acl.checker import grantor_of, role_name
from txndb.sql.catalog.acl.role_dependencies import role_dependencies
from txndb.sql.catalog.acl.verifiers import ITERATIONS, SALT_BYTES, Verifier
from txndb.sql.catalog.descriptors import (
    BUILT_IN_ROLES,
    PUBLIC,
    ROOT_ROLE_ID,
    ClusterDesc,
    DatabaseDesc,
    RoleDesc,
    TablespaceDesc,
    plain_role,
)
from txndb.sql.catalog.virtual import SessionParameters
from txndb.sql.ddl.acl.memberships import add_member, grant_role
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.objects.large_objects import large_object_dependencies
from txndb.sql.ddl.role_names import find_role, must_not_be_reserved
from txndb.sql.parse.ast.acl import CURRENT_USER, SESSION_USER, AlterRole, CreateRole, DropRole, GrantRole
from txndb.sql.types import lookup_type, parse_text

_PASSED_ON: Final = ("superuser", "replication", "bypassrls", "createdb")
_MD5: Final = re.compile("md5[0-9a-f]{32}")
ITERATIONS_MAX: Final = 1_000_000
COMPUTED_ITERATIONS_MAX: Final = 100_000
"""More would block the node's event loop for too long."""


def _must_be_free(c: DdlContext, name: str) -> None:
    must_not_be_reserved(name)
    if c.catalog.role(name) is not None:
        raise sql_error(SqlState.DUPLICATE_OBJECT, f'role "{name}" already exists')


def must_manage(c: DdlContext, role: RoleDesc, verb: str) -> None:
    """Require CREATEROLE and the option ADMIN to manage a role, and superuser to manage a superuser."""
    if role.superuser:
        c.acl_checker.must_be_superuser(f"{verb} superusers")
    lacks_admin = role.id != PUBLIC and not c.acl_checker.administers(role.id)
    if lacks_admin or not c.acl_checker.has_attribute("createrole"):
        raise sql_error(SqlState.INSUFFICIENT_PRIVILEGE, f"permission denied to {verb} role")


def _must_hand_out(c: DdlContext, attribute: str, verb: str) -> None:
    """Raise 42501 unless the user may give an attribute such as "replication" to a role, or take it away."""
    if not c.acl_checker.has_attribute(attribute):
        message = f"permission denied to {verb} role"
        detail = f"Only a role with {attribute.upper()} may set this attribute."
        raise sql_error(SqlState.INSUFFICIENT_PRIVILEGE, message, detail=detail)


def _parameters(c: DdlContext) -> SessionParameters:
    assert c.info.parameters is not None
    return c.info.parameters


def _verifier(c: DdlContext, password: str | None) -> str:
    if password is None:
        return ""
    if _MD5.fullmatch(password):
        raise sql_error(
            SqlState.FEATURE_NOT_SUPPORTED,
            "MD5 passwords are not supported",
            hint="Give the password in plain text, or hashed for SCRAM-SHA-256.",
        )
    given = Verifier.parse(password)
    if given is not None and given.iterations > ITERATIONS_MAX:
        raise sql_error(
            SqlState.INVALID_PARAMETER_VALUE, f"a password hash can have at most {ITERATIONS_MAX} iterations"
        )
    # Only a hash with few iterations is tested against the empty password, because more would block the node.
    if not password or (given is not None and given.iterations <= ITERATIONS and given.matches("")):
        c.note("empty string is not a valid password, clearing password")
        return ""
    iterations = int(_parameters(c).show("scram_iterations"))
    if given is None and iterations > COMPUTED_ITERATIONS_MAX:
        raise sql_error(
            SqlState.PROGRAM_LIMIT_EXCEEDED,
            f"the server hashes a password with at most {COMPUTED_ITERATIONS_MAX} iterations",
            hint="Lower scram_iterations, or let the client hash the password, as psql's \\password does.",
        )
    return str(given or Verifier.of(password, c.env.random.next_bytes(SALT_BYTES), iterations))


def _with_options(c: DdlContext, role: RoleDesc, options: dict[str, Any]) -> RoleDesc:
    if options.get("connection_limit", -1) not in range(-1, 2**31):
        raise sql_error(
            SqlState.INVALID_PARAMETER_VALUE, f"invalid connection limit: {options['connection_limit']}"
        )
    fields = {name: value for name, value in options.items() if name in role.__struct_fields__}
    if "password" in options:
        fields["verifier"] = _verifier(c, options["password"])
    if "valid_until" in options:
        fields["valid_until"] = parse_text(lookup_type("timestamptz"), options["valid_until"], c.env)
    return replace(role, **fields)


async def create_role(c: DdlContext, node: CreateRole) -> str:
    options = {"login": node.login} | {option.name: option.value for option in node.options}
    for name in _PASSED_ON:
        if options.get(name):
            _must_hand_out(c, name, "create")
    must_manage(c, plain_role(0, node.name), "create")
    _must_be_free(c, node.name)
    role = _with_options(c, plain_role(await c.new_oid(), node.name), options)
    c.apply([role])
    if not c.acl_checker.superuser:
        _grant_to_creator(c, role)
    await _join(c, node.name, options)
    return "CREATE ROLE"


def _grant_to_creator(c: DdlContext, role: RoleDesc) -> None:
    options = {"admin": True, "inherit": False, "set": False}
    add_member(c, role, find_role(c, CURRENT_USER), ROOT_ROLE_ID, options)
    if wanted := _parameters(c).show("createrole_self_grant").lower().replace(",", " ").split():
        options = {"inherit": "inherit" in wanted, "set": "set" in wanted}
        add_member(c, role, find_role(c, CURRENT_USER), c.info.role_id, options)


async def _join(c: DdlContext, name: str, options: dict[str, Any]) -> None:
    await grant_role(c, GrantRole(True, options.get("in", ()), (name,)))
    for key in ("admins", "members"):
        if key in options:
            await grant_role(
                c, GrantRole(True, (name,), options[key], (("admin", True),) if key == "admins" else ())
            )


async def alter_role(c: DdlContext, node: AlterRole) -> str:
    role = find_role(c, node.name)
    must_not_be_reserved(role.name)
    options = {option.name: option.value for option in node.options}
    if "name" in options:
        if role.id in (c.info.role_id, c.info.session_role_id):
            raise sql_error(
                SqlState.FEATURE_NOT_SUPPORTED, "the current user and the session user cannot be renamed"
            )
        _must_be_free(c, options["name"])
    for name in _PASSED_ON:
        if name in options:
            _must_hand_out(c, name, "alter")
    if role.id != c.info.role_id or set(options) - {"password"}:
        must_manage(c, role, "alter")
    if options.get("inherit") not in (None, role.inherit):
        # The attribute is only the default for later grants.
        grants = tuple(replace(one, inherit=one.is_inherited_by(role)) for one in role.memberships)
        role = replace(role, memberships=grants)
    made = _with_options(c, role, options)
    if role.id == ROOT_ROLE_ID and not (made.superuser and made.name == role.name):
        raise sql_error(
            SqlState.FEATURE_NOT_SUPPORTED, f'role "{role.name}" cannot be renamed or lose SUPERUSER'
        )
    if not (made.superuser and made.login):
        _must_leave_a_superuser(c, role)
    c.apply([made])
    await _join(c, made.name, options)
    return "COMMENT" if "comment" in options else "ALTER ROLE"


def _must_leave_a_superuser(c: DdlContext, leaving: RoleDesc) -> None:
    """Raise 55000 if a role that ceases to be a superuser with LOGIN is the last one."""
    if not (leaving.superuser and leaving.login):
        return
    if not any(role.superuser and role.login and role.id != leaving.id for role in c.catalog.roles()):
        raise sql_error(
            SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE,
            f'role "{leaving.name}" is the only superuser that can log in',
            hint="Give LOGIN to another superuser first.",
        )


async def drop_role(c: DdlContext, node: DropRole) -> str:
    must_manage(c, plain_role(0, ""), "drop")
    dropped_ids = {role.id for role in map(c.catalog.role, node.names) if role is not None}
    for name in node.names:
        if name in (CURRENT_USER, SESSION_USER, "public"):
            raise sql_error(
                SqlState.INVALID_PARAMETER_VALUE, "cannot use special role specifier in DROP ROLE"
            )
        if node.if_exists and c.catalog.role(name) is None:
            c.note(f'role "{name}" does not exist, skipping')
        else:
            await _drop(c, find_role(c, name), dropped_ids)
    return "DROP ROLE"


async def _drop(c: DdlContext, role: RoleDesc, dropped_ids: set[int]) -> None:
    """Drop one of the roles `dropped_ids`. It must not be the grantor of what remains."""
    if role.id in (c.info.role_id, c.info.session_role_id):
        raise sql_error(SqlState.OBJECT_IN_USE, "current user cannot be dropped")
    must_manage(c, role, "drop")
    if role.id == ROOT_ROLE_ID or role.id in BUILT_IN_ROLES:
        raise sql_error(
            SqlState.DEPENDENT_OBJECTS_STILL_EXIST,
            f"cannot drop role {role.name} because it is required by the database system",
        )
    _must_leave_a_superuser(c, role)
    dependents = c.catalog.dependents(role.id)
    reasons = []
    for found in dependents:
        assert not isinstance(found, ClusterDesc)
        if not isinstance(found, RoleDesc):
            home_id = c.info.database_id if isinstance(found, TablespaceDesc) else found.id
            database = c.catalog.descriptors[getattr(found, "database_id", home_id)]
            elsewhere = database.id != c.info.database_id and f"objects in database {database.name}"
            reasons += [elsewhere or str(one) for one in role_dependencies(found) if one.role_id == role.id]
        elif found.id not in dropped_ids:
            reasons += [
                f"privileges for membership of role {found.name} in role {role_name(c.catalog, one.role_id)}"
                for one in found.memberships
                if grantor_of(c.catalog, one) == role.id and one.role_id not in dropped_ids
            ]
    reasons += await large_object_dependencies(c, role)
    if reasons:
        message = f'role "{role.name}" cannot be dropped because some objects depend on it'
        raise sql_error(
            SqlState.DEPENDENT_OBJECTS_STILL_EXIST, message, detail="\n".join(dict.fromkeys(reasons))
        )
    for other in dependents:
        if isinstance(other, RoleDesc):
            memberships = tuple(
                replace(one, grantor_id=ROOT_ROLE_ID) if one.grantor_id == role.id else one
                for one in other.memberships
                if one.role_id != role.id
            )
            c.apply([replace(other, memberships=memberships)])
        elif isinstance(other, DatabaseDesc):
            c.apply([replace(other, settings=tuple(one for one in other.settings if one.role_id != role.id))])
    c.apply([], [role.id])
