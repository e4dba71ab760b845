"""Reporting who waits for whom must stay cheap when hundreds of requests wait, because it blocks the leaseholder."""

import pytest

from tests.support.ranges.lock_items import row
from tests.support.ranges.lock_script import make_txn
from tests.support.ranges.steps import steps_of
from txndb.ids import RangeId
from txndb.ranges.lockitems import EXCLUSIVE, SHARED
from txndb.ranges.locks import LockTable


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


def test_blockers_in_a_short_queue_include_all_requests_ahead():
    table = table_with_requests([EXCLUSIVE] * 5)
    assert table.blockers(table.queue[-1]) == list(table.entries.values())[:-1]
