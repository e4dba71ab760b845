"""A transaction that has only read can "yield" its locks to a writer that it blocks (rule K10).

It releases the locks and continues to read from a snapshot, instead of being aborted.
"""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.support.cluster.clients import NO_YIELD_DELAY
from tests.support.cluster.lease_world import LEASE_US, LeaseWorld, dispose_worlds
from txndb.exceptions import LockTimeoutError, RetryError, SqlError
from txndb.sim.clients import SimConnection
from txndb.txn.locks import yielding

pytestmark = pytest.mark.slow

DELAY = "SET txndb.reader_yield_after = '100ms'"
READ_A = "SELECT v FROM a WHERE k = 1"
READ_B = "SELECT v FROM b WHERE k = 1"
WRITE_A = "UPDATE a SET v = v + 1 WHERE k = 1"
WRITE_B = "UPDATE b SET v = v + 1 WHERE k = 1"
REWRITE_B = "ALTER TABLE b ALTER v TYPE text USING 'new'"


@pytest.fixture(autouse=True)
def _disposed() -> Iterator[None]:
    yield
    dispose_worlds()


def two_tables() -> LeaseWorld:
    """Return a cluster with the single-row tables `a` and `b`, in separate ranges whose leaseholder is node 1."""
    world = LeaseWorld()
    for table in "ab":
        world.at(1, f"CREATE TABLE {table} (k INT PRIMARY KEY, v INT)", f"INSERT INTO {table} VALUES (1, 0)")
    world.at(1, "ALTER TABLE b SPLIT AT VALUES (0)")
    return world


def session(world: LeaseWorld, node: int, *statements: str) -> SimConnection:
    connection = world.connect(node)
    world.execute(connection, *statements)
    return connection


def seconds_for(world: LeaseWorld, connection: SimConnection, *statements: str) -> float:
    start_us = world.loop.now_us
    world.execute(connection, *statements)
    return (world.loop.now_us - start_us) / 1e6


def test_reader_that_blocks_a_writer_continues_at_a_snapshot_instead_of_being_wounded() -> None:
    world = two_tables()
    for value, node in enumerate((1, 2)):
        writer = session(world, 3, "BEGIN")
        reader = session(world, node, NO_YIELD_DELAY, "BEGIN", READ_A)
        assert 1 <= seconds_for(world, writer, WRITE_A, WRITE_B, "COMMIT") < 1.1
        assert world.execute(reader, "SELECT a.v, b.v FROM a JOIN b USING (k)") == [(value, value)]
        world.execute(reader, "COMMIT")


def test_deadlocked_reader_releases_its_locks_and_retries_its_blocked_read_at_a_snapshot() -> None:
    world = two_tables()
    for value, query in enumerate((READ_B, "SELECT sum(v) FROM b")):
        writer = session(world, 3, "BEGIN", WRITE_B)
        reader = session(world, 2, "BEGIN", READ_A)
        waiting = world.start(reader.execute(query))
        assert seconds_for(world, writer, WRITE_A, "COMMIT") < 0.1
        assert world.finish(waiting).rows == [(value,)]
        assert world.at(1, "SELECT count(*) FROM pg_locks") == [(0,)]
        world.execute(reader, "COMMIT")


def test_idle_reader_yields_to_a_younger_writer_by_default() -> None:
    world = two_tables()
    reader = session(world, 2, "BEGIN", READ_A)
    assert 0.1 <= seconds_for(world, world.connect(3), WRITE_A) < 0.2
    assert world.execute(reader, READ_A) == [(0,)]


def test_oldest_reader_keeps_its_locks_without_a_delay_for_yielding() -> None:
    world = two_tables()
    reader = session(world, 2, NO_YIELD_DELAY, "BEGIN", READ_A)
    with pytest.raises(LockTimeoutError):
        world.at(3, "SET lock_timeout = '2s'", WRITE_A)
    world.execute(reader, WRITE_A, "COMMIT")


def test_reader_is_wounded_if_yielding_locks_is_disabled() -> None:
    world = two_tables()
    writer = session(world, 3, "BEGIN")
    reader = session(world, 2, "SET txndb.reader_yield_after = -1", "BEGIN", READ_A)
    assert 1 <= seconds_for(world, writer, WRITE_A) < 1.1
    with pytest.raises(RetryError):
        world.execute(reader, "COMMIT")


def test_reader_yield_delay_starts_when_a_writer_is_blocked_and_quadruples_with_each_retry() -> None:
    world = two_tables()
    reader = session(world, 2, DELAY)
    writer = world.connect(3)
    for delay_s in (0.1, 0.4, 1.6):
        world.execute(reader, "BEGIN", READ_A)
        world.wait(0.2)
        assert delay_s <= seconds_for(world, writer, WRITE_A) < delay_s + 0.05
        with pytest.raises(RetryError) as failure:
            world.execute(reader, WRITE_B)
        assert 'yielded its locks to another transaction. Conflict on table "a"' in failure.value.detail
        world.execute(reader, "ROLLBACK")
    world.execute(reader, "BEGIN", WRITE_B, "COMMIT", "BEGIN", READ_A)
    assert seconds_for(world, writer, WRITE_A) < 0.15


def test_skip_locked_nowait_and_timed_out_requests_start_the_reader_yield_delay() -> None:
    world = two_tables()
    worker = session(world, 3, "SET lock_timeout = '5ms'")
    for option in ("SKIP LOCKED", "NOWAIT", ""):
        session(world, 2, DELAY, "BEGIN", "SELECT * FROM a")
        claim = f"{READ_A} FOR UPDATE {option}"
        if option == "SKIP LOCKED":
            assert world.execute(worker, claim) == []
        else:
            with pytest.raises(LockTimeoutError):
                world.execute(worker, claim)
        world.wait(0.11)
        assert world.execute(worker, claim) == [(0,)]


KEEP_LOCKS = (
    "UPDATE b SET v = 1 WHERE false",
    "WITH gone AS (DELETE FROM b) SELECT 1",
    "SELECT (SELECT v FROM b FOR KEY SHARE)",
    "LOCK b IN ACCESS SHARE MODE",
    "CREATE TABLE c ()",
    "DO $$ BEGIN INSERT INTO b VALUES (2); EXCEPTION WHEN OTHERS THEN NULL; END $$",
    "DO $$ BEGIN IF (SELECT v FROM b FOR SHARE) = 1 THEN NULL; END IF; END $$",
    "SELECT nextval('numbers')",
)


def test_transaction_that_has_begun_to_write_or_lock_rows_does_not_yield_its_locks() -> None:
    world = two_tables()
    writer = session(world, 3, "CREATE SEQUENCE numbers", "SET lock_timeout = '150ms'")
    for statement in KEEP_LOCKS:
        holder = session(world, 2, DELAY, "BEGIN", READ_A, "SAVEPOINT s", statement, "ROLLBACK TO s")
        with pytest.raises(LockTimeoutError):
            world.execute(writer, WRITE_A)
        world.execute(holder, "COMMIT")


def test_transaction_that_has_yielded_its_locks_can_neither_write_nor_lock() -> None:
    world = two_tables()
    world.at(1, "CREATE SEQUENCE numbers")
    statements = (*KEEP_LOCKS, "SELECT pg_advisory_xact_lock(1)", "SELECT pg_try_advisory_lock(1)")
    readers = [session(world, 2, DELAY, "BEGIN", READ_A) for _ in statements]
    world.at(3, WRITE_A)
    for reader, statement in zip(readers, statements, strict=True):
        with pytest.raises(RetryError):
            world.execute(reader, statement)


def test_reader_that_yields_its_locks_while_waiting_for_an_advisory_lock_does_not_acquire_it() -> None:
    world = two_tables()
    holder = session(world, 3, "SELECT pg_advisory_lock(1)")
    waiting = world.start(session(world, 2, DELAY, "BEGIN", READ_A).execute("SELECT pg_advisory_lock(1)"))
    world.execute(holder, WRITE_A, "SELECT pg_advisory_unlock(1)")
    with pytest.raises(RetryError):
        world.finish(waiting)
    assert world.at(1, "SELECT pg_try_advisory_lock(1)") == [(True,)]


@pytest.mark.quick
def test_lock_holder_that_has_written_in_another_range_is_wounded_without_delay() -> None:
    world = two_tables()
    writer = session(world, 3, "SET deadlock_timeout = '1ms'", "BEGIN")
    holder = session(world, 2, "BEGIN", READ_A, WRITE_B)
    assert seconds_for(world, writer, WRITE_A) < 0.05
    with pytest.raises(RetryError):
        world.execute(holder, "COMMIT")


def test_reader_whose_gateway_does_not_answer_is_wounded() -> None:
    world = two_tables()
    writer = session(world, 3, "SET deadlock_timeout = '1ms'", "BEGIN")
    reader = session(world, 2, "BEGIN", READ_A)
    world.pause(2)
    assert 0.5 <= seconds_for(world, writer, WRITE_A, WRITE_B, "COMMIT") < 0.7
    world.resume(2)
    with pytest.raises(RetryError):
        world.execute(reader, READ_B)


def test_reader_that_has_lost_a_lock_releases_its_other_locks_and_fails_to_commit() -> None:
    world = two_tables()
    reader = session(world, 2, DELAY, "BEGIN", READ_A)
    world.forbid_reclaim()
    world.restart(1)
    world.at(3, WRITE_A)
    world.execute(reader, READ_B)
    assert seconds_for(world, world.connect(3), WRITE_B) < 0.3
    with pytest.raises(RetryError):
        world.execute(reader, "COMMIT")


def test_wounded_idle_reader_releases_its_other_locks_after_the_reader_yield_delay() -> None:
    world = two_tables()
    reader = session(world, 2, DELAY, "BEGIN", READ_A, READ_B)
    (attempt,) = world.node(2).transactions.values()
    attempt.on_wound("its gateway did not answer")
    world.at(3, "SET lock_timeout = '200ms'", WRITE_B)
    with pytest.raises(RetryError):
        world.execute(reader, "COMMIT")


def test_reader_that_yielded_its_locks_can_commit_despite_an_on_commit_delete_rows_table() -> None:
    world = two_tables()
    reader = session(
        world, 2, "CREATE TEMP TABLE scratch (k INT) ON COMMIT DELETE ROWS", DELAY, "BEGIN", READ_A
    )
    world.at(3, WRITE_A)
    assert world.execute(reader, "COMMIT", "INSERT INTO scratch VALUES (1)", "TABLE scratch") == []


def test_cursors_and_savepoints_keep_working_after_a_reader_yields_its_locks() -> None:
    world = two_tables()
    world.at(1, "INSERT INTO a VALUES (2, 0), (3, 0)", "ALTER TABLE a SPLIT AT VALUES (2), (3)")
    reader = session(
        world, 2, DELAY, "BEGIN", "DECLARE c CURSOR FOR TABLE a", "FETCH 1 FROM c", "SAVEPOINT s"
    )
    world.at(3, "DELETE FROM a")
    with pytest.raises(SqlError, match="division by zero"):
        world.execute(reader, "SELECT 1 / v FROM a")
    assert world.execute(reader, "ROLLBACK TO s", "FETCH ALL FROM c") == [(2, 0), (3, 0)]
    world.execute(reader, "COMMIT")


def test_reader_that_yielded_its_locks_ignores_later_ddl_and_commits_after_its_catalog_lease_expires() -> (
    None
):
    world = two_tables()
    reader = session(world, 2, DELAY, "BEGIN", READ_A)
    world.at(3, WRITE_A, REWRITE_B, "DROP TABLE a", "CREATE TABLE c ()")
    world.wait(0.5)
    assert world.execute(reader, "SELECT a.v, b.v, to_regclass('c') FROM a, b") == [(0, 0, None)]
    world.wait(LEASE_US / 1e6)
    world.execute(reader, "COMMIT")


def test_reader_yields_its_locks_to_older_ddl_at_once_and_to_younger_ddl_after_a_delay() -> None:
    world = two_tables()
    migration = session(world, 3, "BEGIN")
    reader = session(world, 2, "BEGIN", READ_A)
    assert seconds_for(world, migration, "ALTER TABLE a RENAME v TO w", "COMMIT") < 0.1
    assert world.execute(reader, READ_A) == [(0,)]
    world.execute(reader, "COMMIT", DELAY, "BEGIN", READ_B)
    assert 0.1 <= seconds_for(world, migration, "DROP TABLE b") < 0.4
    assert world.execute(reader, READ_B) == [(0,)]
    world.execute(reader, "COMMIT")


def test_reader_that_yields_its_locks_sees_committed_ddl_that_its_node_has_not_loaded_yet() -> None:
    world = two_tables()
    reader = session(world, 2, DELAY, "BEGIN", READ_A)
    gateway = world.node(2)
    (attempt,) = gateway.transactions.values()
    old_catalog = gateway.sql.leases.current_catalog()

    async def yield_after_ddl(_: object) -> None:
        ddl = await gateway.new_session("root", "defaultdb")
        await ddl.execute(REWRITE_B)
        assert gateway.sql.leases.current_catalog() is old_catalog
        assert yielding.try_yield(gateway, attempt)

    world.run(world.connect(2).run(yield_after_ddl))
    world.at(3, "TRUNCATE b")
    assert world.execute(reader, READ_B) == [("new",)]
    world.execute(reader, "COMMIT")


def test_reader_yields_its_locks_even_after_a_split_and_a_lease_transfer() -> None:
    world = two_tables()
    reader = session(world, 2, DELAY, "BEGIN", READ_B)
    world.at(1, "ALTER TABLE b SPLIT AT VALUES (1)")
    world.wait(0.5)
    world.run(world.connect(1).run(lambda _: world.node(1).background_tasks.hand_over_leases()))
    assert 0.1 <= seconds_for(world, world.connect(3), WRITE_B) < 0.3
    world.execute(reader, "COMMIT")


def test_reader_that_yielded_its_locks_gets_a_retry_error_once_its_snapshot_is_garbage_collected() -> None:
    world = two_tables()
    reader = session(world, 2, DELAY, "BEGIN", READ_A)
    world.at(3, WRITE_A)
    with pytest.raises(RetryError) as failure:
        for _ in range(20):
            world.wait(5)
            assert world.execute(reader, "SELECT v FROM a") == [(0,)]
    assert "have since been garbage-collected" in failure.value.detail
