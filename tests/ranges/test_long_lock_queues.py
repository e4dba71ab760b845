"""The lock table must stay cheap when hundreds of requests wait, because its work blocks the leaseholder."""

from random import Random

import pytest

from tests.support.ranges.lock_items import row
from tests.support.ranges.lock_script import make_txn
from tests.support.ranges.steps import steps_of
from txndb.primitives.ids import RangeId
from txndb.ranges.api import YieldPolicy
from txndb.ranges.lockitems import EXCLUSIVE, SHARED
from txndb.ranges.locks import LockTable

pytestmark = pytest.mark.slow


def table_with_requests(modes):
    """Return a lock table in which one transaction for each mode has requested the same row, oldest first."""
    table = LockTable(RangeId(1), 1)
    for age, mode in enumerate(modes, 1):
        table.acquire(table.open(make_txn(f"t{age}", age), b""), [(row(1), None, mode)], "request")
    return table


def steps_of_report(table):
    return steps_of(lambda: [(table.blockers(waiter), table.conflict_of(waiter)) for waiter in table.queue])


@pytest.mark.parametrize("modes", [[EXCLUSIVE, EXCLUSIVE], [SHARED, EXCLUSIVE]])
def test_cost_of_listing_all_blockers_is_linear_in_the_length_of_the_queue(modes):
    short, long = table_with_requests(modes * 50), table_with_requests(modes * 200)
    assert steps_of_report(long) < 5 * steps_of_report(short)
    assert all(long.blockers(waiter) for waiter in long.queue)


@pytest.mark.quick
def test_blockers_in_a_short_queue_include_all_requests_ahead():
    table = table_with_requests([EXCLUSIVE] * 5)
    assert table.blockers(table.queue[-1]) == list(table.entries.values())[:-1]


@pytest.mark.parametrize("grace_us", [0, 1000])
@pytest.mark.parametrize("holds_span", [False, True])
def test_release_does_not_compare_every_waiter_with_every_shared_holder(holds_span, grace_us):
    def steps_of_release(count):
        table = LockTable(RangeId(1), 1)
        entries = [table.open(make_txn(f"t{age}", age), b"") for age in range(1, 2 * count + 1)]
        for reader in entries[:count]:
            assert table.acquire(reader, [(row(0), row(count) if holds_span else None, SHARED)], "read")
        for number, writer in enumerate(entries[count:]):
            wanted = [(row(number if holds_span else 0), None, EXCLUSIVE)]
            assert not table.acquire(writer, wanted, "write", grace_us=grace_us)
        return steps_of(lambda: table.release(entries[0]))

    assert steps_of_release(80) < 5 * steps_of_release(20)


def outcomes_of_random_requests(seed):
    """Make random requests and releases, and return all grants, wounds and spared readers in order."""
    rng = Random(seed)
    table = LockTable(RangeId(1), 1)
    for step in range(150):
        age = rng.randrange(1, 13)
        entry = table.open(make_txn(f"t{age}", age), b"")
        entry.no_wound = age % 3 == 0
        entry.yield_policy = YieldPolicy.AFTER_DELAY if age == 10 else YieldPolicy.NEVER
        if rng.random() < 0.2:
            table.release(entry)
        elif entry.waiters:
            entry.waiters[0].grace_us = 0
            table.pump()
        else:
            item = row(rng.randrange(3)), rng.choice((None, None, row(3))), rng.choice((SHARED, EXCLUSIVE))
            table.acquire(entry, [item], step, grace_us=rng.choice((0, 1000, 1000)))
    return (
        [waiter.parked for waiter in table.granted],
        [entry.token for entry, _ in table.wounded],
        [(entry.token, waiter.parked) for entry, (waiter, _) in table.spared.items()],
    )


def test_skipping_the_search_for_victims_changes_no_grant_or_wound(monkeypatch):
    outcomes = [outcomes_of_random_requests(seed) for seed in range(100)]
    monkeypatch.setattr(LockTable, "_may_have_victim", lambda *args: True)
    assert outcomes == [outcomes_of_random_requests(seed) for seed in range(100)]
