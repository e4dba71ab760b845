"""Tests of `HeldSpans`, the set of key spans that one transaction has locked.

Its queries must agree with a linear search, and lock operations must stay cheap when thousands of locks are held.
"""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st
from hypothesis.stateful import run_state_machine_as_test

from tests.support.ranges import lock_machine as machine
from tests.support.ranges.lock_items import items, point, row, span
from tests.support.ranges.lock_script import make_txn
from tests.support.ranges.steps import steps_of
from txndb.primitives.ids import RangeId, Timestamp
from txndb.ranges import locks, pointlocks
from txndb.ranges.lockitems import EXCLUSIVE, SHARED, Item, ItemSet, items_conflict
from txndb.ranges.locks import EntryState, LockEntry, LockTable
from txndb.ranges.spans import HeldSpans

HELD = 4000
STEPS_PER_KEY = 500
"""The most bytecode instructions that a lock operation may take per key.

Iterating over all held spans would take about 40,000.
"""


def conflicting(wanted: list[Item], held: list[tuple[bytes, bytes, int]], of_mode: int) -> list[bytes]:
    return [item[0] for item in wanted for h in held if h[2] == of_mode and items_conflict(item, h)]


@pytest.mark.slow
@given(st.lists(span, max_size=8), point | span, items)
def test_span_lock_lookups_match_a_linear_search(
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
    """Return the lock table entry of an old transaction that holds many span locks, each in the gap between two
    rows.
    """
    holder = table.open(make_txn("spans", 1), b"")
    assert holder is not None
    for number in range(HELD):
        assert table.acquire(holder, [(row(number) + b"a", row(number) + b"b", held_mode)], number)
    return holder


def test_locking_keys_does_not_iterate_over_all_held_spans() -> None:
    table = LockTable(RangeId(1), 1)
    holder_of_spans(table, SHARED)
    writer = table.open(make_txn("writer", 2), b"")
    assert writer is not None
    wanted: list[Item] = [(row(number), None, EXCLUSIVE) for number in range(0, HELD, HELD // 16)]
    assert steps_of(lambda: table.acquire(writer, wanted, "w")) < STEPS_PER_KEY * len(wanted)
    assert all(writer.covers(start, None) for start, _, _ in wanted)


def test_snapshot_read_does_not_iterate_over_all_held_spans() -> None:
    table = LockTable(RangeId(1), 1)
    holder = holder_of_spans(table, EXCLUSIVE)
    holder.state, holder.bound = EntryState.PREPARED, Timestamp(5)
    keys = [row(number) for number in range(0, HELD, HELD // 16)]

    def read() -> None:
        assert not any(table.committing(key, None, Timestamp(9)) for key in keys)

    assert steps_of(read) < STEPS_PER_KEY * len(keys)
    assert table.committing(row(7) + b"a", None, Timestamp(9)) == [holder]


def test_finding_a_waiters_blockers_does_not_iterate_over_all_held_spans() -> None:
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


def test_acquiring_or_validating_locks_does_not_iterate_over_the_transactions_own_spans() -> None:
    table = LockTable(RangeId(1), 1)
    holder = holder_of_spans(table, SHARED)
    wanted: list[Item] = [(row(number), None, SHARED) for number in range(0, HELD, HELD // 16)]
    assert steps_of(lambda: table.acquire(holder, wanted, "more")) < STEPS_PER_KEY * len(wanted)
    held = [(s, e) for s, e, _ in holder.spans][:: HELD // 16]
    assert steps_of(lambda: [holder.covers(s, e) for s, e in held]) < STEPS_PER_KEY * len(held)


def test_scan_does_not_iterate_over_the_point_locks_of_a_bulk_load() -> None:
    """Operations on the lock table must not iterate over the thousands of single-key locks that a bulk load holds.

    The test measures three: a locking scan that has to wait, the release of an unrelated transaction's locks, and a
    snapshot scan's check for writers that are committing.
    """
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


def test_releasing_locks_does_not_iterate_over_the_spans_of_other_transactions() -> None:
    table = LockTable(RangeId(1), 1)
    holder_of_spans(table, SHARED)
    reader = table.open(make_txn("reader", 2), b"")
    assert reader is not None
    assert table.acquire(reader, [(row(1), row(2), SHARED)], "r")
    assert steps_of(lambda: table.release(reader)) < STEPS_PER_KEY


def test_new_leader_restores_the_locks_of_a_bulk_load_cheaply() -> None:
    """A new Raft leader restores the locks of prepared transactions (rule L1). If that took longer than an election
    timeout, every new leader would be deposed.
    """
    table, keys = LockTable(RangeId(1), 1), [row(number) for number in range(HELD)]
    assert steps_of(lambda: table.adopt_prepared(make_txn("load", 1), Timestamp(5), keys)) < 100 * HELD
    assert table.committing(row(0), row(1), Timestamp(9))


@pytest.mark.slow
def test_lock_table_stays_valid_when_forced_onto_its_bulk_code_paths(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(locks, "WALKED_POINTS_MAX", 0)
    monkeypatch.setattr(pointlocks, "REBUILD_POINTS_MIN", 4)
    monkeypatch.setattr(pointlocks, "UNORDERED_MAX", 0)
    run_state_machine_as_test(machine.LockMachine, settings=machine.LockMachine.TestCase.settings)
