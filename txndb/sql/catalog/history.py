"""Reads the old versions of descriptors, which the cluster keeps for as long as those of rows."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Container
from typing import Final, NamedTuple

import msgspec

from txndb.exceptions import SnapshotTooOldError
from txndb.primitives.ids import Timestamp, make_timestamp
from txndb.sql.catalog.descriptors import Descriptor, decode_descriptor
from txndb.sql.catalog.store import VERSION_KEY, descriptor_key, id_in_key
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


async def last_descriptors(view: Snapshot, since: Timestamp, ids: Collection[int]) -> dict[int, Descriptor]:
    """Return the present or last state of each of these objects, which must have existed at `since`."""
    last: dict[int, Descriptor] = {}
    span = descriptor_key(min(ids)), descriptor_key(max(ids) + 1)
    async for page in view.history(*span, Period(since, whole=True)):
        for key, _, value in _decode_page(page):
            if value and (object_id := id_in_key(key)) in ids and object_id not in last:
                last[object_id] = decode_descriptor(value)
    return last


async def commit_timestamps(view: Snapshot) -> AsyncIterator[list[tuple[int, int]]]:
    """Yield pages of the objects' ids, each with the timestamp at which its current descriptor was written."""
    async for page in view.history(*_DESCRIPTORS, Period(view.fix(), whole=True)):
        yield [(id_in_key(key), written_at) for key, written_at, value in _decode_page(page) if value]


async def ids_in_history(view: Snapshot, ids: range, since: Timestamp) -> tuple[Container[int], Timestamp]:
    """Return those of the ids that had a descriptor at any readable time from `since` on, and the first such time.

    Each probe is the read itself, because the GC threshold may move during the search.
    """
    seen: Container[int] = ids

    async def read(at: Timestamp) -> None:
        nonlocal seen
        pages = view.history(descriptor_key(ids.start), descriptor_key(ids.stop), Period(at, whole=True))
        seen = {id_in_key(key) async for page in pages for key, _, _ in _decode_page(page)}

    earliest = await _earliest_readable(read, since, view.fix())
    return seen, earliest


async def history_start(kv: KV, now: Timestamp) -> Timestamp:
    """Return the earliest timestamp within the retention period at which the catalog can be read.

    History is shorter than that period after it was purged, or after the period was raised.
    """
    retention_us = kv.limits.versions_us
    low = max(1, now - make_timestamp(retention_us - retention_us // _MARGIN_DIVISOR))
    return await _earliest_readable(lambda at: kv.snapshot(at).get([VERSION_KEY]), low, now)


async def _earliest_readable(
    read: Callable[[Timestamp], Awaitable[object]], low: int, high: int
) -> Timestamp:
    """Return the first timestamp from `low` to `high` that is not too old for `read`."""
    probe = low
    while low < high:
        try:
            await read(Timestamp(probe))
            high = probe
        except SnapshotTooOldError:
            low = probe + 1
        probe = (low + high) // 2
    return Timestamp(high)
