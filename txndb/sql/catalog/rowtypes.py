"""Composite types: those of CREATE TYPE … AS (…), and the row types of tables and views.

The `SqlType` of such a type holds only its oid. Its fields are looked up in the catalog here, which records that the
transaction depends on them, so that it conflicts with DDL that changes them (rule D9).
"""

from __future__ import annotations

from collections.abc import Iterable

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.catalog.descriptors import ColumnDesc, TableDesc, TypeDesc, ViewDesc, column_type
from txndb.sql.catalog.range_types import range_types
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.types.collations import Collation
from txndb.sql.types.core import ROW_TYPES, USER_TYPES, SqlType, format_type, type_by_oid, type_owner

Fields = tuple[tuple[str, SqlType], ...]


def row_type_of(owner: TableDesc | ViewDesc | TypeDesc) -> SqlType:
    return type_by_oid(ROW_TYPES + 2 * owner.id)


def attributes_of(catalog: Catalog, oid: int) -> list[ColumnDesc]:
    """The attributes of a composite type, or of the elements of an array of one."""
    owner = catalog.by_id(type_owner(oid))
    if not isinstance(owner, TableDesc | ViewDesc | TypeDesc):
        raise sql_error(SqlState.UNDEFINED_OBJECT, f"type with OID {oid} does not exist")
    return [column for column in owner.columns if not column.hidden]


def as_fields(columns: Iterable[ColumnDesc]) -> Fields:
    """Return the names and types of the columns."""
    return tuple((c.name, column_type(c)) for c in columns)


def fields_of(catalog: Catalog, type_: SqlType) -> Fields:
    """Return the fields of a row type, or () if they are unknown or the type is not a row type."""
    return as_fields(attributes_of(catalog, type_.oid)) if type_.category == "C" else type_.fields


def collation_of_fields(catalog: Catalog, oid: int) -> Collation | None:
    """Return the collation of a composite type or an array of one, or None if its texts compare by code point."""
    owner = catalog.by_id(type_owner(oid)) if oid >= ROW_TYPES else None
    if not isinstance(owner, TableDesc | ViewDesc | TypeDesc):
        return None
    fields = tuple(
        one.collation
        if one.collation and one.collation.locale
        else collation_of_fields(catalog, one.type_oid)
        for one in attributes_of(catalog, oid)
    )
    is_deterministic = all(one.deterministic for one in fields if one)
    return Collation(fields=fields, deterministic=is_deterministic) if any(fields) else None


def with_equality_of_fields(catalog: Catalog, type_: SqlType) -> SqlType:
    """Give a composite type its collation if that changes which values are equal, and return any other as it is."""
    collation = collation_of_fields(catalog, type_.oid)
    return type_ if collation is None or collation.deterministic else type_.with_collation(collation)


def stored_fields(catalog: Catalog, oid: int, within: tuple[int, ...] = ()) -> tuple[ColumnDesc, ...]:
    """Return the copy of a composite type's attributes that a column of that type keeps in `ColumnDesc.fields`.

    Other types give (). `within` has the ids of the enclosing types. Raise 42P16 if the type would contain one of them,
    and thus itself.
    """
    if oid < ROW_TYPES:
        return ()
    attributes = attributes_of(catalog, oid)
    if type_owner(oid) in within:
        raise sql_error(
            SqlState.INVALID_TABLE_DEFINITION,
            f"composite type {format_type(oid - oid % 2)} cannot be made a member of itself",
        )
    within = (*within, type_owner(oid))
    return tuple(
        ColumnDesc(
            c.position, c.name, c.type_oid, c.typmod, fields=stored_fields(catalog, c.type_oid, within)
        )
        for c in attributes
    )


def use_type(catalog: Catalog, oid: int) -> None:
    """Record that the statement depends on a user-defined type and on the types of its attributes (rule D9).

    A plan must do this for each type that it reads, because enum labels and field names are not looked up until it
    runs.
    """
    owner = catalog.by_id(type_owner(oid)) if oid >= USER_TYPES else None
    if isinstance(owner, TypeDesc) and owner.is_range:
        use_type(catalog, range_types(catalog, owner.oid).subtype.oid)
    elif isinstance(owner, TableDesc | ViewDesc | TypeDesc):
        for column in owner.columns:
            use_type(catalog, column.type_oid)
