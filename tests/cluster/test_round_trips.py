"""Tests of how many round trips a statement needs when it finds its rows by primary key (rule K12).

Such a statement sends its requests together, but must keep no more locks than if it had sent them one by one.
"""

from __future__ import annotations

import pytest

from tests.support.cluster.lease_world import LeaseWorld
from txndb.encoding.keys import TABLES
from txndb.exceptions import TxndbError
from txndb.ranges import api
from txndb.txn.routing import Sender

pytestmark = pytest.mark.slow

READ_COMMITTED = "BEGIN ISOLATION LEVEL READ COMMITTED"
both_levels = pytest.mark.parametrize("begin", ["BEGIN", READ_COMMITTED])


def shop():
    """Return a cluster whose tables span four ranges, and two sessions on nodes that hold no lease."""
    world = LeaseWorld()
    world.at(
        1,
        "CREATE TABLE parents (k int PRIMARY KEY, v int)",
        "CREATE TABLE children (k int PRIMARY KEY, u int UNIQUE, a int REFERENCES parents, b int REFERENCES parents)",
        "INSERT INTO parents SELECT generate_series(1, 20), 0",
        "ALTER TABLE parents SPLIT AT VALUES (11)",
        "ALTER TABLE children SPLIT AT VALUES (0), (1000)",
    )
    sessions = world.connect(2), world.connect(3)
    for session in sessions:
        world.execute(session, "TABLE parents", "TABLE children")
    return world, *sessions


def sqlstate_of(world, session, *statements):
    with pytest.raises(TxndbError) as raised:
        world.execute(session, *statements)
    return raised.value.code


@pytest.fixture
def count_rounds(monkeypatch):
    """Return a function that runs a coroutine and counts node 2's round trips. Overlapping requests count as one."""
    send = Sender.send
    in_flight = []
    rounds = []

    async def counted_send(self, key, request, *arguments):
        # Scans and descriptions come from automatic ANALYZE.
        if self.client.node != 2 or key < TABLES or isinstance(request, api.SnapshotScan | api.Describe):
            return await send(self, key, request, *arguments)
        if not in_flight:
            rounds.append(request)
        in_flight.append(request)
        try:
            return await send(self, key, request, *arguments)
        finally:
            in_flight.pop()

    def count(world, work):
        rounds.clear()
        world.run(work)
        return len(rounds)

    monkeypatch.setattr(Sender, "send", counted_send)
    return count


@both_levels
def test_statement_on_a_primary_key_needs_at_most_one_round_trip(begin, count_rounds):
    world, session, _ = shop()
    world.execute(session, begin)
    expected = {
        "UPDATE parents SET v = 1 WHERE k = 1": 1,
        "UPDATE parents SET v = 2 WHERE k = 1": 0,
        "SELECT v FROM parents WHERE k = 1": 0,
        "UPDATE parents SET v = 1 WHERE k = 2 AND v = 0": 1,
        "UPDATE parents SET v = 1 WHERE k = 3 AND v = 9": 1,
        "UPDATE parents SET v = 1 WHERE k = 99": 1,
        "SELECT v FROM parents WHERE k = 4 LIMIT 21 FOR UPDATE": 1,
        "SELECT v FROM parents WHERE k = 4": 0,
        "INSERT INTO children VALUES (1, 1, 5, 15)": 1,
        "UPDATE children SET a = 15, b = 5 WHERE k = 1": 0,
        "UPDATE children SET a = 1, b = 4 WHERE k = 1": 0,
        "UPDATE children SET a = 6, b = 16 WHERE k = 1": 1,
        "UPDATE parents SET v = 1 WHERE k = 4": 0,
    }
    assert {sql: count_rounds(world, session.execute(sql)) for sql in expected} == expected
    assert world.execute(session, "COMMIT", "SELECT sum(v) FROM parents") == [(4,)]


@both_levels
def test_pipeline_of_statements_on_primary_keys_needs_one_round_trip(begin, count_rounds):
    world, session, _ = shop()
    world.execute(session, begin)
    keys = [(key,) for key in range(1, 21)]
    for sql in (
        "INSERT INTO children VALUES ($1, $1, $1, 1)",
        "UPDATE parents SET v = v + 1 WHERE k = $1",
        "INSERT INTO parents VALUES ($1 + 10, 1) ON CONFLICT DO NOTHING",
    ):
        assert count_rounds(world, session.pipeline(sql, keys)) == 1
    assert world.execute(session, "COMMIT", "SELECT sum(v) FROM parents") == [(30,)]


@pytest.mark.quick
def test_pipeline_that_skips_rows_releases_their_locks_together(count_rounds):
    world, session, _ = shop()
    world.execute(session, "BEGIN ISOLATION LEVEL READ COMMITTED")
    sql = "INSERT INTO parents VALUES ($1, 1) ON CONFLICT DO NOTHING"
    assert count_rounds(world, session.pipeline(sql, [(key,) for key in range(11, 31)])) <= 4


@both_levels
def test_cascades_that_run_row_by_row_need_no_round_trip_for_each_parent(begin, count_rounds):
    world, session, _ = shop()
    world.execute(
        session,
        "CREATE TABLE notes (k int PRIMARY KEY, u int UNIQUE, "
        "a int REFERENCES parents ON DELETE CASCADE, b int REFERENCES parents ON DELETE SET NULL)",
        "INSERT INTO parents SELECT generate_series(21, 200), 0",
        "INSERT INTO notes SELECT k, k, k, 201 - k FROM parents",
        begin,
    )
    assert count_rounds(world, session.execute("DELETE FROM parents")) < 30
    assert world.execute(session, "COMMIT", "SELECT count(*) FROM notes") == [(0,)]


def test_read_committed_neither_locks_nor_waits_for_a_row_that_does_not_match():
    world, first, second = shop()
    misses = ("UPDATE parents SET v = 1 WHERE k = 1 AND v = 9", "UPDATE parents SET v = 1 WHERE k = 99")
    world.execute(first, READ_COMMITTED, *misses)
    world.run(first.pipeline("UPDATE parents SET v = 1 WHERE k = $1", [(2,), (99,)]))
    world.execute(
        second, READ_COMMITTED, "UPDATE parents SET v = 9 WHERE k = 1", "INSERT INTO parents VALUES (99, 9)"
    )
    world.execute(first, *misses, "COMMIT")
    assert world.execute(second, "COMMIT", "SELECT sum(v) FROM parents") == [(19,)]


@pytest.mark.parametrize(("condition", "rows"), [("v < 9", [(6,)]), ("v = 0", [])])
def test_read_committed_rechecks_a_row_for_which_it_has_waited(condition, rows):
    world, first, second = shop()
    world.execute(first, READ_COMMITTED, "UPDATE parents SET v = 5 WHERE k = 1")
    world.execute(second, READ_COMMITTED)
    waiting = world.start(
        second.execute(f"UPDATE parents SET v = v + 1 WHERE k = 1 AND {condition} RETURNING v")
    )
    world.wait(0.1)
    world.execute(first, "COMMIT")
    assert world.finish(waiting).rows == rows


@both_levels
def test_K12_blocked_insert_releases_its_prefetched_locks_on_foreign_key_parent_rows(begin):
    world, first, second = shop()
    world.execute(first, begin, "INSERT INTO children VALUES (1, 1, NULL, NULL)")
    world.execute(second, begin)
    waiting = world.start(second.execute("INSERT INTO children VALUES (1, 2, 5, 15)"))
    world.wait(0.1)
    world.execute(first, "SELECT FROM parents WHERE k IN (5, 15) FOR UPDATE NOWAIT", "ROLLBACK")
    world.finish(waiting)
    assert sqlstate_of(world, first, "SELECT FROM parents WHERE k = 15 FOR UPDATE NOWAIT") == "55P03"


@both_levels
def test_B7_blocked_pipeline_keeps_no_new_locks_on_rows_after_the_blocked_row(begin):
    world, first, second = shop()
    world.execute(first, begin, "UPDATE parents SET v = 1 WHERE k = 2")
    world.execute(second, begin, "SELECT FROM parents WHERE k = 16 FOR SHARE")
    waiting = world.start(
        second.pipeline("UPDATE parents SET v = v + 1 WHERE k = $1", [(1,), (2,), (15,), (16,)])
    )
    world.wait(0.1)
    world.execute(first, "SELECT FROM parents WHERE k = 15 FOR UPDATE NOWAIT", "SAVEPOINT s")
    for key in (1, 16):
        assert sqlstate_of(world, first, f"SELECT FROM parents WHERE k = {key} FOR UPDATE NOWAIT") == "55P03"
        world.execute(first, "ROLLBACK TO s")
    world.execute(first, "COMMIT")
    world.finish(waiting)
    assert world.execute(second, "COMMIT", "SELECT sum(v) FROM parents") == [(5,)]


@both_levels
@pytest.mark.parametrize(
    "sql",
    [
        "INSERT INTO children VALUES ($1 + 10, NULL, $1)",
        "INSERT INTO children VALUES ($1 + 10, NULL, $1) ON CONFLICT DO NOTHING",
        "UPDATE children SET a = $1 WHERE k = $1",
    ],
)
def test_B7_pipeline_blocked_on_a_foreign_key_parent_row_does_not_lock_its_later_rows(begin, sql):
    world, first, second = shop()
    world.execute(
        first, "INSERT INTO children VALUES (1), (2)", begin, "SELECT FROM parents WHERE k = 1 FOR UPDATE"
    )
    world.execute(second, begin)
    waiting = world.start(second.pipeline(sql, [(1,), (2,)]))
    world.wait(0.1)
    world.execute(first, "DELETE FROM children WHERE k = 2", "INSERT INTO children VALUES (12)", "ROLLBACK")
    world.finish(waiting)
    assert world.execute(second, "COMMIT", "SELECT sum(a) FROM children") == [(3,)]


def test_rollback_to_a_savepoint_discards_cached_rows_and_foreign_key_checks_whose_locks_it_releases():
    world, first, second = shop()
    insert = "INSERT INTO children VALUES (1, 1, 5, NULL)"
    world.execute(
        first, READ_COMMITTED, "SAVEPOINT s", "UPDATE parents SET v = 1 WHERE k = 1", insert, "ROLLBACK TO s"
    )
    world.execute(second, "UPDATE parents SET v = 7 WHERE k = 1", "DELETE FROM parents WHERE k = 5")
    assert world.execute(first, "SELECT v FROM parents WHERE k = 1") == [(7,)]
    assert sqlstate_of(world, first, insert) == "23503"


@both_levels
def test_foreign_key_check_fails_if_the_transaction_deleted_a_parent_row_that_it_checked_earlier(begin):
    world, session, _ = shop()
    insert = "INSERT INTO children VALUES (1, 1, 5, NULL)"
    world.execute(session, begin, insert, "DELETE FROM children", "DELETE FROM parents WHERE k = 5")
    assert sqlstate_of(world, session, insert) == "23503"


@both_levels
def test_commit_fails_if_a_cached_foreign_key_check_relied_on_a_lock_that_was_lost(begin):
    world, first, second = shop()
    world.execute(first, begin, "SELECT FROM parents WHERE k = 5 FOR UPDATE")
    world.forbid_reclaim()
    world.restart(1)
    world.execute(second, "DELETE FROM parents WHERE k = 5")
    assert sqlstate_of(world, first, "INSERT INTO children VALUES (1, 1, 5, NULL)", "COMMIT") == "40001"
