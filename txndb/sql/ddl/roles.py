"""CREATE, ALTER and DROP ROLE, and role membership, by the rules of PostgreSQL 15.

The role `root` cannot be renamed or lose SUPERUSER or LOGIN, because internal work runs as root, and so that
administrators cannot lock themselves out.
"""

from __future__ import annotations

import re
from typing import Any, Final

from msgspec.structs import replace

from txndb.errors import sql_error
from txndb.errors.sqlstate import SqlState
from txndb.sql.catalog.acl.role_dependencies import role_dependencies
from txndb.sql.catalog.acl.verifiers import ITERATIONS, SALT_BYTES, Verifier
from txndb.sql.catalog.descriptors import (
    BUILT_IN_ROLES,
    DATABASE_OWNER_ID,
    PUBLIC,
    ROOT_ROLE_ID,
    DatabaseDesc,
    Membership,
    RoleDesc,
    TablespaceDesc,
    plain_role,
)
from txndb.sql.ddl.context import DdlContext
from txndb.sql.parse.ast.acl import CURRENT_USER, SESSION_USER, AlterRole, CreateRole, DropRole, GrantRole
from txndb.sql.types import lookup_type, parse_text

_BY_SUPERUSERS: Final = ("superuser", "replication", "bypassrls")
_MD5: Final = re.compile("md5[0-9a-f]{32}")
ITERATIONS_MAX: Final = 1_000_000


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


def _must_be_free(c: DdlContext, name: str) -> None:
    must_not_be_reserved(name)
    if c.catalog.role(name) is not None:
        raise sql_error(SqlState.DUPLICATE_OBJECT, f'role "{name}" already exists')


def must_manage(c: DdlContext, role: RoleDesc, verb: str) -> None:
    """Require CREATEROLE to manage a role, and superuser to manage a superuser."""
    if role.superuser:
        c.acl_checker.must_be_superuser(f"{verb} superusers")
    if not c.acl_checker.has_attribute("createrole"):
        raise sql_error(SqlState.INSUFFICIENT_PRIVILEGE, f"permission denied to {verb} role")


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
    return str(given or Verifier.of(password, c.env.random_bytes(SALT_BYTES)))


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
    c.needs("roles", node.pos)
    options = {"login": node.login} | {option.name: option.value for option in node.options}
    for name in _BY_SUPERUSERS:
        if options.get(name):
            c.acl_checker.must_be_superuser(f"create roles with {name.upper()}")
    must_manage(c, plain_role(0, node.name), "create")
    _must_be_free(c, node.name)
    c.apply([_with_options(c, plain_role(await c.new_ids(1), node.name), options)])
    await _join(c, node.name, options)
    return "CREATE ROLE"


async def _join(c: DdlContext, name: str, options: dict[str, Any]) -> None:
    await grant_role(c, GrantRole(True, options.get("in", ()), (name,)))
    for key in ("admins", "members"):
        if key in options:
            await grant_role(c, GrantRole(True, (name,), options[key], admin=key == "admins" or None))


async def alter_role(c: DdlContext, node: AlterRole) -> str:
    c.needs("changes of roles", node.pos)
    role = find_role(c, node.name)
    must_not_be_reserved(role.name)
    options = {option.name: option.value for option in node.options}
    if "name" in options:
        if role.id in (c.info.role_id, c.info.session_role_id):
            raise sql_error(
                SqlState.FEATURE_NOT_SUPPORTED, "the current user and the session user cannot be renamed"
            )
        _must_be_free(c, options["name"])
    for name in _BY_SUPERUSERS:
        if name in options or (name == "replication" and role.replication):
            c.acl_checker.must_be_superuser(f"alter roles with {name.upper()}, or change that attribute")
    if role.id != c.info.role_id or set(options) - {"password"}:
        must_manage(c, role, "alter")
    made = _with_options(c, role, options)
    if role.id == ROOT_ROLE_ID and not (made.superuser and made.login and made.name == role.name):
        raise sql_error(
            SqlState.FEATURE_NOT_SUPPORTED, f'role "{role.name}" cannot be renamed or lose SUPERUSER or LOGIN'
        )
    c.apply([made])
    await _join(c, made.name, options)
    return "COMMENT" if "comment" in options else "ALTER ROLE"


async def drop_role(c: DdlContext, node: DropRole) -> str:
    c.needs("changes of roles", node.pos)
    must_manage(c, plain_role(0, ""), "drop")
    for name in node.names:
        if name in (CURRENT_USER, SESSION_USER, "public"):
            raise sql_error(
                SqlState.INVALID_PARAMETER_VALUE, "cannot use special role specifier in DROP ROLE"
            )
        if node.if_exists and c.catalog.role(name) is None:
            c.note(f'role "{name}" does not exist, skipping')
        else:
            _drop(c, find_role(c, name))
    return "DROP ROLE"


def _drop(c: DdlContext, role: RoleDesc) -> None:
    if role.id in (c.info.role_id, c.info.session_role_id):
        raise sql_error(SqlState.OBJECT_IN_USE, "current user cannot be dropped")
    must_manage(c, role, "drop")
    if role.id == ROOT_ROLE_ID or role.id in BUILT_IN_ROLES:
        raise sql_error(
            SqlState.DEPENDENT_OBJECTS_STILL_EXIST,
            f"cannot drop role {role.name} because it is required by the database system",
        )
    dependents = c.catalog.dependents(role.id)
    reasons = []
    for found in dependents:
        if not isinstance(found, RoleDesc):
            home_id = c.info.database_id if isinstance(found, TablespaceDesc) else found.id
            database = c.catalog.descriptors[getattr(found, "database_id", home_id)]
            elsewhere = database.id != c.info.database_id and f"objects in database {database.name}"
            reasons += [elsewhere or str(one) for one in role_dependencies(found) if one.role_id == role.id]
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


async def grant_role(c: DdlContext, node: GrantRole) -> str:
    """Run GRANT or REVOKE of role membership."""
    c.needs("changes of roles", node.pos)
    grantor = find_role(c, CURRENT_USER if node.grantor is None else node.grantor)
    for name in node.roles:
        for member in node.members:
            role = find_role(c, name)
            found = find_role(c, member)
            if role.superuser:
                c.acl_checker.must_be_superuser("alter superusers")
            if not (c.acl_checker.has_attribute("createrole") or c.acl_checker.administers(role.id)):
                raise sql_error(
                    SqlState.INSUFFICIENT_PRIVILEGE, f'must have admin option on role "{role.name}"'
                )
            if node.gives:
                _check_membership_options(node, found)
                _add_member(c, role, found, grantor, admin=node.admin)
            else:
                _remove_member(c, role, found, only_admin=bool(node.admin))
    return node.tag or ("GRANT ROLE" if node.gives else "REVOKE ROLE")


def _check_membership_options(node: GrantRole, member: RoleDesc) -> None:
    """Accept the options of PostgreSQL 16 only if they describe what a membership does in PostgreSQL 15."""
    if not node.may_set_role:
        raise sql_error(
            SqlState.FEATURE_NOT_SUPPORTED,
            "a membership with SET FALSE is not supported",
            hint="Every member of a role may SET ROLE to it.",
        )
    if node.inherits not in (None, member.inherit):
        attribute = "INHERIT" if member.inherit else "NOINHERIT"
        raise sql_error(
            SqlState.FEATURE_NOT_SUPPORTED,
            f"a membership with INHERIT {str(node.inherits).upper()} is not supported "
            f'for role "{member.name}", which has the attribute {attribute}',
            hint="A role inherits the privileges of all its roles, or of none.",
        )


def _add_member(
    c: DdlContext, role: RoleDesc, member: RoleDesc, grantor: RoleDesc, *, admin: bool | None
) -> None:
    """If `admin` is None, an existing membership keeps its admin option."""
    if grantor.id != c.info.role_id:
        c.acl_checker.must_be_superuser("set grantor")
    if role.id == DATABASE_OWNER_ID:
        raise sql_error(SqlState.FEATURE_NOT_SUPPORTED, f'role "{role.name}" cannot have explicit members')
    must_not_be_reserved(member.name)
    if member.id in c.acl_checker.of(role.id).memberships:
        raise sql_error(
            SqlState.INVALID_GRANT_OPERATION, f'role "{role.name}" is a member of role "{member.name}"'
        )
    if any(one.role_id == role.id and admin in (None, one.admin) for one in member.memberships):
        c.note(f'role "{member.name}" is already a member of role "{role.name}"')
        return
    others = (one for one in member.memberships if one.role_id != role.id)
    c.apply([replace(member, memberships=(*others, Membership(role.id, grantor.id, bool(admin))))])


def _remove_member(c: DdlContext, role: RoleDesc, member: RoleDesc, *, only_admin: bool) -> None:
    must_not_be_reserved(member.name)
    kept = {one.role_id: one for one in member.memberships}
    old = kept.pop(role.id, None)
    if old is None:
        c.warn(f'role "{member.name}" is not a member of role "{role.name}"')
        return
    if only_admin:
        kept[role.id] = replace(old, admin=False)
    c.apply([replace(member, memberships=tuple(kept.values()))])
