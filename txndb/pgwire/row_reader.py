"""Parses consecutive DataRow messages, in which a client spends most of its time.

The loop is generated for each number of columns. It reads from a stream and looks lengths up by their bytes, which
costs half as much as computing offsets and unpacking integers.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from functools import lru_cache
from io import BytesIO
from typing import Any, Final

from txndb.encoding.generated import define
from txndb.pgwire.framing import HEADER_BYTES, unpack_i32, unpack_u16

RawRow = tuple[bytes | None, ...]
"""The values of a row in their wire format. NULL is None."""

LENGTHS_CACHED: Final = 4096
COLUMNS_MAX: Final = 1664
"""PostgreSQL's limit for a result. It also bounds the size of the generated source."""
_unpack_start: Final = struct.Struct("!cIHi").unpack

_LOOP: Final = """
def read_rows(read, append, start, end):
    try:
        while True:
            message_size, left, size = starts[read(11)]
            stop = start + message_size
            if stop > end:
                break
            value0 = read(size) if size >= 0 else None
{further_values}
            if left:
                break
            append(({values},))
            start = stop
    except invalid:
        pass
    return start
"""
_FURTHER_VALUE: Final = """
            size = sizes[read(4)]
            if size >= 0:
                value{0} = read(size)
                left -= size
            else:
                value{0} = None
"""


class _Decoded(dict[bytes, Any]):
    """Remembers the results of a function of a few bytes."""

    def __init__(self, decode: Callable[[bytes], Any]) -> None:
        self._decode = decode

    def __missing__(self, field: bytes) -> Any:
        if len(self) >= LENGTHS_CACHED:
            self.clear()
        decoded = self[field] = self._decode(field)
        return decoded


def _decode_size(field: bytes) -> int:
    size: int = unpack_i32(field)[0]
    if size < -1:
        raise ValueError(f"invalid value length {size}")
    return size


_SIZES: Final = _Decoded(_decode_size)


@lru_cache(maxsize=64)
def _reader(column_count: int) -> Callable[..., int]:
    def decode_start(start: bytes) -> tuple[int, int, int]:
        """Return the size of a message, that of all values but the first, and that of the first."""
        kind, length, count, size = _unpack_start(start)
        if kind != b"D" or count != column_count or size < -1:
            raise ValueError("the message is not a valid row with these columns")
        return 1 + length, length - 6 - 4 * count - max(size, 0), size

    source = _LOOP.format(
        further_values="".join(map(_FURTHER_VALUE.format, range(1, column_count))),
        values=", ".join(f"value{number}" for number in range(column_count)),
    )
    scope = {"starts": _Decoded(decode_start), "sizes": _SIZES, "invalid": (ValueError, struct.error)}
    reader: Callable[..., int] = define(source, scope, "read_rows")
    return reader


def read_rows(data: bytes, start: int, length_max: int) -> tuple[list[RawRow], int]:
    """Return the rows from offset `start` on, up to one that is incomplete or invalid, and the offset after them."""
    rows: list[RawRow] = []
    column_count = unpack_u16(data, start + HEADER_BYTES)[0] if len(data) >= start + HEADER_BYTES + 2 else 0
    if not 0 < column_count <= COLUMNS_MAX:
        return rows, start
    stream = BytesIO(data)
    stream.seek(start)
    end = min(len(data), start + 1 + length_max)  # No row that ends by here is too long.
    return rows, _reader(column_count)(stream.read, rows.append, start, end)
