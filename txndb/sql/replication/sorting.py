"""Collects the changes of a window from all ranges, and sorts them into the order of the stream (rules X5 and X12)."""

from __future__ import annotations

import enum
import struct
from bisect import bisect_right
from collections.abc import Iterator
from itertools import chain, groupby, pairwise
from typing import Final, NamedTuple

import msgspec

from txndb.encoding.keys import TRANSIENT_INDEX_ID, decode_table_prefix
from txndb.primitives.ids import TIMESTAMP_MAX, Timestamp, physical_us
from txndb.sql.catalog.descriptors import TableDesc
from txndb.sql.executor.writes.transient_rows import decode_transient
from txndb.sql.replication.epochs import Epoch, spans_of
from txndb.sql.replication.feed import ChangeFeed, Window
from txndb.sql.replication.positions import end_of
from txndb.storage.changes import Change
from txndb.txn.api import KV, Span, scan_each
from txndb.txn.buffer.write_buffer import WriteBuffer

WINDOW_BYTES = 256 * 1024 * 1024
"""Each time that a window's changes have grown by this much, its length is halved. That limits the scratch space."""

Images = tuple[bytes | None, bytes | None]
"""A stored row before and after a change."""


class Phase(enum.IntEnum):
    """The order of a commit's changes."""

    TRUNCATE = 0
    DELETE = 1
    UPDATE = 2
    """This also has the rows that were inserted and deleted again. They come first, and have no old image."""
    INSERT = 3


class Group(NamedTuple):
    """The changes of one phase of a commit, under one layout of a table."""

    commit_ts: Timestamp
    epoch: Epoch
    phase: int
    table: TableDesc
    images: Iterator[Images]


_GROUP: Final = struct.Struct("!QIBQ")
"""The start of a sort key: the commit timestamp, the number of the layout, the phase and the table's id."""
_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(Images).decode


def _parts_of(key: bytes) -> tuple[int, int, bytes]:
    """Return a key's table id and index id, and what follows them. Changes sort by that, whatever their buckets."""
    place = decode_table_prefix(key)
    assert place is not None
    return place[0], place[1], key[place[2] :]


class SortedChanges:
    """The changes of one window. They spill to disk, and a change that is received twice is kept once."""

    def __init__(self, buffer: WriteBuffer, epochs: list[Epoch], window: Window) -> None:
        self._buffer = buffer
        self._epochs = epochs
        self._starts = [epoch.start for epoch in epochs[1:]]
        self._window = window
        self._lowest_ts: int = TIMESTAMP_MAX
        self._highest_ts = 0
        self._step_bytes = min(WINDOW_BYTES, window.wanted_bytes)
        self._bytes_max = self._step_bytes

    def _epoch_of(self, commit_ts: int) -> Epoch:
        return self._epochs[bisect_right(self._starts, commit_ts)]

    async def collect(self, kv: KV, feed: ChangeFeed, since: Timestamp) -> None:
        """Read each index from the time when it was first wanted, which leaves out the rows ingested before."""
        first, *later = self._epochs
        await feed.read(first.spans, since, self._window, self._receive)
        seen: set[Span] = set(first.spans if later else ())
        for previous, epoch in pairwise(self._epochs):
            if epoch.start > self._window.end:
                break
            if epoch.tables is previous.tables:
                continue
            spans = set(spans_of(chain(epoch.tables.values(), *epoch.rewritten.values()))) - seen
            seen |= spans
            await feed.read(sorted(spans), Timestamp(epoch.start - 1), self._window, self._receive)
            await self._add_new_contents(kv, epoch)

    async def _add_new_contents(self, kv: KV, epoch: Epoch) -> None:
        if truncated := epoch.truncated_tables():
            self._buffer.put(
                _GROUP.pack(epoch.start, 0, Phase.TRUNCATE, truncated[0].id), _encode((None, None))
            )
        for table in epoch.filled.values():
            group = _GROUP.pack(epoch.start, 0, Phase.INSERT, table.id)
            async for page in scan_each(kv.snapshot(epoch.start), table.row_location.spans):
                self._buffer.put_all({group + _parts_of(key)[2]: _encode((None, row)) for key, row in page})
        self._limit_size(epoch.start, epoch.start)

    def _receive(self, changes: list[Change]) -> None:
        entries = {}
        for change in changes:
            if sort_key := self._sort_key(*change):
                entries[sort_key] = _encode(change[2:])
        if entries:
            self._buffer.put_all(entries)
            self._limit_size(_GROUP.unpack_from(min(entries))[0], _GROUP.unpack_from(max(entries))[0])

    def _sort_key(self, key: bytes, commit_ts: int, old: bytes | None, new: bytes | None) -> bytes | None:
        """Return None for a version that is no change of a wanted row (rule X9)."""
        if old is None and new is None:
            return None
        epoch = self._epoch_of(commit_ts)
        table_id, index_id, columns = _parts_of(key)
        index_ids = [layout.primary.id for layout in epoch.layouts(table_id, commit_ts)]
        if index_id in index_ids:
            if commit_ts == epoch.start and table_id in epoch.filled:
                return None
            phase = Phase.INSERT if old is None else Phase.DELETE if new is None else Phase.UPDATE
            return _GROUP.pack(commit_ts, index_ids.index(index_id), phase, table_id) + columns
        if new is not None and index_id == TRANSIENT_INDEX_ID:
            _, index_id, _ = _parts_of(decode_transient(new).key)
            if index_id in index_ids:
                return (
                    _GROUP.pack(commit_ts, index_ids.index(index_id), Phase.UPDATE, table_id)
                    + b"\0"
                    + columns
                )
        return None

    def _limit_size(self, lowest_ts: int, highest_ts: int) -> None:
        window = self._window
        self._lowest_ts = min(self._lowest_ts, lowest_ts)
        self._highest_ts = min(window.end, max(self._highest_ts, highest_ts))
        if self._buffer.size_bytes > self._bytes_max:
            self._bytes_max = self._buffer.size_bytes + self._step_bytes
            middle = Timestamp((self._lowest_ts + self._highest_ts) // 2)
            window.end = min(window.end, end_of(physical_us(middle)))

    def groups(self) -> Iterator[Group]:
        pages = self._buffer.sorted_pages(end=(self._window.end + 1).to_bytes(8, "big"))
        for prefix, entries in groupby(chain.from_iterable(pages), key=lambda entry: entry[0][: _GROUP.size]):
            commit_ts, layout_number, phase, table_id = _GROUP.unpack(prefix)
            epoch = self._epoch_of(commit_ts)
            table = epoch.layouts(table_id, commit_ts)[layout_number]
            yield Group(commit_ts, epoch, phase, table, (_decode(images or b"") for _, images in entries))
