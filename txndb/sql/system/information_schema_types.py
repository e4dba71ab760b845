"""The views of information_schema about domains, composite types, array elements and collations."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import Any, Final

from txndb.sql.binder.printing import definition_sql
from txndb.sql.catalog.descriptors import ArgumentDesc, ColumnDesc, TypeDesc, recorded
from txndb.sql.catalog.not_nulls import domain_not_null
from txndb.sql.catalog.signatures import argument_oid
from txndb.sql.system.collations import all_collations
from txndb.sql.system.information_schema import collation_columns, info_columns, is_nullable, size_columns
from txndb.sql.system.objects import qualified_name, specific_name
from txndb.sql.system.relations import Maker, Row, View
from txndb.sql.system.routines import data_type_columns
from txndb.sql.types.core import USER_TYPES, format_type, type_by_oid


def _accessible(view: View, objects: Any) -> list[Any]:
    may = view.info.acl_checker(view.catalog)
    return [one for one in objects if may.owns(one) or may.privileges(one)]


def _types(view: View) -> list[TypeDesc]:
    return _accessible(view, view.catalog.types(view.info.database_id))


def _value_of(domain: TypeDesc) -> ColumnDesc:
    """Return a stand-in column with a domain's base type and collation, so that code for columns can describe it."""
    collation = tuple(("attcollation", oid) for oid in recorded(domain).values())
    return ColumnDesc(
        0,
        "",
        domain.base_oid,
        domain.typmod,
        domain_id=domain.domain_id,
        recorded=collation,
        collation=domain.collation,
    )


def domains(view: View) -> Iterator[Row]:
    for domain, value in ((one, _value_of(one)) for one in _types(view) if one.base_oid):
        yield {
            **qualified_name(view, "domain", domain),
            **data_type_columns(view, value),
            "data_type": "USER-DEFINED"
            if argument_oid(view.catalog, value) >= USER_TYPES
            else format_type(value.type_oid),
            **({} if domain.domain_id else size_columns(value.type_oid, value.typmod)),
            **collation_columns(view, value),
            "domain_default": domain.default and definition_sql(view.context, domain.default),
            "dtd_identifier": "1",
        }


def domain_constraints(view: View) -> Iterator[Row]:
    for domain in _types(view):
        not_null = domain_not_null(domain) if view.postgres.names_not_null_constraints else None
        for name in [check.name for check in domain.checks] + ([not_null.name] if not_null else []):
            names = qualified_name(view, "domain", domain) | qualified_name(view, "constraint", domain, name)
            yield names | {"is_deferrable": "NO", "initially_deferred": "NO"}


def user_defined_types(view: View) -> Iterator[Row]:
    fixed = {"user_defined_type_category": "STRUCTURED", "is_instantiable": "YES"}
    return (
        {**qualified_name(view, "user_defined_type", one), **fixed} for one in _types(view) if one.composite
    )


def attributes(view: View) -> Iterator[Row]:
    for composite in _types(view):
        for column in composite.columns:
            yield {
                **qualified_name(view, "udt", composite),
                **data_type_columns(view, column, "attribute_"),
                **size_columns(column.type_oid, column.typmod),
                **collation_columns(view, column),
                "attribute_name": column.name,
                "ordinal_position": column.position + 1,
                "is_nullable": is_nullable(view, column),
                "dtd_identifier": str(column.position + 1),
                "is_derived_reference_attribute": "NO",
            }


def _typed_parts(view: View) -> Iterator[tuple[Row, int, ColumnDesc | ArgumentDesc]]:
    """Yield (owning object, ordinal position, descriptor) for each column, attribute, domain, parameter and result."""
    catalog = view.catalog
    here = view.info.database_id
    tables = [table for table in catalog.tables(here) if not table.query]
    for found in _accessible(view, [*tables, *catalog.views(here), *catalog.types(here)]):
        domain = isinstance(found, TypeDesc) and found.base_oid
        kind = "DOMAIN" if domain else "USER-DEFINED TYPE" if isinstance(found, TypeDesc) else "TABLE"
        owner = {**qualified_name(view, "object", found), "object_type": kind}
        columns = [_value_of(found)] if domain else found.columns
        yield from ((owner, column.position + 1, column) for column in columns if not column.hidden)
    for found in _accessible(view, catalog.functions(here)):
        owner = specific_name(view, "object", found) | {"object_type": "ROUTINE"}
        yield from ((owner, number, part) for number, part in enumerate((found.result, *found.arguments)))


def data_type_privileges(view: View) -> Iterator[Row]:
    functions = view.catalog.functions(view.info.database_id)
    procedures = {specific_name(view, "object", one)["object_name"] for one in functions if one.procedure}
    for owner, number, _ in _typed_parts(view):
        has_type = number > 0 or owner["object_name"] not in procedures
        yield {**owner, "dtd_identifier": str(number) if has_type else None}


def element_types(view: View) -> Iterator[Row]:
    for owner, number, part in _typed_parts(view):
        type_ = type_by_oid(argument_oid(view.catalog, part))
        if (element := type_.element) and type_.category == "A":
            yield {
                **owner,
                **data_type_columns(view, ArgumentDesc("", element)),
                **(collation_columns(view, part) if isinstance(part, ColumnDesc) else {}),
                "collection_type_identifier": str(number),
                "dtd_identifier": f"a{number}",
            }


def _collations(more: Row, view: View) -> Iterator[Row]:
    for schema, name in all_collations(view):
        yield {
            "collation_catalog": view.info.database,
            "collation_schema": schema,
            "collation_name": name,
            **more,
        }


def character_sets(view: View) -> Iterator[Row]:
    names = {"character_set_name": "UTF8", "character_repertoire": "UCS", "form_of_use": "UTF8"}
    yield names | {"default_collate_catalog": view.info.database}


def _projection(source: Maker, prefixes: tuple[str, ...], view: View) -> Iterator[Row]:
    """Derive an information_schema view from the rows of `source`, keeping the columns that start with `prefixes`.

    A row is skipped if the name column of the first prefix is empty. For example, column_domain_usage has only those
    rows of `columns` that have a `domain_name`.
    """
    for row in source(view):
        if row.get(f"{prefixes[0]}name"):
            yield {name: value for name, value in row.items() if name.startswith(prefixes)}


_LISTS: Final = (
    domains,
    domain_constraints,
    user_defined_types,
    attributes,
    data_type_privileges,
    element_types,
    character_sets,
)
MAKERS: Final[dict[str, Maker]] = {
    **{make.__name__: make for make in _LISTS},
    "collations": partial(_collations, {"pad_attribute": "NO PAD"}),
    "collation_character_set_applicability": partial(_collations, {"character_set_name": "UTF8"}),
    "column_domain_usage": partial(_projection, info_columns, ("domain_", "table_", "column_name")),
    "column_udt_usage": partial(_projection, info_columns, ("udt_", "table_", "column_name")),
    "domain_udt_usage": partial(_projection, domains, ("udt_", "domain_c", "domain_s", "domain_n")),
}
