"""The catalogue as one immutable value, at one version; what binding and planning read.

Invariants:
1. A `Catalog` never changes; a change makes a new one (`with_changes`).
2. `private` marks a catalogue with uncommitted DDL of one transaction: what is derived from it ends with it.
3. Whatever is looked up in a copy made by `noting` is noted, also what is not there (rule D9).
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from txndb.sql.catalog.descriptors import (
    BUILT_IN_ROLES,
    PUBLIC_SCHEMA_ID,
    DatabaseDesc,
    Descriptor,
    FunctionDesc,
    IndexDesc,
    RoleDesc,
    SchemaDesc,
    SequenceDesc,
    TableDesc,
    TypeDesc,
    ViewDesc,
)
from txndb.sql.catalog.readset import (
    SHARED_OBJECTS,
    LookupKey,
    functions_named,
    lookup_keys,
    named,
    powers,
    powers_of,
    relations_of,
)
from txndb.sql.types.core import USER_TYPES, name_user_type, type_owner

Relation = TableDesc | SequenceDesc | ViewDesc


class Catalog:
    """All descriptors at one version, with look-ups by name and id."""

    __slots__ = (
        "_databases",
        "_functions",
        "_indexes",
        "_relations",
        "_roles",
        "_schemas",
        "_types",
        "derived",
        "descriptors",
        "noted",
        "private",
        "version",
    )

    def __init__(self, version: int, descriptors: Iterable[Descriptor], *, private: bool = False) -> None:
        self.version = version
        self.private = private
        self.descriptors: Mapping[int, Descriptor] = {
            d.id: d for d in sorted(descriptors, key=lambda d: d.id)
        }
        self.noted: set[LookupKey] | None = None
        """Where look-ups are noted; None: nowhere."""
        self.derived: dict[object, object] = {}
        """A memo for values computed from this catalogue (codecs, virtual rows), dropped with it."""
        self._databases: dict[str, DatabaseDesc] = {}
        self._schemas: dict[tuple[int, str], SchemaDesc] = {}
        self._roles: dict[str, RoleDesc] = {role.name: role for role in BUILT_IN_ROLES.values()}
        self._functions: dict[tuple[int, str], list[FunctionDesc]] = {}
        self._relations: dict[tuple[int, int, str], Relation] = {}
        self._types: dict[tuple[int, int, str], TypeDesc] = {}
        self._indexes: dict[tuple[int, int, str], tuple[TableDesc, IndexDesc]] = {}
        for descriptor in self.descriptors.values():
            self._enter(descriptor)

    def _enter(self, descriptor: Descriptor) -> None:
        match descriptor:
            case DatabaseDesc():
                self._databases[descriptor.name] = descriptor
            case SchemaDesc():
                self._schemas[descriptor.database_id, descriptor.name] = descriptor
            case RoleDesc():
                self._roles[descriptor.name] = descriptor
            case TableDesc(database_id=database, schema_id=schema):
                self._relations[database, schema, descriptor.name] = descriptor
                for index in (descriptor.primary, *descriptor.indexes):
                    if index is not descriptor.primary or descriptor.has_primary_key:
                        self._indexes[database, schema, index.name] = (descriptor, index)
            case FunctionDesc():
                self._functions.setdefault((descriptor.database_id, descriptor.name), []).append(descriptor)
            case TypeDesc():
                self._types[descriptor.database_id, descriptor.schema_id, descriptor.name] = descriptor
                name_user_type(descriptor.oid, descriptor.name)
            case SequenceDesc() | ViewDesc():
                self._relations[descriptor.database_id, descriptor.schema_id, descriptor.name] = descriptor

    def noting(self, noted: set[LookupKey] | None) -> Catalog:
        """The same catalogue, which adds to `noted` what is looked up in it."""
        made = Catalog.__new__(Catalog)
        made.version, made.private, made.noted = self.version, self.private, noted
        made.descriptors, made.derived, made._functions = self.descriptors, self.derived, self._functions
        made._databases, made._schemas, made._roles = self._databases, self._schemas, self._roles
        made._relations, made._indexes, made._types = self._relations, self._indexes, self._types
        return made

    def note(self, uses: Iterable[LookupKey]) -> None:
        """Note what was looked up earlier, for an answer that was kept."""
        if self.noted is not None:
            self.noted.update(uses)

    def database(self, name: str) -> DatabaseDesc | None:
        """The database of that name."""
        if self.noted is not None:
            self.noted.add(named("database", name))
        return self._databases.get(name)

    def schema(self, name: str, database_id: int = 0) -> SchemaDesc | None:
        """The schema of that name in a database; 0: one that all have."""
        if self.noted is not None:
            self.noted.add(named("schema", name))
        return self._schemas.get((database_id, name)) or self._schemas.get((0, name))

    def role(self, name: str) -> RoleDesc | None:
        """The role of that name."""
        if self.noted is not None:
            self.noted.add(named("role", name))
        return self._roles.get(name)

    def relation(self, database_id: int, name: str, schema_id: int = PUBLIC_SCHEMA_ID) -> Relation | None:
        """The table, sequence or view of that name."""
        key = (database_id, schema_id, name)
        if self.noted is not None:
            self.noted.add(key)
        return self._relations.get(key)

    def table(self, database_id: int, name: str, schema_id: int = PUBLIC_SCHEMA_ID) -> TableDesc | None:
        """The table of that name."""
        found = self.relation(database_id, name, schema_id)
        return found if isinstance(found, TableDesc) else None

    def type(self, database_id: int, name: str, schema_id: int = PUBLIC_SCHEMA_ID) -> TypeDesc | None:
        """The stored type of that name."""
        key = (database_id, schema_id, name)
        if self.noted is not None:
            self.noted.add(key)
        return self._types.get(key)

    def type_by_oid(self, oid: int) -> TypeDesc | None:
        """The stored type that an oid means, be it the type's or that of its arrays."""
        found = self.by_id(type_owner(oid)) if oid >= USER_TYPES else None
        return found if isinstance(found, TypeDesc) else None

    def types(self, database_id: int) -> list[TypeDesc]:
        """The database's stored types, by id."""
        self.note((relations_of(database_id),))
        found = [d for d in self.descriptors.values() if isinstance(d, TypeDesc)]
        return [d for d in found if d.database_id == database_id]

    @property
    def has_functions(self) -> bool:
        """Whether users have made any, in any database. Not noted: who calls one has looked it up."""
        return bool(self._functions)

    def overloads(self, database_id: int, name: str) -> Sequence[FunctionDesc]:
        """The functions and procedures of that name, in all schemas."""
        if self.noted is not None:
            self.noted.add(functions_named(database_id, name))
        return self._functions.get((database_id, name), ())

    def functions(self, database_id: int) -> list[FunctionDesc]:
        """The database's functions and procedures, by id."""
        self.note((relations_of(database_id),))
        found = [d for d in self.descriptors.values() if isinstance(d, FunctionDesc)]
        return [d for d in found if d.database_id == database_id]

    def index(
        self, database_id: int, name: str, schema_id: int = PUBLIC_SCHEMA_ID
    ) -> tuple[TableDesc, IndexDesc] | None:
        """The index of that name, with its table."""
        key = (database_id, schema_id, name)
        if self.noted is not None:
            self.noted.add(key)
        return self._indexes.get(key)

    def by_id(self, object_id: int) -> Descriptor | None:
        """Whatever has that id."""
        if self.noted is not None:
            self.noted.add(object_id)
        return self.descriptors.get(object_id) or BUILT_IN_ROLES.get(object_id)

    def for_powers(self, object_id: int) -> Descriptor | None:
        """A role or a database, of which only `uses.powers` is looked at."""
        if self.noted is not None:
            self.noted.add(powers_of(object_id))
        return self.descriptors.get(object_id) or BUILT_IN_ROLES.get(object_id)

    def name_taken(self, database_id: int, schema_id: int, name: str) -> bool:
        """Whether a table, sequence or index of that name exists (they share one name space)."""
        key = (database_id, schema_id, name)
        if self.noted is not None:
            self.noted.add(key)
        return key in self._relations or key in self._indexes

    def tables(self, database_id: int) -> list[TableDesc]:
        """The database's tables, by id."""
        self.note((relations_of(database_id),))
        return [
            d for d in self.descriptors.values() if isinstance(d, TableDesc) and d.database_id == database_id
        ]

    def sequences(self, database_id: int) -> list[SequenceDesc]:
        """The database's sequences, by id."""
        self.note((relations_of(database_id),))
        return [
            d
            for d in self.descriptors.values()
            if isinstance(d, SequenceDesc) and d.database_id == database_id
        ]

    def relations(self, database_id: int) -> list[Relation]:
        """All that, by id."""
        self.note((relations_of(database_id),))
        found = [d for d in self.descriptors.values() if isinstance(d, TableDesc | SequenceDesc | ViewDesc)]
        return [d for d in found if d.database_id == database_id]

    def views(self, database_id: int) -> list[ViewDesc]:
        """The database's views, by id."""
        self.note((relations_of(database_id),))
        return [
            d for d in self.descriptors.values() if isinstance(d, ViewDesc) and d.database_id == database_id
        ]

    def contents(self, database_id: int) -> list[SchemaDesc | Relation | TypeDesc | FunctionDesc]:
        """All that is in a database and in no other."""
        schemas = [schema for schema in self.schemas(database_id) if schema.database_id]
        return [
            *schemas,
            *self.relations(database_id),
            *self.types(database_id),
            *self.functions(database_id),
        ]

    def databases(self) -> list[DatabaseDesc]:
        """All databases, by id."""
        self.note((SHARED_OBJECTS,))
        return [d for d in self.descriptors.values() if isinstance(d, DatabaseDesc)]

    def schemas(self, database_id: int) -> list[SchemaDesc]:
        """A database's stored schemas, by id."""
        self.note((SHARED_OBJECTS,))
        found = [d for d in self.descriptors.values() if isinstance(d, SchemaDesc)]
        return [d for d in found if d.database_id in (0, database_id)]

    def roles(self) -> list[RoleDesc]:
        """All stored roles, by id."""
        self.note((SHARED_OBJECTS,))
        return [d for d in self.descriptors.values() if isinstance(d, RoleDesc)]

    def with_changes(self, put: Iterable[Descriptor], dropped: Iterable[int]) -> Catalog:
        """This catalogue with descriptors replaced, added and removed; private to its transaction."""
        merged = dict(self.descriptors)
        for object_id in dropped:
            merged.pop(object_id, None)
        for descriptor in put:
            merged[descriptor.id] = descriptor
        made = Catalog(self.version, merged.values(), private=True)
        made.noted = self.noted
        return made

    def rebased(self, before: Catalog, after: Catalog) -> Catalog:
        """This catalogue, which is `before` with changes, as `after` with the same changes."""
        if self.descriptors is before.descriptors:
            return after
        known = before.descriptors
        put = [found for found in self.descriptors.values() if known.get(found.id) is not found]
        made = after.with_changes(
            put, [object_id for object_id in known if object_id not in self.descriptors]
        )
        made.noted = None
        return made


def touched(before: Catalog, after: Catalog) -> frozenset[LookupKey]:
    """What a change from the one to the other touches."""
    old, new = before.descriptors, after.descriptors
    found: set[LookupKey] = set()
    if old is not new:
        for was in old.values():
            now = new.get(was.id)
            if now is not was and now != was:
                found.update(lookup_keys(was))
                if powers(was) != powers(now):
                    found.add(powers_of(was.id))
                if now is not None:
                    found.update(lookup_keys(now))
        for made in new.keys() - old.keys():
            found.update(lookup_keys(new[made]))
    return frozenset(found)
