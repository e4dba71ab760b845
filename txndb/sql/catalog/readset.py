"""What of the catalogue a transaction uses, and what a change of it touches: the two sets that DDL compares (rule D9).

A *use* is one way to find something in a catalogue. A transaction uses whatever it looked up, also what was not there;
a change touches every way to what it changed, as it was and as it becomes. So whoever looked for a table that did not
exist is disturbed when it is made, and nobody else.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from txndb.sql.catalog.descriptors import (
    DatabaseDesc,
    Descriptor,
    FunctionDesc,
    RoleDesc,
    SchemaDesc,
    SequenceDesc,
    TableDesc,
    TypeDesc,
    ViewDesc,
)

LookupKey = int | str | tuple[int, int, str]
"""An object or index by its id; a relation or index by database, schema and name; all others by `named` or as lists."""

SHARED_OBJECTS: Final = "*"
"""The list of all databases, schemas and roles."""


def relations_of(database_id: int) -> str:
    """The list of all relations of a database."""
    return f"*{database_id}"


def is_list(use: LookupKey) -> bool:
    """Whether it is a whole list, which every change of one of its objects touches."""
    return isinstance(use, str) and use[0] == "*"


def named(kind: str, name: str) -> str:
    """A database, schema or role by its name."""
    return f"{kind} {name}"


def powers_of(object_id: int) -> str:
    """The part of a role or a database that decides on rights: a new password or setting disturbs no transaction."""
    return f"powers {object_id}"


def powers(found: Descriptor | None) -> object:
    """That part."""
    if isinstance(found, RoleDesc):
        return found.name, found.superuser, found.inherit, found.bypassrls, found.memberships
    if isinstance(found, DatabaseDesc):
        return found.owner_id, found.public_owner_id, found.public_acl
    return None


def functions_named(database_id: int, name: str) -> str:
    """The functions of one name, in all schemas."""
    return named(f"function {database_id}", name)


def lookup_keys(found: Descriptor) -> Collection[LookupKey]:
    """Every use that finds this object."""
    match found:
        case TableDesc(database_id=database, schema_id=schema):
            ways: list[LookupKey] = [found.id, (database, schema, found.name), relations_of(database)]
            for index in (found.primary, *found.indexes):
                ways += [index.id, (database, schema, index.name)]
            return ways
        case (
            SequenceDesc(database_id=database, schema_id=schema)
            | ViewDesc(database_id=database, schema_id=schema)
            | TypeDesc(database_id=database, schema_id=schema)
        ):
            return [found.id, (database, schema, found.name), relations_of(database)]
        case FunctionDesc(database_id=database):
            return [found.id, functions_named(database, found.name), relations_of(database)]
        case DatabaseDesc():
            return [found.id, named("database", found.name), SHARED_OBJECTS]
        case SchemaDesc():
            return [found.id, named("schema", found.name), SHARED_OBJECTS]
    return [found.id, named("role", found.name), SHARED_OBJECTS]
