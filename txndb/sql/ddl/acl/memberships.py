"""GRANT and REVOKE of role membership.

Each grantor makes a grant of its own, and must keep the option ADMIN for as long as that grant exists.
"""

from __future__ import annotations

from msgspec.structs import replace

from txndb.exceptions import SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.catalog.acl.checker import grantor_of, holds_admin, role_name
from txndb.sql.catalog.descriptors import DATABASE_OWNER_ID, ROOT_ROLE_ID, Membership, RoleDesc
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.role_names import find_role, must_not_be_reserved
from txndb.sql.parse.ast.acl import GrantRole


async def grant_role(c: DdlContext, node: GrantRole) -> str:
    for name in node.roles:
        for member_name in node.members:
            role = find_role(c, name)
            member = find_role(c, member_name)
            grantor_id = _grantor(c, role, node)
            must_not_be_reserved(member.name)
            if node.gives:
                add_member(c, role, member, grantor_id, dict(node.options))
            else:
                _remove_member(c, role, member, grantor_id, node)
    return node.tag or ("GRANT ROLE" if node.gives else "REVOKE ROLE")


def _needs_admin(role: RoleDesc) -> SqlError:
    return sql_error(SqlState.INSUFFICIENT_PRIVILEGE, f'must have admin option on role "{role.name}"')


def _grantor(c: DdlContext, role: RoleDesc, node: GrantRole) -> int:
    """Return the role in whose name a statement grants or revokes, or raise 42501."""
    may = c.acl_checker
    if role.superuser:
        may.must_be_superuser("alter superusers")
    if node.grantor is None:
        holders = (one for one in may.grantees if holds_admin(c.catalog, one, role.id))
        if (grantor_id := ROOT_ROLE_ID if may.superuser else next(holders, None)) is None:
            raise _needs_admin(role)
        return grantor_id
    grantor = find_role(c, node.grantor)
    if not may.acts_for(grantor.id):
        raise sql_error(SqlState.INSUFFICIENT_PRIVILEGE, f'permission denied to act as role "{grantor.name}"')
    if grantor.superuser:  # A dump names the first superuser of its server, for which root stands here.
        may.must_be_superuser("act as a superuser")
        return ROOT_ROLE_ID
    lacks_admin = node.gives and not holds_admin(c.catalog, grantor.id, role.id)
    if lacks_admin and may.superuser:  # A dump of PostgreSQL 15 names grantors that had only CREATEROLE.
        c.warn(f'role "{grantor.name}" has no admin option on role "{role.name}", so root is the grantor')
        return ROOT_ROLE_ID
    if lacks_admin or not may.administers(role.id):
        raise _needs_admin(role)
    return grantor.id


def _grants_by(c: DdlContext, role: RoleDesc, member: RoleDesc, grantor_id: int) -> list[Membership]:
    """Return the grants of a membership that a grantor's statement changes."""
    grants = (one for one in member.memberships if one.role_id == role.id)
    return [one for one in grants if grantor_id in (one.grantor_id, grantor_of(c.catalog, one))]


def _with_options(grant: Membership, member: RoleDesc, options: dict[str, bool]) -> Membership:
    grant = replace(grant, admin=options.get("admin", grant.admin), may_set=options.get("set", grant.may_set))
    if options.get("inherit") in (None, grant.is_inherited_by(member)):
        return grant
    return replace(grant, inherit=None if options["inherit"] == member.inherit else options["inherit"])


def _replace_grants(c: DdlContext, member: RoleDesc, old: list[Membership], new: list[Membership]) -> None:
    c.apply([replace(member, memberships=(*(one for one in member.memberships if one not in old), *new))])


def add_member(
    c: DdlContext, role: RoleDesc, member: RoleDesc, grantor_id: int, options: dict[str, bool]
) -> None:
    """Grant a membership, or change the given options of an existing grant. This checks no privilege."""
    if role.id == DATABASE_OWNER_ID:
        raise sql_error(SqlState.FEATURE_NOT_SUPPORTED, f'role "{role.name}" cannot have explicit members')
    if member.id in c.acl_checker.of(role.id).memberships:
        raise sql_error(
            SqlState.INVALID_GRANT_OPERATION, f'role "{role.name}" is a member of role "{member.name}"'
        )
    if options.get("admin") and _depends_on(c, role, grantor_id, member.id):
        raise sql_error(
            SqlState.INVALID_GRANT_OPERATION, "ADMIN option cannot be granted back to your own grantor"
        )
    old = _grants_by(c, role, member, grantor_id)
    new = [_with_options(one, member, options) for one in old or [Membership(role.id)]]
    if options.get("inherit") is False:
        # On a node of release 0.22, ALTER ROLE … INHERIT would change a grant that follows the member's attribute.
        new = [replace(one, inherit=False) for one in new]
    if new == old:
        c.note(f'role "{member.name}" is already a member of role "{role.name}"')
    else:
        _replace_grants(c, member, old, [replace(new[0], grantor_id=grantor_id), *new[1:]])


def _depends_on(c: DdlContext, role: RoleDesc, holder_id: int, source_id: int) -> bool:
    """Whether every chain of grants through which a role holds the option ADMIN passes through another role."""
    holders = [holder_id]
    for one in holders:  # The list grows during the loop.
        if one == source_id:
            continue
        holder = c.catalog.role_or_database(one)
        if not isinstance(holder, RoleDesc) or not holds_admin(c.catalog, one, role.id):
            return False
        grantors = {
            grant.grantor_id for grant in holder.memberships if grant.role_id == role.id and grant.admin
        }
        holders += sorted(grantors.difference(holders))
    return True


def _remove_member(c: DdlContext, role: RoleDesc, member: RoleDesc, grantor_id: int, node: GrantRole) -> None:
    old = _grants_by(c, role, member, grantor_id)
    if not old:
        grantor = role_name(c.catalog, grantor_id)
        c.warn(
            f'role "{member.name}" has not been granted membership in role "{role.name}" by role "{grantor}"'
        )
        return
    kept = [_with_options(one, member, dict(node.options)) for one in old] if node.options else []
    _replace_grants(c, member, old, kept)
    if any(one.admin for one in old):
        _revoke_dependents(c, role, member.id, cascade=node.cascade)


def revoke_granted_by(c: DdlContext, grantor_ids: set[int]) -> None:
    """Revoke the memberships that these roles have granted, for DROP OWNED."""
    before = c.catalog
    # Listing all roles would conflict with every concurrent change of a role (rule D9).
    users = {user.id: user for grantor_id in sorted(grantor_ids) for user in before.dependents(grantor_id)}
    for member in (user for user in users.values() if isinstance(user, RoleDesc)):
        if grants := [one for one in member.memberships if grantor_of(before, one) in grantor_ids]:
            _replace_grants(c, member, grants, [])


def _revoke_dependents(c: DdlContext, role: RoleDesc, grantor_id: int, *, cascade: bool) -> None:
    """Revoke the grants of a grantor that has lost the option ADMIN, or raise 2BP01 without `cascade`."""
    if holds_admin(c.catalog, grantor_id, role.id):
        return
    for member_id in [one.id for one in c.catalog.dependents(grantor_id)]:
        member = c.catalog.by_id(member_id)
        if not isinstance(member, RoleDesc):
            continue
        grants = [one for one in member.memberships if (one.role_id, one.grantor_id) == (role.id, grantor_id)]
        if grants and not cascade:
            raise sql_error(
                SqlState.DEPENDENT_OBJECTS_STILL_EXIST,
                "dependent privileges exist",
                hint="Use CASCADE to revoke them too.",
            )
        if grants:
            _replace_grants(c, member, grants, [])
            _revoke_dependents(c, role, member_id, cascade=True)
