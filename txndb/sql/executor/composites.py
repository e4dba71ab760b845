"""Encodes and decodes values of composite types (`CREATE TYPE … AS (…)`) for storage.

A value is stored as a nested row, with each attribute at a fixed position. So attributes can be added and dropped, like
columns, without rewriting stored data.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import partial

import msgspec

from txndb.encoding.rows import RowDecoder, RowEncoder, pack_row, reader, written
from txndb.encoding.values import BoundedArray, with_bounds
from txndb.primitives.datum import Datum
from txndb.sql.catalog.descriptors import ColumnDesc
from txndb.sql.catalog.rowtypes import as_fields
from txndb.sql.types.core import ROW_TYPES, type_by_oid
from txndb.sql.types.nested.records import Record, class_of

_Convert = Callable[[Datum], Datum]


def of_elements(convert: _Convert, value: list[Datum]) -> list[Datum]:
    """Convert the elements of an array that are not NULL."""
    made = [v if v is None else of_elements(convert, v) if isinstance(v, list) else convert(v) for v in value]
    return with_bounds(made, value.lower) if type(value) is BoundedArray else made


def _converters(column: ColumnDesc) -> tuple[_Convert, _Convert]:
    """Return the functions that convert a non-NULL value to its stored form and back."""
    type_ = type_by_oid(column.type_oid)
    if column.type_oid < ROW_TYPES:
        return written, reader(type_.row_kind) or (lambda value: value)
    made = class_of(as_fields(column.fields))
    fields = [(field.position, *_converters(field)) for field in column.fields]
    width = fields[-1][0] + 1 if fields else 0

    def pack(value: Record) -> bytes:
        cells: list[Datum] = [None] * width
        for (at, write, _), item in zip(fields, value, strict=True):
            cells[at] = None if item is None else written(write(item))
        return pack_row(cells)

    def unpack(data: bytes) -> Record:
        cells = msgspec.msgpack.decode(data)
        return made(
            None if at >= len(cells) or cells[at] is None else read(cells[at]) for at, _, read in fields
        )

    read_array = reader(type_.row_kind)
    if read_array is None:
        return pack, unpack
    return partial(of_elements, pack), lambda value: of_elements(unpack, read_array(value))


def with_composites(
    columns: Iterable[tuple[int, ColumnDesc]], codec: tuple[RowEncoder, RowDecoder]
) -> tuple[RowEncoder, RowDecoder]:
    """Wrap a row encoder and decoder so that they also convert composite values to and from their stored form.

    `columns` pairs each position in the row with its column. If none is composite, `codec` is returned unchanged.
    """
    slots = [(slot, _converters(column)) for slot, column in columns if column.type_oid >= ROW_TYPES]
    if not slots:
        return codec
    encode, decode = codec

    def converted(row: Sequence[Datum], way: int) -> tuple[Datum, ...]:
        cells = list(row)
        for slot, ways in slots:
            if cells[slot] is not None:
                cells[slot] = ways[way](cells[slot])
        return tuple(cells)

    return lambda row: encode(converted(row, 0)), lambda data: converted(decode(data), 1)
