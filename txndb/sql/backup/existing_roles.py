"""Gives the roles that a cluster already has what they had in the backup of a whole cluster, as pg_dumpall would.

A role keeps a password that it has here, and its other memberships. The restoring role stays able to log in and to
administer the cluster.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from msgspec.structs import replace

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.catalog.acl.checker import AclChecker
from txndb.sql.catalog.descriptors import RoleDesc
from txndb.sql.catalog.renumber import renumbered
from txndb.sql.ddl.context import DdlContext


def update_existing_roles(c: DdlContext, saved_roles: Iterable[RoleDesc], ids: Mapping[int, int]) -> None:
    """Update the namesakes of roles in the backup. `ids` maps all its roles to this cluster's."""
    restored = [renumbered(role, lambda old: ids.get(old, old)) for role in saved_roles]
    for saved in restored:
        own = c.catalog.by_id(saved.id)
        assert isinstance(own, RoleDesc)
        granted = {(one.role_id, one.grantor_id) for one in saved.memberships}
        # An option that followed the role's attribute INHERIT must not change with it.
        others = [
            replace(one, inherit=one.is_inherited_by(own))
            for one in own.memberships
            if (one.role_id, one.grantor_id) not in granted
        ]
        role = replace(saved, memberships=(*others, *saved.memberships), part_oids=own.part_oids)
        if own.verifier:
            role = replace(role, verifier=own.verifier, valid_until=own.valid_until)
        if own.id == c.info.role_id or own.name == c.info.user:
            role = replace(role, login=own.login, superuser=own.superuser, valid_until=own.valid_until)
        c.apply([role])
    for saved in restored:
        for membership in saved.memberships:
            if saved.id in AclChecker(c.catalog, 0, membership.role_id).memberships:
                raise sql_error(
                    SqlState.INVALID_GRANT_OPERATION,
                    f'role "{saved.name}" would be a member of itself',
                    hint="Revoke the memberships here that are the reverse of those in the backup.",
                )
