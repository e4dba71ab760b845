"""The comparison of lock requests: the same answer as item by item, in a fraction of the steps."""

from __future__ import annotations

import gc
import time
from collections.abc import Iterator

import pytest
from hypothesis import given

from tests.support.ranges.lock_items import items, row
from tests.support.ranges.lock_script import make_txn
from txndb.encoding.keys import encode_int
from txndb.ids import RangeId
from txndb.limits import SCAN_PAGE_ROWS_MAX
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

STALL_S = 0.05
"""Generous: the comparison itself takes well under a millisecond."""


@pytest.fixture(autouse=True)
def _collect_before() -> Iterator[None]:
    """What other tests left is not collected while a step is timed."""
    gc.collect()
    gc.disable()
    yield
    gc.enable()


def page(numbers: range) -> list[Item]:
    """What a locked page asks for."""
    held: list[Item] = [(row(n), None, EXCLUSIVE) for n in numbers]
    return [(row(numbers[0]), row(numbers[-1] + 1), SHARED), *held]


def least_seconds(a: list[Item], b: list[Item]) -> tuple[bool, float]:
    """Whether two requests conflict, and the fastest of three comparisons, summaries included."""
    taken: list[float] = []
    for _ in range(3):
        before = time.thread_time()
        answer = ItemSet(a).conflicts(ItemSet(b))
        taken.append(time.thread_time() - before)
    return answer, min(taken)


@given(items, items)
def test_sets_conflict_exactly_when_two_of_their_items_do(a: list[Item], b: list[Item]) -> None:
    assert ItemSet(a).conflicts(ItemSet(b)) == any(items_conflict(x, y) for x in a for y in b)


def test_pages_that_lie_apart_are_compared_at_once() -> None:
    count = SCAN_PAGE_ROWS_MAX
    answer, seconds = least_seconds(page(range(count)), page(range(count, 2 * count)))
    assert not answer and seconds < STALL_S


def test_points_that_lie_between_each_other_are_compared_at_once() -> None:
    even: list[Item] = [(row(2 * n), None, EXCLUSIVE) for n in range(SCAN_PAGE_ROWS_MAX)]
    odd: list[Item] = [(row(2 * n + 1), None, EXCLUSIVE) for n in range(SCAN_PAGE_ROWS_MAX)]
    answer, seconds = least_seconds(even, odd)
    assert not answer and seconds < STALL_S


def test_a_page_passes_a_waiting_page_of_other_rows_at_once() -> None:
    """Three sessions: one holds a row, one waits for it with a page, the third locks the page after."""
    table = LockTable(RangeId(1), 1)
    count = SCAN_PAGE_ROWS_MAX
    a, b, c = (table.open(make_txn(name, age), b"") for age, name in enumerate("abc", 1))
    assert a is not None and b is not None and c is not None
    assert table.acquire(a, [(row(5), None, EXCLUSIVE)], "a")
    assert not table.acquire(b, page(range(count)), "b")
    before = time.thread_time()
    assert table.acquire(c, page(range(count, 2 * count)), "c")
    assert time.thread_time() - before < 4 * STALL_S, "the leaseholder stalls"


def test_a_page_among_many_spans_of_others_is_locked_at_once() -> None:
    """A thousand readers hold a span each; the spans are walked once, not once for each row."""
    table = LockTable(RangeId(1), 1)
    for number in range(1000):
        reader = table.open(make_txn(f"r{number}", 10 + number), b"")
        assert reader is not None
        beyond = row(SCAN_PAGE_ROWS_MAX + 2 * number)
        assert table.acquire(reader, [(beyond, beyond + b"\0", SHARED)], number)
    writer = table.open(make_txn("w", 1), b"")
    assert writer is not None
    before = time.thread_time()
    assert table.acquire(writer, page(range(SCAN_PAGE_ROWS_MAX)), "w")
    assert time.thread_time() - before < 4 * STALL_S, "the leaseholder stalls"
    assert not table.wounded


@pytest.mark.parametrize("first", [300, 65_536, 1_000_000, -1000])
def test_consecutive_keys_are_locked_as_one_span(first: int) -> None:
    keys = [b"t" + encode_int(first + n) for n in range(RUN_MIN)]
    assert items_of_keys(keys, EXCLUSIVE) == [(keys[0], keys[-1] + b"\0", EXCLUSIVE)]


def test_consecutive_keys_with_their_existence_keys_are_locked_as_one_span() -> None:
    rows = [b"t" + encode_int(300 + n) for n in range(RUN_MIN)]
    keys = [key for row in rows for key in (row, existence_key_of(row))]
    assert items_of_keys(keys, EXCLUSIVE) == [(keys[0], keys[-1] + b"\0", EXCLUSIVE)]
    keys[3] = b"u"
    assert [item[0] for item in items_of_keys(keys, EXCLUSIVE)] == keys


def test_keys_with_a_gap_are_locked_one_by_one() -> None:
    """Who writes between them must not wait."""
    keys = [b"t" + encode_int(n) for n in range(RUN_MIN + 1)]
    points = [(key, None, SHARED) for key in keys]
    assert items_of_keys(keys[:5] + keys[6:], SHARED) == points[:5] + points[6:]
    assert items_of_keys(keys[:-2], SHARED) == points[:-2]
    swapped = [keys[0], keys[2], keys[1], *keys[3:]]
    assert [item[0] for item in items_of_keys(swapped, SHARED)] == swapped
