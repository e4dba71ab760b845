"""The messages between a DDL transaction and the nodes that hold catalog leases."""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from txndb.primitives.ids import Timestamp
from txndb.sql.catalog.readset import LookupKey


class ChangeNotice(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """Tells a lease holder that a DDL is about to change the catalog objects in `uses` (D9).

    If `last` is False, it only asks whether a transaction older than the DDL uses them, and the reply is `InUseReply`.
    If `last` is True, the holder ends its leases up to `number` for these objects, and the reply is `LeasesReturned`.
    """

    request: int
    number: int
    age_ts: Timestamp
    age_id: bytes
    incarnation: int
    uses: list[LookupKey]
    last: bool


class InUseReply(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """A holder's reply to `ChangeNotice`: whether a transaction older than the DDL uses an object that it changes."""

    request: int
    older: bool


class LeasesReturned(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """A holder's reply that it has ended its leases as asked, and that no transaction used them above `used_ts`."""

    request: int
    used_ts: Timestamp


class Revoke(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """A request by a DDL of this age to revoke whole leases up to `number`. Only `compat` sends it."""

    request: int
    number: int
    age_ts: Timestamp
    age_id: bytes
    incarnation: int


Message = ChangeNotice | InUseReply | LeasesReturned | Revoke

encode_message: Callable[[Message], bytes] = msgspec.msgpack.Encoder().encode
decode_message: Callable[[bytes], Message] = msgspec.msgpack.Decoder(Message).decode
