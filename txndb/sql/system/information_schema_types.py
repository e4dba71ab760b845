"""The views of information_schema about domains, composite types, array elements and collations."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Final

from txndb.sql.binder.printing import definition_sql
from txndb.sql.catalog.descriptors import (
    ArgumentDesc,
    ColumnDesc,
    FunctionDesc,
    TableDesc,
    TypeDesc,
    ViewDesc,
    recorded,
)
from txndb.sql.catalog.not_nulls import domain_not_null
from txndb.sql.catalog.signatures import argument_oid
from txndb.sql.system.collations import all_collations
from txndb.sql.system.information_schema import collation_columns, info_columns, is_nullable, size_columns
from txndb.sql.system.information_schema_acl import has_access
from txndb.sql.system.objects import qualified_name, specific_name
from txndb.sql.system.relations import CONDITIONS, Maker, Row, View
from txndb.sql.system.routines import data_type_columns
from txndb.sql.system.sections import Sections, each, later, shown_if
from txndb.sql.types.core import USER_TYPES, format_type, type_by_oid


def _each_accessible(*kinds: type) -> Callable[[Callable[[View, Any], Iterator[Row]]], Sections]:
    """Like `each`, but show an object's rows only to the roles that own it or have any privilege on it."""
    return lambda make: each(*kinds)(
        lambda view, found: (shown_if(row, has_access, found) for row in make(view, found))
    )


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


@_each_accessible(TypeDesc)
def domains(view: View, domain: TypeDesc) -> Iterator[Row]:
    if domain.base_oid:
        value = _value_of(domain)
        yield {
            **qualified_name(view, "domain", domain),
            **data_type_columns(view, value),
            "data_type": "USER-DEFINED"
            if argument_oid(view.catalog, value) >= USER_TYPES
            else format_type(value.type_oid),
            **({} if domain.domain_id else size_columns(value.type_oid, value.typmod)),
            **collation_columns(view, value),
            "domain_default": domain.default and later(definition_sql, domain.default),
            "dtd_identifier": "1",
        }


@_each_accessible(TypeDesc)
def domain_constraints(view: View, domain: TypeDesc) -> Iterator[Row]:
    not_null = domain_not_null(domain)
    for name in [check.name for check in domain.checks] + ([not_null.name] if not_null else []):
        names = qualified_name(view, "domain", domain) | qualified_name(view, "constraint", domain, name)
        yield names | {"is_deferrable": "NO", "initially_deferred": "NO"}


@_each_accessible(TypeDesc)
def user_defined_types(view: View, type_: TypeDesc) -> Iterator[Row]:
    if type_.composite:
        fixed = {"user_defined_type_category": "STRUCTURED", "is_instantiable": "YES"}
        yield {**qualified_name(view, "user_defined_type", type_), **fixed}


@_each_accessible(TypeDesc)
def attributes(view: View, composite: TypeDesc) -> Iterator[Row]:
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


_Typed = TableDesc | ViewDesc | TypeDesc | FunctionDesc


def _typed_parts(view: View, found: _Typed) -> Iterator[tuple[Row, int, ColumnDesc | ArgumentDesc]]:
    """Yield (owning object, ordinal position, descriptor) for each column, attribute, domain, parameter and result."""
    if isinstance(found, FunctionDesc):
        owner = specific_name(view, "object", found) | {"object_type": "ROUTINE"}
        yield from ((owner, number, part) for number, part in enumerate((found.result, *found.arguments)))
    elif not (isinstance(found, TableDesc) and found.query):
        kind = "USER-DEFINED TYPE" if isinstance(found, TypeDesc) else "TABLE"
        columns = found.columns
        if isinstance(found, TypeDesc) and found.base_oid:
            kind, columns = "DOMAIN", (_value_of(found),)
        owner = {**qualified_name(view, "object", found), "object_type": kind}
        yield from ((owner, column.position + 1, column) for column in columns if not column.hidden)


@_each_accessible(TableDesc, ViewDesc, TypeDesc, FunctionDesc)
def data_type_privileges(view: View, found: _Typed) -> Iterator[Row]:
    for owner, number, _ in _typed_parts(view, found):
        has_type = number > 0 or not (isinstance(found, FunctionDesc) and found.procedure)
        yield {**owner, "dtd_identifier": str(number) if has_type else None}


@_each_accessible(TableDesc, ViewDesc, TypeDesc, FunctionDesc)
def element_types(view: View, found: _Typed) -> Iterator[Row]:
    for owner, number, part in _typed_parts(view, found):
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


def _projection(source: Sections, *prefixes: str) -> Sections:
    """Derive an information_schema view from the rows of `source`, keeping the columns that start with `prefixes`.

    A row is skipped if the name column of the first prefix is empty. For example, column_domain_usage has only those
    rows of `columns` that have a `domain_name`.
    """

    def project(view: View, row: Row) -> Row | None:
        if not row.get(f"{prefixes[0]}name"):
            return None
        return {name: value for name, value in row.items() if name.startswith((*prefixes, CONDITIONS))}

    return source.mapped(project)


MAKERS: Final[dict[str, Maker]] = {
    "domains": domains,
    "domain_constraints": domain_constraints,
    "user_defined_types": user_defined_types,
    "attributes": attributes,
    "data_type_privileges": data_type_privileges,
    "element_types": element_types,
    "character_sets": character_sets,
    "collations": partial(_collations, {"pad_attribute": "NO PAD"}),
    "collation_character_set_applicability": partial(_collations, {"character_set_name": "UTF8"}),
    "column_domain_usage": _projection(info_columns, "domain_", "table_", "column_name"),
    "column_udt_usage": _projection(info_columns, "udt_", "table_", "column_name"),
    "domain_udt_usage": _projection(domains, "udt_", "domain_c", "domain_s", "domain_n"),
}
