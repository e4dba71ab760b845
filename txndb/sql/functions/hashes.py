"""PostgreSQL's hash functions of single values. Applications use them above all for the keys of advisory locks."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import Final

from txndb.primitives.datum import Datum
from txndb.sql.functions.definition import Builtin, Function, added
from txndb.sql.types.core import (
    BOOL,
    BPCHAR,
    BYTEA,
    DATE,
    FLOAT4,
    FLOAT8,
    INT2,
    INT4,
    INT8,
    NAME,
    NUMERIC,
    OID,
    TEXT,
    TIMESTAMPTZ,
    UUID,
    SqlType,
)
from txndb.sql.types.hashing import seeded_hash

_TYPES_BY_FUNCTION: Final = {
    "hash_numeric": NUMERIC,
    "hashbpchar": BPCHAR,
    "hashfloat4": FLOAT4,
    "hashfloat8": FLOAT8,
    "hashint2": INT2,
    "hashint4": INT4,
    "hashint8": INT8,
    "hashname": NAME,
    "hashoid": OID,
    "hashtext": TEXT,
    "uuid_hash": UUID,
}
_SINCE_POSTGRES_18: Final = {
    "hashbool": BOOL,
    "hashbytea": BYTEA,
    "hashdate": DATE,
    "timestamptz_hash": TIMESTAMPTZ,
}


def _signed(number: int, bits: int) -> int:
    """Return the lowest bits of a number as a two's complement integer."""
    half = 1 << (bits - 1)
    return (number + half) % (2 * half) - half


def _hash(type_: SqlType, value: Datum) -> int:
    return _signed(seeded_hash(type_, value, 0), 32)


def _extended_hash(type_: SqlType, value: Datum, seed: int) -> int:
    return _signed(seeded_hash(type_, value, seed % 2**64), 64)


def _functions(types_by_function: dict[str, SqlType]) -> Iterator[Function]:
    for name, type_ in types_by_function.items():
        extended_name = f"{name}_extended" if "_" in name else f"{name}extended"
        yield Function(name, (type_,), INT4, partial(_hash, type_))
        yield Function(extended_name, (type_, INT8), INT8, partial(_extended_hash, type_))


BUILTINS: Final[tuple[Builtin, ...]] = (
    *_functions(_TYPES_BY_FUNCTION),
    *added(18, *_functions(_SINCE_POSTGRES_18)),
)
