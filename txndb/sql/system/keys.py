"""Finds the stored objects whose rows in a system relation can have a given value in a column.

A `Key` may name too many objects, because their rows are filtered afterwards. It must never miss one.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Hashable, Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple

from txndb.primitives.datum import Datum
from txndb.sql.bridge import yield_point
from txndb.sql.catalog.descriptors import (
    FIRST_USER_ID,
    Descriptor,
    ExtensionDesc,
    PublicationDesc,
    SchemaDesc,
    TableDesc,
    ViewDesc,
)
from txndb.sql.catalog.oids import oid_of
from txndb.sql.catalog.part_oids import HasParts, parts_of
from txndb.sql.catalog.persistent import PersistentMap
from txndb.sql.catalog.readset import dependents_of, extension_named, members_of, referrers_of
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.functions.extensions import PLPGSQL
from txndb.sql.system.relations import Relation
from txndb.sql.types.core import USER_TYPES, type_owner
from txndb.sql.types.representations import NAME_BYTES_MAX

Terms = Callable[[Descriptor], Iterable[Hashable]]
"""Returns the values under which a `Directory` lists an object."""
Wanted = Mapping[int, Collection[Datum]]
"""The values that a scan allows in some columns, by their positions."""

_OBJECTS_PER_STEP: Final = 1000


class Directory(NamedTuple):
    """An immutable index of a catalog's objects by values for which the catalog itself has no look-up."""

    descriptors: PersistentMap[int, Descriptor] = PersistentMap()
    ids: PersistentMap[Hashable, tuple[int, ...]] = PersistentMap()
    entry_count: int = 0

    def moved_to(self, catalog: Catalog, terms: Terms) -> Directory:
        """Return the directory of another catalog. This visits only the objects that differ."""
        ids, entry_count = self.ids, self.entry_count
        changed_ids = catalog.descriptors.differing_keys(self.descriptors)
        for first in range(0, len(changed_ids), _OBJECTS_PER_STEP):
            toggled = defaultdict[Hashable, set[int]](set)
            for object_id in changed_ids[first : first + _OBJECTS_PER_STEP]:
                was, now = self.descriptors.get(object_id), catalog.descriptors.get(object_id)
                before, after = set(terms(was) if was else ()), set(terms(now) if now else ())
                entry_count += len(after) - len(before)
                for term in before ^ after:
                    toggled[term].add(object_id)
            ids = ids.updated(
                {
                    term: tuple(some.symmetric_difference(ids.get(term, ()))) or None
                    for term, some in toggled.items()
                }
            )
            yield_point(len(toggled))
        return Directory(catalog.descriptors, ids, entry_count)


class Search(NamedTuple):
    """The catalog and the database in which a key looks. `directory` returns a catalog's index by some terms."""

    catalog: Catalog
    database_id: int
    directory: Callable[[Catalog, Terms], Directory]

    def candidates(self, keys: Mapping[int, Key], wanted: Wanted) -> list[Descriptor] | None:
        """Return the database's objects that the keys find, sorted by id, or None if no key narrows them down."""
        found: set[int] | None = None
        for column, key in keys.items():
            if column in wanted and (found is None or len(found) > 1):
                ids = self._found_by(key, wanted[column])
                found = found if ids is None else ids if found is None else ids & found
        if found is None:
            return None
        objects = map(self.catalog.descriptors.get, sorted(found))
        return [one for one in objects if one is not None and self._is_in_database(one)]

    def _found_by(self, key: Key, values: Collection[Datum]) -> set[int] | None:
        found: set[int] = set()
        for value in values:
            if (ids := key.find(self, value)) is None:
                return None
            found.update(ids)
            yield_point()
        return found

    def _is_in_database(self, found: Descriptor) -> bool:
        if getattr(found, "database_id", self.database_id) == self.database_id:
            return True
        return isinstance(found, SchemaDesc) and self.catalog.schema(found.name, self.database_id) is found

    def ids_listed(self, terms: Terms, term: Hashable) -> tuple[int, ...]:
        """Return the ids that the directory by `terms` has under one of them."""
        ids: tuple[int, ...] = self.directory(self.catalog, terms).ids.get(term, ())
        return ids


class Key(NamedTuple):
    """The way to find objects by the value of one column."""

    find: Callable[[Search, Any], Collection[int] | None]
    """Returns the ids of the objects, or None if any object may have the value."""
    rows: float
    """The number of rows that the planner expects for one value."""


def _names(found: Descriptor) -> Iterator[str]:
    yield found.name
    if isinstance(found, TableDesc):
        yield from (index.name for index in found.named_indexes)


def _part_oids(found: Any) -> list[int]:
    parts: list[Any] = [*(found.part_oids or parts_of(found))] if isinstance(found, HasParts) else []
    if isinstance(found, TableDesc | ViewDesc):
        parts += found.triggers
    if isinstance(found, TableDesc):
        parts += (*found.foreign_keys, *found.policies, *found.statistics)
    if isinstance(found, PublicationDesc):
        parts += (*found.tables, *found.schemas)
    return [part.id for part in parts]


def _by_id(search: Search, oid: int) -> Collection[int]:
    """Find the object that has this id, or the table of the index that has it."""
    return search.catalog.ids_under(oid)


def _by_storage_id(search: Search, storage_id: int) -> Collection[int]:
    return _by_id(search, oid_of(storage_id))


def _by_type(search: Search, oid: int) -> Collection[int]:
    return (type_owner(oid),) if oid >= USER_TYPES else ()


def _by_any_oid(search: Search, oid: int) -> Collection[int]:
    """Find the object to which an oid of any kind belongs, such as the table of a constraint."""
    if oid == PLPGSQL.id:
        return search.catalog.ids_under(extension_named(search.database_id, PLPGSQL.name))
    return _by_id(search, oid) or (*_by_type(search, oid), *search.ids_listed(_part_oids, oid))


def _by_referenced_oid(search: Search, oid: int) -> Collection[int] | None:
    """Find the objects that can depend on whatever has this oid."""
    catalog = search.catalog
    if oid < FIRST_USER_ID or isinstance(catalog.by_id(oid), ExtensionDesc):
        return None
    owner_ids = _by_any_oid(search, oid)
    dependent_ids = (one for owner_id in owner_ids for one in catalog.ids_under(dependents_of(owner_id)))
    return {*owner_ids, *dependent_ids, *_by_schema_id(search, oid)}


def _by_referenced_table(search: Search, oid: int) -> Collection[int] | None:
    return search.catalog.ids_under(referrers_of(oid)) if oid else None


def _by_parent(search: Search, oid: int) -> Collection[int]:
    parents = map(search.catalog.by_id, _by_id(search, oid))
    return {child_id for parent in parents if isinstance(parent, TableDesc) for child_id in parent.child_ids}


def _by_schema_id(search: Search, oid: int) -> Collection[int]:
    return search.catalog.ids_under(members_of(search.database_id, oid))


def _by_schema_name(search: Search, name: str) -> Collection[int] | None:
    if name in ("pg_catalog", "information_schema"):
        return None
    return {one for schema_id in _schemas_named(search, name) for one in _by_schema_id(search, schema_id)}


def _schemas_named(search: Search, name: str) -> Collection[int]:
    schema = search.catalog.schema(name, search.database_id)
    return () if schema is None else (schema.id,)


def _roles_named(search: Search, name: str) -> Collection[int]:
    role = search.catalog.role(name)
    return () if role is None else (role.id,)


def _by_name(search: Search, name: str) -> Collection[int]:
    """Find the objects that have this name in any schema, and the tables of the indexes that have it."""
    return search.ids_listed(_names, name)


def _by_type_name(search: Search, name: str) -> Collection[int] | None:
    if name.startswith("_") and len(name.encode()) > NAME_BYTES_MAX - 4:
        return None  # The name of this array type may have lost the end of its element's.
    return {*_by_name(search, name), *_by_name(search, name.removeprefix("_"))}


def _by_own_or_referenced_name(search: Search, name: str) -> Collection[int]:
    ids = _by_name(search, name)
    return {*ids, *(one for table_id in ids for one in search.catalog.ids_under(referrers_of(table_id)))}


def _unless_zero(key: Key) -> Key:
    """Return the key for a column that is 0 in the rows to which it does not apply."""
    return Key(lambda search, oid: key.find(search, oid) if oid else None, key.rows)


_ID: Final = Key(_by_id, 1)
_OWNER: Final = Key(_by_id, 4)
_ANY_OID: Final = Key(_by_any_oid, 1)
_TYPE: Final = Key(_by_type, 1)
_NAME: Final = Key(_by_name, 4)
_SCHEMA_ID: Final = Key(_by_schema_id, 50)
_SCHEMA: Final = Key(_by_schema_name, 50)
_OF_TABLE: Final = {"table_schema": _SCHEMA, "table_name": _NAME}
_OF_CONSTRAINT: Final = {"constraint_schema": _SCHEMA}
_OF_KEY_USE: Final = _OF_CONSTRAINT | {"table_name": Key(_by_own_or_referenced_name, 4)}
_OF_TRIGGER: Final = {"trigger_schema": _SCHEMA, "event_object_schema": _SCHEMA, "event_object_table": _NAME}
_OF_ROUTINE: Final = {"specific_schema": _SCHEMA, "routine_schema": _SCHEMA, "routine_name": _NAME}
_OF_DOMAIN: Final = {"domain_schema": _SCHEMA, "domain_name": _NAME}
_OF_TYPE: Final = {"udt_schema": _SCHEMA, "udt_name": _NAME}
_OF_OBJECT: Final = {"object_schema": _SCHEMA}
_OF_VIEW: Final = {"view_schema": _SCHEMA, "view_name": _NAME}
_OF_STATISTICS: Final = {"relid": _ID, "schemaname": _SCHEMA, "relname": _NAME}
_OF_INDEX_STATISTICS: Final = _OF_STATISTICS | {"indexrelid": _ID, "indexrelname": _NAME}
_OF_USER: Final = {"usesysid": _ID, "usename": Key(_roles_named, 1)}

_KEYS: Final[dict[str, dict[str, Key]]] = {
    "pg_aggregate": {"aggfnoid": _ID},
    "pg_attrdef": {"oid": _ANY_OID, "adrelid": _OWNER},
    "pg_attribute": {"attrelid": _OWNER},
    "pg_auth_members": {"member": _OWNER},
    "pg_authid": {"oid": _ID, "rolname": Key(_roles_named, 1)},
    "pg_class": {"oid": _ID, "relname": _NAME, "relnamespace": _SCHEMA_ID, "reltype": _unless_zero(_TYPE)},
    "pg_collation": {"oid": _ID},
    "pg_constraint": {
        "oid": _ANY_OID,
        "conrelid": _unless_zero(_OWNER),
        "contypid": _unless_zero(_TYPE),
        "confrelid": Key(_by_referenced_table, 4),
        "connamespace": _SCHEMA_ID,
    },
    "pg_depend": {"objid": Key(_by_any_oid, 4), "refobjid": Key(_by_referenced_oid, 10)},
    "pg_description": {"objoid": _ANY_OID},
    "pg_enum": {"enumtypid": Key(_by_type, 4)},
    "pg_index": {"indexrelid": _ID, "indrelid": _OWNER},
    "pg_indexes": {"schemaname": _SCHEMA, "tablename": _NAME, "indexname": _NAME},
    "pg_inherits": {"inhrelid": _ID, "inhparent": Key(_by_parent, 10)},
    "pg_matviews": {"schemaname": _SCHEMA, "matviewname": _NAME},
    "pg_namespace": {"oid": _ID, "nspname": Key(_schemas_named, 1)},
    "pg_partitioned_table": {"partrelid": _ID},
    "pg_policies": {"schemaname": _SCHEMA, "tablename": _NAME},
    "pg_policy": {"oid": _ANY_OID, "polrelid": _OWNER},
    "pg_proc": {"oid": _ID, "proname": _NAME, "pronamespace": _SCHEMA_ID},
    "pg_publication": {"oid": _ID, "pubname": _NAME},
    "pg_publication_namespace": {"oid": _ANY_OID, "pnpubid": _OWNER},
    "pg_publication_rel": {"oid": _ANY_OID, "prpubid": _OWNER},
    "pg_publication_tables": {"pubname": _NAME},
    "pg_range": {"rngtypid": _TYPE},
    "pg_rewrite": {"oid": _ID, "ev_class": _ID},
    "pg_roles": {"oid": _ID, "rolname": Key(_roles_named, 1)},
    "pg_sequence": {"seqrelid": _ID},
    "pg_sequences": {"schemaname": _SCHEMA, "sequencename": _NAME},
    "pg_shadow": _OF_USER,
    "pg_shdepend": {"refobjid": Key(_by_id, 50)},
    "pg_stat_all_indexes": _OF_INDEX_STATISTICS,
    "pg_stat_all_tables": _OF_STATISTICS,
    "pg_stat_user_indexes": _OF_INDEX_STATISTICS,
    "pg_stat_user_tables": _OF_STATISTICS,
    "pg_statio_all_tables": _OF_STATISTICS,
    "pg_statio_user_tables": _OF_STATISTICS,
    "pg_statistic": {"starelid": Key(_by_storage_id, 4)},
    "pg_statistic_ext": {"oid": _ANY_OID, "stxrelid": _OWNER},
    "pg_stats": {"schemaname": _SCHEMA, "tablename": _NAME},
    "pg_tables": {"schemaname": _SCHEMA, "tablename": _NAME},
    "pg_trigger": {"oid": _ANY_OID, "tgrelid": _OWNER},
    "pg_type": {
        "oid": _TYPE,
        "typname": Key(_by_type_name, 2),
        "typnamespace": _SCHEMA_ID,
        "typrelid": _unless_zero(_ID),
    },
    "pg_user": _OF_USER,
    "pg_views": {"schemaname": _SCHEMA, "viewname": _NAME},
    "attributes": _OF_TYPE,
    "check_constraints": _OF_CONSTRAINT,
    "column_column_usage": _OF_TABLE,
    "column_domain_usage": _OF_TABLE,
    "column_privileges": _OF_TABLE,
    "column_udt_usage": _OF_TABLE,
    "columns": _OF_TABLE,
    "constraint_column_usage": _OF_KEY_USE,
    "constraint_table_usage": _OF_KEY_USE,
    "data_type_privileges": _OF_OBJECT,
    "domain_constraints": _OF_DOMAIN,
    "domains": _OF_DOMAIN,
    "element_types": _OF_OBJECT,
    "key_column_usage": _OF_TABLE | _OF_CONSTRAINT,
    "parameters": {"specific_schema": _SCHEMA},
    "referential_constraints": _OF_CONSTRAINT,
    "role_column_grants": _OF_TABLE,
    "role_routine_grants": _OF_ROUTINE,
    "role_table_grants": _OF_TABLE,
    "routine_privileges": _OF_ROUTINE,
    "routines": _OF_ROUTINE,
    "schemata": {"schema_name": Key(_schemas_named, 1)},
    "sequences": {"sequence_schema": _SCHEMA, "sequence_name": _NAME},
    "table_constraints": _OF_TABLE | _OF_CONSTRAINT,
    "table_privileges": _OF_TABLE,
    "tables": _OF_TABLE,
    "triggered_update_columns": _OF_TRIGGER,
    "triggers": _OF_TRIGGER,
    "udt_privileges": _OF_TYPE,
    "usage_privileges": _OF_OBJECT,
    "view_column_usage": _OF_VIEW,
    "view_table_usage": _OF_VIEW,
    "views": _OF_TABLE,
}


def keys_of(relation: Relation) -> dict[int, Key]:
    """Return the keys of a relation by the positions of their columns."""
    names = [column.name for column in relation.columns]
    return {names.index(name): key for name, key in _KEYS.get(relation.name, {}).items()}
