"""Changes of an object's owner. The sequences that belong to a table change owner with it."""

from __future__ import annotations

from msgspec.structs import replace

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.catalog.acl.checker import as_in
from txndb.sql.catalog.acl.lists import CREATE, Owned, with_owner
from txndb.sql.catalog.descriptors import (
    PUBLIC_SCHEMA_ID,
    DatabaseDesc,
    PublicationDesc,
    RoleDesc,
    SchemaDesc,
    SequenceDesc,
    SubscriptionDesc,
    TableDesc,
    TablespaceDesc,
)
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.privileges import must_create_in


def store_acls(c: DdlContext, changed: list[Owned]) -> None:
    """Store changed owners and ACLs. Those of the schema `public` are stored in each database's descriptor."""
    c.apply([one for one in changed if one.id != PUBLIC_SCHEMA_ID])
    for one in changed:
        if one.id == PUBLIC_SCHEMA_ID:
            c.apply([replace(c.database, public_owner_id=one.owner_id, public_acl=one.acl)])


def hand_over(c: DdlContext, found: Owned, new_owner: RoleDesc) -> None:
    """Change an object's owner. The new owner must be a role that could have created the object."""
    may = c.acl_checker
    found = as_in(c.catalog, c.info.database_id, found)
    may.must_own(found)
    if found.owner_id == new_owner.id:
        return
    may.must_be_member(new_owner)
    if isinstance(found, SchemaDesc):
        may.must_have(c.database, CREATE)
    elif isinstance(found, PublicationDesc):
        _check_publication_owner(c, found, new_owner)
    elif isinstance(found, SubscriptionDesc):
        may.of(new_owner.id).must_be_superuser("own a subscription")
    elif not isinstance(found, DatabaseDesc | TablespaceDesc):
        must_create_in(c, found.schema_id, new_owner.id)
    elif isinstance(found, DatabaseDesc) and not may.has_attribute("createdb"):
        raise sql_error(SqlState.INSUFFICIENT_PRIVILEGE, "permission denied to change owner of database")
    if isinstance(found, SequenceDesc) and found.owner_table_id:
        detail = "It belongs to a table, and always has the same owner as the table."
        raise sql_error(
            SqlState.FEATURE_NOT_SUPPORTED, f'cannot change owner of sequence "{found.name}"', detail=detail
        )
    store_acls(c, [with_owner(found, new_owner.id)])


def _check_publication_owner(c: DdlContext, publication: PublicationDesc, new_owner: RoleDesc) -> None:
    if c.acl_checker.superuser:
        return
    c.acl_checker.of(new_owner.id).must_have(c.database, CREATE)
    if (publication.all_tables or publication.schemas) and not new_owner.superuser:
        raise sql_error(
            SqlState.INSUFFICIENT_PRIVILEGE,
            f'permission denied to change owner of publication "{publication.name}"',
            hint="The owner of a publication of all tables or of a schema must be a superuser.",
        )


def propagate_owners(c: DdlContext, before: Catalog) -> None:
    """After any DDL, update owners and privileges that depend on the changed objects.

    A table's sequences get the table's new owner, and the default privileges of a dropped schema are removed.
    """
    for old, new in c.changes_since(before):
        if isinstance(old, TableDesc) and isinstance(new, TableDesc) and old.owner_id != new.owner_id:
            owned = [s for s in c.catalog.dependents(new.id) if isinstance(s, SequenceDesc)]
            c.apply([with_owner(sequence, new.owner_id) for sequence in owned])
        elif isinstance(old, SchemaDesc) and new is None:
            database = c.catalog.descriptors.get(old.database_id)
            if isinstance(database, DatabaseDesc) and any(
                one.schema_id == old.id for one in database.default_acls
            ):
                left = tuple(one for one in database.default_acls if one.schema_id != old.id)
                c.apply([replace(database, default_acls=left)])
