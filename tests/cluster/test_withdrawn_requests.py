"""A canceled lock request is withdrawn, and a rollback to a savepoint frees what it has got (rule K14)."""

import pytest

from tests.support.cluster.clients import OK, POSTGRES_18, WAITS, Client
from tests.support.cluster.lease_world import dispose_worlds, leased
from txndb.ranges import api

pytestmark = pytest.mark.slow

LEVELS = ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"]
FREE_ROWS = "SELECT k FROM t ORDER BY k FOR UPDATE SKIP LOCKED"
TIMEOUT = "SET LOCAL statement_timeout = 200"
LOCK_TABLE = "LOCK t IN EXCLUSIVE MODE"
CANCELED = "57014"


@pytest.fixture
def world():
    made = leased()
    made.at(1, "INSERT INTO t VALUES (2, 20), (3, 30), (4, 40)", POSTGRES_18)
    yield made
    dispose_worlds()


def free_rows(world):
    return [key for (key,) in world.at(3, FREE_ROWS)]


def cancel_behind_holder(world, level, statement, *earlier):
    """Return a holder of row 2, and a session whose statement has timed out behind it after a savepoint."""
    holder = Client(world, 3, "BEGIN", "SELECT FROM t WHERE k = 2 FOR UPDATE")
    waiter = Client(world, 2, f"BEGIN ISOLATION LEVEL {level}", *earlier, "SAVEPOINT s", TIMEOUT)
    assert waiter.send(statement) == CANCELED
    return holder, waiter


@pytest.mark.parametrize("level", LEVELS)
@pytest.mark.parametrize(
    "statement", ["UPDATE t SET v = 0 WHERE k = 2", "SELECT FROM t WHERE k = 2 FOR SHARE", LOCK_TABLE]
)
def test_canceled_request_leaves_the_queue_before_the_rollback(world, level, statement):
    holder, waiter = cancel_behind_holder(world, level, statement)
    holder.do("COMMIT")
    assert free_rows(world) == [1, 2, 3, 4]
    waiter.do("ROLLBACK TO s", "UPDATE t SET v = 21 WHERE k = 2", "COMMIT")


@pytest.mark.parametrize("level", ["READ COMMITTED", "SERIALIZABLE"])
@pytest.mark.parametrize("statement", ["DELETE FROM t WHERE k = 2", "DELETE FROM t WHERE k >= 2"])
@pytest.mark.parametrize("splits", [False, True], ids=["one range", "split"])
def test_rollback_frees_what_the_request_got_but_keeps_earlier_locks(world, level, statement, splits):
    late = world.hold_requests(2, lambda request: isinstance(request, api.Withdraw))
    earlier = "SELECT FROM t WHERE k = 3 FOR SHARE", "UPDATE t SET v = 41 WHERE k = 4"
    holder, waiter = cancel_behind_holder(world, level, statement, *earlier)
    holder.do("COMMIT")
    assert 2 not in free_rows(world)
    if splits:
        world.at(1, "ALTER TABLE t SPLIT AT VALUES (3)")
    late.set()
    waiter.do("ROLLBACK TO s")
    assert free_rows(world) == [1, 2]
    assert world.at(3, "SELECT k FROM t WHERE k > 2 FOR SHARE SKIP LOCKED") == [(3,)]
    waiter.do("COMMIT")


@pytest.mark.parametrize("level", LEVELS)
def test_rollback_frees_the_spans_that_a_canceled_scan_had_locked(world, level):
    world.at(1, "INSERT INTO t SELECT k, 0 FROM generate_series(5, 300) k")
    holder = Client(world, 3, "BEGIN", "SELECT FROM t WHERE k = 250 FOR UPDATE")
    waiter = Client(world, 2, f"BEGIN ISOLATION LEVEL {level}", "SAVEPOINT s", TIMEOUT)
    assert waiter.send("SELECT FROM t FOR UPDATE") == CANCELED
    waiter.do("ROLLBACK TO s")
    holder.do("ROLLBACK")
    assert len(free_rows(world)) == 300


def test_late_withdrawal_does_not_disturb_a_later_request(world):
    withdrawals = []

    def is_first_withdrawal(request):
        withdrawals.extend([request] if isinstance(request, api.Withdraw) else [])
        return withdrawals == [request]

    late = world.hold_requests(2, is_first_withdrawal)
    holder, waiter = cancel_behind_holder(world, "READ COMMITTED", "DELETE FROM t WHERE k = 2")
    assert waiter.send("ROLLBACK TO s", "UPDATE t SET v = 21 WHERE k = 2") == WAITS
    late.set()
    assert waiter.outcome() == WAITS
    holder.do("COMMIT")
    assert (waiter.outcome(), free_rows(world)) == (OK, [1, 3, 4])


def test_request_that_waits_for_a_prepared_writer_is_withdrawn(world):
    world.at(1, "ALTER TABLE t SPLIT AT VALUES (4)")
    writer = Client(
        world, 3, "BEGIN", "UPDATE t SET v = 0 WHERE k IN (2, 4)", "SELECT FROM t WHERE k = 1 FOR SHARE"
    )
    decision = world.hold_requests(3, lambda request: isinstance(request, api.Decide))
    assert writer.send("COMMIT", within_s=0.1) == WAITS
    waiter = Client(world, 2, "BEGIN", "SAVEPOINT s", TIMEOUT)
    assert waiter.send("UPDATE t SET v = 1 WHERE k = 2") == CANCELED
    waiter.do("ROLLBACK TO s")
    decision.set()
    assert (writer.outcome(), free_rows(world)) == (OK, [1, 2, 3, 4])


@pytest.mark.quick
def test_rollback_succeeds_although_the_range_is_unavailable(world):
    waiter = Client(world, 2, "BEGIN", "SELECT FROM t WHERE k = 0", "SAVEPOINT s", TIMEOUT)
    world.isolate(2)
    assert waiter.send("DELETE FROM t WHERE k = 2") == CANCELED
    assert waiter.send("ROLLBACK TO s", within_s=1.5) == OK
