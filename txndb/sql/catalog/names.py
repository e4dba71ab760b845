"""Resolves catalog names to oids and back, for the reg* types."""

from __future__ import annotations

import re
from collections.abc import Sequence
from contextlib import suppress
from typing import cast

from msgspec.structs import replace

from txndb.exceptions import SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.catalog.descriptors import (
    PG_CATALOG_OID,
    CollationDesc,
    Descriptor,
    FunctionDesc,
    RoleDesc,
    SchemaDesc,
    SequenceDesc,
    TableDesc,
    TypeDesc,
    ViewDesc,
)
from txndb.sql.catalog.extensions import (
    names_member_type,
    unlisted_extensions,
)
from txndb.sql.catalog.range_types import range_types
from txndb.sql.catalog.rowtypes import Fields, as_fields, attributes_of, row_type_of
from txndb.sql.catalog.signatures import argument_oid
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.text_search import find_search_oid, search_object_name, undefined_search_object
from txndb.sql.catalog.virtual import INTERNAL, CatalogContext
from txndb.sql.catalog.visibility import (
    find_relation,
    find_user_collation,
    find_user_type,
    oid_of_relation,
    relation_is_visible,
    signature_of,
    type_name,
    visible_functions,
)
from txndb.sql.parse import ast
from txndb.sql.parse.parser import parse_type_name
from txndb.sql.parse.tokens import fold, truncate_identifier
from txndb.sql.types.collations import CODE_POINT_COLLATIONS, built_in, built_in_by_oid
from txndb.sql.types.context import DEFAULT_CONTEXT
from txndb.sql.types.core import (
    OID,
    TYPE_EXTENSIONS,
    USER_TYPES,
    SqlType,
    find_type,
    format_type,
    is_type_name,
    lookup_type,
    type_owner,
)
from txndb.sql.types.text.strings import quote_ident
from txndb.sql.types.textio import text_parser
from txndb.text.deferred_pattern import DeferredPattern

_PART = DeferredPattern(r'\s*(?:"((?:[^"]|"")+)"|([^."\s]+))\s*(\.|\Z)')
_SIGNATURE = DeferredPattern(r'((?:"[^"]*+"|[^"(])*+)\((.*)\)\s*', re.DOTALL)

INFORMATION_SCHEMA_OID = 13000
NAME_CHARACTERS_MAX = 16_384
"""The length limit of a name that is cast to a reg* type. It is needed because parsing never yields to the event loop.

It allows the signature of a function with 100 arguments whose types have the longest names.
"""


def split_name(text: str) -> list[str]:
    """Split a possibly qualified and quoted name into its case-folded parts."""
    parts: list[str] = []
    at = 0
    while True:
        found = _PART.match(text, at)
        if found is None:
            raise sql_error(SqlState.INVALID_NAME, "invalid name syntax")
        parts.append(fold(found[2]) if found[1] is None else truncate_identifier(found[1].replace('""', '"')))
        at = found.end()
        if not found[3]:
            return parts


def _unqualified(text: str) -> str:
    name, *more = split_name(text)
    if more:
        raise sql_error(SqlState.INVALID_NAME, "invalid name syntax")
    return name


def split_signature(text: str) -> tuple[str, list[str]]:
    """Split `name(type, …)` into the name and the names of the types, which may have modifiers and quotes."""
    found = _SIGNATURE.fullmatch(text)
    if found is None:
        raise sql_error(
            SqlState.INVALID_TEXT_REPRESENTATION,
            f"expected a {'right' if '(' in text else 'left'} parenthesis",
        )
    types = [""]
    depth = 0
    for piece in re.findall(r'"[^"]*"|.', found[2], re.DOTALL):
        depth += (piece in ("(", "[")) - (piece in (")", "]"))
        if piece == "," and not depth:
            types.append("")
        else:
            types[-1] += piece
    if found[2].strip() and not types[-1].strip():
        raise sql_error(SqlState.INVALID_TEXT_REPRESENTATION, "expected a type name")
    return found[1], types if found[2].strip() else []


def by_oid(context: CatalogContext, oid: int) -> Descriptor | None:
    """Look up an oid that a statement supplied. Other databases' objects are hidden, as the role may lack access."""
    found = context.catalog.by_id(oid)
    return found if getattr(found, "database_id", 0) in (0, context.info.database_id) else None


def stored_type_name(context: CatalogContext, oid: int) -> str | None:
    """Return the name of a user's type of the session's database, or None if it has none with this oid."""
    stored = by_oid(context, type_owner(oid))
    return type_name(context, oid) if isinstance(stored, TypeDesc | TableDesc | ViewDesc) else None


def _user_type_oid(context: CatalogContext, parts: Sequence[str]) -> int | None:
    found = find_user_type(context, parts)
    if isinstance(found, TableDesc | ViewDesc):
        return row_type_of(found).oid
    return None if found is None else found.oid


def relation_by_oid(context: CatalogContext, oid: int) -> tuple[str, str] | None:
    """Return the schema and the name of a relation, index or system relation of the session's database."""
    catalog = context.catalog
    found = by_oid(context, oid)
    if isinstance(found, TableDesc | ViewDesc | SequenceDesc) or (
        isinstance(found, TypeDesc) and found.composite
    ):
        return catalog.descriptors[found.schema_id].name, found.name
    if (indexed := catalog.index_by_id(oid)) and indexed[0].database_id == context.info.database_id:
        return catalog.descriptors[indexed[0].schema_id].name, indexed[1].name
    table = context.virtual.by_oid(oid)
    return None if table is None else (table.schema, table.name)


def relation_name(context: CatalogContext, oid: int) -> str | None:
    """Return a relation's name, with its schema unless it is visible, or None if there is no such relation."""
    if (parts := relation_by_oid(context, oid)) is None:
        return None
    return ".".join(map(quote_ident, parts[relation_is_visible(context, parts[1], oid) :]))


def function_name(context: CatalogContext, oid: int, schema: str, name: str) -> str:
    """Return a function's name as regproc prints it: with its schema, unless the bare name finds only this one."""
    is_unique = list(visible_functions(context, (name,)).values()) == [oid]
    return ".".join(map(quote_ident, (schema, name)[is_unique:]))


def collation_name(catalog: Catalog, oid: int) -> tuple[str, str] | None:
    """Return the schema and the name of the collation with this oid."""
    for name in (name for name, known in CODE_POINT_COLLATIONS.items() if known == oid):
        return "pg_catalog", name
    if isinstance(own := catalog.by_id(oid), CollationDesc):
        return catalog.descriptors[own.schema_id].name, own.name
    return ("pg_catalog", built_in_by_oid()[oid].name) if oid and oid in built_in_by_oid() else None


class CatalogNames:
    """Implements `types.context.Names` over a session's catalog, which may change between calls."""

    def __init__(self, context: CatalogContext) -> None:
        self.context = context

    def may_hide_built_ins(self) -> bool:
        return "pg_catalog" in self.context.info.search_path[1:]

    def oid_of(self, kind: str, name: str) -> int:
        if len(name) > NAME_CHARACTERS_MAX:
            raise sql_error(
                SqlState.NAME_TOO_LONG,
                f"input for type {kind} cannot exceed {NAME_CHARACTERS_MAX} characters",
            )
        if name.isascii() and name.isdigit():
            return int(text_parser(OID)(name, DEFAULT_CONTEXT))
        if name == "-":
            return 0
        match kind:
            case "regclass":
                return self._relation(name)
            case "regtype":
                return self._type(name)
            case "regcollation":
                return self._collation(name)
            case "regconfig" | "regdictionary":
                parts = split_name(name)
                if (oid := find_search_oid(self.context, kind, parts)) is None:
                    raise undefined_search_object(kind, self._in_this_database(parts))
                return oid
            case "regnamespace":
                return self._schema(_unqualified(name))
            case "regrole":
                role = self.context.catalog.role(_unqualified(name))
                if role is None:
                    raise sql_error(SqlState.UNDEFINED_OBJECT, f'role "{name}" does not exist')
                return role.id
            case "regproc" | "regprocedure":
                return self._function(name, typed=kind == "regprocedure")
        source = self.context.virtual.names
        if source is not None:
            return int(source.oid_of(self.context, kind, name))
        raise sql_error(SqlState.UNDEFINED_FUNCTION, f"operator does not exist: {name}")

    def _function(self, text: str, *, typed: bool) -> int:
        """Find a function by its name, which with `typed` is followed by the argument types."""
        name, types = split_signature(text) if typed else (text, [])
        functions = visible_functions(self.context, self._in_this_database(split_name(name)))
        wanted = tuple(map(self._type, types))
        oids = [oid for args, oid in functions.items() if not typed or args == wanted]
        if not oids:
            raise sql_error(SqlState.UNDEFINED_FUNCTION, f'function "{text}" does not exist')
        if len(oids) > 1:
            raise sql_error(SqlState.AMBIGUOUS_FUNCTION, f'more than one function named "{text}"')
        return oids[0]

    def _type(self, text: str) -> int:
        context = self.context
        written = parse_type_name(text)
        parts = self._in_this_database(written.parts)
        array = int(bool(written.array_dims))
        *schemas, name = parts
        element = name.removeprefix("_")
        extension = TYPE_EXTENSIONS.get(element)
        is_built_in = is_type_name(name) and schemas in ([], ["pg_catalog"])
        if (oid := _user_type_oid(context, parts)) is not None:
            return oid + array
        if name.startswith("_") and (oid := _user_type_oid(context, (*schemas, element))):
            return oid + 1
        if not (is_built_in or names_member_type(context, parts)):
            raise sql_error(
                SqlState.UNDEFINED_OBJECT, f'type "{".".join(parts)}{"[]" * array}" does not exist'
            )
        if extension and extension in unlisted_extensions(context.catalog, context.info.database_id):
            raise sql_error(SqlState.UNDEFINED_OBJECT, f'type "{name}" does not exist')
        modifiers = [
            one.value
            for one in written.modifiers
            if isinstance(one, ast.Literal) and isinstance(one.value, int)
        ]
        return lookup_type(name + "[]" * array, modifiers, quoted=True).oid

    def _in_this_database(self, parts: Sequence[str]) -> Sequence[str]:
        """Return a qualified name without its database. Raise 3F000 if its schema does not exist."""
        if len(parts) > 3:
            raise sql_error(
                SqlState.SYNTAX_ERROR, f"improper qualified name (too many dotted names): {'.'.join(parts)}"
            )
        if len(parts) == 3 and parts[0] != self.context.info.database:
            raise sql_error(
                SqlState.FEATURE_NOT_SUPPORTED,
                f"cross-database references are not implemented: {'.'.join(parts)}",
            )
        if len(parts) > 1 and parts[-2] not in ("pg_temp", INTERNAL):
            self._schema(parts[-2])
        return parts[-2:]

    def _collation(self, text: str) -> int:
        context = self.context
        *given, name = parts = self._in_this_database(split_name(text))
        if own := find_user_collation(context, parts):
            return own.id
        if given in ([], ["pg_catalog"]) and (known := built_in(name)) is not None:
            return known.oid
        raise sql_error(SqlState.UNDEFINED_OBJECT, f'collation "{name}" for encoding "UTF8" does not exist')

    def _collation_name(self, oid: int) -> str | None:
        names = collation_name(self.context.catalog, oid)
        if names is None or (self.context.catalog.by_id(oid) and not by_oid(self.context, oid)):
            return None
        with suppress(SqlError):
            if self._collation(quote_ident(names[1])) == oid:
                return quote_ident(names[1])
        return ".".join(map(quote_ident, names))

    def fields(self, oid: int) -> Fields:
        """The names and types of a composite type's attributes."""
        return as_fields(attributes_of(self.context.catalog, oid))

    def field_oids(self, oid: int) -> list[tuple[int, int]]:
        """The base type and the declared type of each attribute of a composite type. A dropped type has none."""
        catalog = self.context.catalog
        if catalog.by_id(type_owner(oid)) is None:
            return []
        key = ("field oids", oid)
        if key not in catalog.derived:  # This is called for each row of a result.
            columns = attributes_of(catalog, oid)
            catalog.derived[key] = [(column.type_oid, argument_oid(catalog, column)) for column in columns]
        return cast("list[tuple[int, int]]", catalog.derived[key])

    def range_subtype(self, oid: int) -> SqlType:
        return range_types(self.context.catalog, oid).subtype

    def enum_number(self, oid: int, label: str) -> int:
        """Return the value of an enum label; raises 22P02 for an unknown label."""
        found = self.context.catalog.type_by_oid(oid)
        for known in found.labels if found is not None else ():
            if known.name == label:
                return known.number
        raise sql_error(
            SqlState.INVALID_TEXT_REPRESENTATION,
            f'invalid input value for enum {format_type(oid)}: "{label}"',
        )

    def enum_numbers(self, oid: int) -> list[int]:
        """All values of an enumerated type, in order."""
        found = self.context.catalog.type_by_oid(oid)
        return [label.number for label in found.labels] if found is not None else []

    def enum_label(self, oid: int, number: int) -> str:
        found = self.context.catalog.type_by_oid(oid)
        for known in found.labels if found is not None else ():
            if known.number == number:
                return known.name
        raise sql_error(SqlState.INTERNAL_ERROR, f"invalid internal value for enum: {number}")

    def _schema(self, name: str) -> int:
        fixed = {"pg_catalog": PG_CATALOG_OID, "information_schema": INFORMATION_SCHEMA_OID}.get(name)
        if fixed is not None:
            return fixed
        found = self.context.catalog.schema(name, self.context.info.database_id)
        if found is None:
            raise sql_error(SqlState.INVALID_SCHEMA_NAME, f'schema "{name}" does not exist')
        return found.id

    def _relation(self, text: str) -> int:
        if (found := find_relation(self.context, self._in_this_database(split_name(text)))) is not None:
            return oid_of_relation(found)
        raise sql_error(SqlState.UNDEFINED_TABLE, f'relation "{text}" does not exist')

    def name_of(self, kind: str, oid: int) -> str | None:
        """Return the name of the object with this oid, as the reg* type `kind` prints it, or None.

        The look-up is not recorded as a dependency of the transaction, so it does not conflict with DDL (rule D10).
        """
        context = replace(self.context, catalog=self.context.catalog.tracking(None))
        return CatalogNames(context)._name_of(kind, oid)

    def _name_of(self, kind: str, oid: int) -> str | None:
        match kind:
            case "regclass":
                return relation_name(self.context, oid)
            case "regproc" | "regprocedure" | "regoper" | "regoperator":
                return self._routine_name(kind, oid)
            case "regcollation":
                return self._collation_name(oid)
            case "regconfig" | "regdictionary":
                return search_object_name(self.context, kind, oid)
            case "regtype":
                if oid >= USER_TYPES:
                    return stored_type_name(self.context, oid)
                return type_name(self.context, oid) if find_type(oid) is not None else None
            case "regnamespace":
                if oid == PG_CATALOG_OID:
                    return "pg_catalog"
                if oid == INFORMATION_SCHEMA_OID:
                    return "information_schema"
                found = by_oid(self.context, oid)
                return quote_ident(found.name) if isinstance(found, SchemaDesc) else None
            case "regrole":
                role = by_oid(self.context, oid)
                return quote_ident(role.name) if isinstance(role, RoleDesc) else None
        return None

    def _routine_name(self, kind: str, oid: int) -> str | None:
        context = self.context
        stored = by_oid(context, oid)
        if isinstance(stored, FunctionDesc) and kind == "regprocedure":
            return signature_of(context, stored)
        if isinstance(stored, FunctionDesc) and kind == "regproc":
            return function_name(
                context, oid, context.catalog.descriptors[stored.schema_id].name, stored.name
            )
        source = context.virtual.names
        return None if source is None else source.name_of(context, kind, oid)
