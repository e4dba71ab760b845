"""The databases `template0` and `template1`, and the state of a template that is being copied.

A cluster stores neither of the two until it is first used: by a connection to `template1`, or by a statement that
alters one. Until then they are listed, and empty. So older stores need no migration, and may have ordinary databases of
these names.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from txndb.sql.catalog.descriptors import PUBLIC, ROOT_ROLE_ID, AclItem, DatabaseDesc
from txndb.sql.catalog.snapshot import Catalog
from txndb.txn.api import Snapshot

TEMPLATE0: Final = "template0"
TEMPLATE1: Final = "template1"
_ACL: Final = (AclItem(PUBLIC, ROOT_ROLE_ID, "c"), AclItem(ROOT_ROLE_ID, ROOT_ROLE_ID, "CTc"))
BUILT_IN_TEMPLATES: Final = {
    TEMPLATE1: DatabaseDesc(1, TEMPLATE1, acl=_ACL, recorded=(("datistemplate", True),)),
    TEMPLATE0: DatabaseDesc(
        4, TEMPLATE0, acl=_ACL, recorded=(("datallowconn", False), ("datistemplate", True))
    ),
}
"""The descriptors that stand for the templates until they are stored, which gives them new ids."""


class TemplateSnapshot(NamedTuple):
    """A template as CREATE DATABASE copies it."""

    view: Snapshot
    catalog: Catalog
    """The catalog as of the snapshot."""
    database: DatabaseDesc
    has_large_objects: bool


def listed_databases(catalog: Catalog) -> list[DatabaseDesc]:
    """Return the databases that pg_database shows."""
    return [
        *(template for template in BUILT_IN_TEMPLATES.values() if not catalog.database(template.name)),
        *catalog.databases(),
    ]


def database_or_template(catalog: Catalog, name_or_oid: str | int) -> DatabaseDesc | None:
    """Find a database, which may be a template that is not stored yet."""
    if isinstance(name_or_oid, str):
        return catalog.database(name_or_oid) or BUILT_IN_TEMPLATES.get(name_or_oid)
    if isinstance(stored := catalog.by_id(name_or_oid), DatabaseDesc):
        return stored
    return next((template for template in BUILT_IN_TEMPLATES.values() if template.id == name_or_oid), None)
