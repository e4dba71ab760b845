"""CREATE INDEX CONCURRENTLY on three simulated nodes, with concurrent writers and node restarts."""

import pytest

from tests.support.cluster.lease_world import LeaseWorld
from txndb.exceptions import TxndbError
from txndb.sql.job_types import concurrent_index

pytestmark = pytest.mark.slow

VALID = "SELECT indisvalid FROM pg_index WHERE indexrelid = 'i'::regclass"


@pytest.fixture
def world(monkeypatch):
    monkeypatch.setattr(concurrent_index, "STEP_ROWS", 4)
    made = LeaseWorld()
    made.at(
        1,
        "CREATE TABLE t (k int PRIMARY KEY, v int)",
        "INSERT INTO t SELECT n, n FROM generate_series(1, 300) n",
    )
    return made


def start_blocked_build(world, statement):
    """Start an index build on node 2, and run it until it blocks on a transaction that has updated row 200."""
    writer, watcher = world.connect(3), world.connect(1)
    task = world.start(world.connect(2).execute(statement))
    progress = "SELECT tuples_done FROM pg_stat_progress_create_index"
    while not world.execute(watcher, progress):
        assert not task.done()
    world.execute(writer, "BEGIN", "UPDATE t SET v = 2000 WHERE k = 200")
    world.wait(3)
    assert world.execute(watcher, progress) in ([(198,)], [(199,)])
    return task, writer


def test_index_includes_concurrent_writes_on_both_sides_of_the_backfill_position(world):
    task, writer = start_blocked_build(world, "CREATE UNIQUE INDEX CONCURRENTLY i ON t (abs(v)) WHERE k <> 7")
    query = "SELECT k FROM t WHERE k <> 7 AND abs(v) BETWEEN 0 AND 9999 ORDER BY abs(v)"
    world.at(1, "UPDATE t SET v = v + 500 WHERE k IN (1, 290)", "DELETE FROM t WHERE k IN (2, 291)")
    world.at(1, "UPDATE t SET k = -k WHERE k = 292", "INSERT INTO t VALUES (0, 0)")
    assert "using i" not in str(world.at(1, f"EXPLAIN {query}"))
    expected = world.execute(writer, "COMMIT", query.replace("abs(v)", "abs(v + 0)"))
    world.finish(task)
    assert "using i" in str(world.at(1, f"EXPLAIN {query}"))
    assert world.at(1, query) == expected


def test_deleting_an_unindexed_duplicate_keeps_the_index_entry_of_the_other_row(world):
    world.at(1, "UPDATE t SET v = 5 WHERE k = 250")
    task, writer = start_blocked_build(world, "CREATE UNIQUE INDEX CONCURRENTLY i ON t (v)")
    world.execute(writer, "DELETE FROM t WHERE k = 250", "COMMIT")
    world.finish(task)
    assert world.at(1, "SELECT k FROM t WHERE v = 5") == [(5,)]


@pytest.mark.parametrize("again", ["CREATE INDEX CONCURRENTLY i ON t (v)", "REINDEX INDEX CONCURRENTLY i"])
def test_another_node_resumes_an_interrupted_index_build_from_its_checkpoint(world, again):
    task, writer = start_blocked_build(world, "CREATE INDEX CONCURRENTLY i ON t (v)")
    task.cancel()
    world.restart(2)
    assert world.execute(writer, "COMMIT", VALID) == [(False,)]
    # This lock does not block the backfill, which resumes after row 1.
    world.execute(writer, "BEGIN", "DELETE FROM t WHERE k = 1")
    task = world.start(world.connect(1).execute(again))
    world.wait(10)
    # The adopted job and the new statement share the checkpoint.
    assert world.at(3, "SELECT tuples_done FROM pg_stat_progress_create_index") == [(300,), (300,)]
    world.execute(writer, "COMMIT")
    world.finish(task)
    assert world.at(3, VALID) == [(True,)]
    assert world.at(3, "SELECT count(*) FROM t WHERE v > 0") == [(299,)]


@pytest.mark.quick
def test_unique_index_left_invalid_by_duplicate_rows_becomes_valid_after_delete_and_reindex(world):
    world.at(1, "UPDATE t SET v = 5 WHERE k = 30")
    with pytest.raises(TxndbError, match="could not create unique index"):
        world.at(1, "CREATE UNIQUE INDEX CONCURRENTLY i ON t (abs(v))")
    assert world.at(1, VALID) == [(False,)]
    world.at(1, "DELETE FROM t WHERE k = 30", "REINDEX TABLE t")
    assert world.at(1, VALID) == [(True,)]
    assert world.at(1, "SELECT k FROM t WHERE abs(v) IN (5, 299)") == [(5,), (299,)]


def test_table_with_an_unfinished_index_can_be_rewritten(world):
    task, writer = start_blocked_build(world, "CREATE INDEX CONCURRENTLY i ON t (v, abs(v))")
    world.execute(writer, "SELECT pg_cancel_backend(pid) FROM pg_stat_progress_create_index", "COMMIT")
    with pytest.raises(TxndbError, match="canceling"):
        world.finish(task)
    world.at(1, "ALTER TABLE t ALTER k TYPE numeric", "REINDEX INDEX CONCURRENTLY i")
    assert world.at(1, "SELECT v FROM t WHERE v = 250") == [(250,)]
