"""Resolves catalog names to oids and back, for the reg* types."""

from __future__ import annotations

import re
from collections.abc import Sequence

from msgspec.structs import replace

from txndb.errors import SqlError, sql_error
from txndb.sql.catalog.descriptors import (
    PG_CATALOG_OID,
    Descriptor,
    FunctionDesc,
    SchemaDesc,
    SequenceDesc,
    TableDesc,
    TypeDesc,
    ViewDesc,
)
from txndb.sql.catalog.extensions import member_relation, names_member_type, schemas_before, type_prefix
from txndb.sql.catalog.rowtypes import Fields, as_fields, attributes_of, find_row_type, schemas_for
from txndb.sql.catalog.signatures import argument_oid
from txndb.sql.catalog.virtual import CatalogContext
from txndb.sql.types.core import TYPE_EXTENSIONS, USER_TYPES, find_type, format_type, lookup_type, type_owner
from txndb.sql.types.text.strings import quote_ident

_PART = re.compile(r'\s*(?:"((?:[^"]|"")+)"|([^."\s]+))\s*(\.|\Z)')

INFORMATION_SCHEMA_OID = 13000


def split_name(text: str) -> list[str]:
    """Split a possibly qualified and quoted name into its case-folded parts."""
    parts: list[str] = []
    at = 0
    while True:
        found = _PART.match(text, at)
        if found is None:
            raise sql_error("42602", "invalid name syntax")
        parts.append(found[1].replace('""', '"') if found[1] is not None else found[2].lower())
        at = found.end()
        if not found[3]:
            return parts


def by_oid(context: CatalogContext, oid: int) -> Descriptor | None:
    """Look up an oid that a statement supplied. Other databases' objects are hidden, as the role may lack access."""
    found = context.catalog.by_id(oid)
    return found if getattr(found, "database_id", 0) in (0, context.info.database_id) else None


def find_stored_type(context: CatalogContext, parts: Sequence[str]) -> TypeDesc | None:
    """Find a user-defined type in the named schema or on the search path."""
    catalog, info = context.catalog, context.info
    for schema in catalog.schemas_named(info.database_id, parts[-2:-1] or info.search_path):
        if stored := catalog.type(info.database_id, parts[-1], schema.id):
            return stored
    return None


def stored_type_name(context: CatalogContext, oid: int) -> str | None:
    """The name of a user's type, with its schema unless the search path finds it."""
    stored = by_oid(context, type_owner(oid))
    if not isinstance(stored, TypeDesc | TableDesc | ViewDesc):
        return None
    schema = context.catalog.by_id(stored.schema_id)
    prefix = "" if schema is None or type_is_visible(context, oid) else f"{quote_ident(schema.name)}."
    return prefix + quote_ident(stored.name) + "[]" * (oid % 2)


def type_is_visible(context: CatalogContext, oid: int) -> bool:
    """Whether the type's unqualified name resolves to it."""
    stored = by_oid(context, type_owner(oid)) if oid >= USER_TYPES else None
    if stored is None:
        return not type_prefix(context, oid)
    parts = (stored.name,)
    found = find_stored_type(context, parts) or find_row_type(context.catalog, context.info, parts)
    return found is not None and found.oid == oid - oid % 2


class CatalogNames:
    """Implements `types.context.Names` over a session's catalog, which may change between calls."""

    def __init__(self, context: CatalogContext) -> None:
        self.context = context

    def oid_of(self, kind: str, name: str) -> int:
        if name.isdigit():
            return int(name)
        if name == "-":
            return 0
        match kind:
            case "regclass":
                return self._relation(name)
            case "regtype":
                return self._type(name)
            case "regnamespace":
                return self._schema(split_name(name)[-1])
            case "regrole":
                role = self.context.catalog.role(split_name(name)[-1])
                if role is None:
                    raise sql_error("42704", f'role "{name}" does not exist')
                return role.id
            case "regproc" | "regprocedure" if stored := self._functions(name):
                if len(stored) > 1 and kind == "regproc":
                    raise sql_error("42725", f'more than one function named "{name}"')
                return stored[0].id
        source = self.context.virtual.names
        if source is not None:
            return int(source.oid_of(self.context, kind, name))
        raise sql_error("42883", f'function "{name}" does not exist')

    def _functions(self, text: str) -> list[FunctionDesc]:
        """Find the user-defined functions of a name, and of the argument types in parentheses if there are any."""
        catalog, info = self.context.catalog, self.context.info
        name, typed, rest = text.partition("(")
        parts = split_name(name)
        schemas = [s.id for one in schemas_for(info, parts) if (s := catalog.schema(one, info.database_id))]
        found = [f for schema in schemas for f in catalog.overloads(info.database_id, parts[-1], schema)]
        if not (found and typed):
            return found
        oids = [self._type(one.strip()) for one in rest.rstrip().removesuffix(")").split(",") if one.strip()]
        return [f for f in found if [argument_oid(catalog, a) for a in f.inputs] == oids]

    def _type(self, text: str) -> int:
        context, name = self.context, text.strip().removesuffix("[]")
        array = text.rstrip().endswith("[]")
        try:
            built_in = lookup_type(text.lower().strip().removeprefix("pg_catalog.")).oid
        except SqlError:
            parts = split_name(name)
            found = find_stored_type(context, parts) or find_row_type(context.catalog, context.info, parts)
            if found is None and not names_member_type(context, parts):
                raise
            return found.oid + array if found else lookup_type(parts[-1] + "[]" * array).oid
        extension = TYPE_EXTENSIONS.get(name.lower())
        for schema in schemas_before(context, extension, context.info.search_path) if extension else ():
            if stored := find_stored_type(context, (schema, name.lower())):
                return stored.oid + array
        return built_in

    def fields(self, oid: int) -> Fields:
        """The names and types of a composite type's attributes."""
        return as_fields(attributes_of(self.context.catalog, oid))

    def enum_number(self, oid: int, label: str) -> int:
        """Return the value of an enum label; raises 22P02 for an unknown label."""
        found = self.context.catalog.type_by_oid(oid)
        for known in found.labels if found is not None else ():
            if known.name == label:
                return known.number
        raise sql_error("22P02", f'invalid input value for enum {format_type(oid)}: "{label}"')

    def enum_numbers(self, oid: int) -> list[int]:
        """All values of an enumerated type, in order."""
        found = self.context.catalog.type_by_oid(oid)
        return [label.number for label in found.labels] if found is not None else []

    def enum_label(self, oid: int, number: int) -> str:
        found = self.context.catalog.type_by_oid(oid)
        for known in found.labels if found is not None else ():
            if known.number == number:
                return known.name
        raise sql_error("XX000", f"invalid internal value for enum: {number}")

    def _schema(self, name: str) -> int:
        fixed = {"pg_catalog": PG_CATALOG_OID, "information_schema": INFORMATION_SCHEMA_OID}.get(name)
        if fixed is not None:
            return fixed
        found = self.context.catalog.schema(name, self.context.info.database_id)
        if found is None:
            raise sql_error("3F000", f'schema "{name}" does not exist')
        return found.id

    def _relation(self, text: str) -> int:
        context = self.context
        parts = split_name(text)
        schemas = (parts[-2],) if len(parts) > 1 else ("pg_catalog", *context.info.search_path)
        for schema in schemas:
            virtual = context.virtual.find(schema, parts[-1])
            if virtual is not None:
                return int(virtual.oid)
            found = context.catalog.schema(schema, context.info.database_id)
            if found is None:
                continue
            relation = context.catalog.relation(context.info.database_id, parts[-1], found.id)
            if relation is not None:
                return relation.id
            index = context.catalog.index(context.info.database_id, parts[-1], found.id)
            if index is not None:
                return index[1].id
        if (member := member_relation(context, parts)) is not None:
            return member.oid
        raise sql_error("42P01", f'relation "{text}" does not exist')

    def name_of(self, kind: str, oid: int) -> str | None:
        """Return the name of an oid, or None. This adds nothing to the read set (rule D10)."""
        context = replace(self.context, catalog=self.context.catalog.tracking(None))
        return CatalogNames(context)._name_of(kind, oid)

    def _name_of(self, kind: str, oid: int) -> str | None:
        source = self.context.virtual.names
        if source is not None and kind in ("regclass", "regproc", "regprocedure"):
            return source.name_of(self.context, kind, oid)
        match kind:
            case "regclass":
                return self._relation_name(oid)
            case "regtype":
                if oid >= USER_TYPES:
                    return stored_type_name(self.context, oid)
                return (
                    type_prefix(self.context, oid) + format_type(oid) if find_type(oid) is not None else None
                )
            case "regnamespace":
                if oid == PG_CATALOG_OID:
                    return "pg_catalog"
                if oid == INFORMATION_SCHEMA_OID:
                    return "information_schema"
                found = by_oid(self.context, oid)
                return quote_ident(found.name) if isinstance(found, SchemaDesc) else None
            case "regrole":
                role = by_oid(self.context, oid)
                return quote_ident(role.name) if role is not None else None
        return None

    def _relation_name(self, oid: int) -> str | None:
        catalog = self.context.catalog
        found = by_oid(self.context, oid)
        if isinstance(found, TableDesc | SequenceDesc | ViewDesc):
            return quote_ident(found.name)
        for table in catalog.tables(self.context.info.database_id):
            for index in table.all_indexes:
                if index.id == oid:
                    return quote_ident(index.name)
        for virtual in self.context.virtual.tables():
            if virtual.oid == oid:
                prefix = "" if virtual.schema == "pg_catalog" else f"{virtual.schema}."
                return f"{prefix}{virtual.name}"
        return None
