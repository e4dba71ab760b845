"""pg_column_size, which gives about the size that a value has in PostgreSQL's memory, without compression."""

from __future__ import annotations

from functools import partial
from typing import Final

from txndb.primitives.datum import Datum
from txndb.sql.functions.definition import Builtin, Function, Generic, added
from txndb.sql.large_values import paced
from txndb.sql.types.binio import binary_encoder
from txndb.sql.types.core import ANY, INT4, NUMERIC, UNKNOWN, SqlType, element_of
from txndb.sql.types.nested.records import field_types
from txndb.sql.types.representations import ValueKind

LENGTH_WORD_BYTES: Final = 4
HEADER_BYTES: Final = 24
"""The size of the header of a row, and of an array with one dimension."""
EMPTY_ARRAY_BYTES: Final = 16


def _size(type_: SqlType, value: Datum) -> int:
    if value is None:
        return 0
    if type_.length > 0:
        return type_.length
    if (element := element_of(type_)) is not None:
        return HEADER_BYTES + _elements_size(element, value) if value else EMPTY_ARRAY_BYTES
    if type_.kind == ValueKind.RECORD:
        return HEADER_BYTES + sum(map(_size, field_types(value), value))
    if isinstance(value, str):
        length = len(value) if value.isascii() else len(value.encode())
        return length + (1 if type_.oid == UNKNOWN.oid else LENGTH_WORD_BYTES)
    encoded = binary_encoder(type_)(value)
    # The header of a numeric is two bytes shorter than in its binary format.
    return len(encoded) - 2 if type_.oid == NUMERIC.oid else len(encoded) + LENGTH_WORD_BYTES


def _elements_size(element: SqlType, values: list[Datum]) -> int:
    if values and isinstance(values[0], list):
        return sum(_elements_size(element, inner) for inner in paced(values))
    return sum(_size(element, value) for value in paced(values))


BUILTINS: Final[tuple[Builtin, ...]] = added(
    15,
    Function("pg_column_size", (ANY,), INT4, Generic(lambda types: partial(_size, types[0])), volatility="s"),
)
