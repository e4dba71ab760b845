"""Corrupts simulated Raft log files, and predicts whether recovery must detect the corruption (rule P6).

Each flush header records a position up to which the log is known to be synced (attested). If any byte between the
oldest needed segment and the highest attested position has changed, the node must refuse to start and modify nothing.
Corruption after that position may be mistaken for a torn write, which is a documented limit, so the simulator replaces
such a machine instead of restarting it.

This module parses the files with the functions of `txndb.storage.raftlog.format`, and makes no checks itself.
"""

from __future__ import annotations

from random import Random
from typing import Final

import msgspec

from txndb.sim.machine.disk import SimDisk
from txndb.storage.raftlog.format import (
    SEGMENT_HEADER_BYTES,
    Position,
    find_headers,
    segment_number,
    unpack_segment_header,
)

_BYTES_MAX: Final = 4


class Attested(msgspec.Struct, frozen=True):
    """The part of a log that its headers attest as synced, from the segment `floor` to the position `end`."""

    floor: int
    end: Position
    spans: tuple[tuple[str, int, int], ...]
    """The byte ranges, as (file name, start, end), in which recovery must detect any corruption."""


def attested(disk: SimDisk) -> Attested | None:
    """Return the part of the Raft log on `disk` that its headers record as synced, or None if there is none yet."""
    segments = {n: name for name in disk.list() if (n := segment_number(name)) is not None}
    floor = 1
    end = Position(0, 0)
    ends: dict[int, int] = {}
    for number, name in sorted(segments.items()):
        data = disk.contents(name)
        header = unpack_segment_header(data)
        if header is not None:
            ends[header.previous.segment] = header.previous.offset
        for flush in find_headers(data, number, header.flush_magic if header else None, SEGMENT_HEADER_BYTES):
            floor = max(floor, flush.floor)
            end = max(end, flush.attested)
    spans = []
    for number, name in sorted(segments.items()):
        if floor <= number <= end.segment:
            stop = end.offset if number == end.segment else ends.get(number, 0)
            if stop > 0:
                spans.append((name, 0, stop))
    return Attested(floor, end, tuple(spans)) if spans else None


def holds_records(disk: SimDisk) -> bool:
    """Return whether the log on a disk has any record. A log without records is equivalent to no log."""
    for name in disk.list():
        number = segment_number(name)
        if number is not None:
            data = disk.contents(name)
            header = unpack_segment_header(data)
            magic = header.flush_magic if header else None
            if any(flush.count for flush in find_headers(data, number, magic, SEGMENT_HEADER_BYTES)):
                return True
    return False


def damage(disk: SimDisk, rng: Random) -> str:
    """Corrupt a few bytes in the part of the Raft log that is recorded as synced, where recovery must notice it.

    Return a description of their location, or "" if the log has no such part yet.
    """
    known = attested(disk)
    if known is None:
        return ""
    name, start, end = known.spans[rng.randrange(len(known.spans))]
    offset = start + rng.randrange(end - start)
    size = min(1 + rng.randrange(_BYTES_MAX), end - offset)
    disk.rot(name, offset, size)
    return f"{size} bytes of {name} at {offset}"


def is_found_at_open(disk: SimDisk) -> bool:
    """Return whether recovery must detect the disk's misdirected write (one that landed at the wrong place), if any.

    It must if the write was meant for a part of the Raft log that the log's headers record as synced.
    """
    if disk.misdirected is None:
        return False
    name, offset, end = disk.misdirected
    known = attested(disk)
    number = segment_number(name)
    if known is None or number is None or name not in disk.list():
        return False
    return any(name == span and offset < stop and end <= stop for span, _, stop in known.spans)
