"""The catalogue of the past with the rights of today, for AS OF SYSTEM TIME: no right comes back by naming a time.

What is gone, and a view or function that has another definition or owner by now, is for superusers.
"""

from __future__ import annotations

from typing import Any, Final

from msgspec.structs import replace

from txndb.sql.catalog.descriptors import (
    Descriptor,
    FunctionDesc,
    PolicyDesc,
    RoleDesc,
    TableDesc,
    TypeDesc,
    ViewDesc,
)
from txndb.sql.catalog.snapshot import Catalog

NOT_FOR_THE_PAST: Final = ""
"""In the place of a policy's condition: its tables and functions of then might let in who is kept out today."""
_RIGHTS: Final = ("owner_id", "acl", "public_owner_id", "public_acl", "row_security", "forces_row_security")
_DEFINING: Final = ("owner_id", "query", "options", "body", "security", "settings")


def with_rights_of(today: Catalog, past: Catalog) -> Catalog:
    kept: Any = past.derived.get("rights of today")
    if kept is None or kept[0] != today.version:
        found = {d.id: _as_today(d, today) for d in past.descriptors.values() if not isinstance(d, RoleDesc)}
        found |= {role.id: role for role in today.roles()}
        made = None if found == past.descriptors else Catalog(past.version, found.values(), private=True)
        kept = past.derived["rights of today"] = today.version, made
    return kept[1] or past


def _as_today(was: Descriptor, today: Catalog) -> Descriptor:
    now: Any = today.descriptors.get(was.id)
    if isinstance(was, ViewDesc | FunctionDesc) and any(
        getattr(was, f, 0) != getattr(now, f, 0) for f in _DEFINING
    ):
        now = None
    fields: dict[str, Any] = {"acl": ()} | {
        name: getattr(now, name) for name in _RIGHTS if hasattr(now, name)
    }
    if isinstance(was, TableDesc | ViewDesc):
        lists = {column.position: column.acl for column in getattr(now, "columns", ())}
        fields["columns"] = tuple(
            replace(column, acl=lists.get(column.position, ())) for column in was.columns
        )
    if isinstance(was, TableDesc):
        fields["policies"] = tuple(
            _policy(policy, was, now, today) for policy in getattr(now, "policies", ())
        )
    return replace(was, **fields)


def _policy(policy: PolicyDesc, was: TableDesc, now: TableDesc, today: Catalog) -> PolicyDesc:
    places = {column.name: column.position for column in now.columns}
    same_columns = all(places.get(column.name, column.position) == column.position for column in was.columns)
    of_its_row = all(isinstance(today.descriptors.get(used), TypeDesc) for used in policy.uses)
    if policy.using is None or (same_columns and of_its_row):
        return policy
    return replace(policy, using=NOT_FOR_THE_PAST)
