"""Lock waits are reported in a notice to the waiting client, and in the table `txndb_internal.contention`."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

import pytest

from tests.support.cluster.clients import NO_YIELD_DELAY, POSTGRES_18
from tests.support.cluster.lease_world import LeaseWorld, dispose_worlds, leased
from txndb.exceptions import RetryError, SqlError, TxndbError
from txndb.ranges import contention
from txndb.sim.clients import SimConnection
from txndb.sql.catalog.activity import Connection
from txndb.sql.session.api import Notice
from txndb.sql.session.session import Session
from txndb.sql.session.shared.registry import Sessions

pytestmark = pytest.mark.slow

READ = "SELECT v FROM t WHERE k = 1"
WRITE = "UPDATE t SET v = 5 WHERE k = 1"
READ_TEXT = "SELECT v FROM t WHERE k = $1"
WRITE_TEXT = "UPDATE t SET v = $1 WHERE k = $2"
DELAY = "SET txndb.reader_yield_after = 100"
PAIRS = "SELECT table_name, waiting_query, blocking_query, waits, aborts FROM txndb_internal.contention"


@pytest.fixture(autouse=True)
def _disposed() -> Iterator[None]:
    yield
    dispose_worlds()


def listening(world: LeaseWorld, node: int) -> tuple[SimConnection, list[Notice]]:
    """Return a session, and the list of the notices that it gets while a statement runs."""
    notices: list[Notice] = []

    async def attach(session: Session) -> None:
        session.attach(Connection(), lambda error: None, notices.append, lambda name: None)

    connection = world.connect(node)
    world.run(connection.run(attach))
    return connection, notices


def test_statement_gets_one_notice_after_a_second_of_waiting_for_an_idle_transaction() -> None:
    world = leased()
    holder = world.connect(2)
    world.execute(holder, NO_YIELD_DELAY)
    waiter, notices = listening(world, 3)
    for held, wanted, remedy in (
        (READ, WRITE, "txndb.reader_yield_after"),
        (WRITE, WRITE, "idle_in_transaction_session_timeout"),
        (READ, "ALTER TABLE t ADD w INT", "txndb.reader_yield_after"),
        (
            "SELECT pg_advisory_xact_lock(1)",
            "SELECT pg_advisory_lock(1)",
            "idle_in_transaction_session_timeout",
        ),
    ):
        [(pid,)] = world.execute(holder, "BEGIN", held, "SELECT pg_backend_pid()")
        waiting = world.start(waiter.execute(wanted))
        world.wait(0.95)
        assert not notices
        world.wait(0.3)
        notice = notices.pop()
        assert notice.message == f"waiting for process {pid}, which is idle in a transaction"
        assert remedy in notice.hint
        world.wait(1.1)
        world.execute(holder, "COMMIT")
        world.finish(waiting)
        assert not notices


@pytest.mark.parametrize("statement", ["ALTER TABLE t ADD w INT", "CREATE INDEX ON t (v)", "BEGIN; LOCK t"])
@pytest.mark.parametrize("last", ["SELECT", "SELECT pg_sleep(9)"])
def test_request_for_a_metadata_lock_is_told_of_its_idle_or_busy_blocker(statement: str, last: str) -> None:
    world = leased()
    holder = world.connect(2)
    migration, notices = listening(world, 3)
    [(pid,)] = world.execute(holder, "BEGIN ISOLATION LEVEL READ COMMITTED", WRITE, "SELECT pg_backend_pid()")
    world.start(holder.execute(last))
    for sql in statement.split("; "):
        world.start(migration.execute(sql))
        world.wait(0.1)
    world.wait(3)
    assert bool(notices) == (last == "SELECT")
    world.wait(4)
    assert [notice.message.partition(",")[0] for notice in notices] == [f"waiting for process {pid}"]


def test_only_the_notice_of_a_wait_between_ordinary_writers_is_delayed() -> None:
    world = leased()
    world.at(1, POSTGRES_18)
    holder = world.connect(2)
    waiter, notices = listening(world, 3)
    for held, wanted, is_delayed in (
        (["BEGIN", WRITE], WRITE, True),
        (["BEGIN ISOLATION LEVEL SERIALIZABLE", WRITE], WRITE, False),
        (["BEGIN", WRITE], "ALTER TABLE t ADD w int", False),
    ):
        world.execute(holder, *held)
        waiting = world.start(waiter.execute(wanted))
        world.wait(3)
        if is_delayed:
            assert not notices
            world.wait(3.5)
        assert "idle in a transaction" in notices.pop().message
        world.execute(holder, "COMMIT")
        world.finish(waiting)


def test_lock_wait_notice_names_the_transaction_at_the_head_of_the_wait_chain_once_it_is_idle() -> None:
    world = leased(tables=("t", "u"))
    holder = world.connect(1)
    middle, suppressed = listening(world, 2)
    last, notices = listening(world, 3)
    [(pid,)] = world.execute(holder, "BEGIN", WRITE, "SELECT pg_backend_pid()")
    world.execute(middle, "SET client_min_messages = warning", "BEGIN", "DELETE FROM u")
    world.start(middle.execute(WRITE))
    world.start(last.execute("DELETE FROM u"))
    world.execute(holder, "SELECT pg_sleep(2)")
    assert not notices
    world.wait(1.7)
    assert [str(pid) in notice.message for notice in notices] == [True]
    assert not suppressed


def test_contention_table_names_the_blocking_statement_and_counts_the_readers_later_abort() -> None:
    world = leased()
    reader = world.connect(2)
    world.execute(reader, DELAY, "BEGIN", "SELECT FROM t WHERE k > 5", READ, "SELECT FROM t WHERE k = 2")
    world.at(3, WRITE)
    assert world.at(2, PAIRS) == [("t", WRITE_TEXT, READ_TEXT, 1, 0)]
    [(total_ms, longest_ms)] = world.at(3, "SELECT total_wait_ms, max_wait_ms FROM txndb_internal.contention")
    assert 95 < total_ms == longest_ms < 110
    with pytest.raises(RetryError):
        world.execute(reader, WRITE)
    assert world.at(1, PAIRS) == [("t", WRITE_TEXT, READ_TEXT, 1, 1)]


def test_contention_table_names_an_insert_that_locked_a_foreign_key_parent_row() -> None:
    world = leased()
    world.at(
        1, "CREATE TABLE child (k INT PRIMARY KEY REFERENCES t)", "BEGIN", "INSERT INTO child VALUES (1)"
    )
    world.start(world.connect(2).execute("DELETE FROM t"))
    world.wait(0.1)
    assert world.at(3, PAIRS) == [("t", "DELETE FROM t", "INSERT INTO child VALUES ($1)", 1, 0)]


def test_contention_table_counts_deadlock_victims_at_both_isolation_levels() -> None:
    world = leased(tables=("t", "u"))
    first = world.connect(2)
    second = world.connect(3)

    async def finish(connection: SimConnection, sql: str) -> None:
        with suppress(RetryError, SqlError):
            await connection.execute(sql)
        await connection.execute("ROLLBACK")

    for count, level in enumerate(("SERIALIZABLE", "READ COMMITTED"), 1):
        world.execute(first, f"BEGIN ISOLATION LEVEL {level}", WRITE)
        world.execute(second, f"BEGIN ISOLATION LEVEL {level}", "DELETE FROM u")
        waiting = world.start(finish(first, "DELETE FROM u"))
        world.run(finish(second, WRITE))
        world.finish(waiting)
        assert world.at(1, "SELECT sum(aborts) FROM txndb_internal.contention") == [(count,)]
    assert sorted(row[:3] for row in world.at(1, PAIRS)) == [
        ("t", WRITE_TEXT, WRITE_TEXT),
        ("u", "DELETE FROM u", "DELETE FROM u"),
    ]


def test_contention_table_hides_the_statements_of_other_roles_from_an_unprivileged_role() -> None:
    world = leased()
    world.at(1, "CREATE ROLE ann", "CREATE ROLE bob", "GRANT ALL ON t TO ann")
    world.at(2, DELAY, "BEGIN", READ)
    world.at(3, "SET ROLE ann", WRITE)
    own_part = [("t", WRITE_TEXT, "<insufficient privilege>", 1, 0)]
    assert world.at(1, "SET ROLE ann", PAIRS) == own_part
    assert world.at(1, "SET ROLE bob", PAIRS) == []
    assert world.at(1, "GRANT ann TO bob", "SET ROLE bob", PAIRS) == own_part
    assert world.at(1, "GRANT pg_read_all_stats TO bob", "SET ROLE bob", PAIRS) == world.at(1, PAIRS)
    with pytest.raises(SqlError, match="permission denied"):
        world.at(1, "SET ROLE ann", "TABLE txndb_internal.nodes")


def test_contention_table_is_limited_in_size_and_age(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = LeaseWorld()
    for table_id in range(contention.CONFLICTS_MAX + 5):
        world.node(1).contention.count_abort(contention.Conflict(table_id, 0, 0))
    summary = "SELECT count(*), min(table_id::int) FROM txndb_internal.contention"
    assert world.at(1, summary) == [(contention.CONFLICTS_MAX, 5)]
    assert world.at(2, summary) == [(contention.CONFLICTS_MAX, 5)]
    monkeypatch.setattr(contention, "REMEMBERED_US", 1000)
    assert world.at(1, summary) == [(0, None)]


@pytest.mark.parametrize("timeout_ms", [1500, 2000])
@pytest.mark.parametrize("locking", [WRITE, "SELECT pg_advisory_xact_lock(1)"])
def test_short_lock_timeout_names_the_idle_transaction_in_its_error(locking, timeout_ms):
    world = leased()
    waiter, notices = listening(world, 3)
    [(pid,)] = world.execute(world.connect(2), "BEGIN", locking, "SELECT pg_backend_pid()")
    with pytest.raises(TxndbError) as timeout:
        world.execute(waiter, f"SET lock_timeout = {timeout_ms}", locking)
    assert timeout.value.code == "55P03"
    assert f"process {pid}, which is idle in a transaction" in timeout.value.detail
    assert f"pg_terminate_backend({pid})" in timeout.value.hint
    assert not notices
    with pytest.raises(TxndbError) as later:
        world.execute(waiter, "SET lock_timeout = 10", locking)
    assert "idle" not in later.value.detail


@pytest.mark.parametrize("timeout_ms, notice_count", [(2000, 0), (2500, 1)])
def test_lock_timeout_does_not_name_the_blocker_of_an_earlier_wait(timeout_ms, notice_count):
    world = leased(tables=("t", "u"))
    waiter, notices = listening(world, 3)
    first = world.connect(1)
    world.execute(first, "BEGIN", WRITE)
    world.execute(world.connect(2), "BEGIN", "DELETE FROM u")
    world.execute(waiter, f"SET lock_timeout = {timeout_ms}")
    waiting = world.start(waiter.execute(f"DO 'BEGIN {WRITE}; DELETE FROM u; END'"))
    world.wait(1.5)
    world.execute(first, "COMMIT")
    with pytest.raises(TxndbError, match="lock timeout") as timeout:
        world.finish(waiting)
    assert not timeout.value.hint
    assert len(notices) == notice_count


@pytest.fixture
def surveys(monkeypatch):
    """Record each time that a node collects the activity of the whole cluster."""
    calls = []
    survey = Sessions.survey

    async def record(sessions):
        calls.append(sessions)
        return await survey(sessions)

    monkeypatch.setattr(Sessions, "survey", record)
    return calls


def test_many_waiting_sessions_get_their_notices_from_one_survey_a_second(surveys):
    world = leased()
    waiters = [listening(world, 3) for _ in range(120)]
    world.execute(world.connect(2), "BEGIN", WRITE)
    for connection, _ in waiters:
        world.execute(connection, "BEGIN")
    for connection, _ in waiters:
        world.start(connection.execute(WRITE))
        world.wait(0.015)
    world.wait(2.2)
    assert [len(notices) for _, notices in waiters] == [1] * len(waiters)
    assert len(surveys) <= 5


def test_calls_of_pg_blocking_pids_share_a_survey_only_within_a_statement(surveys):
    world = leased()
    holder = world.connect(2)
    [(pid,)] = world.execute(holder, "BEGIN", WRITE, "SELECT pg_backend_pid()")
    waiting = world.start(world.connect(3).execute(WRITE))
    world.wait(0.1)
    blocked = "SELECT pg_blocking_pids(pid)::text FROM pg_stat_activity WHERE pg_blocking_pids(pid) <> '{}'"
    assert world.at(1, blocked) == [(f"{{{pid}}}",)]
    assert len(surveys) == 2
    world.execute(holder, "COMMIT")
    world.finish(waiting)
    assert world.at(1, blocked) == []


@pytest.mark.quick
def test_loop_that_polls_pg_blocking_pids_sees_a_new_wait():
    world = leased()
    waiter = world.connect(3)
    [(pid,)] = world.execute(waiter, "SELECT pg_backend_pid()")
    world.execute(world.connect(2), "BEGIN", WRITE)
    loop = f"DO $$ BEGIN WHILE pg_blocking_pids({pid}) = '{{}}' LOOP PERFORM pg_sleep(0.01); END LOOP; END $$"
    polling = world.start(world.connect(1).execute(loop))
    world.wait(0.2)
    assert not polling.done()
    world.start(waiter.execute(WRITE))
    world.wait(0.2)
    assert polling.done()
    world.finish(polling)
