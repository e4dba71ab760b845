"""Look-up keys: the members of a transaction's catalog read set, and of a DDL's write set (rules D9, D10).

A key names one way to find something in the catalog. A transaction's read set has every key that it looked up, whether
or not anything was found. A change's write set has every key that finds a changed object, before or after the change.
So creating a table disturbs only the transactions that looked for its name.

Nodes send keys to each other, so the spelling of an existing key must not change.
"""

from __future__ import annotations

from typing import Final

from txndb.sql.catalog.dependencies import referenced_ids
from txndb.sql.catalog.descriptors import (
    DatabaseDesc,
    Descriptor,
    ExtensionDesc,
    FunctionDesc,
    RoleDesc,
    SchemaDesc,
    TableDesc,
)
from txndb.sql.functions.extensions import EXTENSIONS_BY_ID

LookupKey = int | str | tuple[int, int, str]
"""An id; the database, schema and name of a relation, index or type; or a string from one of the functions below."""

SHARED_OBJECTS: Final = "*"
"""The list of all databases, schemas and roles."""


def relations_of(database_id: int) -> str:
    """Return the key of the list of all relations, types and functions of a database."""
    return f"*{database_id}"


def is_list(key: LookupKey) -> bool:
    """Tell whether the key is that of a whole list, which is written by every change of one of its members."""
    return isinstance(key, str) and key[0] == "*"


def named(kind: str, name: str) -> str:
    """Return the key of a database, schema or role by its name."""
    return f"{kind} {name}"


def functions_named(database_id: int, name: str) -> str:
    """Return the key of the functions of one name, in all schemas."""
    return named(f"function {database_id}", name)


def extension_named(database_id: int, name: str) -> str:
    return named(f"extension {database_id}", name)


def attributes_of(object_id: int) -> str:
    """Return the key of the `role_attributes` of a role or a database."""
    return f"powers {object_id}"


def role_attributes(found: Descriptor | None) -> object:
    """Return the part of a role or a database that decides on privileges. A new password or setting is not in it, and
    so disturbs no transaction."""
    if isinstance(found, RoleDesc):
        return found.name, found.superuser, found.inherit, found.bypassrls, found.memberships
    if isinstance(found, DatabaseDesc):
        return found.owner_id, found.public_owner_id, found.public_acl, found.public_dropped
    return None


def dependents_of(object_id: int) -> str:
    """Return the key of the objects that depend on an object, are in it, or are owned by it."""
    return f"dependents {object_id}"


def members_of(database_id: int, schema_id: int) -> str:
    """Return the key of the objects in a schema, or of those that use an extension. It names the database, because
    all databases share the ids of `public` and of the available extensions."""
    return f"dependents {schema_id} {database_id}"


def lookup_keys(found: Descriptor) -> list[LookupKey]:
    """Return the keys that find this object by an id or a name."""
    match found:
        case DatabaseDesc():
            return [found.id, named("database", found.name)]
        case SchemaDesc():
            return [found.id, named("schema", found.name)]
        case RoleDesc():
            return [found.id, named("role", found.name)]
        case FunctionDesc():
            return [found.id, functions_named(found.database_id, found.name)]
        case ExtensionDesc():
            return [found.id, extension_named(found.database_id, found.name)]
    keys: list[LookupKey] = [found.id, (found.database_id, found.schema_id, found.name)]
    if isinstance(found, TableDesc):
        for index in (found.primary, *found.indexes):
            keys += [index.id, (found.database_id, found.schema_id, index.name)]
    return keys


def list_key(found: Descriptor) -> str:
    """Return the key of the list that this object is in."""
    if isinstance(found, DatabaseDesc | SchemaDesc | RoleDesc):
        return SHARED_OBJECTS
    return relations_of(found.database_id)


def dependency_keys(found: Descriptor | None) -> set[str]:
    """Return the keys of the sets of dependents that this object is in."""
    if found is None:
        return set()
    targets = {*referenced_ids(found), getattr(found, "database_id", 0), getattr(found, "owner_id", 0)}
    keys = {dependents_of(target) for target in targets - {0, found.id, *EXTENSIONS_BY_ID}}
    if not isinstance(found, DatabaseDesc | SchemaDesc | RoleDesc):
        keys |= {
            members_of(found.database_id, one)
            for one in (found.schema_id, *targets & EXTENSIONS_BY_ID.keys())
        }
    return keys
