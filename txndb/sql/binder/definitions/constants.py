"""Encodes and decodes the constants in expressions that the catalog stores, such as views and column defaults.

The encoding means the same value in every session, and survives a rename of an object that the value refers to.
"""

from __future__ import annotations

from typing import Any

from txndb.encoding.values import BoundedArray, with_bounds
from txndb.primitives.datum import Datum
from txndb.sql.catalog.definitions import Node, Value, node
from txndb.sql.catalog.rowtypes import as_fields, attributes_of
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.types import format_text, parse_text
from txndb.sql.types.core import REG_OIDS, USER_TYPES, SqlType, element_of
from txndb.sql.types.nested.records import class_of


def _needs_catalog(type_: SqlType) -> bool:
    oid = (element_of(type_) or type_).oid
    return oid >= USER_TYPES or oid in REG_OIDS


def stored_value(catalog: Catalog, type_: SqlType, value: Datum) -> Value:
    """Encode a constant for the catalog: as text for a plain built-in type, or else as a `Node` that uses ids."""
    if value is None:
        return None
    if not _needs_catalog(type_):
        return format_text(type_, value)
    if (element := element_of(type_)) is not None:
        items = node(
            "array", *(stored_value(catalog, type_ if type(v) is list else element, v) for v in value)
        )
        return node("bounds", items, *value.lower) if type(value) is BoundedArray else items
    if type_.category == "C":
        columns = attributes_of(catalog, type_.oid)
        fields: list[Value] = []
        for column, (_, field_type), field in zip(columns, as_fields(columns), value, strict=True):
            fields += column.position, stored_value(catalog, field_type, field)
        return node("composite", *fields)
    if type_.oid not in REG_OIDS:
        return node("label", value)
    if type_.name == "regtype":
        return node("type", value, -1)
    return node("object" if hasattr(catalog.by_id(value), "schema_id") else "label", value)


def loaded_value(catalog: Catalog, type_: SqlType, stored: Value) -> Datum:
    """Decode a constant that `stored_value` encoded. An attribute added to a composite type since then is NULL."""
    if not isinstance(stored, Node):
        return None if stored is None else parse_text(type_, str(stored))
    if stored.kind == "bounds":
        lower: Any = stored.fields[1:]
        return with_bounds(loaded_value(catalog, type_, stored.fields[0]), lower)
    if stored.kind == "array":
        element = element_of(type_) or type_
        nested = [isinstance(item, Node) and item.kind == "array" for item in stored.fields]
        return [
            loaded_value(catalog, type_ if is_array else element, item)
            for item, is_array in zip(stored.fields, nested, strict=True)
        ]
    if stored.kind == "composite":
        columns = attributes_of(catalog, type_.oid)
        values = dict(zip(stored.fields[::2], stored.fields[1::2], strict=True))
        fields = as_fields(columns)
        pairs = zip(columns, fields, strict=True)
        return class_of(fields)([loaded_value(catalog, t, values.get(c.position)) for c, (_, t) in pairs])
    return stored.fields[0]
