"""Pure functions that encode and decode the Raft log files (format version 1).

The log consists of segment files, named `%016x.log`. A segment has a 64-byte header, followed by flushes. A flush is
the unit of atomic writing, and has a 64-byte header and a body of records. Its header *attests* the position up to
which the log was already synced, and names the *floor*, the oldest segment still needed. All integers are
big-endian, and sizes in parentheses are in bytes.

    segment header  magic "TXRL", version u32, store id (16), segment u32, flush magic (8, random), previous segment
                    u32, previous end offset u64, previous chain u32, zeros (8), CRC u32 of all that
    flush header    flush magic (8), segment u32, own offset u64, body length u32, record count u32, attested segment
                    u32, attested offset u64, floor u32, flush number u64, previous body CRC u32, body CRC u32, CRC u32
    record          payload length u32, type u8, range u64, replica u32, index u64, term u64, payload

The lower 40 bits of a record's `range` are the range's id. The upper 24 extend `replica`.

The checksums form a chain, which breaks if a flush is inserted, missing or moved. A flush's body CRC is `crc32(body,
crc32(header up to the flush number, previous body CRC))`. The first flush of a segment uses the segment header's CRC
as the previous value.

A flush header can be recognized without reading the data before it, by its magic, segment number, offset and CRC.
`find_headers` relies on this to search past damaged length fields (rule P6). The magic is random and secret, so user
data cannot imitate a header.

Segment and flush numbers start at 1 and only increase. Segment number 0 means "no segment".
"""

from __future__ import annotations

import re
import struct
from collections.abc import Iterator
from typing import Final
from zlib import crc32

import msgspec

from txndb.exceptions import CorruptionError

VERSION: Final = 1
SEGMENT_MAGIC: Final = b"TXRL"
SEGMENT_HEADER_BYTES: Final = 64
FLUSH_HEADER_BYTES: Final = 64
FLUSH_MAGIC_BYTES: Final = 8
STORE_ID_BYTES: Final = 16

RANGE_ID_MAX: Final = (1 << 40) - 1
SEGMENT_MAX: Final = (1 << 32) - 1

ENTRY = 1
HARD_STATE = 2
TRUNCATE = 3
RESET = 4
INTENT = 5
TOMBSTONE = 6

RECORD: Final = struct.Struct(">IBQIQQ")
RECORD_BYTES: Final = RECORD.size
ENTRY_RECORD: Final = struct.Struct(">IBQIQQB")
"""A record header followed by the first byte of the payload, which for a Raft entry holds the entry's kind."""
VOTE: Final = struct.Struct(">Q")
_SEGMENT: Final = struct.Struct(">4sI16sI8sIQI8x")
_FLUSH: Final = struct.Struct(">8sIQIIIQIQ")
_FLUSH_CRCS: Final = struct.Struct(">II")
_CRC: Final = struct.Struct(">I")
_NAME: Final = re.compile(r"([0-9a-f]{16})\.log")


class Position(msgspec.Struct, frozen=True, order=True, gc=False):
    """A place in the log: a segment and a byte offset in it."""

    segment: int
    offset: int


class SegmentHeader(msgspec.Struct, frozen=True, gc=False):
    version: int
    store_id: bytes
    segment: int
    flush_magic: bytes
    previous: Position
    previous_chain: int
    crc: int


class FlushHeader(msgspec.Struct, frozen=True, gc=False):
    magic: bytes
    segment: int
    offset: int
    body_bytes: int
    count: int
    attested: Position
    floor: int
    number: int
    previous_crc: int
    body_crc: int

    @property
    def end(self) -> int:
        """The offset at which the next flush begins."""
        return self.offset + FLUSH_HEADER_BYTES + self.body_bytes


def id_fields(range_id: int, replica_id: int) -> tuple[int, int]:
    """Return the fields `range` and `replica` of a replica's records."""
    return replica_id >> 32 << 40 | range_id, replica_id & 0xFFFFFFFF


def segment_name(number: int) -> str:
    return f"{number:016x}.log"


def segment_number(name: str) -> int | None:
    """The number in a segment's file name; None for other files."""
    match = _NAME.fullmatch(name)
    return int(match[1], 16) if match else None


def pack_segment_header(
    store_id: bytes, segment: int, flush_magic: bytes, previous: Position, previous_chain: int
) -> bytes:
    head = _SEGMENT.pack(
        SEGMENT_MAGIC,
        VERSION,
        store_id,
        segment,
        flush_magic,
        previous.segment,
        previous.offset,
        previous_chain,
    )
    return head + _CRC.pack(crc32(head))


def unpack_segment_header(data: bytes) -> SegmentHeader | None:
    """Decode the segment header at the start of `data`. Return None if it is torn or invalid."""
    if len(data) < SEGMENT_HEADER_BYTES:
        return None
    (crc,) = _CRC.unpack_from(data, SEGMENT_HEADER_BYTES - 4)
    if crc32(data[: SEGMENT_HEADER_BYTES - 4]) != crc:
        return None
    magic, version, store_id, segment, flush_magic, prev_segment, prev_offset, chain = _SEGMENT.unpack_from(
        data
    )
    if magic != SEGMENT_MAGIC:
        return None
    return SegmentHeader(
        version, store_id, segment, flush_magic, Position(prev_segment, prev_offset), chain, crc
    )


def pack_flush(
    magic: bytes,
    at: Position,
    body: bytes,
    count: int,
    attested: Position,
    floor: int,
    number: int,
    previous_crc: int,
) -> tuple[bytes, int]:
    """Encode the header of a flush (one atomic write to the log). Return it with the body's CRC, which seeds the next
    flush's.
    """
    head = _FLUSH.pack(
        magic, at.segment, at.offset, len(body), count, attested.segment, attested.offset, floor, number
    )
    body_crc = crc32(body, crc32(head, previous_crc))
    head += _FLUSH_CRCS.pack(previous_crc, body_crc)
    return head + _CRC.pack(crc32(head)), body_crc


def unpack_flush_header(data: bytes, offset: int) -> FlushHeader | None:
    """The flush header at `offset` of `data`, None when its CRC is wrong or it is cut short."""
    end = offset + FLUSH_HEADER_BYTES
    if offset < 0 or end > len(data):
        return None
    (crc,) = _CRC.unpack_from(data, end - 4)
    if crc32(data[offset : end - 4]) != crc:
        return None
    magic, segment, own, length, count, a_segment, a_offset, floor, number = _FLUSH.unpack_from(data, offset)
    previous_crc, body_crc = _FLUSH_CRCS.unpack_from(data, offset + _FLUSH.size)
    return FlushHeader(
        magic,
        segment,
        own,
        length,
        count,
        Position(a_segment, a_offset),
        floor,
        number,
        previous_crc,
        body_crc,
    )


def body_matches(header: FlushHeader, head: bytes, body: bytes) -> bool:
    """Return whether `body` has the length and CRC in `header`. `head` starts with the encoded header."""
    return (
        len(body) == header.body_bytes
        and crc32(body, crc32(head[: _FLUSH.size], header.previous_crc)) == header.body_crc
    )


def read_flush(data: bytes, at: Position, magic: bytes, chain: int) -> FlushHeader | None:
    """Verify the flush at `at.offset` in a segment's bytes, and return its header, or None if it is torn or damaged.

    `chain` is the body CRC of the preceding flush, which this flush must name as its predecessor.
    """
    header = unpack_flush_header(data, at.offset)
    if header is None or header.magic != magic or header.segment != at.segment or header.offset != at.offset:
        return None
    if header.previous_crc != chain or header.end > len(data):
        return None
    start = at.offset + FLUSH_HEADER_BYTES
    if not body_matches(header, data[at.offset : start], data[start : header.end]):
        return None
    return header


def find_headers(data: bytes, segment: int, magic: bytes | None, start: int) -> Iterator[FlushHeader]:
    """Search a segment's bytes from offset `start` for intact flush headers, skipping any damaged data between them.

    `magic` is None if the segment's header is lost, and then headers with any magic are accepted. That errs on the safe
    side: a false match can make a sound log look corrupt, but cannot hide corruption.
    """
    needle = struct.pack(">II", segment, 0)  # the header's segment number and the high half of its offset
    at = data.find(needle, start + FLUSH_MAGIC_BYTES)
    while at >= 0:
        header = unpack_flush_header(data, at - FLUSH_MAGIC_BYTES)
        if header is not None and header.offset == at - FLUSH_MAGIC_BYTES and magic in (None, header.magic):
            yield header
        at = data.find(needle, at + 1)


def records(body: bytes, count: int) -> Iterator[tuple[int, int, int, int, int, int, int]]:
    """Yield (position, payload length, type, range, replica, index, term) of each record of a verified body."""
    position = 0
    size = len(body)
    for _ in range(count):
        if position + RECORD_BYTES > size:
            raise CorruptionError(
                f"the raft log is damaged: a batch of records ends before the {count} records that its "
                "header declares"
            )
        length, kind, range_field, replica_field, index, term = RECORD.unpack_from(body, position)
        replica_id = range_field >> 40 << 32 | replica_field
        yield position, length, kind, range_field & RANGE_ID_MAX, replica_id, index, term
        position += RECORD_BYTES + length
    if position != size:
        raise CorruptionError(
            f"the raft log is damaged: a batch of {count} records is {size} bytes long, but its records add "
            f"up to {position} bytes"
        )
