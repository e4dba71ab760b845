"""Edge cases of very large and of empty transactions.

The tests trim a transaction's span locks, rebuild its locks on a new leader, and commit without writes.
"""

from __future__ import annotations

from tests.support.golden import parse_command
from tests.support.ranges.lock_script import make_txn
from tests.support.ranges.range_script import RangeScript
from txndb.primitives.ids import RangeId, Timestamp
from txndb.ranges.lockitems import SHARED
from txndb.ranges.locks import LockTable
from txndb.ranges.spans import HeldSpans


def test_trimming_span_locks_at_a_key_trims_every_span_that_contains_the_key() -> None:
    held = HeldSpans([(b"a", b"f", SHARED), (b"c", b"h", SHARED)])
    held.cut_below(b"e")
    assert not held.covers(b"d", None, SHARED)
    assert held.covers(b"e", None, SHARED) and held.covers(b"g", None, SHARED)
    assert sorted(start for start, _, _ in held) == [start for start, _, _ in held]


def test_new_leader_needs_one_span_lock_for_prepared_writes_to_many_nonconsecutive_keys() -> None:
    """A new leader must lock the keys of all prepared writes before it serves (rule L1), and must do so quickly.

    It therefore uses few locks even for keys that are not consecutive, such as index entries and text keys. If locking
    took longer than an election timeout, every new leader would be deposed.
    """
    table = LockTable(RangeId(1), 1)
    keys = [b"t" + (3 * number).to_bytes(8, "big") for number in range(100_000)]
    entry = table.adopt_prepared(make_txn("load", 1), Timestamp(5), [], [(keys[0], keys[-1])])
    assert entry.holds_all_exclusive(keys)
    assert len(entry.points) + len(entry.spans) == 1


def test_commit_without_writes_applies_without_error() -> None:
    script = RangeScript()
    for number, line in enumerate(
        ("range", "time 100", "get A b x", "onephase A anchor=b", "apply", "snapget 50 b")
    ):
        script.handle(parse_command(line, number))
