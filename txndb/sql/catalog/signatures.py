"""Formats function signatures and type names for messages and the system catalog."""

from __future__ import annotations

from collections.abc import Sequence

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


def qualified(
    catalog: Catalog,
    found: FunctionDesc | TypeDesc | Relation | SearchDesc,
    path: Sequence[str] = ("public",),
) -> str:
    """Return an object's quoted name, qualified with its schema unless that is in the search path `path`."""
    schema = catalog.by_id(found.schema_id)
    name = quote_ident(found.name)
    return name if schema is None or schema.name in path else f"{quote_ident(schema.name)}.{name}"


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


def argument_type(catalog: Catalog, argument: ArgumentDesc, path: Sequence[str] = ("public",)) -> str:
    """Return the name of an argument's declared type."""
    oid = argument_oid(catalog, argument)
    owner = catalog.by_id(type_owner(oid)) if oid >= USER_TYPES else None
    if isinstance(owner, TypeDesc | TableDesc | ViewDesc):
        return qualified(catalog, owner, path) + "[]" * (oid % 2)
    return format_type(oid)


def signature_of(catalog: Catalog, function: FunctionDesc, path: Sequence[str] = ("public",)) -> str:
    """Format a function as `name(type,type)`."""
    inputs = ",".join(argument_type(catalog, argument, path) for argument in function.inputs)
    return f"{qualified(catalog, function, path)}({inputs})"
