"""Finds the properties that PostgreSQL 16 to 18 added to objects, and objects that are declared with a newer type.

They cannot be stored while a node that would ignore them may still run, and a dump of version 15 loses some of them.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from msgspec.structs import replace

from txndb.releases.versions import Since
from txndb.sql.catalog.definitions import Node, nodes_of
from txndb.sql.catalog.dependencies import definitions_in, referenced_roles
from txndb.sql.catalog.descriptors import (
    NEWER_ROLE_IDS,
    Descriptor,
    FunctionDesc,
    PublicationDesc,
    RoleDesc,
    TableDesc,
    TypeDesc,
    ViewDesc,
)
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.ddl.context import DdlContext
from txndb.sql.types.collations import NEWER_COLLATIONS
from txndb.sql.types.core import element_of, type_by_oid
from txndb.sql.types.safeguards import OBJECT_GATES

_NEWEST_TYPE_GATE: Final = max(OBJECT_GATES.values())


def check_newer_properties(c: DdlContext, before: Catalog) -> None:
    """Raise 0A000 if an object that changed since `before` has a property for which the cluster version is too old."""
    if c.kv.version_in_use < _NEWEST_TYPE_GATE:
        for _, changed in c.changes_since(before):
            for type_ in (type_by_oid(oid) for oid in _declared_types(changed) if oid in OBJECT_GATES):
                c.needs(f"objects of type {element_of(type_) or type_}", version=OBJECT_GATES[type_.oid])
    if c.kv.version_in_use >= Since.POSTGRES_18_OBJECTS:
        return
    for _, changed in c.changes_since(before):
        for what in () if changed is None else _newer_properties(changed):
            c.needs(what, version=Since.POSTGRES_18_OBJECTS)
        if (
            isinstance(changed, TableDesc | TypeDesc)
            and (unnamed := _without_not_null_names(changed)) != changed
        ):
            c.apply([unnamed])


def _declared_types(stored: Descriptor | None) -> Iterator[int]:
    if isinstance(stored, TableDesc | ViewDesc | TypeDesc):
        yield from (column.type_oid for column in stored.columns)
    if isinstance(stored, TypeDesc):
        yield from (stored.base_oid, stored.subtype_oid)
    if isinstance(stored, FunctionDesc):
        yield from (argument.type_oid for argument in (*stored.arguments, stored.result))
        if stored.aggregate is not None:
            yield stored.aggregate.state_oid


def _without_not_null_names(stored: TableDesc | TypeDesc) -> TableDesc | TypeDesc:
    """Drop the names of NOT NULL constraints, which earlier releases accept and do not store."""
    if isinstance(stored, TypeDesc):
        return replace(stored, not_null_constraint=None)
    return replace(
        stored, columns=tuple(replace(column, not_null_constraint=None) for column in stored.columns)
    )


def lost_in_older_dumps(stored: Descriptor) -> Iterator[str]:
    """Yield an object's properties that the system catalog of PostgreSQL 15 cannot show, as plural nouns."""
    for holder in (stored, *getattr(stored, "columns", ())):
        if (collation := getattr(holder, "collation", None)) and collation.is_unknown_to_15:
            yield "collations with ICU rules or of PostgreSQL 16 to 18"
    if isinstance(stored, RoleDesc) and any(
        one.inherit is not None or not one.may_set for one in stored.memberships
    ):
        yield "memberships with the options INHERIT or SET"
    if ("datlocprovider", "b") in getattr(stored, "recorded", ()):
        yield "databases with the locale provider builtin"
    if isinstance(stored, PublicationDesc) and stored.sends_generated:
        yield "publications of generated columns"
    if not isinstance(stored, TableDesc):
        return
    for column in stored.columns:
        if column.is_computed_on_read:
            yield "virtual generated columns"
        if (not_null := column.not_null_constraint) and (not_null.no_inherit or not column.not_null):
            yield "NOT NULL constraints with NO INHERIT or NOT VALID"
    if any(index.temporal_key for index in stored.indexes):
        yield "keys WITHOUT OVERLAPS"


def _newer_properties(stored: Descriptor) -> Iterator[str]:
    yield from lost_in_older_dumps(stored)
    for definition in definitions_in(stored):
        if definition.tree and any(
            one.kind == "name" and one.fields[2:] for one in nodes_of(definition.tree)
        ):
            yield "definitions that read the system catalog of PostgreSQL 18"
        if definition.tree and any(map(_names_newer_collation, nodes_of(definition.tree))):
            yield "definitions with this collation"
    if not NEWER_ROLE_IDS.isdisjoint(referenced_roles(stored)):
        yield "grants that involve this predefined role"
    if isinstance(stored, TypeDesc) and stored.not_null_constraint and stored.not_null_constraint.comment:
        yield "comments on NOT NULL constraints"
    if isinstance(stored, TableDesc):
        yield from _of_table(stored)


def _names_newer_collation(part: Node) -> bool:
    match part:
        case Node(kind="collate", fields=(_, Node(kind="name", fields=(Node(fields=(*_, name)), *_)))):
            return name in NEWER_COLLATIONS
    return False


def _of_table(table: TableDesc) -> Iterator[str]:
    for column in table.columns:
        if column.has_parent_identity:
            yield "identity columns of partitions"
        if column.not_null_constraint and column.not_null_constraint.comment:
            yield "comments on NOT NULL constraints"
    if not (
        all(check.enforced for check in table.checks) and all(key.enforced for key in table.foreign_keys)
    ):
        yield "constraints that are NOT ENFORCED"
    if table.strategy and not all(key.valid for key in table.foreign_keys):
        yield "NOT VALID foreign keys of partitioned tables"
    if table.strategy and any(index.operators for index in table.indexes):
        yield "exclusion constraints of partitioned tables"
    if table.primary.include:
        yield "primary keys with INCLUDE"
