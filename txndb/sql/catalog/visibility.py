"""Says which object a name finds. Queries, DDL, the reg* types and all that prints a name ask here.

`SessionInfo.schemas_to_search` gives the order of the schemas. Each function below walks it for one name space. An
object is *visible* if its bare name finds it, and is otherwise printed with its schema. So a printed name that is read
back under the same path is the same object.

Built-in objects are in pg_catalog, at its place in the order. `txndb.sql.catalog.extensions` says where the members of
extensions are.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Final, NamedTuple

from txndb.sql.catalog.descriptors import (
    CollationDesc,
    FunctionDesc,
    IndexDesc,
    SearchDesc,
    SequenceDesc,
    TableDesc,
    TypeDesc,
    ViewDesc,
)
from txndb.sql.catalog.extensions import member_qualifier, member_relation, schemas_before
from txndb.sql.catalog.signatures import argument_oid
from txndb.sql.catalog.snapshot import Relation
from txndb.sql.catalog.text_search import DESCRIPTORS, find_search_oid
from txndb.sql.catalog.virtual import CatalogContext, VirtualTable, before_pg_catalog
from txndb.sql.functions.registry import EXTENSION_NAMES, FUNCTION_EXTENSIONS, FUNCTIONS
from txndb.sql.parse.keywords import words
from txndb.sql.types.collations import NEWER_COLLATIONS, built_in
from txndb.sql.types.core import (
    TYPE_EXTENSIONS,
    USER_TYPES,
    find_type,
    format_type,
    is_type_name,
    type_by_oid,
    type_extension,
    type_owner,
    yields_to_users,
)
from txndb.sql.types.text.strings import quote_ident

_KEYWORD_TYPES: Final = words(
    """int2 int4 int8 float4 float8 numeric bool bpchar varchar bit varbit time timetz timestamp timestamptz interval
    json"""
)
"""The types that SQL spells with keywords, such as INTEGER. The parser gives them these names, which nothing hides."""

NamedObject = FunctionDesc | TypeDesc | Relation | SearchDesc | CollationDesc


class NamedIndex(NamedTuple):
    table: TableDesc
    desc: IndexDesc


AnyRelation = Relation | VirtualTable | NamedIndex | TypeDesc
"""Whatever has a row in pg_class. The type is a composite one."""


def schemas_of(context: CatalogContext, parts: Sequence[str], *, finds_temporary: bool) -> tuple[str, ...]:
    """Return the schemas in which to look for a name. The schema of a qualified name needs no privilege here."""
    info = context.info
    if len(parts) > 1:
        return (info.temporary if parts[-2] == "pg_temp" else parts[-2],)
    return info.schemas_to_search(context.catalog, None, finds_temporary=finds_temporary)


# --- relations


def find_relation(context: CatalogContext, parts: Sequence[str], ignored_id: int = 0) -> AnyRelation | None:
    catalog = context.catalog
    here = context.info.database_id
    name = parts[-1]
    for schema_name in schemas_of(context, parts, finds_temporary=True):
        if (virtual := context.virtual.find(schema_name, name)) is not None:
            return virtual
        if schema_name == "pg_catalog" or (schema := catalog.schema(schema_name, here)) is None:
            continue
        if relation := catalog.relation(here, name, schema.id):
            if relation.id != ignored_id:
                return relation
        elif index := catalog.index(here, name, schema.id):
            return NamedIndex(*index)
        elif (type_ := catalog.type(here, name, schema.id)) and type_.composite:
            return type_
    return member_relation(context, parts)


def oid_of_relation(relation: AnyRelation) -> int:
    if isinstance(relation, NamedIndex):
        return relation.desc.oid
    return relation.oid if isinstance(relation, VirtualTable) else relation.id


def relation_is_visible(context: CatalogContext, name: str, oid: int) -> bool:
    found = find_relation(context, (name,))
    return found is not None and oid_of_relation(found) == oid


# --- types


def find_user_type(context: CatalogContext, parts: Sequence[str]) -> TypeDesc | TableDesc | ViewDesc | None:
    """Return the user's type that a name finds, or the relation whose row type it finds.

    Return None if it finds nothing, or a built-in type.
    """
    catalog = context.catalog
    here = context.info.database_id
    name = parts[-1]
    for schema in catalog.schemas_named(here, _schemas_for_user_type(context, parts)):
        found = catalog.type(here, name, schema.id) or catalog.relation(here, name, schema.id)
        if found is not None and not isinstance(found, SequenceDesc):
            return found
    return None


def _schemas_for_user_type(context: CatalogContext, parts: Sequence[str]) -> Sequence[str]:
    name = parts[-1]
    if len(parts) == 1 and name in _KEYWORD_TYPES:
        return ()
    schemas = schemas_of(context, parts, finds_temporary=True)
    if len(parts) > 1 or not is_type_name(name) or yields_to_users(name, context.info.prefers_built_in_names):
        return schemas
    extension = TYPE_EXTENSIONS.get(name.removeprefix("_"))
    return schemas_before(context, extension, schemas) if extension else before_pg_catalog(schemas)


def type_is_visible(context: CatalogContext, oid: int) -> bool:
    """Return whether the bare name of a type finds it. An array type goes by its element."""
    if oid < USER_TYPES:
        return not type_prefix(context, oid)
    stored = context.catalog.by_id(type_owner(oid))
    found = stored and find_user_type(context, (stored.name,))
    return found is not None and found.id == type_owner(oid)


def type_prefix(context: CatalogContext, oid: int) -> str:
    """Return the schema, with a dot, that the name of a built-in type needs in this session, or ""."""
    if (type_ := find_type(oid) if oid < USER_TYPES else None) is None:
        return ""
    name = type_by_oid(type_.element or oid).name
    if extension := type_extension(oid):
        catalog = context.catalog
        here = context.info.database_id
        schemas = member_qualifier(
            context, extension, lambda at: catalog.type(here, name, at) or catalog.relation(here, name, at)
        )
        return "".join(f"{quote_ident(schema)}." for schema in schemas)
    return "pg_catalog." if find_user_type(context, (name,)) else ""


def type_name(context: CatalogContext, oid: int, typmod: int | None = None) -> str:
    """Return the name of a type as this session must write it."""
    stored = context.catalog.by_id(type_owner(oid)) if oid >= USER_TYPES else None
    if not isinstance(stored, TypeDesc | TableDesc | ViewDesc):
        return type_prefix(context, oid) + format_type(oid, typmod)
    parts = (stored.name,) if type_is_visible(context, oid) else _with_schema(context, stored)
    return ".".join(map(quote_ident, parts)) + "[]" * (oid % 2)


# --- functions


def find_functions(context: CatalogContext, parts: Sequence[str]) -> list[tuple[int, FunctionDesc]]:
    """Return the user's functions that a name may refer to, each with the rank of its schema.

    Of several with the same arguments, that with the lowest rank hides the others.
    """
    catalog = context.catalog
    here = context.info.database_id
    return [
        (rank, function)
        for rank, name in enumerate(dict.fromkeys(schemas_of(context, parts, finds_temporary=False)))
        if name != "pg_catalog" and (schema := catalog.schema(name, here))
        for function in catalog.overloads(here, parts[-1], schema.id)
    ]


def built_in_rank(context: CatalogContext, parts: Sequence[str]) -> float:
    """Return the rank of the built-in functions of a name, for a comparison with those of `find_functions`."""
    schemas = tuple(dict.fromkeys(schemas_of(context, parts, finds_temporary=False)))
    if len(parts) == 1 and parts[0] not in EXTENSION_NAMES:
        return schemas.index("pg_catalog")
    extension = FUNCTION_EXTENSIONS.get(parts[-1])
    return len(schemas_before(context, extension, schemas) if extension else ()) - 0.5


def input_oids(context: CatalogContext, function: FunctionDesc) -> tuple[int, ...]:
    return tuple(argument_oid(context.catalog, argument) for argument in function.inputs)


def visible_functions(context: CatalogContext, parts: Sequence[str]) -> dict[tuple[int, ...], int]:
    """Map the argument types of the functions that a name finds, built in or not, to their oids."""
    ranked = [(float(rank), input_oids(context, one), one.id) for rank, one in find_functions(context, parts)]
    if (source := context.virtual.names) is not None:
        prefers_built_in = context.info.prefers_built_in_names
        yields = any(one.yields_to_users(prefers_built_in) for one in FUNCTIONS.get(parts[-1], ()))
        rank = math.inf if yields else built_in_rank(context, parts)
        ranked += [(rank, args, oid) for args, oid in source.built_in_functions(context, parts)]
    return {args: oid for _, args, oid in sorted(ranked, reverse=True)}


def signature_of(context: CatalogContext, function: FunctionDesc) -> str:
    """Format a function as `name(type,type)`, as this session must write it."""
    inputs = ",".join(type_name(context, oid) for oid in input_oids(context, function))
    return f"{printed_name(context, function)}({inputs})"


# --- collations


def find_user_collation(context: CatalogContext, parts: Sequence[str]) -> CollationDesc | None:
    """Return the user's collation that a name finds, or None if it finds nothing or a built-in one."""
    info = context.info
    name = parts[-1]
    schemas = schemas_of(context, parts, finds_temporary=False)
    # Earlier releases let a user's collation have the name of a newer one.
    yields = name in NEWER_COLLATIONS and not info.prefers_built_in_names
    if len(parts) == 1 and not yields and built_in(name) is not None:
        schemas = before_pg_catalog(schemas)
    for schema in context.catalog.schemas_named(info.database_id, schemas):
        if found := context.catalog.collation(info.database_id, name, schema.id):
            return found
    return None


# --- any object of a user


def is_visible(context: CatalogContext, found: NamedObject) -> bool:
    """Return whether an object's bare name finds it. A function's name goes with its argument types."""
    name = (found.name,)
    match found:
        case FunctionDesc():
            return found.id in visible_functions(context, name).values()
        case TypeDesc():
            return type_is_visible(context, found.oid)
        case CollationDesc():
            return find_user_collation(context, name) == found
        case TableDesc() | ViewDesc() | SequenceDesc():
            return relation_is_visible(context, found.name, found.id)
    (kind,) = (kind for kind, descriptor in DESCRIPTORS.items() if isinstance(found, descriptor))
    return find_search_oid(context, kind, name) == found.id


def name_parts(context: CatalogContext, found: NamedObject) -> tuple[str, ...]:
    """Return an object's name, after that of its schema if it is not visible."""
    return (found.name,) if is_visible(context, found) else _with_schema(context, found)


def printed_name(context: CatalogContext, found: NamedObject) -> str:
    return ".".join(map(quote_ident, name_parts(context, found)))


def _with_schema(context: CatalogContext, found: NamedObject) -> tuple[str, str]:
    schema = context.catalog.by_id(found.schema_id)
    return "pg_catalog" if schema is None else schema.name, found.name
