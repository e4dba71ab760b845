"""COPY's binary format: a signature, rows of fields with their lengths, and -1 at the end.

Numbers are big-endian. A row is the count of its fields (two bytes), then for each its length (four bytes, -1 for NULL)
and its type's binary form.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Sequence
from typing import Final

from txndb.exceptions import SqlError, TxndbError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql import types
from txndb.sql.copy.rows import RowBuffer
from txndb.sql.executor.codegen import Row

SIGNATURE: Final = b"PGCOPY\n\xff\r\n\0"
HEADER: Final = SIGNATURE + bytes(8)
"""The header has no flags and no extension area."""
TRAILER: Final = b"\xff\xff"
FIELD_BYTES_MAX: Final = 1 << 30
_NULL: Final = b"\xff\xff\xff\xff"
_LENGTH: Final = struct.Struct("!i")
_COUNT: Final = struct.Struct("!h")
_FLAGS: Final = struct.Struct("!Ii")
_CRITICAL: Final = 0xFFFF0000


def row_writer(
    column_types: Sequence[types.SqlType], env: types.EvalContext
) -> Callable[[Sequence[Row]], list[bytes]]:
    """Return a function that encodes rows in the binary format."""
    encoders = [types.binary_encoder(t, env) for t in column_types]
    count = _COUNT.pack(len(encoders))

    def write(row: Row) -> bytes:
        parts = [count]
        for value, encode in zip(row, encoders, strict=True):
            if value is None:
                parts.append(_NULL)
            else:
                data = encode(value)
                parts += (_LENGTH.pack(len(data)), data)
        return b"".join(parts)

    return lambda rows: [write(row) for row in rows]


class _NeedMoreData(Exception):
    """The input is incomplete, and more data must arrive first."""


def _format_error(message: str) -> SqlError:
    return sql_error(SqlState.BAD_COPY_FILE_FORMAT, message)


class BinaryReader:
    """An incremental decoder of the binary data of one COPY."""

    def __init__(
        self, names: Sequence[str], column_types: Sequence[types.SqlType], env: types.EvalContext
    ) -> None:
        self._names = names
        self._decoders = [types.binary_decoder(t, env) for t in column_types]
        self._data = b""
        self._started = False
        self._ended = False
        self._column = ""
        """The name of the column being read."""

    def feed(self, piece: bytes, batch: RowBuffer, *, last: bool = False) -> None:
        """Decode the next chunk of COPY data, and append the rows that it completes to `batch`.

        If the data is malformed, the rows before the bad one are appended first, and then the error is raised.
        """
        if self._ended:
            if piece:
                raise self._add_context(_format_error("received copy data after EOF marker"), batch)
            return
        self._data += piece
        at = 0
        try:
            if not self._started:
                at = self._header()
                self._started = True
            while not self._ended:
                row, at = self._row(at, batch)
                if row is not None:
                    batch.rows.append(row)
                    batch.records.append("")
        except _NeedMoreData:
            if last and not self._started:
                raise _format_error("COPY file signature not recognized") from None
            if last and at < len(self._data):
                raise self._add_context(_format_error("unexpected EOF in COPY data"), batch) from None
        self._data = self._data[at:]
        if self._ended and self._data:
            raise self._add_context(_format_error("received copy data after EOF marker"), batch)

    def _add_context(self, error: TxndbError, batch: RowBuffer) -> TxndbError:
        if isinstance(error, SqlError):
            error.context = batch.context_of_next("") + (f", column {self._column}" if self._column else "")
        return error

    def _take(self, at: int, count: int) -> tuple[bytes, int]:
        end = at + count
        if end > len(self._data):
            raise _NeedMoreData
        return self._data[at:end], end

    def _header(self) -> int:
        found, at = self._take(0, len(SIGNATURE))
        if found != SIGNATURE:
            raise _format_error("COPY file signature not recognized")
        flags, extension = _FLAGS.unpack(self._take(at, _FLAGS.size)[0])
        if flags & _CRITICAL:
            raise _format_error("unrecognized critical flags in COPY file header")
        if extension < 0:
            raise _format_error("invalid COPY file header (missing length)")
        return self._take(at + _FLAGS.size, extension)[1]

    def _row(self, at: int, batch: RowBuffer) -> tuple[Row | None, int]:
        """Return the row at offset `at`, or None for the trailer, and the offset after it."""
        self._column = ""
        raw, at = self._take(at, _COUNT.size)
        (count,) = _COUNT.unpack(raw)
        if count == -1:
            self._ended = True
            return None, at
        if count != len(self._names):
            raise self._add_context(
                _format_error(f"row field count is {count}, expected {len(self._names)}"), batch
            )
        fields: list[bytes | None] = []
        for name in self._names:
            self._column = name
            raw, at = self._take(at, _LENGTH.size)
            (size,) = _LENGTH.unpack(raw)
            if size < -1 or size > FIELD_BYTES_MAX:
                raise self._add_context(_format_error("invalid field size"), batch)
            data, at = (None, at) if size == -1 else self._take(at, size)
            fields.append(data)
        values = []
        for name, data, decode in zip(self._names, fields, self._decoders, strict=True):
            self._column = name
            try:
                values.append(None if data is None else decode(data))
            except TxndbError as error:
                raise self._add_context(error, batch) from None
        self._column = ""
        return tuple(values), at
