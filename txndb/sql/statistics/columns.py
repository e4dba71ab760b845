"""The stored form of column statistics, and their mapping to a table's current columns."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

import msgspec

from txndb.encoding.rows import row_codec
from txndb.primitives.datum import Datum
from txndb.sql.catalog.descriptors import ColumnDesc, TableDesc, column_type
from txndb.sql.catalog.statistics import ColumnStatistics
from txndb.sql.executor.composites import with_composites

ColumnKey = tuple[int, int]
"""Identifies a column in stored statistics.

It is (0, position) for a stored column. A virtual column, which holds an index expression, can change its position, so
its key is (index id, its number among that index's inputs).
"""


class ColumnRecord(msgspec.Struct, frozen=True):
    """The stored form of `ColumnStatistics`. Each common value and histogram bound is encoded as a one-column row."""

    key: ColumnKey
    type_oid: int
    null_fraction: float
    distinct: float
    width: int
    common_values: list[bytes] = []
    common_frequencies: list[float] = []
    histogram: list[bytes] = []
    correlation: float | None = None


class Distributions(msgspec.Struct, frozen=True):
    """The column statistics of a table's own rows, and of its rows together with those of its descendants."""

    own: list[ColumnRecord] = []
    inherited: list[ColumnRecord] = []


_decode: Final = msgspec.msgpack.Decoder(Distributions).decode


def decode_distributions(data: bytes) -> Distributions:
    return _decode(data) if data else Distributions()


def keyed_columns(table: TableDesc) -> dict[ColumnKey, ColumnDesc]:
    """Return the columns that can have statistics, by their `ColumnKey`. The expressions of an index that is still
    being built are left out, because they have no values yet.
    """
    found = {(0, column.position): column for column in table.columns if not column.virtual}
    for index in table.indexes:
        for place, column in enumerate(map(table.column_at, index.inputs)):
            if column.virtual and index.valid:
                found[index.id, place] = column
    return found


def value_codec(column: ColumnDesc) -> tuple[Callable[[Datum], bytes], Callable[[bytes], Datum]]:
    """Return the functions that encode and decode one value of a column."""
    encode, decode = with_composites([(0, column)], row_codec([column_type(column).row_kind]))
    return lambda value: encode((value,)), lambda data: decode(data)[0]


def column_statistics(table: TableDesc, records: Iterable[ColumnRecord]) -> dict[int, ColumnStatistics]:
    """Decode stored column statistics into a map by column position. Columns that were dropped or have changed their
    type are left out.
    """
    columns = keyed_columns(table)
    found = {}
    for record in records:
        column = columns.get(record.key)
        if column is not None and column.type_oid == record.type_oid:
            _, decode = value_codec(column)
            found[column.position] = ColumnStatistics(
                record.type_oid,
                record.null_fraction,
                record.distinct,
                record.width,
                tuple(map(decode, record.common_values)),
                tuple(record.common_frequencies),
                tuple(map(decode, record.histogram)),
                record.correlation,
            )
    return found
