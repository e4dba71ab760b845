"""Decides whether values that were read under an earlier catalog mean the same in today's."""

from __future__ import annotations

from txndb.sql.catalog.descriptors import TableDesc, TypeDesc, ViewDesc
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.types.core import USER_TYPES, SqlType, type_owner


def keeps_its_values(type_: SqlType, past: Catalog, today: Catalog) -> bool:
    """Whether a type and its collation still exist, and represent all earlier values as they did."""
    if type_.collation is not None and type_.collation.id and today.by_id(type_.collation.id) is None:
        return False
    return _is_unchanged(type_.oid, past, today) and all(
        keeps_its_values(field, past, today) for _, field in type_.fields
    )


def is_same_domain(domain_id: int, past: Catalog, today: Catalog) -> bool:
    """Whether a domain and those below it are unchanged, so that its earlier values need no check."""
    was = past.by_id(domain_id)
    if not isinstance(was, TypeDesc) or was != today.by_id(domain_id):
        return False
    return not was.domain_id or is_same_domain(was.domain_id, past, today)


def _is_unchanged(oid: int, past: Catalog, today: Catalog) -> bool:
    if oid < USER_TYPES:
        return True
    was, now = past.by_id(type_owner(oid)), today.by_id(type_owner(oid))
    if not (
        isinstance(was, TypeDesc | TableDesc | ViewDesc) and isinstance(now, TypeDesc | TableDesc | ViewDesc)
    ):
        return False
    if isinstance(was, TypeDesc) and isinstance(now, TypeDesc) and was.labels:
        return {label.number for label in was.labels} <= {label.number for label in now.labels}
    return row_shape(was) == row_shape(now) and all(
        _is_unchanged(column.type_oid, past, today) for column in was.columns
    )


def row_shape(owner: TypeDesc | TableDesc | ViewDesc) -> list[tuple[int, int, int]]:
    """Return what decides how a composite value of this type or relation is represented."""
    return [
        (column.position, column.type_oid, column.typmod) for column in owner.columns if not column.hidden
    ]
