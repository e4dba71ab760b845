"""Tests that transactions whose schema changes do not contradict each other all commit."""

from functools import partial

import pytest

from tests.support.cluster.lease_world import leased
from txndb.exceptions import TxndbError

pytestmark = pytest.mark.slow

INDEX_NAMES = "SELECT indexname FROM pg_indexes WHERE tablename = 't' AND indexname <> 't_pkey' ORDER BY 1"


@pytest.fixture
def world():
    return leased(tables=("t", "other"))


def start_statements(world, session, *statements):
    async def run():
        for statement in statements:
            await session.execute(statement)

    return world.start(run())


def sqlstate_of(world, task):
    with pytest.raises(TxndbError) as caught:
        world.finish(task)
    return caught.value.code


@pytest.mark.parametrize("isolation", ["SERIALIZABLE", "READ COMMITTED"])
@pytest.mark.parametrize("has_savepoint", [False, True])
def test_transactions_that_index_one_table_wait_for_each_other_and_all_commit(
    world, isolation, has_savepoint
):
    older, holder, younger = (world.connect(number) for number in (1, 2, 3))
    for session in (older, holder, younger):
        world.execute(session, f"BEGIN ISOLATION LEVEL {isolation}")
        if has_savepoint:  # pgloader puts one before each statement.
            world.execute(session, "SAVEPOINT before_index")
        world.wait(0.01)
    world.execute(holder, "CREATE INDEX b ON t (v)")
    waiting = [
        start_statements(world, older, "CREATE UNIQUE INDEX a ON t (v, k)", "COMMIT"),
        start_statements(world, younger, "CREATE INDEX c ON t ((v + 1))", "COMMIT"),
    ]
    world.wait(5)  # This is longer than the deadlock timeout.
    assert not any(task.done() for task in waiting)
    world.execute(holder, "COMMIT")
    for task in waiting:
        world.finish(task)
    assert world.at(1, INDEX_NAMES) == [("a",), ("b",), ("c",)]
    world.at(2, "INSERT INTO t VALUES (2, 20)")
    by_index = "SET enable_seqscan = off", "SELECT k FROM t WHERE v + 1 IN (11, 21) ORDER BY k"
    assert world.at(3, *by_index) == [(1,), (2,)]


def test_create_index_that_is_repeated_after_a_rollback_to_a_savepoint_goes_before_a_waiting_one(world):
    older, holder = world.connect(1), world.connect(2)
    world.execute(older, "BEGIN")
    world.wait(0.01)
    world.execute(holder, "BEGIN", "SAVEPOINT s", "CREATE INDEX undone ON t (v)", "ROLLBACK TO s")
    waiting = start_statements(world, older, "CREATE INDEX a ON t (v)", "COMMIT")
    world.wait(0.5)
    world.finish(start_statements(world, holder, "CREATE INDEX b ON t (v)", "COMMIT"), bound_s=5)
    world.finish(waiting, bound_s=5)
    assert world.at(3, INDEX_NAMES) == [("a",), ("b",)]


def test_create_index_waiting_for_another_obeys_lock_timeout_and_proceeds_after_a_rollback(world):
    holder, impatient, patient = (world.connect(number) for number in (1, 2, 3))
    world.execute(holder, "BEGIN", "CREATE INDEX a ON t (v)")
    timed = start_statements(world, impatient, "SET lock_timeout = '2s'", "BEGIN", "CREATE INDEX b ON t (v)")
    waiting = start_statements(world, patient, "CREATE INDEX a ON t (k, v)")
    assert sqlstate_of(world, timed) == "55P03"
    world.at(1, "CREATE INDEX unrelated ON other (v)")
    world.execute(holder, "ROLLBACK")
    world.finish(waiting)
    assert world.at(1, INDEX_NAMES) == [("a",)]


def test_create_index_in_an_older_user_of_the_table_does_not_deadlock_with_a_committing_one(world):
    older, younger = world.connect(1), world.connect(2)
    world.execute(older, "BEGIN", "SELECT k FROM t")
    world.execute(younger, "BEGIN", "CREATE INDEX b ON t (v)")
    committing = start_statements(world, younger, "COMMIT")
    world.finish(start_statements(world, older, "CREATE INDEX a ON t (v)", "COMMIT"), bound_s=5)
    assert sqlstate_of(world, committing) == "40001"
    assert world.at(3, INDEX_NAMES) == [("a",)]


def test_create_index_if_not_exists_that_is_skipped_blocks_no_other_create_index(world):
    statement = "CREATE INDEX IF NOT EXISTS a ON t (v)"
    late, builder, waiter, skipper = (world.connect(number) for number in (1, 1, 2, 3))
    world.execute(late, "BEGIN")
    world.execute(builder, "BEGIN", statement)
    waiting = start_statements(world, waiter, "BEGIN", statement)
    world.wait(0.5)
    world.execute(builder, "COMMIT")
    world.finish(waiting)
    world.execute(skipper, "BEGIN", statement)
    world.finish(start_statements(world, late, statement, "CREATE INDEX b ON t (v)", "COMMIT"), bound_s=0.5)
    assert world.at(1, INDEX_NAMES) == [("a",), ("b",)]


def test_autocommit_create_index_shows_which_session_it_waits_for(world):
    holder = world.connect(2)
    holder_pid = world.execute(holder, "BEGIN", "CREATE INDEX a ON t (v)", "SELECT pg_backend_pid()")
    waiting = start_statements(world, world.connect(3), "CREATE INDEX b ON t (v)")
    world.wait(0.5)
    assert world.at(1, "SELECT unnest(pg_blocking_pids(pid)) FROM pg_stat_activity") == holder_pid
    world.execute(holder, "COMMIT")
    world.finish(waiting)


@pytest.mark.quick
def test_role_that_does_not_own_a_table_is_refused_without_queueing_behind_its_index_builds(world):
    stranger = world.connect(1)
    world.execute(stranger, "CREATE ROLE stranger", "SET ROLE stranger", "BEGIN")
    world.execute(world.connect(2), "BEGIN", "CREATE INDEX a ON t (v)")
    refused = start_statements(world, stranger, "CREATE INDEX b ON t (v)")
    assert sqlstate_of(world, refused) == "42501"


def test_older_transactions_do_not_abort_unrelated_ddl_that_is_committing(world):
    """Each commit needs the catalog's version row, and so does each node's lease on the next version."""
    tasks = []
    for name, gateway in zip("abcd", (1, 2, 3, 2), strict=True):
        statements = []
        for number in range(6):
            statements += [
                "BEGIN",
                f"CREATE VIEW new_{name}{number} AS SELECT 1",
                f"ALTER VIEW new_{name}{number} RENAME TO {name}{number}",
                "COMMIT",
            ]
        tasks.append(start_statements(world, world.connect(gateway), *statements))
    for task in tasks:
        world.finish(task)
    assert world.at(3, "SELECT count(*) FROM pg_views WHERE schemaname = 'public'") == [(24,)]


def test_older_transaction_that_needs_a_catalog_lease_lets_a_younger_ddl_commit_first(world):
    older, younger = world.connect(3), world.connect(1)
    world.execute(older, "BEGIN")
    world.execute(younger, "BEGIN", "CREATE VIEW by_younger AS SELECT 1")
    slow_leases = world.node(2).sql.leases
    slow_leases.on_message = partial(world.loop.call_later, 0.05, slow_leases.on_message)
    committing = start_statements(world, younger, "COMMIT")
    while not world.node(3).sql.leases._table.current.ended:
        world.wait(0.005)
    world.execute(older, "CREATE VIEW by_older AS SELECT 1", "COMMIT")
    world.finish(committing)
