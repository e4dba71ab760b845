"""Tests of encoding the message in which a lease transfer passes state to the new leaseholder (rule L4).

The message holds the range's locks, and the highest timestamp at which the range has been read.
"""

from __future__ import annotations

from tests.support.ranges.lock_script import make_txn
from txndb.primitives.ids import Timestamp, Token
from txndb.ranges import handover
from txndb.ranges.handover import decode_handover, encode_handover
from txndb.ranges.lockitems import EXCLUSIVE, SHARED
from txndb.ranges.locks import EntryState, LockEntry
from txndb.ranges.spans import HeldSpans


def _entry(points: int = 2) -> LockEntry:
    entry = LockEntry(make_txn("A", 7), Token(b"token"))
    entry.state, entry.bound = EntryState.PREPARED, Timestamp(99)
    entry.points = {b"k%d" % i: EXCLUSIVE for i in range(points)}
    entry.spans = HeldSpans([(b"a", b"f", SHARED)])
    entry.writes = {b"k0": None}
    return entry


def test_locks_and_read_timestamp_of_a_lease_transfer_round_trip() -> None:
    sent = _entry()
    found = decode_handover(encode_handover(4, Timestamp(55), [sent]), 8)
    assert found is not None
    assert (found.term, found.generation, found.read_ts) == (8, 4, 55)
    (entry,) = found.entries
    for name in ("txn", "token", "state", "bound", "points", "writes", "age", "attempt"):
        assert getattr(entry, name) == getattr(sent, name), name
    assert list(entry.spans) == list(sent.spans)


def test_truncated_or_invalid_lease_handover_decodes_to_none() -> None:
    good = encode_handover(4, Timestamp(55), [_entry()])
    for cut in range(len(good)):
        assert decode_handover(good[:cut], 8) is None
    assert decode_handover(b"\x93\x01\x02\xa1x", 8) is None
    entry = _entry()
    entry.spans = HeldSpans([(b"a", b"f", EXCLUSIVE + 1)])
    assert decode_handover(encode_handover(4, Timestamp(55), [entry]), 8) is None


def test_lease_transfer_sends_no_locks_if_their_number_exceeds_the_limit() -> None:
    assert encode_handover(1, Timestamp(0), [_entry(handover.HANDOVER_LOCKS_MAX + 1)]) == b""


def test_pieces_carry_the_locks_that_were_held_when_the_transfer_began() -> None:
    sent = _entry(25)
    points = dict(sent.points)
    pieces = handover.cut_into_pieces([sent], locks_max=10)
    sent.points.clear()
    found = decode_handover(handover.encode_announcement(4, Timestamp(55), b"z"), 8)
    assert found is not None and found.is_arriving and found.read_ts == 55
    assert [handover.add_piece(found, piece) for piece in (*pieces, b"\xc1", b"")] == [True] * 3 + [
        False,
        True,
    ]
    (entry,) = found.entries
    assert not found.is_arriving
    assert (entry.points, list(entry.spans), entry.writes) == (points, list(sent.spans), sent.writes)
