"""PostgreSQL's hash functions, for hash partitioning and for functions such as `hashtext`.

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

from txndb.primitives.datum import Datum
from txndb.sql.bridge import yield_point
from txndb.sql.types.core import USER_TYPES, SqlType

_WORD: Final = 2**32 - 1
_LONG: Final = 2**64 - 1
_PARTITION_SEED: Final = 0x7A5B22367996DCFD


def _rotated(word: int, bits: int) -> int:
    return (word << bits | word >> 32 - bits) & _WORD


def _mixed(a: int, b: int, c: int) -> tuple[int, int, int]:
    for bits in (4, 6, 8, 16, 19, 4):
        a, b, c = b, (c + b) & _WORD, ((a - c) & _WORD) ^ _rotated(c & _WORD, bits)
    return a, b, c


def _of_bytes(data: bytes, seed: int) -> int:
    start = 0x9E3779B9 + len(data) + 3923095
    a = b = c = start
    if seed:
        a, b, c = _mixed(a + (seed >> 32), b + (seed & _WORD), c)
    whole = len(data) - len(data) % 12
    for x, y, z in struct.iter_unpack("<3I", data[:whole]):
        yield_point()
        a, b, c = _mixed(a + x, b + y, c + z)
    x, y, z = struct.unpack("<3I", data[whole:].ljust(12, b"\0"))
    a = (a + x) & _WORD
    b = (b + y) & _WORD
    c = (c + (z << 8)) & _WORD
    for bits in (14, 11, 25, 16, 4, 14, 24):
        a, b, c = b, ((c ^ b) - _rotated(b, bits)) & _WORD, a
    return int(a << 32 | b)


def _of_integer(value: int, seed: int) -> int:
    high = value >> 32
    return _of_bytes(struct.pack("<I", (value ^ (high if value >= 0 else ~high)) & _WORD), seed)


def _of_float(value: float, seed: int) -> int:
    return _of_bytes(struct.pack("<d", math.nan if math.isnan(value) else value), seed) if value else seed


def _of_numeric(value: Decimal, seed: int) -> int:
    """Hash a NUMERIC by its base-10000 digits, without trailing zeros."""
    if not value.is_finite():
        return seed
    if not value:
        return (seed - 1) & _LONG
    weight, place = divmod(value.adjusted(), 4)
    text = "0" * (3 - place) + "".join(map(str, value.as_tuple().digits)).rstrip("0")
    digits = [int(text[at : at + 4].ljust(4, "0")) for at in range(0, len(text), 4)]
    return (_of_bytes(struct.pack(f"<{len(digits)}H", *digits), seed) ^ weight) & _LONG


_HASHES: Final[dict[str, Callable[[Datum, int], int]]] = {
    **dict.fromkeys(
        ("bool", "int2", "int4", "int8", "oid", "date", "time", "timestamp", "timestamptz"), _of_integer
    ),
    **dict.fromkeys(("text", "varchar", "name"), lambda value, seed: _of_bytes(value.encode(), seed)),
    "bpchar": lambda value, seed: _of_bytes(value.rstrip(" ").encode(), seed),
    "bytea": _of_bytes,
    "uuid": _of_bytes,
    "float4": _of_float,
    "float8": _of_float,
    "numeric": _of_numeric,
}


def is_hashed(type_: SqlType) -> bool:
    """Whether this module implements PostgreSQL's partitioning hash for the type."""
    return type_.oid < USER_TYPES and type_.name in _HASHES


def seeded_hash(type_: SqlType, value: Datum, seed: int) -> int:
    """Return the unsigned 64-bit hash of a value. With the seed 0, its lower half is PostgreSQL's 32-bit hash."""
    return _HASHES[type_.name](value, seed)


def partition_hash(types: Sequence[SqlType], values: Sequence[Datum]) -> int:
    """Hash a partition key, ignoring NULLs."""
    combined = 0
    for type_, value in zip(types, values, strict=True):
        if value is not None:
            value_hash = seeded_hash(type_, value, _PARTITION_SEED)
            combined ^= (value_hash + 0x49A0F4DD15E5A8E3 + (combined << 54) + (combined >> 7)) & _LONG
    return combined
