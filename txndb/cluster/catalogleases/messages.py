"""The messages between a DDL transaction and the nodes that hold catalog leases."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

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
    takes_metadata_lock: bool = False
    """Whether no-wound users do not count as older, and the lease of the node's previous process does (Y5, Y8)."""


class InUseReply(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """A holder's reply to `ChangeNotice`: whether a transaction older than the DDL uses an object that it changes."""

    request: int
    older: bool


class LeasesReturned(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """A holder's reply that it has ended its leases as asked, and that no transaction used them above `used_ts`."""

    request: int
    used_ts: Timestamp


class LockAnnouncement(msgspec.Struct, frozen=True, array_like=True, tag=5):
    """The state of a transaction's metadata lock (Y5). Without keys, it releases the lock."""

    request: int
    """The id for a reply with `LockUsers`, or 0 if none is wanted."""
    number: int
    """Of two announcements of one lock, the later has the higher number."""
    owner: bytes
    age: tuple[Timestamp, bytes]
    granted: list[LookupKey]
    wanted: list[LookupKey]
    is_withdrawn: bool
    is_working: bool
    """Whether the owner is running a statement (Y8)."""
    in_cycle: tuple[bytes, ...]
    """The attempts that both wait for the owner and are waited for, perhaps through others."""
    deadlocked: tuple[bytes, ...]
    """Those of them that hold wanted keys, if no change in the order of waiters can end the cycle."""


class LockUsers(msgspec.Struct, frozen=True, array_like=True, tag=6):
    """How many transactions of a node a request for a metadata lock waits for, and whether any of them is waiting."""

    request: int
    count: int
    are_waiting: bool


SORTED_KEYS_MAX: Final = 50_000


def keys_to_send(keys: frozenset[LookupKey]) -> list[LookupKey]:
    """Return keys as a message lists them.

    Only simulations need an order, to be reproducible. They never have so many keys that sorting would stall the node.
    """
    return sorted(keys, key=str) if len(keys) <= SORTED_KEYS_MAX else list(keys)


# Earlier releases used the tag 1.
Message = ChangeNotice | InUseReply | LeasesReturned | LockAnnouncement | LockUsers

encode_message: Callable[[Message], bytes] = msgspec.msgpack.Encoder().encode
decode_message: Callable[[bytes], Message] = msgspec.msgpack.Decoder(Message).decode
