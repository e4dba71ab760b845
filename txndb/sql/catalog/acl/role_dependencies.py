"""The dependencies of objects on roles, which DROP ROLE checks and pg_shdepend shows."""

from __future__ import annotations

import enum
from collections.abc import Iterator
from typing import NamedTuple

from txndb.sql.catalog.acl.lists import Owned, noun
from txndb.sql.catalog.descriptors import PUBLIC, PUBLIC_SCHEMA_ID, Acl, DatabaseDesc, TableDesc, ViewDesc


class Reason(enum.Enum):
    """Why an object depends on a role. The values are those of pg_shdepend.deptype."""

    OWNER = "o"
    PRIVILEGES = "a"
    POLICY = "r"


_PHRASES = {Reason.OWNER: "owner of", Reason.PRIVILEGES: "privileges for", Reason.POLICY: "target of"}


class Part(NamedTuple):
    """An object, or a part of its descriptor that PostgreSQL has as an object of its own."""

    description: str
    system_catalog: str
    id: int
    column_number: int = 0


class RoleDependency(NamedTuple):
    part: Part
    role_id: int
    reason: Reason

    def __str__(self) -> str:
        return f"{_PHRASES[self.reason]} {self.part.description}"


def _of_privileges(part: Part, owner_id: int, acl: Acl | None) -> Iterator[RoleDependency]:
    role_ids = {role_id for item in acl or () for role_id in (item.grantee_id, item.grantor_id)}
    for role_id in sorted(role_ids - {owner_id, PUBLIC}):
        yield RoleDependency(part, role_id, Reason.PRIVILEGES)


def _of_owned(part: Part, owner_id: int, acl: Acl | None) -> Iterator[RoleDependency]:
    yield RoleDependency(part, owner_id, Reason.OWNER)
    yield from _of_privileges(part, owner_id, acl)


def role_dependencies(owned: Owned) -> Iterator[RoleDependency]:
    """Yield the dependencies of an object and of its parts on roles."""
    description = f"{noun(owned)} {owned.name}"
    yield from _of_owned(Part(description, owned.KIND.system_catalog, owned.id), owned.owner_id, owned.acl)
    if isinstance(owned, TableDesc | ViewDesc):
        for column in owned.columns:
            part = Part(f"column {column.name} of {description}", "pg_class", owned.id, column.position + 1)
            yield from _of_privileges(part, owned.owner_id, column.acl)
    if isinstance(owned, TableDesc):
        for statistics in owned.statistics:
            part = Part(f"statistics object {statistics.name}", "pg_statistic_ext", statistics.id)
            yield RoleDependency(part, owned.owner_id, Reason.OWNER)
        for policy in owned.policies:
            part = Part(f"policy {policy.name} on {description}", "pg_policy", policy.id)
            yield from (RoleDependency(part, role_id, Reason.POLICY) for role_id in policy.role_ids)
    if isinstance(owned, DatabaseDesc):
        part = Part("schema public", "pg_namespace", PUBLIC_SCHEMA_ID)
        yield from _of_owned(part, owned.public_owner_id, owned.public_acl)
        for defaults in owned.default_acls:
            part = Part(f"default privileges on new {defaults.kind}s", "pg_default_acl", defaults.id)
            yield from _of_owned(part, defaults.role_id, defaults.acl)
