"""The functions and operators of binary strings, hashes, and conversions to and from bytea."""

from __future__ import annotations

import hashlib
import zlib
from functools import cache, partial
from typing import Final

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.resources.limits import STATEMENT_TURN_STEPS
from txndb.sql.functions.definition import Builtin, Function, Operator, added
from txndb.sql.functions.string import CONCATENATION
from txndb.sql.large_values import pause
from txndb.sql.types import byte_encodings
from txndb.sql.types.binio import binary_encoder
from txndb.sql.types.core import BOOL, BYTEA, FLOAT4, FLOAT8, INT2, INT4, INT8, NAME, TEXT, UUID
from txndb.sql.types.encodings import (
    convert_from,
    encode,
    supported_encoding,
)
from txndb.sql.types.text import patterns, strings

HASHED_AT_ONCE_BYTES: Final = 4 * 1024 * 1024
_CRC_PIECE_BYTES: Final = 4096
_CASTAGNOLI: Final = 0x82F63B78
"""The polynomial of CRC-32C, with its bits reversed."""


def _checked_index(size: int, index: int) -> int:
    if not 0 <= index < size:
        raise sql_error(SqlState.ARRAY_SUBSCRIPT_ERROR, f"index {index} out of valid range, 0..{size - 1}")
    return index


def _set_byte(value: bytes, index: int, byte: int) -> bytes:
    at = _checked_index(len(value), index)
    return value[:at] + bytes((byte & 0xFF,)) + value[at + 1 :]


def _get_bit(value: bytes, index: int) -> int:
    at = _checked_index(len(value) * 8, index)
    return value[at // 8] >> at % 8 & 1


def _set_bit(value: bytes, index: int, bit: int) -> bytes:
    at = _checked_index(len(value) * 8, index)
    if bit not in (0, 1):
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, "new bit must be 0 or 1")
    old = value[at // 8]
    return _set_byte(value, at // 8, old | 1 << at % 8 if bit else old & ~(1 << at % 8))


def _convert_to(value: str, encoding: str) -> bytes:
    return encode(value, supported_encoding(encoding, "destination"))


def _convert(value: bytes, source: str, destination: str) -> bytes:
    return _convert_to(convert_from(value, source), destination)


def _not_like(value: bytes, pattern: bytes) -> bool:
    return not patterns.bytea_like(value, pattern)


def _like_escape(pattern: bytes, escape: bytes) -> bytes:
    return patterns.like_escape(pattern.decode("latin-1"), escape.decode("latin-1")).encode("latin-1")


def digest(algorithm: str, data: bytes) -> bytes:
    hashed = hashlib.new(algorithm, data[:HASHED_AT_ONCE_BYTES], usedforsecurity=False)
    for start in range(HASHED_AT_ONCE_BYTES, len(data), HASHED_AT_ONCE_BYTES):
        pause(STATEMENT_TURN_STEPS)
        hashed.update(data[start : start + HASHED_AT_ONCE_BYTES])
    return hashed.digest()


def _crc32(data: bytes) -> int:
    crc = 0
    for start in range(0, len(data), HASHED_AT_ONCE_BYTES):
        pause(STATEMENT_TURN_STEPS if start else 1)
        crc = zlib.crc32(data[start : start + HASHED_AT_ONCE_BYTES], crc)
    return crc


@cache
def _crc32c_table() -> list[int]:
    table = list(range(256))
    for _ in range(8):
        table = [crc >> 1 ^ _CASTAGNOLI * (crc & 1) for crc in table]
    return table


def _crc32c(data: bytes) -> int:
    table = _crc32c_table()
    crc = 0xFFFFFFFF
    for start in range(0, len(data), _CRC_PIECE_BYTES):
        piece = data[start : start + _CRC_PIECE_BYTES]
        pause(len(piece) // 16)
        for byte in piece:
            crc = table[crc & 0xFF ^ byte] ^ crc >> 8
    return crc ^ 0xFFFFFFFF


BUILTINS: Final[tuple[Builtin, ...]] = (
    Operator("||", (BYTEA, BYTEA), BYTEA, strings.concatenate, source=CONCATENATION),
    Operator("~~", (BYTEA, BYTEA), BOOL, patterns.bytea_like),
    Operator("!~~", (BYTEA, BYTEA), BOOL, _not_like),
    Function("like", (BYTEA, BYTEA), BOOL, patterns.bytea_like),
    Function("notlike", (BYTEA, BYTEA), BOOL, _not_like),
    Function("like_escape", (BYTEA, BYTEA), BYTEA, _like_escape),
    Function("length", (BYTEA,), INT4, len, source="len({0})", aliases=("octet_length",)),
    Function("length", (BYTEA, NAME), INT4, lambda value, encoding: len(convert_from(value, encoding))),
    Function("bit_length", (BYTEA,), INT4, lambda value: len(value) * 8),
    Function("bit_count", (BYTEA,), INT8, lambda value: int.from_bytes(value).bit_count()),
    Function("btrim", (BYTEA, BYTEA), BYTEA, strings.btrim),
    Function("ltrim", (BYTEA, BYTEA), BYTEA, strings.ltrim),
    Function("rtrim", (BYTEA, BYTEA), BYTEA, strings.rtrim),
    Function("substring", (BYTEA, INT4), BYTEA, strings.substring_from, aliases=("substr",)),
    Function("substring", (BYTEA, INT4, INT4), BYTEA, strings.substring, aliases=("substr",)),
    Function("position", (BYTEA, BYTEA), INT4, strings.strpos),
    Function("overlay", (BYTEA, BYTEA, INT4, INT4), BYTEA, strings.overlay, optional=1),
    Function("get_byte", (BYTEA, INT4), INT4, lambda value, index: value[_checked_index(len(value), index)]),
    Function("set_byte", (BYTEA, INT4, INT4), BYTEA, _set_byte),
    Function("get_bit", (BYTEA, INT8), INT4, _get_bit),
    Function("set_bit", (BYTEA, INT8, INT4), BYTEA, _set_bit),
    Function("encode", (BYTEA, TEXT), TEXT, byte_encodings.encode),
    Function("decode", (TEXT, TEXT), BYTEA, byte_encodings.decode),
    Function("convert", (BYTEA, NAME, NAME), BYTEA, _convert),
    Function("convert_from", (BYTEA, NAME), TEXT, convert_from),
    Function("convert_to", (TEXT, NAME), BYTEA, _convert_to),
    Function("md5", (TEXT,), TEXT, lambda value: digest("md5", value.encode()).hex()),
    Function("md5", (BYTEA,), TEXT, lambda value: digest("md5", value).hex()),
    *(Function(f"sha{n}", (BYTEA,), BYTEA, partial(digest, f"sha{n}")) for n in (224, 256, 384, 512)),
    *(
        Function(f"{t.name}send", (t,), BYTEA, binary_encoder(t))
        for t in (BOOL, INT2, INT4, INT8, FLOAT4, FLOAT8)
    ),
    *added(
        18,
        Function("crc32", (BYTEA,), INT8, _crc32),
        Function("crc32c", (BYTEA,), INT8, _crc32c),
        Function("reverse", (BYTEA,), BYTEA, lambda value: value[::-1]),
    ),
    Function("uuid_send", (UUID,), BYTEA, bytes),
)
