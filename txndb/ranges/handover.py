"""Encodes the state that a leader passes to its successor in a lease transfer (rule L4).

This *handover* consists of the lock table and `read_ts`, the highest timestamp at which the range was read. It travels
in Raft's TimeoutNow message. Without it, every transfer would abort the transactions that hold locks in the range, and
would push `read_ts` ahead of the clock by twice the clock error bound.

The old leader serves nothing after it has made the handover. The handover is therefore accurate for the next term, but
not for any later one.

A large table is only announced in that message, and travels in *pieces* (`txndb.cluster.locks.handovers`). The new
leader indexes the locks of each piece as it arrives, and serves when it has all of them.

A payload that does not decode, or was made for other range boundaries, is ignored, and so is a table of which a piece
is missing. The gateways then reclaim their locks, and send them in pieces of the same form (Y1).
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain
from typing import Annotated, Final

import msgspec

from txndb.primitives.ids import RangeId, Timestamp, Token
from txndb.ranges.api import TxnMeta, YieldPolicy
from txndb.ranges.lockitems import EXCLUSIVE, SHARED, Item
from txndb.ranges.locks import EntryState, LockEntry, LockTable
from txndb.ranges.outputs import Handover
from txndb.ranges.spans import HeldSpans

HANDOVER_BYTES_MAX: Final = 1024 * 1024
HANDOVER_LOCKS_MAX: Final = 20_000
"""A table with more locks or bytes than these travels in pieces."""
PIECE_LOCKS_MAX: Final = 8_192

Mode = Annotated[int, msgspec.Meta(ge=SHARED, le=EXCLUSIVE)]


class HandedEntry(msgspec.Struct, frozen=True, array_like=True):
    """The wire form of a `LockEntry`."""

    txn: TxnMeta
    token: bytes
    state: int
    bound: Timestamp
    points: list[tuple[bytes, Mode]]
    spans: list[tuple[bytes, bytes, Mode]]
    writes: list[bytes]
    no_wound: bool = False
    successor: TxnMeta | None = None
    """The attempt that inherits these locks (`api.TransferLocks`)."""
    yield_policy: int = YieldPolicy.NEVER
    downgrade_number: int | None = None


class HandedTable(msgspec.Struct, frozen=True, array_like=True):
    """The wire form of a `Handover`, with the descriptor generation under which it was made."""

    generation: int
    read_ts: Timestamp
    entries: list[HandedEntry] | None
    """None if they travel in pieces."""
    end: bytes = b""


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(HandedTable).decode
_decode_piece = msgspec.msgpack.Decoder(list[HandedEntry]).decode


def encode_handover(
    generation: int,
    read_ts: Timestamp,
    entries: list[LockEntry],
    end: bytes = b"",
    locks_max: int = HANDOVER_LOCKS_MAX,
) -> bytes:
    """Encode a payload of TimeoutNow that contains the locks. Returns b"" if it would be too large."""
    if sum(len(entry.points) + len(entry.spans) for entry in entries) > locks_max:
        return b""
    handed = [_handed(entry, list(entry.points.items()), list(entry.spans)) for entry in entries]
    payload = _encode(HandedTable(generation, read_ts, handed, end))
    return payload if len(payload) <= HANDOVER_BYTES_MAX else b""


def encode_announcement(generation: int, read_ts: Timestamp, end: bytes) -> bytes:
    """Encode a payload of TimeoutNow whose locks travel in pieces."""
    return _encode(HandedTable(generation, read_ts, None, end))


def cut_into_pieces(entries: list[LockEntry], locks_max: int = HANDOVER_LOCKS_MAX) -> Iterator[bytes]:
    """Copy the entries as they are now, and return an iterator that encodes them piece by piece."""
    copies = [(_handed(entry, [], []), entry.points.copy(), list(entry.spans)) for entry in entries]
    return _pieces(copies, min(locks_max, PIECE_LOCKS_MAX))


def _pieces(
    copies: list[tuple[HandedEntry, dict[bytes, int], list[tuple[bytes, bytes, int]]]], locks_max: int
) -> Iterator[bytes]:
    """Yield the pieces. An entry whose locks fill a piece appears again in the next one, with more of them."""
    piece: list[HandedEntry] = []
    count = size_bytes = 0
    for handed, points, spans in copies:
        piece.append(handed)
        count += 1 + len(handed.writes)
        size_bytes += sum(map(len, handed.writes))
        items: Iterator[Item] = ((key, None, mode) for key, mode in points.items())
        for start, end, mode in chain(items, spans):
            if count >= locks_max or size_bytes >= HANDOVER_BYTES_MAX:
                yield _encode(piece)
                piece = [msgspec.structs.replace(handed, points=[], spans=[], writes=[])]
                count = size_bytes = 0
            if end is None:
                piece[-1].points.append((start, mode))
            else:
                piece[-1].spans.append((start, end, mode))
            count += 1
            size_bytes += len(start) + len(end or b"")
    yield _encode(piece)


def _handed(
    entry: LockEntry, points: list[tuple[bytes, int]], spans: list[tuple[bytes, bytes, int]]
) -> HandedEntry:
    return HandedEntry(
        txn=entry.txn,
        token=entry.token,
        state=int(entry.state),
        bound=entry.bound,
        points=points,
        spans=spans,
        writes=sorted(entry.writes),
        no_wound=entry.no_wound,
        successor=entry.successor,
        yield_policy=entry.yield_policy,
        downgrade_number=entry.downgrade_number,
    )


def decode_handover(payload: bytes, term: int) -> Handover | None:
    """Decode the payload of TimeoutNow for a leader of `term`. Returns None if it is malformed."""
    try:
        table = _decode(payload)
        entries = [_entry(handed) for handed in table.entries or ()]
    except (msgspec.DecodeError, ValueError):
        return None
    handover = Handover(term, table.read_ts, entries, table.generation, table.end)
    if table.entries is None:
        handover.table = LockTable(RangeId(0), term)
        handover.is_arriving = True
    return handover


def add_piece(handover: Handover, piece: bytes) -> bool:
    """Add the next piece to a handover that is arriving, or complete it with b"". Returns False if it is malformed."""
    table = handover.table
    assert table is not None
    if not piece:
        handover.entries = list(table.entries.values())
        handover.is_arriving = False
        return True
    parts = _parts_in(piece)
    for part in parts or ():
        table.adopt_part(part)
    return parts is not None


def join_piece(entries: dict[bytes, LockEntry], piece: bytes) -> bool:
    """Add a piece to entries that are in no table, because they may conflict. Returns False if it is malformed."""
    parts = _parts_in(piece)
    for part in parts or ():
        entry = entries.setdefault(part.attempt, part)
        if entry is not part:
            entry.points.update(part.points)
            for span in part.spans:
                entry.spans.add(*span)
    return parts is not None


def _parts_in(piece: bytes) -> list[LockEntry] | None:
    try:
        return [_entry(handed) for handed in _decode_piece(piece)]
    except (msgspec.DecodeError, ValueError):
        return None


def _entry(handed: HandedEntry) -> LockEntry:
    entry = LockEntry(handed.txn, Token(handed.token))
    entry.state = EntryState(handed.state)
    entry.bound = handed.bound
    entry.points = dict(handed.points)
    entry.spans = HeldSpans(handed.spans)
    entry.writes = dict.fromkeys(handed.writes)
    entry.no_wound = handed.no_wound
    entry.successor = handed.successor
    entry.yield_policy = handed.yield_policy
    entry.downgrade_number = handed.downgrade_number
    return entry
