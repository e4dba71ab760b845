"""ALTER LARGE OBJECT and COMMENT ON LARGE OBJECT, and the large objects that keep a role from being dropped.

These statements change rows, and normally no descriptor, so they commit without ending any catalog lease.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from txndb.sql.catalog.acl.lists import with_owner
from txndb.sql.catalog.descriptors import RoleDesc
from txndb.sql.catalog.large_objects import LargeObject, LargeObjectStore
from txndb.sql.ddl.context import DdlContext
from txndb.sql.parse import ast

DEPENDENTS_LISTED_MAX: Final = 100


async def lock_large_object(c: DdlContext, name: ast.Name) -> LargeObject:
    """Lock the large object that a statement names in order to change it. Raise 42704 if there is none."""
    c.has_changed_large_objects = True
    return await LargeObjectStore(c.database).lock(c.txn, int(name.name))


def hand_over_large_object(c: DdlContext, large_object: LargeObject, new_owner: RoleDesc) -> None:
    if large_object.owner_id != new_owner.id:
        c.acl_checker.must_own(large_object)
        c.acl_checker.must_be_member(new_owner)
        LargeObjectStore(c.database).put(c.txn, with_owner(large_object, new_owner.id))


async def comment_large_object(c: DdlContext, name: ast.Name, text: str) -> None:
    large_object = await lock_large_object(c, name)
    if c.info.parameters is None or c.info.parameters.show("lo_compat_privileges") == "off":
        c.acl_checker.must_own(large_object)
    if not c.database.has_large_object_comments:
        c.apply([replace(c.database, has_large_object_comments=True)])
    store = LargeObjectStore(c.database)
    store.set_comment(c.txn, large_object, text)
    store.put(c.txn, large_object)  # A concurrent lo_unlink under snapshot isolation must notice the change.


async def large_object_dependencies(c: DdlContext, role: RoleDesc) -> list[str]:
    """Describe the first large objects of each database that depend on a role.

    The scans lock what they read, so that no other transaction gives the role an object before this one ends.
    """
    reasons: list[str] = []
    for database in c.catalog.tracking(None).databases():
        async for large_object in LargeObjectStore(database).naming_roles(c.txn, (role.id,)):
            if database.id != c.info.database_id:
                reasons.append(f"objects in database {database.name}")
                break
            phrase = "owner of" if large_object.owner_id == role.id else "privileges for"
            reasons.append(f"{phrase} large object {large_object.oid}")
            if len(reasons) >= DEPENDENTS_LISTED_MAX:
                break
    return reasons
