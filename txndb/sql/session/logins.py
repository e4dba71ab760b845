"""The role attributes that authentication needs before a session exists."""

from __future__ import annotations

import msgspec

from txndb.sql.catalog.acl.checker import AclChecker
from txndb.sql.catalog.acl.verifiers import Verifier
from txndb.sql.catalog.readset import SHARED_OBJECTS
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.session.blocks.block import reading
from txndb.sql.session.shared.services import SqlServices
from txndb.sql.types.datetime.calendar import UNIX_EPOCH_US


class Login(msgspec.Struct, frozen=True):
    name: str
    verifier: Verifier | None
    may_log_in: bool
    superuser: bool
    valid_until_us: int | None
    """The password's expiry time, since the Unix epoch."""
    expired: bool
    member_of: frozenset[str]
    """The role itself and all roles that it is a direct or indirect member of."""
    connection_limit: int
    """The connection limit, or -1 for none."""
    may_become_superuser: bool
    """Whether the role is a superuser, or a member of one."""


async def find_login(services: SqlServices, name: str) -> Login | None:
    """Return a role's login attributes, or None if there is no such role."""
    with reading(services, None) as block:
        catalog = await block.catalog_use.catalog_for(SHARED_OBJECTS)
    return login_in(catalog, name, services.wall_us())


def login_in(catalog: Catalog, name: str, wall_us: int) -> Login | None:
    """Return a role's login attributes in a given catalog, or None if it has no such role."""
    role = catalog.role(name)
    if role is None:
        return None
    until_us = None if role.valid_until is None else role.valid_until + UNIX_EPOCH_US
    memberships = AclChecker(catalog, 0, role.id).memberships
    return Login(
        name=name,
        verifier=Verifier.parse(role.verifier),
        may_log_in=role.login,
        superuser=role.superuser,
        valid_until_us=until_us,
        expired=until_us is not None and until_us < wall_us,
        member_of=frozenset(group.name for group in memberships.values()),
        connection_limit=role.connection_limit,
        may_become_superuser=any(group.superuser for group in memberships.values()),
    )
