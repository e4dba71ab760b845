"""Recovers a Raft log after a crash, by finding its segments, verifying them and replaying their records (rule P6).

Recovery starts at the *head*, which is the newest segment with a valid header and a valid first flush. Any newer
segment was still being created, holds nothing that was acknowledged, and is ignored. This is also safe after a crash
during recovery: a segment that recovery creates holds the whole rewritten tail in its first flush, and the old copy
stays valid until that flush is durable.

Each segment header names the previous segment, with its end offset and final checksum. Recovery follows these links
back to the oldest segment still needed (the floor), and requires each segment to end exactly as its successor
states.

Each flush header *attests* a position up to which the log was already synced, so all data before that position must
be intact. The first invalid flush in the head is normally a torn write, and ends the log. But if a later header, in
the head or in an ignored segment, attests a position beyond it, then synced data is corrupt. In that case
`CorruptionError` stops the node, and no file is changed.

Data after the last attested position may exist only in the page cache. Recovery returns it as the *tail*, which must
be rewritten to a new segment and synced before the node acts on it.

Recovery cannot detect corruption in the one unattested flush at the end, which looks like a torn write.
"""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from txndb.exceptions import CorruptionError, StoreError
from txndb.storage.disk import Disk
from txndb.storage.raftlog.format import (
    ENTRY,
    FLUSH_HEADER_BYTES,
    HARD_STATE,
    INTENT,
    RECORD_BYTES,
    RESET,
    SEGMENT_HEADER_BYTES,
    TOMBSTONE,
    TRUNCATE,
    VERSION,
    VOTE,
    FlushHeader,
    Position,
    SegmentHeader,
    find_headers,
    read_flush,
    records,
    segment_name,
    segment_number,
    unpack_segment_header,
)
from txndb.storage.raftlog.replica import ReplicaLog


class Recovered(msgspec.Struct):
    """The result of reading a log at start-up.

    `attested` is the position up to which the log is known to be synced, and `tail` holds the records after it, which
    must be written again. `segments` maps the number of each segment that is still needed to its file size.
    """

    segments: dict[int, int]
    attested: Position
    attested_chain: int
    tail: bytes
    tail_count: int
    floor: int
    flush_number: int
    record_count: int


class Replay:
    """Rebuilds each replica's in-memory log state from the records on disk, in the order in which they were written."""

    def __init__(self, make: Callable[[int, int], ReplicaLog]) -> None:
        self.replicas: dict[int, dict[int, ReplicaLog]] = {}
        """The replicas by the ids of their ranges, and by their own."""
        self.tombstones: dict[int, int] = {}
        self.tombstone_segments: dict[int, int] = {}
        self._make = make

    def apply(self, body: bytes, count: int, segment: int, offset: int) -> None:
        """Replay the records of one flush, which is or will be at `offset` of `segment`."""
        at = segment << 32 | offset
        for position, length, kind, range_id, replica_id, index, term in records(body, count):
            if kind == TOMBSTONE:
                self._add_tombstone(range_id, replica_id, segment)
                continue
            if replica_id <= self.tombstones.get(range_id, 0):
                continue
            by_id = self.replicas.setdefault(range_id, {})
            replica = by_id.get(replica_id)
            if replica is None:
                replica = by_id[replica_id] = self._make(range_id, replica_id)
            if kind == ENTRY:
                replica.replay_entry(index, term, at, position << 32 | length)
            elif kind == HARD_STATE:
                (vote,) = VOTE.unpack_from(body, position + RECORD_BYTES)
                replica.replay_hard_state(term, vote, index, segment)
            elif kind in (TRUNCATE, RESET):
                replica.replay_truncation(index, term, kind == RESET, segment)
            elif kind == INTENT:
                replica.replay_intent(index, term, segment)
            else:
                raise CorruptionError(f"the raft log holds a record of the unknown type {kind}")

    def _add_tombstone(self, range_id: int, replica_id: int, segment: int) -> None:
        if replica_id < self.tombstones.get(range_id, 0):
            return
        self.tombstones[range_id] = replica_id
        self.tombstone_segments[range_id] = segment
        if by_id := self.replicas.get(range_id):
            self.replicas[range_id] = {key: replica for key, replica in by_id.items() if key > replica_id}

    def finish(self) -> None:
        """Validate the result after all records were replayed."""
        for range_id, by_id in self.replicas.items():
            if len(by_id) > 1:
                raise CorruptionError(
                    f"the raft log holds two replicas of range {range_id} ({min(by_id)} and "
                    f"{max(by_id)}), but a node may have only one"
                )
            for replica in by_id.values():
                replica.finish_replay()


class _Loaded:
    """The contents of one segment file, and the valid flushes that have been parsed from it."""

    def __init__(self, number: int, data: bytes, header: SegmentHeader) -> None:
        self.number = number
        self.data = data
        self.header = header
        self.flushes: list[FlushHeader] = []
        self.end = SEGMENT_HEADER_BYTES
        self.chain = header.crc

    def parse(self, end_max: int) -> None:
        """Parse flushes up to the offset `end_max`, stopping at the first invalid one."""
        while self.end < end_max:
            flush = read_flush(
                self.data,
                Position(self.number, self.end),
                self.header.flush_magic,
                self.chain,
            )
            if flush is None or flush.end > end_max:
                return
            self.flushes.append(flush)
            self.end = flush.end
            self.chain = flush.body_crc

    def body(self, flush: FlushHeader) -> bytes:
        return self.data[flush.offset + FLUSH_HEADER_BYTES : flush.end]


def segment_numbers(disk: Disk) -> list[int]:
    """Return the numbers of the existing segment files, in ascending order."""
    return sorted(number for name in disk.list() if (number := segment_number(name)) is not None)


def read(disk: Disk, store_id: bytes | None, replay: Replay) -> Recovered | None:
    """Read and verify the log's files, and pass their records to `replay`. Return None if there is no log.

    The log must belong to `store_id`, unless that is None. Records that are not known to be synced are replayed with
    the position that they will have once rewritten, at the start of a new segment.
    """
    numbers = segment_numbers(disk)
    head = _find_head(disk, store_id, numbers)
    if head is None:
        return None
    floor = max(flush.floor for flush in head.flushes)
    chain = _walk_back(disk, head, numbers, floor)
    attested = max(flush.attested for flush in head.flushes)
    if attested.segment != head.number and attested != head.header.previous:
        raise CorruptionError(
            f"the raft log is damaged: file {segment_name(head.number)} does not record that the preceding "
            "segment file was synced to its end"
        )
    result = Recovered({}, attested, head.header.previous_chain, b"", 0, floor, head.flushes[-1].number, 0)
    tail: list[bytes] = []
    for number, end, last_crc in chain:
        segment = head if number == head.number else _load_sealed(disk, store_id, number, end, last_crc)
        if segment.number < head.number or attested.segment == head.number:
            result.segments[number] = len(segment.data)
        for flush in segment.flushes:
            result.record_count += flush.count
            if number == head.number and Position(number, flush.offset) >= attested:
                tail.append(segment.body(flush))
                result.tail_count += flush.count
            else:
                replay.apply(segment.body(flush), flush.count, number, flush.offset)
            if Position(number, flush.end) == attested:
                result.attested_chain = flush.body_crc
    result.tail = b"".join(tail)
    replay.apply(result.tail, result.tail_count, numbers[-1] + 1, SEGMENT_HEADER_BYTES)
    replay.finish()
    return result


def _load(disk: Disk, number: int) -> bytes:
    file = disk.open(segment_name(number))
    try:
        return file.pread(file.size(), 0)
    finally:
        file.close()


def _check_header(header: SegmentHeader, store_id: bytes | None, number: int) -> None:
    if header.version != VERSION:
        raise StoreError(
            f"the raft log has format version {header.version}, this program reads version {VERSION}"
        )
    if store_id is not None and header.store_id != store_id:
        raise StoreError(
            "the raft log and the storage engine in this data directory have different store ids: they "
            "come from different nodes"
        )
    if header.segment != number:
        raise CorruptionError(
            f"the raft log's file {segment_name(number)} is misnamed or damaged: its header says that it is "
            f"segment {header.segment}"
        )


def _find_head(disk: Disk, store_id: bytes | None, numbers: list[int]) -> _Loaded | None:
    """Return the newest segment that has a valid first flush, or None if there is none.

    Invalid data after its last valid flush is normally a torn write. Raise `CorruptionError` instead if a later header
    records that this data had been synced.
    """
    ignored: list[tuple[int, bytes, SegmentHeader | None]] = []
    for number in reversed(numbers):
        data = _load(disk, number)
        header = unpack_segment_header(data)
        if header is not None:
            _check_header(header, store_id, number)
            segment = _Loaded(number, data, header)
            segment.parse(len(data))
            if segment.flushes:
                _check_end(number, data, header.flush_magic, Position(number, segment.end))
                for other, other_data, other_header in ignored:
                    _check_ignored(other, other_data, other_header, Position(number, segment.end))
                return segment
        ignored.append((number, data, header))
    for other, other_data, other_header in ignored:
        _check_ignored(other, other_data, other_header, Position(0, 0))
    return None


def _check_end(number: int, data: bytes, magic: bytes | None, end: Position) -> None:
    """Raise `CorruptionError` if a flush header in `data` records that the log was synced beyond `end`, where its valid
    data ends.
    """
    for header in find_headers(data, number, magic, end.offset if number == end.segment else 0):
        if header.attested > end:
            raise CorruptionError(
                f"the raft log is damaged at {segment_name(end.segment)} offset {end.offset}: this is not a "
                f"torn write, because a later write ({segment_name(number)} offset {header.offset}) records "
                "that this data was synced",
                hint="Replace this node by a new one; its ranges have other replicas.",
            )


def _check_ignored(number: int, data: bytes, header: SegmentHeader | None, end: Position) -> None:
    """Raise `CorruptionError` if a segment that recovery skips records that data beyond `end` was synced."""
    if header is not None and header.previous > end:
        raise CorruptionError(
            f"the raft log is damaged at {segment_name(end.segment)} offset {end.offset}: valid data ends "
            f"there, but the header of {segment_name(number)} records that the log was synced up to "
            f"{segment_name(header.previous.segment)} offset {header.previous.offset}",
            hint="Replace this node by a new one; its ranges have other replicas.",
        )
    _check_end(number, data, header.flush_magic if header else None, end)


def _walk_back(disk: Disk, head: _Loaded, numbers: list[int], floor: int) -> list[tuple[int, int, int]]:
    """Follow the segment headers' links from the newest segment (`head`) back to the oldest one needed (`floor`).

    Return the (number, expected end offset, expected final CRC) of each of these segments, oldest first.
    """
    chain = [(head.number, head.end, head.chain)]
    present = frozenset(numbers)
    previous = head.header.previous
    last_crc = head.header.previous_chain
    while previous.segment >= max(floor, 1):
        if previous.segment not in present:
            raise CorruptionError(f"the raft log's file {segment_name(previous.segment)} is missing")
        chain.append((previous.segment, previous.offset, last_crc))
        file = disk.open(segment_name(previous.segment))
        try:
            header = unpack_segment_header(file.pread(SEGMENT_HEADER_BYTES, 0))
        finally:
            file.close()
        if header is None or header.segment != previous.segment:
            raise CorruptionError(
                f"the raft log's file {segment_name(previous.segment)} has a damaged header"
            )
        previous = header.previous
        last_crc = header.previous_chain
    chain.reverse()
    return chain


def _load_sealed(disk: Disk, store_id: bytes | None, number: int, end: int, last_crc: int) -> _Loaded:
    """Load a completed segment, and verify that its valid flushes end exactly at `end` with the CRC `last_crc`."""
    data = _load(disk, number)
    header = unpack_segment_header(data)
    if header is None:
        raise CorruptionError(f"the raft log's file {segment_name(number)} has a damaged header")
    _check_header(header, store_id, number)
    segment = _Loaded(number, data, header)
    segment.parse(end)
    if segment.end != end or segment.chain != last_crc:
        raise CorruptionError(
            f"the raft log is damaged at {segment_name(number)} offset {segment.end}: the file should hold "
            f"valid data with a matching checksum up to offset {end}",
            hint="Replace this node by a new one; its ranges have other replicas.",
        )
    return segment
