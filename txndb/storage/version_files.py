"""Turns sorted row versions into the files of a `VersionedEngine`, which can then ingest them (rule Z6).

This is pure work, for a worker process. It stores each version as `VersionedEngine.write` would, but needs no lookups,
because the engine has no older versions of these keys.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain
from operator import lt
from typing import Final, NamedTuple

import msgspec

from txndb.encoding.keys import LIVE, may_have_transient_version
from txndb.primitives.ids import TIMESTAMP_MAX
from txndb.storage import extent_map as extents
from txndb.storage import mvcc
from txndb.storage.engine import Pair, SortedFile
from txndb.storage.extent_map import Summary, jittered, start_of_versions
from txndb.storage.versioned import IN_HISTORY, LIVE_VALUE_BYTES_MAX, IngestedVersions, timestamp_of

FILE_BYTES = 16 * 1024 * 1024
"""Loads and snapshots are cut into pieces of at least this size, or a large store would have too many files."""

encode_pairs: Final = msgspec.msgpack.Encoder().encode
decode_pairs: Final = msgspec.msgpack.Decoder(list[Pair]).decode
unpack_writes: Final = msgspec.msgpack.Decoder(list[tuple[bytes, bytes | None]]).decode


class PackedWrites(NamedTuple):
    """User keys and their values in MessagePack, and the timestamp at which they are written."""

    writes: bytes
    at: int


class _NotNew(Exception):
    """Some writes are not those of new rows."""


class VersionFiles(NamedTuple):
    """Versions in the form of the engine below a `VersionedEngine`."""

    files: list[SortedFile]
    blocks: list[bytes]
    """The encoded pairs of the live rows or of the history, if those are too few for a file or the engine has none."""
    versions: IngestedVersions


def is_worth_a_file(size_bytes: int) -> bool:
    """Return whether versions of this size cost less as a file than in batches, even if a worker must be started."""
    return size_bytes >= FILE_BYTES // 2


def build(
    blocks: list[bytes], previous_key: bytes, live_file: SortedFile | None, history_file: SortedFile | None
) -> VersionFiles:
    """Convert blocks of encoded versions, in key order. `previous_key` is that of the version before them, if any."""
    return _build(chain.from_iterable(map(decode_pairs, blocks)), previous_key, live_file, history_file)


def build_new(
    chunks: list[PackedWrites], live_file: SortedFile | None, history_file: SortedFile | None
) -> VersionFiles | None:
    """Convert the writes of new rows, in key order. Return None if a key is deleted, or is written twice."""
    try:
        return _build(chain.from_iterable(map(_new_versions, chunks)), b"", live_file, history_file)
    except _NotNew:
        return None


def _new_versions(chunk: PackedWrites) -> Iterable[Pair]:
    _, keys, values = zip(*mvcc.versions(unpack_writes(chunk.writes), chunk.at), strict=True)
    if not all(values) or not all(map(lt, keys, keys[1:])):
        raise _NotNew
    return zip(keys, values, strict=True)


def _build(
    versions: Iterable[Pair],
    previous_key: bytes,
    live_file: SortedFile | None,
    history_file: SortedFile | None,
) -> VersionFiles:
    separator = _Separator(previous_key)
    summaries: list[tuple[bytes, Summary]] = []
    for pairs in _by_extent(versions):
        first_key = pairs[0][0]
        start = first_key if first_key[:-8] == previous_key[:-8] else start_of_versions(first_key)
        summaries.append((start, separator.add(pairs)))
        previous_key = pairs[-1][0]
    built = VersionFiles([], [], IngestedVersions(summaries, previous_key + b"\0", separator.deleted_ts))
    for side, file in ((separator.live, live_file), (separator.history, history_file)):
        if file is not None and is_worth_a_file(sum(map(len, side))):
            built.files.append(file.write(chain.from_iterable(map(decode_pairs, side))))
        else:
            built.blocks.extend(side)
    return built


def _by_extent(pairs: Iterable[Pair]) -> Iterator[list[Pair]]:
    extent: list[Pair] = []
    room_bytes = 0
    for pair in pairs:
        if room_bytes <= 0:
            if extent:
                yield extent
            extent = []
            room_bytes = jittered(extents.EXTENT_BYTES, pair[0])
        extent.append(pair)
        room_bytes -= len(pair[0]) + len(pair[1])
    yield extent


class _Separator:
    """Separates the live rows from the history, into blocks of encoded pairs."""

    def __init__(self, previous_key: bytes) -> None:
        self.live: list[bytes] = []
        self.history: list[bytes] = []
        self.deleted_ts = 0
        """The newest timestamp at which a key was deleted for good."""
        self._row = previous_key[:-8]

    def add(self, pairs: list[Pair]) -> Summary:
        """Add the versions of one extent, and return its summary."""
        live: list[Pair] = []
        history: list[Pair] = []
        old_bytes = 0
        row = self._row
        for pair in pairs:
            key, stored = pair
            is_superseded = row == (row := key[:-8])
            if is_superseded or not stored:
                history.append(pair)
                old_bytes += len(key) + len(stored)
                if not is_superseded:
                    self.deleted_ts = max(self.deleted_ts, timestamp_of(key[-8:]))
            elif len(stored) <= LIVE_VALUE_BYTES_MAX:
                live.append((LIVE + row[1:], key[-8:] + stored))
            else:
                history.append(pair)
                live.append((LIVE + row[1:], IN_HISTORY))
        self._row = row
        for side, side_pairs in ((self.live, live), (self.history, history)):
            if side_pairs:
                side.append(encode_pairs(side_pairs))
        return _summary(pairs, len(live), old_bytes)


def _summary(pairs: list[Pair], row_count: int, old_bytes: int) -> Summary:
    keys, values = zip(*pairs, strict=True)
    stamps = {key[-8:] for key in keys}
    newest_ts = timestamp_of(min(stamps))
    is_transient = may_have_transient_version(keys)
    return Summary(
        stored_ts=newest_ts,
        due_ts=timestamp_of(max(stamps)) if old_bytes or is_transient else TIMESTAMP_MAX,
        transient_ts=newest_ts if is_transient else 0,
        size_bytes=sum(map(len, keys)) + sum(map(len, values)),
        old_bytes=old_bytes,
        largest_bytes=max(map(len, values)),
        row_count=row_count,
    )
