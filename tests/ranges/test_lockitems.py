"""Conflict checks between sets of locks agree with a pairwise comparison, and stay fast for large sets."""

from __future__ import annotations

import pytest
from hypothesis import given

from tests.support.ranges.lock_items import items, row
from tests.support.ranges.lock_script import make_txn
from tests.support.timing import fewer_steps_than
from txndb.encoding.keys import encode_int
from txndb.primitives.ids import RangeId
from txndb.ranges.lockitems import (
    EXCLUSIVE,
    RUN_MIN,
    SHARED,
    Item,
    ItemSet,
    existence_key_of,
    items_conflict,
    items_of_keys,
)
from txndb.ranges.locks import LockTable
from txndb.resources.limits import SCAN_PAGE_ROWS_MAX

STEPS_MAX = 1_000_000
"""The limit for one comparison, in steps of the reference loop. Comparing all pairs of locks would take far more."""


def page(numbers: range) -> list[Item]:
    """Return the locks for one page of a locking scan: a shared span, and an exclusive lock on each row."""
    held: list[Item] = [(row(n), None, EXCLUSIVE) for n in numbers]
    return [(row(numbers[0]), row(numbers[-1] + 1), SHARED), *held]


def timed_conflict_check(a: list[Item], b: list[Item]) -> bool:
    """Return whether two lists of locks conflict. The time limit includes building an `ItemSet` from each list."""
    with fewer_steps_than(STEPS_MAX):
        return ItemSet(a).conflicts(ItemSet(b))


@pytest.mark.slow
@given(items, items)
def test_lock_sets_conflict_exactly_when_a_pair_of_their_locks_conflicts(
    a: list[Item], b: list[Item]
) -> None:
    assert ItemSet(a).conflicts(ItemSet(b)) == any(items_conflict(x, y) for x in a for y in b)


def test_lock_conflict_check_between_disjoint_scan_pages_is_fast() -> None:
    count = SCAN_PAGE_ROWS_MAX
    assert not timed_conflict_check(page(range(count)), page(range(count, 2 * count)))


def test_lock_conflict_check_between_interleaved_keys_is_fast() -> None:
    even: list[Item] = [(row(2 * n), None, EXCLUSIVE) for n in range(SCAN_PAGE_ROWS_MAX)]
    odd: list[Item] = [(row(2 * n + 1), None, EXCLUSIVE) for n in range(SCAN_PAGE_ROWS_MAX)]
    assert not timed_conflict_check(even, odd)


def test_scan_page_is_locked_quickly_while_another_transaction_waits_for_a_disjoint_page() -> None:
    """One transaction locks a row, and a second waits to lock the scan page (batch of rows) that contains it. A third
    transaction must still be able to lock the next page quickly.
    """
    table = LockTable(RangeId(1), 1)
    count = SCAN_PAGE_ROWS_MAX
    a, b, c = (table.open(make_txn(name, age), b"") for age, name in enumerate("abc", 1))
    assert a is not None and b is not None and c is not None
    assert table.acquire(a, [(row(5), None, EXCLUSIVE)], "a")
    assert not table.acquire(b, page(range(count)), "b")
    with fewer_steps_than(4 * STEPS_MAX):
        assert table.acquire(c, page(range(count, 2 * count)), "c")


def test_scan_page_is_locked_quickly_while_other_transactions_hold_many_span_locks() -> None:
    """A thousand readers hold one span lock each. When a writer locks a batch of rows, the lock table must examine
    those spans once for the batch, not once per row.
    """
    table = LockTable(RangeId(1), 1)
    for number in range(1000):
        reader = table.open(make_txn(f"r{number}", 10 + number), b"")
        assert reader is not None
        beyond = row(SCAN_PAGE_ROWS_MAX + 2 * number)
        assert table.acquire(reader, [(beyond, beyond + b"\0", SHARED)], number)
    writer = table.open(make_txn("w", 1), b"")
    assert writer is not None
    with fewer_steps_than(4 * STEPS_MAX):
        assert table.acquire(writer, page(range(SCAN_PAGE_ROWS_MAX)), "w")
    assert not table.wounded


@pytest.mark.parametrize("first", [300, 65_536, 1_000_000, -1000])
def test_consecutive_keys_are_locked_as_one_span(first: int) -> None:
    keys = [b"t" + encode_int(first + n) for n in range(RUN_MIN)]
    assert items_of_keys(keys, EXCLUSIVE) == [(keys[0], keys[-1] + b"\0", EXCLUSIVE)]


def test_consecutive_keys_with_their_existence_lock_keys_are_locked_as_one_span() -> None:
    rows = [b"t" + encode_int(300 + n) for n in range(RUN_MIN)]
    keys = [key for row in rows for key in (row, existence_key_of(row))]
    assert items_of_keys(keys, EXCLUSIVE) == [(keys[0], keys[-1] + b"\0", EXCLUSIVE)]
    keys[3] = b"u"
    assert [item[0] for item in items_of_keys(keys, EXCLUSIVE)] == keys


def test_keys_with_a_gap_are_locked_one_by_one() -> None:
    """A span lock would needlessly block writers of the keys in the gap."""
    keys = [b"t" + encode_int(n) for n in range(RUN_MIN + 1)]
    points = [(key, None, SHARED) for key in keys]
    assert items_of_keys(keys[:5] + keys[6:], SHARED) == points[:5] + points[6:]
    assert items_of_keys(keys[:-2], SHARED) == points[:-2]
    swapped = [keys[0], keys[2], keys[1], *keys[3:]]
    assert [item[0] for item in items_of_keys(swapped, SHARED)] == swapped
