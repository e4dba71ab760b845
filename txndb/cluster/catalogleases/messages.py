"""The messages between a DDL transaction and the nodes that hold catalog leases."""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from txndb.ids import Timestamp
from txndb.sql.catalog.readset import LookupKey


class ChangeNotice(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """A notice that a DDL of this age is about to change the objects in `uses`. Unless `last` is set, it only asks
    whether the DDL would have to wait, and `InUseReply` replies. Otherwise leases up to `number` end for these objects,
    and `LeasesReturned` replies (D9)."""

    request: int
    number: int
    age_ts: Timestamp
    age_id: bytes
    incarnation: int
    uses: list[LookupKey]
    last: bool


class InUseReply(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """The reply that says whether an older transaction uses any of the objects."""

    request: int
    older: bool


class LeasesReturned(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """The reply that leases were returned, and that none of their users ends above `used_ts`."""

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
