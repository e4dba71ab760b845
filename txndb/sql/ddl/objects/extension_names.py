"""Keeps users' functions and types from taking the place of an installed extension's members.

A user's object hides a member of the same name in the same schema. Whoever may create objects there could thus run code
in every session that calls the member, even by its qualified name and exact argument types.
"""

from __future__ import annotations

from collections.abc import Iterator

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.catalog.descriptors import (
    Descriptor,
    ExtensionDesc,
    FunctionDesc,
    TableDesc,
    TypeDesc,
    ViewDesc,
)
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.ddl.context import DdlContext
from txndb.sql.functions.registry import AGGREGATES, FUNCTION_EXTENSIONS, FUNCTIONS, SET_FUNCTIONS
from txndb.sql.types.core import TYPE_EXTENSIONS


def check_member_names(c: DdlContext, before: Catalog) -> None:
    """Raise 42723 or 42710 if the statement has created, renamed or moved an object onto a member, or the reverse."""
    for old, made in c.changes_since(before):
        if made is None or _place_of(old) == _place_of(made):
            continue
        if isinstance(made, ExtensionDesc):
            for other in _namesakes_of_members(c.catalog, made):
                _check(c.catalog, other)
        else:
            _check(c.catalog, made)


def _place_of(found: Descriptor | None) -> tuple[object, ...]:
    return getattr(found, "schema_id", None), getattr(found, "name", None)


def _namesakes_of_members(catalog: Catalog, extension: ExtensionDesc) -> Iterator[Descriptor]:
    here, schema_id = extension.database_id, extension.schema_id
    for name, owner in FUNCTION_EXTENSIONS.items():
        if owner == extension.name:
            yield from catalog.overloads(here, name, schema_id)
    for name, owner in TYPE_EXTENSIONS.items():
        if owner == extension.name:
            yield from filter(
                None, (catalog.type(here, name, schema_id), catalog.relation(here, name, schema_id))
            )


def _check(catalog: Catalog, own: Descriptor) -> None:
    if isinstance(own, FunctionDesc):
        name = FUNCTION_EXTENSIONS.get(own.name) if _has_signature_of_member(own) else None
        code, what = (
            SqlState.DUPLICATE_FUNCTION,
            f'function "{own.name}" already exists with same argument types',
        )
    elif isinstance(own, TypeDesc | TableDesc | ViewDesc):
        name = TYPE_EXTENSIONS.get(own.name)
        code, what = SqlState.DUPLICATE_OBJECT, f'type "{own.name}" already exists'
    else:
        return
    extension = catalog.extension(own.database_id, name) if name else None
    if extension is not None and extension.schema_id == own.schema_id:
        raise sql_error(code, what, detail=f'Extension "{name}" has one of that name in the same schema.')


def _has_signature_of_member(function: FunctionDesc) -> bool:
    oids = tuple(argument.type_oid for argument in function.inputs)
    return any(
        one.extension and one.args[: len(oids)] == oids and len(oids) >= len(one.args) - one.optional
        for table in (FUNCTIONS, SET_FUNCTIONS, AGGREGATES)
        for one in table.get(function.name, ())
    ) and not any(argument.domain_id for argument in function.inputs)
