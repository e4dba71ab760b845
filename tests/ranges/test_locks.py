"""Tests of the lock table, mostly golden scripts (commands with expected output).

A script can name the safety rules that it covers, and must fail when one of those rules is disabled.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.golden import golden_paths, run_golden
from tests.support.ranges.canaries import canaries_of
from tests.support.ranges.lock_script import LockScript, make_txn
from txndb.exceptions import InternalError
from txndb.primitives.ids import RangeId
from txndb.ranges.escalation import escalate
from txndb.ranges.lockitems import EXCLUSIVE, SHARED
from txndb.ranges.locks import LockTable
from txndb.ranges.pointlocks import REBUILD_POINTS_MIN
from txndb.sim.broken import without

PATHS = golden_paths("locks")


@pytest.mark.golden
@pytest.mark.parametrize("path", PATHS, ids=lambda path: path.stem)
def test_lock_table_matches_the_golden_script(path: Path) -> None:
    run_golden(path, LockScript().handle)


@pytest.mark.parametrize(
    ("path", "rule"),
    [(p, rule) for p in PATHS for rule in canaries_of(p)],
    ids=lambda value: str(value)[-24:],
)
def test_golden_script_fails_when_the_safety_rule_it_covers_is_disabled(path: Path, rule: str) -> None:
    with without([rule]), pytest.raises((AssertionError, InternalError)):
        run_golden(path, LockScript().handle, may_rewrite=False)


def test_releasing_the_locks_of_a_bulk_load_keeps_the_locks_of_other_transactions() -> None:
    """When a transaction releases very many single-key locks, the lock table rebuilds its map of locked keys. The new
    map must still contain the locks of other transactions.
    """
    table = LockTable(RangeId(1), 1)
    load, other = table.open(make_txn("load", 1), b""), table.open(make_txn("other", 2), b"")
    assert load is not None
    assert other is not None
    keys = [b"%06d" % i for i in range(2 * REBUILD_POINTS_MIN)]
    assert table.acquire(load, [(key, None, EXCLUSIVE) for key in keys[1:]], "load")
    assert table.acquire(load, [(keys[0], None, SHARED)], "load")
    assert table.acquire(other, [(keys[0], None, SHARED), (b"x", None, EXCLUSIVE)], "other")
    table.release(load)
    table.validate()
    late = table.open(make_txn("late", 3), b"")
    assert late is not None
    assert table.acquire(late, [(keys[0], keys[-1] + b"z", SHARED)], "late")
    assert not table.acquire(late, [(b"x", None, SHARED)], "late again")
    table.validate()


def test_escalation_in_one_of_many_indexes_does_not_walk_the_locks_in_the_others() -> None:
    class Unwalkable(dict[bytes, int]):
        def items(self):
            raise AssertionError("all locks were walked")

    table = LockTable(RangeId(1), 1)
    load, other = table.open(make_txn("load", 1), b""), table.open(make_txn("other", 2), b"")
    assert load is not None
    assert other is not None
    keys = [b"%03d" % number for number in range(200)]
    assert table.acquire(load, [(key, None, EXCLUSIVE) for key in keys[::2]], "load")
    assert table.acquire(load, [(keys[101], None, SHARED)], "load")
    assert table.acquire(other, [(keys[105], None, EXCLUSIVE)], "other")
    load.points = Unwalkable(load.points)
    assert escalate(table, load, (b"100", b"110"), EXCLUSIVE) == [(b"100", b"104\0"), (b"106", b"108\0")]
    assert [key for key in keys[98:111] if key in load.points] == [b"098", b"101", b"110"]


def test_transaction_does_not_conflict_with_its_own_locks() -> None:
    table = LockTable(RangeId(1), 1)
    entry = table.open(make_txn("a", 1), b"")
    assert entry is not None and table.acquire(entry, [(b"k", None, EXCLUSIVE)], None)
    assert not table.is_taken(entry, [(b"k", None, EXCLUSIVE)])
    assert table.can_take(entry, [b"k"])
