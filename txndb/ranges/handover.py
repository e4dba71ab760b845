"""Encodes the state that a leader passes to its successor in a lease transfer (rule L4).

This *handover* consists of the lock table and `read_ts`, the highest timestamp at which the range was read. It travels
in Raft's TimeoutNow message. Without it, every transfer would abort the transactions that hold locks in the range, and
would push `read_ts` ahead of the clock by twice the clock error bound.

The old leader serves nothing after it has made the handover. The handover is therefore accurate for the next term, but
not for any later one.

A payload that does not decode, or was made for other range boundaries, is ignored. A payload that would be too large is
not sent. Both are safe, because a transaction that loses its locks notices it and retries (K1).
"""

from __future__ import annotations

from typing import Annotated, Final

import msgspec

from txndb.primitives.ids import Timestamp, Token
from txndb.ranges.api import TxnMeta, YieldPolicy
from txndb.ranges.lockitems import EXCLUSIVE, SHARED
from txndb.ranges.locks import EntryState, LockEntry
from txndb.ranges.outputs import Handover
from txndb.ranges.spans import HeldSpans

HANDOVER_BYTES_MAX: Final = 1024 * 1024
HANDOVER_LOCKS_MAX: Final = 20_000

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
    """The attempt that inherits these locks (`api.TransferLocks`). Since cluster version 7."""
    yield_policy: int = YieldPolicy.NEVER


class HandedTable(msgspec.Struct, frozen=True, array_like=True):
    """The wire form of a `Handover`, with the descriptor generation under which it was made."""

    generation: int
    read_ts: Timestamp
    entries: list[HandedEntry]
    end: bytes = b""


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(HandedTable).decode


def encode_handover(generation: int, read_ts: Timestamp, entries: list[LockEntry], end: bytes = b"") -> bytes:
    """Encode the payload of TimeoutNow. Returns b"" if it would be too large."""
    if sum(len(entry.points) + len(entry.spans) for entry in entries) > HANDOVER_LOCKS_MAX:
        return b""
    handed = [
        HandedEntry(
            txn=entry.txn,
            token=entry.token,
            state=int(entry.state),
            bound=entry.bound,
            points=list(entry.points.items()),
            spans=list(entry.spans),
            writes=sorted(entry.writes),
            no_wound=entry.no_wound,
            successor=entry.successor,
            yield_policy=entry.yield_policy,
        )
        for entry in entries
    ]
    payload = _encode(HandedTable(generation, read_ts, handed, end))
    return payload if len(payload) <= HANDOVER_BYTES_MAX else b""


def decode_handover(payload: bytes, term: int) -> Handover | None:
    """Decode the payload of TimeoutNow for a leader of `term`. Returns None if it is malformed."""
    try:
        table = _decode(payload)
        entries = [_entry(handed) for handed in table.entries]
    except (msgspec.DecodeError, ValueError):
        return None
    return Handover(term, table.read_ts, entries, table.generation, table.end)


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
    return entry
