"""The type pg_lsn: a position in a replication stream, which is an unsigned 64-bit number.

A SQL value is the number's eight big-endian bytes, because stored integers are signed.
"""

from __future__ import annotations

from typing import Final

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.text.deferred_pattern import DeferredPattern

LSN_BYTES: Final = 8
LSN_MAX: Final = 2**64 - 1
_TEXT: Final = DeferredPattern("([0-9a-fA-F]{1,8})/([0-9a-fA-F]{1,8})")


def format_lsn(lsn: int) -> str:
    return f"{lsn >> 32:X}/{lsn & 0xFFFF_FFFF:X}"


def parse_lsn(text: str) -> int:
    """Parse a text such as `16/B374D848`, or raise 22P02."""
    match = _TEXT.fullmatch(text)
    if match is None:
        raise sql_error(
            SqlState.INVALID_TEXT_REPRESENTATION, f'invalid input syntax for type pg_lsn: "{text}"'
        )
    return int(match[1], 16) << 32 | int(match[2], 16)


def to_datum(lsn: int) -> bytes:
    return lsn.to_bytes(LSN_BYTES, "big")


def from_datum(datum: bytes) -> int:
    return int.from_bytes(datum, "big")


def parse(text: str) -> bytes:
    return to_datum(parse_lsn(text))


def show(datum: bytes) -> str:
    return format_lsn(from_datum(datum))


def decode(data: bytes) -> bytes:
    if len(data) != LSN_BYTES:
        raise sql_error(SqlState.INVALID_BINARY_REPRESENTATION, "incorrect binary data format for pg_lsn")
    return bytes(data)
