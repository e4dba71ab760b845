"""The functions of PostgreSQL's extensions pgcrypto, pg_trgm and uuid-ossp, as far as they are built in."""

from __future__ import annotations

import hashlib
import hmac
import uuid
from collections.abc import Callable
from typing import Any, Final

from txndb.errors import sql_error
from txndb.sql.types.context import EvalContext
from txndb.sql.types.text import trigrams

_TEXT, _BYTEA, _INT4, _UUID = 25, 17, 23, 2950
_HASHES: Final = ("md5", "sha1", "sha224", "sha256", "sha384", "sha512")
_RANDOM_BYTES_MAX: Final = 1024


def _hash_named(name: str) -> str:
    folded = name.lower()
    if folded not in _HASHES:
        raise sql_error("22023", f'Cannot use "{name}": No such hash algorithm')
    return folded


def _digest(data: bytes, name: str) -> bytes:
    return hashlib.new(_hash_named(name), data, usedforsecurity=False).digest()


def _hmac(data: bytes, key: bytes, name: str) -> bytes:
    return hmac.new(key, data, _hash_named(name)).digest()


def _random_bytes(ctx: EvalContext, count: int) -> bytes:
    if not 1 <= count <= _RANDOM_BYTES_MAX:
        raise sql_error("39000", "Length not in range")
    return ctx.random_bytes(count)


def _of_time(ctx: EvalContext) -> bytes:
    """A version 1 UUID of a random node."""
    ticks = ctx.now_us() * 10 + 0x01BFBE4F4A0D2000  # from 1582 to 2000, in units of 100 ns
    clock, node = ctx.random_bytes(2), bytearray(ctx.random_bytes(6))
    node[0] |= 1  # no real one has that bit
    head = (ticks & 0xFFFFFFFF, ticks >> 32 & 0xFFFF, ticks >> 48 & 0x0FFF | 0x1000)
    return uuid.UUID(fields=(*head, clock[0] & 0x3F | 0x80, clock[1], int.from_bytes(node, "big"))).bytes


def _named(make: Callable[[uuid.UUID, str], uuid.UUID]) -> Callable[[bytes, str], bytes]:
    return lambda space, name: make(uuid.UUID(bytes=space), name).bytes


def _constant(value: uuid.UUID) -> Callable[[], bytes]:
    return lambda: value.bytes


Function = tuple[str, tuple[int, ...], int, Callable[..., Any]]
"""Name, types of the arguments and of the result, and what it does."""

FUNCTIONS: Final[tuple[Function, ...]] = (
    ("digest", (_BYTEA, _TEXT), _BYTEA, _digest),
    ("digest", (_TEXT, _TEXT), _BYTEA, lambda text, name: _digest(text.encode(), name)),
    ("hmac", (_BYTEA, _BYTEA, _TEXT), _BYTEA, _hmac),
    ("hmac", (_TEXT, _TEXT, _TEXT), _BYTEA, lambda t, key, name: _hmac(t.encode(), key.encode(), name)),
    ("uuid_nil", (), _UUID, _constant(uuid.UUID(int=0))),
    ("uuid_ns_dns", (), _UUID, _constant(uuid.NAMESPACE_DNS)),
    ("uuid_ns_url", (), _UUID, _constant(uuid.NAMESPACE_URL)),
    ("uuid_ns_oid", (), _UUID, _constant(uuid.NAMESPACE_OID)),
    ("uuid_ns_x500", (), _UUID, _constant(uuid.NAMESPACE_X500)),
    ("uuid_generate_v3", (_UUID, _TEXT), _UUID, _named(uuid.uuid3)),
    ("uuid_generate_v5", (_UUID, _TEXT), _UUID, _named(uuid.uuid5)),
    *trigrams.FUNCTIONS,
)
BY_CHANCE: Final[tuple[Function, ...]] = (
    ("gen_random_bytes", (_INT4,), _BYTEA, _random_bytes),
    ("uuid_generate_v1", (), _UUID, _of_time),
    ("uuid_generate_v1mc", (), _UUID, _of_time),
)
"""These take the session's context first."""

EXTENSION_NAMES: Final = frozenset(
    (*(row[0] for row in (*FUNCTIONS, *BY_CHANCE)), "uuid_generate_v4", "citext")
)
"""The functions and types that are in the schema public in PostgreSQL: a dump has to name them so."""
