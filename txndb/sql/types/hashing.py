"""PostgreSQL's hash functions for hash partitioning.

Each row must belong to the same partition as in PostgreSQL, so that a dump of either database restores into the other.
The algorithm is Bob Jenkins's lookup3, seeded and with a 64-bit result. It is applied to the bytes that the value has
in PostgreSQL on a little-endian machine.
"""

from __future__ import annotations

import math
import struct
from collections.abc import Callable, Sequence
from decimal import Decimal
from typing import Final

from txndb.datum import Datum
from txndb.sql.types.core import USER_TYPES, SqlType

_WORD: Final = 2**32 - 1
_LONG: Final = 2**64 - 1
_SEED: Final = 0x7A5B22367996DCFD


def _rotated(word: int, bits: int) -> int:
    return (word << bits | word >> 32 - bits) & _WORD


def _mixed(a: int, b: int, c: int) -> tuple[int, int, int]:
    for bits in (4, 6, 8, 16, 19, 4):
        a, b, c = b, (c + b) & _WORD, ((a - c) & _WORD) ^ _rotated(c & _WORD, bits)
    return a, b, c


def _of_bytes(data: bytes) -> int:
    start = 0x9E3779B9 + len(data) + 3923095
    a, b, c = _mixed(start + (_SEED >> 32), start + (_SEED & _WORD), start)
    whole = len(data) - len(data) % 12
    for x, y, z in struct.iter_unpack("<3I", data[:whole]):
        a, b, c = _mixed(a + x, b + y, c + z)
    x, y, z = struct.unpack("<3I", data[whole:].ljust(12, b"\0"))
    a = (a + x) & _WORD
    b = (b + y) & _WORD
    c = (c + (z << 8)) & _WORD
    for bits in (14, 11, 25, 16, 4, 14, 24):
        a, b, c = b, ((c ^ b) - _rotated(b, bits)) & _WORD, a
    return int(a << 32 | b)


def _of_integer(value: int) -> int:
    high = value >> 32
    return _of_bytes(struct.pack("<I", (value ^ (high if value >= 0 else ~high)) & _WORD))


def _of_float(value: float) -> int:
    return _of_bytes(struct.pack("<d", math.nan if math.isnan(value) else value)) if value else _SEED


def _of_numeric(value: Decimal) -> int:
    """Hash a NUMERIC by its base-10000 digits, without trailing zeros."""
    if not value.is_finite():
        return _SEED
    if not value:
        return _SEED - 1
    weight, place = divmod(value.adjusted(), 4)
    text = "0" * (3 - place) + "".join(map(str, value.as_tuple().digits)).rstrip("0")
    digits = [int(text[at : at + 4].ljust(4, "0")) for at in range(0, len(text), 4)]
    return (_of_bytes(struct.pack(f"<{len(digits)}H", *digits)) ^ weight) & _LONG


_HASHES: Final[dict[str, Callable[[Datum], int]]] = {
    **dict.fromkeys(
        ("bool", "int2", "int4", "int8", "oid", "date", "time", "timestamp", "timestamptz"), _of_integer
    ),
    **dict.fromkeys(("text", "varchar", "name"), lambda value: _of_bytes(value.encode())),
    "bpchar": lambda value: _of_bytes(value.rstrip(" ").encode()),
    "bytea": _of_bytes,
    "uuid": _of_bytes,
    "float4": _of_float,
    "float8": _of_float,
    "numeric": _of_numeric,
}


def is_hashed(type_: SqlType) -> bool:
    """Whether this module implements PostgreSQL's partitioning hash for the type."""
    return type_.oid < USER_TYPES and type_.name in _HASHES


def partition_hash(types: Sequence[SqlType], values: Sequence[Datum]) -> int:
    """Hash a partition key, ignoring NULLs."""
    made = 0
    for type_, value in zip(types, values, strict=True):
        if value is not None:
            made ^= (_HASHES[type_.name](value) + 0x49A0F4DD15E5A8E3 + (made << 54) + (made >> 7)) & _LONG
    return made
