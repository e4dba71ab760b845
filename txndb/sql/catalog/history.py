"""Reads the old versions of descriptors, which the cluster keeps for as long as those of rows."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Final, NamedTuple

import msgspec

from txndb.errors import SnapshotTooOldError
from txndb.primitives.ids import Timestamp, make_timestamp
from txndb.sql.catalog.descriptors import Descriptor, decode_descriptor
from txndb.sql.catalog.store import VERSION_KEY, descriptor_key
from txndb.storage.history import Period, Version
from txndb.txn.api import KV, Snapshot

_decode_page: Final = msgspec.msgpack.Decoder(list[Version]).decode
_DESCRIPTORS: Final = descriptor_key(0), descriptor_key(2**64 - 1)
_MARGIN_DIVISOR: Final = 256
"""This share of the history is left unread, because it may be collected during the read."""


class DescriptorVersion(NamedTuple):
    """One state of an object."""

    descriptor: Descriptor
    until: Timestamp | None
    """When it was changed or dropped, or None if this is its current state."""
    successor: Descriptor | None
    """Its next state, or None if this is its last."""


async def descriptor_versions(view: Snapshot, since: Timestamp) -> AsyncIterator[DescriptorVersion]:
    """Yield all states that objects had from `since` to the view's timestamp, by id and then newest first."""
    last_key = b""
    until: Timestamp | None = None
    successor: Descriptor | None = None
    async for page in view.history(*_DESCRIPTORS, Period(since, whole=True)):
        for key, written_at, value in _decode_page(page):
            if key != last_key:
                last_key, until, successor = key, None, None
            descriptor = decode_descriptor(value) if value else None
            if descriptor is not None:
                yield DescriptorVersion(descriptor, until, successor)
            until, successor = Timestamp(written_at), descriptor


async def history_start(kv: KV, now: Timestamp) -> Timestamp:
    """Return the earliest timestamp within the retention period at which the catalog can be read.

    History is shorter than that period after it was purged, or after the period was raised.
    """
    retention_us = kv.limits.versions_us
    low = max(1, now - make_timestamp(retention_us - retention_us // _MARGIN_DIVISOR))
    high: int = now
    probe = low
    while low < high:
        try:
            await kv.snapshot(Timestamp(probe)).get([VERSION_KEY])
            high = probe
        except SnapshotTooOldError:
            low = probe + 1
        probe = (low + high) // 2
    return Timestamp(high)
