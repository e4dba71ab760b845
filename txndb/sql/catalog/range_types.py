"""Users' range types. The `SqlType` of one holds only its oid, and the types that belong to it are looked up here.

A range type and its multirange type have one descriptor each, and are created and dropped together.
"""

from __future__ import annotations

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.catalog.descriptors import TypeDesc
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.types.core import RangeTypes, type_by_oid


def range_types(catalog: Catalog, oid: int) -> RangeTypes:
    """Return the subtype, range and multirange that belong together, given the oid of one of the last two."""
    stored = catalog.type_by_oid(oid)
    range_ = catalog.by_id(stored.range_id) if stored is not None and stored.range_id else stored
    if not isinstance(range_, TypeDesc) or (multirange := catalog.multirange(range_.id)) is None:
        raise sql_error(SqlState.UNDEFINED_OBJECT, f"type with OID {oid} does not exist")
    subtype = type_by_oid(range_.subtype_oid).with_collation(range_.collation)
    return RangeTypes(subtype, type_by_oid(range_.oid), type_by_oid(multirange.oid))
