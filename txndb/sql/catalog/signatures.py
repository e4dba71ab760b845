"""The declared types of arguments, and names with their schemas, which mean the same in every session."""

from __future__ import annotations

from txndb.sql.catalog.descriptors import (
    ArgumentDesc,
    ColumnDesc,
    FunctionDesc,
    SearchDesc,
    TableDesc,
    TypeDesc,
    ViewDesc,
)
from txndb.sql.catalog.snapshot import Catalog, Relation
from txndb.sql.types.core import USER_TYPES, format_type, type_owner
from txndb.sql.types.text.strings import quote_ident


def qualified(catalog: Catalog, found: FunctionDesc | TypeDesc | Relation | SearchDesc) -> str:
    """Return an object's quoted name, after that of its schema."""
    schema = catalog.by_id(found.schema_id)
    return f"{'pg_catalog' if schema is None else quote_ident(schema.name)}.{quote_ident(found.name)}"


def argument_oid(catalog: Catalog, argument: ArgumentDesc | ColumnDesc) -> int:
    """Return the oid of the type that an argument or column was declared with.

    For a domain or an array of one, this is the domain's oid or its array's, whereas `type_oid` has the base type.
    """
    domain = catalog.by_id(argument.domain_id) if argument.domain_id else None
    return (
        domain.oid + (domain.base_oid != argument.type_oid)
        if isinstance(domain, TypeDesc)
        else argument.type_oid
    )


def qualified_type(catalog: Catalog, argument: ArgumentDesc) -> str:
    """Return the name of an argument's declared type, with its schema unless it is built in."""
    oid = argument_oid(catalog, argument)
    owner = catalog.by_id(type_owner(oid)) if oid >= USER_TYPES else None
    if isinstance(owner, TypeDesc | TableDesc | ViewDesc):
        return qualified(catalog, owner) + "[]" * (oid % 2)
    return format_type(oid)
