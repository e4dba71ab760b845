"""Held spans: the same answers as span by span, in steps that do not grow with their number."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st
from hypothesis.stateful import run_state_machine_as_test

from tests.support.ranges import lock_machine as machine
from tests.support.ranges.lock_items import items, point, row, span
from tests.support.ranges.lock_script import make_txn
from tests.support.ranges.steps import steps_of
from txndb.ids import RangeId, Timestamp
from txndb.ranges import locks, pointlocks
from txndb.ranges.lockitems import EXCLUSIVE, SHARED, Item, ItemSet, items_conflict
from txndb.ranges.locks import EntryState, LockEntry, LockTable
from txndb.ranges.spans import HeldSpans

HELD = 4000
STEPS_PER_KEY = 500
"""Instructions; a walk of the held spans takes some 40,000."""


def conflicting(wanted: list[Item], held: list[tuple[bytes, bytes, int]], of_mode: int) -> list[bytes]:
    return [item[0] for item in wanted for h in held if h[2] == of_mode and items_conflict(item, h)]


@given(st.lists(span, max_size=8), point | span, items)
def test_answers_are_those_of_each_span(
    held: list[tuple[bytes, bytes, int]], item: Item, wanted: list[Item]
) -> None:
    spans = HeldSpans(held)
    assert set(spans) <= set(held) and len(spans) == len(list(spans))
    start, end, _ = item
    last = start + b"\0" if end is None else end
    for of_mode in (SHARED, EXCLUSIVE):
        same = [(s, e) for s, e, m in held if m == of_mode]
        assert spans.covers(start, end, of_mode) == any(s <= start and last <= e for s, e in same)
        assert spans.meets(start, end, of_mode) == any(s < last and start < e for s, e in same)
        expected = conflicting(wanted, held, of_mode)
        found = spans.first_conflict(ItemSet(wanted), of_mode)
        assert found in expected if expected else found is None


def holder_of_spans(table: LockTable, held_mode: int) -> LockEntry:
    """One old transaction that holds many spans, each between two rows."""
    holder = table.open(make_txn("spans", 1), b"")
    assert holder is not None
    for number in range(HELD):
        assert table.acquire(holder, [(row(number) + b"a", row(number) + b"b", held_mode)], number)
    return holder


def test_a_request_for_many_keys_does_not_walk_the_spans_held() -> None:
    table = LockTable(RangeId(1), 1)
    holder_of_spans(table, SHARED)
    writer = table.open(make_txn("writer", 2), b"")
    assert writer is not None
    wanted: list[Item] = [(row(number), None, EXCLUSIVE) for number in range(0, HELD, HELD // 16)]
    assert steps_of(lambda: table.acquire(writer, wanted, "w")) < STEPS_PER_KEY * len(wanted)
    assert all(writer.covers(start, None) for start, _, _ in wanted)


def test_nor_does_a_snapshot_of_many_keys() -> None:
    table = LockTable(RangeId(1), 1)
    holder = holder_of_spans(table, EXCLUSIVE)
    holder.state, holder.bound = EntryState.PREPARED, Timestamp(5)
    keys = [row(number) for number in range(0, HELD, HELD // 16)]

    def read() -> None:
        assert not any(table.committing(key, None, Timestamp(9)) for key in keys)

    assert steps_of(read) < STEPS_PER_KEY * len(keys)
    assert table.committing(row(7) + b"a", None, Timestamp(9)) == [holder]


def test_nor_the_words_for_who_waited_too_long() -> None:
    table = LockTable(RangeId(1), 1)
    holder = holder_of_spans(table, SHARED)
    writer = table.open(make_txn("writer", 2), b"")
    assert writer is not None
    wanted: list[Item] = [(row(number), None, EXCLUSIVE) for number in range(0, HELD, HELD // 16)]
    wanted.append((row(HELD - 1) + b"a", None, EXCLUSIVE))
    assert not table.acquire(writer, wanted, "w")
    (waiter,) = table.waiters()
    assert steps_of(lambda: table.blockers(waiter)[0]) < STEPS_PER_KEY * len(wanted)
    assert table.blockers(waiter)[0] is holder


def test_nor_does_who_holds_them_when_it_asks_for_more_or_commits() -> None:
    table = LockTable(RangeId(1), 1)
    holder = holder_of_spans(table, SHARED)
    wanted: list[Item] = [(row(number), None, SHARED) for number in range(0, HELD, HELD // 16)]
    assert steps_of(lambda: table.acquire(holder, wanted, "more")) < STEPS_PER_KEY * len(wanted)
    held = [(s, e) for s, e, _ in holder.spans][:: HELD // 16]
    assert steps_of(lambda: [holder.covers(s, e) for s, e in held]) < STEPS_PER_KEY * len(held)


def test_nor_does_a_scan_walk_the_points_of_a_bulk_load() -> None:
    """Neither when it begins to wait, nor whenever some other transaction ends, nor for a snapshot's page."""
    table = LockTable(RangeId(1), 1)
    load, reader, other = (table.open(make_txn(name, age), b"") for age, name in enumerate("lro", 1))
    assert load is not None and reader is not None and other is not None
    assert table.acquire(load, [(row(number), None, EXCLUSIVE) for number in range(HELD)], "load")
    assert table.acquire(other, [(b"x", None, EXCLUSIVE)], "other")
    assert steps_of(lambda: table.acquire(reader, [(row(0), row(HELD), SHARED)], "all")) < 2 * STEPS_PER_KEY
    assert [waiter.entry for waiter in table.waiters()] == [reader]
    assert steps_of(lambda: table.release(other)) < 2 * STEPS_PER_KEY
    assert steps_of(lambda: table.committing(row(0), row(HELD), Timestamp(9))) < STEPS_PER_KEY
    load.state, load.bound = EntryState.PREPARED, Timestamp(5)
    assert table.committing(row(0), row(HELD), Timestamp(9)) == [load]
    table.release(load)
    assert [waiter.entry for waiter in table.granted] == [reader]


def test_nor_does_the_end_of_another() -> None:
    table = LockTable(RangeId(1), 1)
    holder_of_spans(table, SHARED)
    reader = table.open(make_txn("reader", 2), b"")
    assert reader is not None
    assert table.acquire(reader, [(row(1), row(2), SHARED)], "r")
    assert steps_of(lambda: table.release(reader)) < STEPS_PER_KEY


def test_a_new_leader_adopts_a_bulk_load_without_sorting_each_key_in() -> None:
    """L1: who takes longer for it than an election is no leader any more, and neither is the next one."""
    table, keys = LockTable(RangeId(1), 1), [row(number) for number in range(HELD)]
    assert steps_of(lambda: table.adopt_prepared(make_txn("load", 1), Timestamp(5), [keys])) < 100 * HELD
    assert table.committing(row(0), row(1), Timestamp(9))


def test_rules_hold_for_few_locks_in_the_ways_of_many(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(locks, "WALKED_POINTS_MAX", 0)
    monkeypatch.setattr(pointlocks, "REBUILD_POINTS_MIN", 4)
    monkeypatch.setattr(pointlocks, "UNORDERED_MAX", 0)
    run_state_machine_as_test(machine.LockMachine, settings=machine.LockMachine.TestCase.settings)
