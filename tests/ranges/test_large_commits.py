"""Large and empty transactions: what is let go of, what a new leader adopts, what applies."""

from __future__ import annotations

from tests.support.golden import parse_command
from tests.support.ranges.lock_script import make_txn
from tests.support.ranges.range_script import RangeScript
from txndb.ids import RangeId, Timestamp
from txndb.ranges.lockitems import SHARED
from txndb.ranges.locks import LockTable
from txndb.ranges.spans import HeldSpans


def test_what_lies_below_the_cut_is_let_go_of_where_spans_overlap() -> None:
    held = HeldSpans([(b"a", b"f", SHARED), (b"c", b"h", SHARED)])
    held.cut_below(b"e")
    assert not held.covers(b"d", None, SHARED)
    assert sorted(start for start, _, _ in held) == [start for start, _, _ in held]


def test_a_new_leader_adopts_writes_with_gaps_between_them_within_an_election() -> None:
    """L1: index entries and text keys have gaps. Who takes longer than an election leads no more, and neither does
    the next one."""
    table = LockTable(RangeId(1), 1)
    keys = [b"t" + (3 * number).to_bytes(8, "big") for number in range(100_000)]
    entry = table.adopt_prepared(make_txn("load", 1), Timestamp(5), [keys])
    assert entry.holds_all_exclusive(keys)
    assert len(entry.points) + len(entry.spans) < len(keys) // 4


def test_a_write_of_nothing_stops_no_replica() -> None:
    script = RangeScript()
    for number, line in enumerate(
        ("range", "time 100", "get A b x", "onephase A anchor=b", "apply", "snapget 50 b")
    ):
        script.handle(parse_command(line, number))
