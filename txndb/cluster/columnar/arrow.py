"""Converts row versions to Arrow, and Arrow tables to bytes. It is imported with DuckDB, when a node first needs it."""

from __future__ import annotations

from collections.abc import Sequence
from decimal import Decimal
from operator import attrgetter
from typing import Final

import numpy as np
import pyarrow as pa

from txndb.cluster.columnar.key_ranges import place_of
from txndb.cluster.columnar.outputs import Page
from txndb.encoding.rows import join_rows, part_decoder
from txndb.exceptions import ColumnarError
from txndb.primitives.datum import Datum
from txndb.sql.catalog.columnar import ColumnSummary, CopiedColumn, CopiedTable

_TYPES: Final = {
    "BOOLEAN": pa.bool_(),
    "BIGINT": pa.int64(),
    "HUGEINT": pa.decimal128(38, 0),
    "DOUBLE": pa.float64(),
    "VARCHAR": pa.string(),
    "BLOB": pa.binary(),
}
_EMPTY_ROW: Final = b"\x90"
SCALE_MAX: Final = 36


class VersionConverter:
    """Converts one table's MVCC row versions to Arrow, and tracks the magnitude and scale of each column's values."""

    def __init__(self, table: CopiedTable) -> None:
        self._columns = table.columns
        self.summaries = {column.position: ColumnSummary() for column in table.columns}
        """The `ColumnSummary` of each column, by position.

        A column's entry is removed permanently once it has a value that DuckDB cannot hold exactly. Queries then cannot
        read that column from the copy (rule V5).
        """
        width = max(self.summaries, default=-1) + 1
        missing = {column.position: column.missing for column in table.columns}
        self._decode = part_decoder(["str"] * width, [missing.get(index) for index in range(width)], missing)

    def convert(
        self, keys: Sequence[bytes], born: Sequence[int], died: Sequence[int], rows: Sequence[bytes]
    ) -> pa.RecordBatch:
        """Convert row versions to an Arrow record batch. An empty row stands for a deletion.

        `born` holds each version's commit timestamp, and `died` the timestamp at which it stopped being visible.
        """
        decoded = self._decode(join_rows([row or _EMPTY_ROW for row in rows]))
        arrays = {"key": pa.array(keys, pa.binary()), "place": pa.array(map(place_of, keys), pa.uint64())}
        arrays["born"] = pa.array(born, pa.uint64())
        arrays["died"] = pa.array(died, pa.uint64())
        for column in self._columns:
            position = column.position
            if position in self.summaries:
                try:
                    values, scales, summary = _convert_column(
                        column, list(map(attrgetter(f"c{position}"), decoded))
                    )
                    self.summaries[position] = self.summaries[position].merged(summary, column.kind)
                except (ValueError, TypeError, ArithmeticError):
                    del self.summaries[position]
            if position not in self.summaries:
                values, scales, _ = _convert_column(column, [None] * len(rows))
            arrays[f"c{position}"] = values
            if column.kind == "decimal":
                arrays[f"s{position}"] = scales
        return pa.record_batch(arrays)


def _convert_column(
    column: CopiedColumn, stored: list[Datum]
) -> tuple[pa.Array, pa.Array | None, ColumnSummary]:
    """Convert one column to Arrow. Return its values, each value's scale (for numerics only), and its
    `ColumnSummary`.
    """
    if column.kind == "decimal":
        return _convert_numerics(stored, _TYPES[column.duckdb_type])
    values = pa.array(stored, _TYPES[column.duckdb_type])
    summary = ColumnSummary()
    if column.duckdb_type in ("VARCHAR", "BLOB") and stored:
        offsets = np.frombuffer(values.buffers()[1], np.int32, len(values) + 1)
        summary = ColumnSummary(int(np.diff(offsets).max()).bit_length())
    elif column.kind in ("int", "float") and values.null_count < len(values):
        numbers = (values.drop_null() if values.null_count else values).to_numpy()
        if column.kind == "int":
            summary = ColumnSummary(max(int(numbers.max()), -int(numbers.min())).bit_length())
        elif np.signbit(numbers[numbers == 0]).any():
            raise ValueError(
                "a floating-point column contains -0, which a columnar copy cannot store: DuckDB would "
                "turn it into 0"
            )
        elif len(exponents := np.frexp(numbers[np.isfinite(numbers) & (numbers != 0)])[1]):
            summary = ColumnSummary(max(0, int(exponents.max())) + 1, (0, max(0, 53 - int(exponents.min()))))
    return values, None, summary


def _convert_numerics(
    stored: list[Datum], arrow_type: pa.DataType
) -> tuple[pa.Array, pa.Array | None, ColumnSummary]:
    digits = {}
    scales = {}
    for text in filter(None, set(stored)):
        whole, _, fraction = (f"{Decimal(text):f}" if "E" in text else text).partition(".")
        digits[text] = int(whole + fraction)  # this refuses NaN and infinities
        scales[text] = len(fraction)
    summary = ColumnSummary()
    if scales:
        low = min(scales.values())
        high = max(scales.values())
        if high > SCALE_MAX:
            raise ValueError("a numeric value has too many digits for a columnar copy")
        rescaled = (
            digits.values()
            if low == high
            else [digits[number] * 10 ** (high - scales[number]) for number in digits]
        )
        summary = ColumnSummary(max(map(abs, rescaled)).bit_length(), (low, high))
    values = pa.array(list(map(digits.get, stored)), arrow_type)
    return values, pa.array(list(map(scales.get, stored)), pa.int8()), summary


def table_of(batches: Sequence[pa.RecordBatch]) -> pa.Table:
    return pa.Table.from_batches(batches)


def versions_table(keys: Sequence[bytes], born: Sequence[int]) -> pa.Table:
    return pa.table({"key": pa.array(keys, pa.binary()), "born": pa.array(born, pa.uint64())})


def to_bytes(table: pa.Table) -> bytes:
    sink = pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, table.schema) as writer:
        writer.write_table(table)
    return bytes(sink.getvalue())


def to_pages(table: pa.Table, partition_count: int, page_bytes: int) -> list[Page]:
    """Encode rows as Arrow IPC streams of about `page_bytes` at most.

    With a `partition_count`, the last column chooses each row's partition, and is left out. Otherwise all are in the
    first. The result has a page even if there are no rows, because a page also describes the columns.
    """
    parts = [table]
    if partition_count:
        numbers = table.column(table.num_columns - 1).to_numpy()
        rows = table.remove_column(table.num_columns - 1).combine_chunks()
        parts = [rows.take(np.flatnonzero(numbers == number)) for number in range(partition_count)]
    pages = [
        Page(number, piece.num_rows, to_bytes(piece))
        for number, part in enumerate(parts)
        if part.num_rows
        for piece in _halved(part, page_bytes)
    ]
    return pages or [Page(0, 0, to_bytes(parts[0]))]


def _halved(table: pa.Table, bytes_max: int) -> list[pa.Table]:
    if table.num_rows == 1 or table.nbytes <= bytes_max:
        return [table]
    half = table.num_rows // 2
    return _halved(table[:half], bytes_max) + _halved(table[half:], bytes_max)


def without_rows(stream: bytes) -> bytes:
    """Return an Arrow IPC stream with the same columns as another, and no rows."""
    return to_bytes(pa.ipc.open_stream(stream).schema.empty_table())


def from_bytes(streams: Sequence[bytes]) -> pa.Table:
    """Decode Arrow IPC streams that have the same columns, and concatenate them into one table."""
    try:
        return pa.concat_tables([pa.ipc.open_stream(stream).read_all() for stream in streams])
    except (pa.ArrowException, OSError) as error:
        raise ColumnarError("could not combine the Arrow results from other nodes") from error
