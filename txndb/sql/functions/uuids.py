"""The functions that generate and examine UUIDs (RFC 9562), including those of the extension uuid-ossp."""

from __future__ import annotations

import uuid
from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.functions.definition import Builtin, Function
from txndb.sql.types.context import EvalContext
from txndb.sql.types.core import INT2, INTERVAL, TEXT, TIMESTAMPTZ, UUID
from txndb.sql.types.datetime.calendar import UNIX_EPOCH_US
from txndb.sql.types.datetime.interval import Interval, add_to_timestamptz

_V1_TICKS_BEFORE_2000: Final = 0x01B21DD213814000 + UNIX_EPOCH_US * 10
"""Version 1 counts units of 100 ns since 15 October 1582."""
_V7_TICKS_PER_MS: Final = 4096


def _uuid_v1(ctx: EvalContext) -> bytes:
    """Return a version 1 UUID with a random node address."""
    ticks = ctx.now_us() * 10 + _V1_TICKS_BEFORE_2000
    clock = ctx.random.next_bytes(2)
    node = bytearray(ctx.random.next_bytes(6))
    node[0] |= 1  # No real address has the multicast bit.
    head = (ticks & 0xFFFFFFFF, ticks >> 32 & 0xFFFF, ticks >> 48 & 0x0FFF | 0x1000)
    return uuid.UUID(fields=(*head, clock[0] & 0x3F | 0x80, clock[1], int.from_bytes(node, "big"))).bytes


def _uuid_v4(ctx: EvalContext) -> bytes:
    return uuid.UUID(bytes=ctx.random.next_bytes(16), version=4).bytes


def _uuid_from_name(make: Callable[[uuid.UUID, str], uuid.UUID], namespace: bytes, name: str) -> bytes:
    return make(uuid.UUID(bytes=namespace), name).bytes


def ossp_members() -> Iterator[Builtin]:
    yield Function("uuid_generate_v1", (), UUID, _uuid_v1, needs="rand", aliases=("uuid_generate_v1mc",))
    yield Function("uuid_generate_v3", (UUID, TEXT), UUID, partial(_uuid_from_name, uuid.uuid3))
    yield Function("uuid_generate_v4", (), UUID, _uuid_v4, needs="rand")
    yield Function("uuid_generate_v5", (UUID, TEXT), UUID, partial(_uuid_from_name, uuid.uuid5))
    yield Function("uuid_nil", (), UUID, lambda: bytes(16))
    yield Function("uuid_ns_dns", (), UUID, lambda: uuid.NAMESPACE_DNS.bytes)
    yield Function("uuid_ns_url", (), UUID, lambda: uuid.NAMESPACE_URL.bytes)
    yield Function("uuid_ns_oid", (), UUID, lambda: uuid.NAMESPACE_OID.bytes)
    yield Function("uuid_ns_x500", (), UUID, lambda: uuid.NAMESPACE_X500.bytes)


def _uuid_v7(ctx: EvalContext, shift: Interval | None = None) -> bytes:
    """Return a UUID that begins with the time plus `shift`. The time is later than that of the session's last call."""
    ticks = (ctx.clock_us() + UNIX_EPOCH_US) * _V7_TICKS_PER_MS // 1000
    ctx.last_uuid_ticks = max(ticks, ctx.last_uuid_ticks + 1)
    milliseconds, fraction = divmod(ctx.last_uuid_ticks, _V7_TICKS_PER_MS)
    if shift is not None:
        shifted_us = add_to_timestamptz(milliseconds * 1000 - UNIX_EPOCH_US, shift, ctx.zone)
        milliseconds = (shifted_us + UNIX_EPOCH_US) // 1000
        if not 0 <= milliseconds < 1 << 48:
            raise sql_error(SqlState.DATETIME_FIELD_OVERFLOW, "timestamp out of range for UUID version 7")
    return (milliseconds << 16 | 0x7000 | fraction).to_bytes(8) + _uuid_v4(ctx)[8:]


def _version(value: bytes) -> int | None:
    return uuid.UUID(bytes=value).version


def _timestamp(value: bytes) -> int | None:
    if _version(value) == 1:
        return (uuid.UUID(bytes=value).time - _V1_TICKS_BEFORE_2000) // 10
    return int.from_bytes(value[:6]) * 1000 - UNIX_EPOCH_US if _version(value) == 7 else None


BUILTINS: Final[tuple[Builtin, ...]] = (
    Function("gen_random_uuid", (), UUID, _uuid_v4, needs="rand"),
    Function("uuidv4", (), UUID, _uuid_v4, needs="rand", since_postgres=18),
    Function(
        "uuidv7", (INTERVAL,), UUID, _uuid_v7, needs="rand", optional=1, parameters="shift", since_postgres=18
    ),
    Function("uuid_extract_version", (UUID,), INT2, _version, since_postgres=17),
    Function("uuid_extract_timestamp", (UUID,), TIMESTAMPTZ, _timestamp, since_postgres=17),
)
