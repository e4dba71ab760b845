"""Tests of transactions that spill their writes to disk and escalate their row locks to span locks.

The tests add concurrent transactions and failures (rules W1 to W4).
"""

from __future__ import annotations

import asyncio
from unittest import mock

import pytest

from tests.support.cluster.lease_world import OUTCOME_TTL_US, LeaseWorld
from txndb.exceptions import DiskFullError, LockTimeoutError, SqlError
from txndb.memory.budget import MemoryScratch
from txndb.ranges import pacing
from txndb.resources.limits import LOG_ROOM_BYTES_MIN
from txndb.sql.executor.context import ExecContext
from txndb.txn.commit import committer, presplit, write_set
from txndb.txn.commit.participants import Participants

pytestmark = pytest.mark.slow

LEVELS = ["SERIALIZABLE", "READ COMMITTED"]
ROWS = 600
LOAD = f"INSERT INTO big SELECT g, repeat('x', 500) FROM generate_series(1, {ROWS}) g"


def small_world(**options):
    """Return a cluster that escalates locks once a transaction holds 30. The keys of `t` are multiples of ten."""
    world = LeaseWorld(**options)
    world.at(
        1,
        "CREATE TABLE t (k int PRIMARY KEY, v int)",
        "CREATE TABLE big (k int PRIMARY KEY, v text)",
        f"INSERT INTO t SELECT 10 * g, 0 FROM generate_series(1, {ROWS}) g",
    )
    for number in (1, 2, 3):
        world.node(number).memory.write_buffer_bytes = 8000
    return world


def lock_count(world):
    leaders = [replica for number in (1, 2, 3) for replica in world.node(number).store.leaders()]
    entries = [entry for replica in leaders for entry in replica.leaseholder.locks.entries.values()]
    return sum(len(entry.points) + len(entry.spans) for entry in entries)


def is_blocked(world, statement):
    connection = world.connect(3)
    world.execute(connection, "SET lock_timeout = '50ms'", "BEGIN")
    try:
        world.execute(connection, statement)
    except LockTimeoutError:
        return True
    finally:
        world.execute(connection, "ROLLBACK")
    return False


def during_commit(monkeypatch, action):
    """Await `action` once during a large commit, after all of the transaction's writes have been prepared."""
    fix_bounds = Participants._fix_bounds
    actions = [action]

    async def act_and_fix_bounds(self, candidate_ts):
        if actions:
            await actions.pop()()
        return await fix_bounds(self, candidate_ts)

    monkeypatch.setattr(write_set, "ENTRY_WRITES_MAX", 50)
    monkeypatch.setattr(Participants, "_fix_bounds", act_and_fix_bounds)


@pytest.mark.parametrize("level", LEVELS)
def test_W2_lock_escalation_skips_keys_locked_by_other_transactions_and_tables_with_few_locks(level):
    world = small_world()
    other = world.connect(1)
    world.execute(other, "BEGIN", "INSERT INTO t VALUES (3005, 7)")
    large = world.connect(2)
    world.execute(
        large,
        f"BEGIN ISOLATION LEVEL {level}",
        "INSERT INTO big VALUES (1, ''), (100, '')",
        f"INSERT INTO t SELECT 10 * g + 1, 1 FROM generate_series(1, {ROWS}) g",
    )
    assert lock_count(world) < 10
    assert is_blocked(world, "INSERT INTO t VALUES (15, 0)")
    assert not is_blocked(world, "INSERT INTO t VALUES (3006, 0)")
    assert not is_blocked(world, "INSERT INTO big VALUES (50, '')")
    world.execute(other, "COMMIT")
    world.execute(large, "COMMIT")
    assert world.at(3, "SELECT sum(v) FROM t") == [(ROWS + 7,)]
    assert world.node(2).memory.bytes == 0


@pytest.mark.parametrize("level", LEVELS)
@pytest.mark.parametrize("earlier", ["FOR SHARE", "FOR KEY SHARE", "FOR UPDATE"])
def test_W2_rollback_to_a_savepoint_keeps_an_escalated_lock_that_covers_an_earlier_row_lock(level, earlier):
    world = small_world()
    large = world.connect(2)
    world.execute(
        large, f"BEGIN ISOLATION LEVEL {level}", f"SELECT FROM t WHERE k = 3000 {earlier}", "SAVEPOINT s"
    )
    for _ in range(2):
        world.execute(large, "DELETE FROM t", "ROLLBACK TO s")
        assert is_blocked(world, "DELETE FROM t WHERE k = 3000")
    world.execute(large, "UPDATE t SET v = 1 WHERE k = 20", "COMMIT")
    assert world.at(3, "SELECT count(*), sum(v) FROM t") == [(ROWS, 1)]


def test_W2_read_committed_rollback_to_a_savepoint_releases_an_escalated_lock_that_covers_no_older_lock():
    world = small_world()
    large = world.connect(2)
    world.execute(
        large, "BEGIN ISOLATION LEVEL READ COMMITTED", LOAD, "SAVEPOINT s", "DELETE FROM t", "ROLLBACK TO s"
    )
    assert not is_blocked(world, "DELETE FROM t WHERE k = 3000")
    world.execute(large, "DELETE FROM t WHERE k = 3000")
    assert is_blocked(world, "DELETE FROM t WHERE k = 3000")
    world.execute(large, "COMMIT")


def test_W2_repeated_reads_of_a_few_rows_do_not_cause_lock_escalation():
    world = small_world()
    reader = world.connect(2)
    world.execute(reader, "BEGIN", *["SELECT FROM t WHERE k IN (10, 6000)"] * 50)
    assert not is_blocked(world, "DELETE FROM t WHERE k = 3000")
    world.execute(reader, "COMMIT")


def test_K11_large_read_committed_update_restarts_if_one_of_its_last_rows_changed_concurrently(monkeypatch):
    monkeypatch.setattr("txndb.ranges.reading.SCAN_PAGE_ROWS_MAX", 50)
    world = small_world()
    other = world.connect(1)
    world.execute(other, "BEGIN", "UPDATE t SET v = 1000 WHERE k = 5900")
    large = world.connect(2)
    world.execute(large, "BEGIN ISOLATION LEVEL READ COMMITTED")
    with mock.patch.object(ExecContext, "restart", autospec=True, side_effect=ExecContext.restart) as restart:
        update = world.start(large.execute("UPDATE t SET v = v + 1"))
        world.wait(0.5)
        assert not update.done() and restart.call_count == 0
        world.execute(other, "COMMIT")
        assert world.finish(update).tag == f"UPDATE {ROWS}"
    assert restart.call_count == 1
    world.execute(large, "COMMIT")
    assert world.at(3, "SELECT sum(v) FROM t") == [(ROWS + 1000,)]


def test_W4_large_commit_splits_ranges_in_advance_and_keeps_no_prepared_writes_in_replica_memory(monkeypatch):
    world = small_world()
    monkeypatch.setattr(world.node(2), "range_bytes_max", lambda key: 100_000)
    monkeypatch.setattr("txndb.txn.buffer.sorted_run.BLOCK_WRITES_MAX", 10)
    parts_by_range = []

    async def collect_parts():
        for slot in world.node(1).store.slots.values():
            parts_by_range.extend(
                list(record.parts.values()) for record in slot.replica.state.prepares.values()
            )

    during_commit(monkeypatch, collect_parts)
    world.at(2, "BEGIN", LOAD, "COMMIT")
    assert len(parts_by_range) >= 4
    assert all(sum(part.size_bytes for part in parts) < 100_000 for parts in parts_by_range)
    assert all(part.writes is None for parts in parts_by_range for part in parts)
    assert world.at(3, "SELECT count(*) FROM big") == [(ROWS,)]


def test_W4_split_that_times_out_does_not_fail_the_commit(monkeypatch):
    world = small_world()
    monkeypatch.setattr(write_set, "ENTRY_WRITES_MAX", 50)
    monkeypatch.setattr(presplit, "SPLIT_TIMEOUT_S", 0.2)
    monkeypatch.setattr(world.node(2), "range_bytes_max", lambda key: 100_000)
    monkeypatch.setattr(world.node(2), "split_range", lambda key: asyncio.Event().wait())
    world.at(2, "BEGIN", LOAD, "COMMIT")
    assert world.at(3, "SELECT count(*) FROM big") == [(ROWS,)]


@pytest.mark.parametrize("short_node", [1, 3])
def test_W4_large_commit_is_refused_if_a_replica_lacks_the_disk_space_to_apply_it(monkeypatch, short_node):
    monkeypatch.setattr(write_set, "ENTRY_WRITES_MAX", 50)
    world = small_world()
    with monkeypatch.context() as patch:
        patch.setattr(world.hosts[short_node - 1].disk, "free_bytes", lambda: LOG_ROOM_BYTES_MIN + 400_000)
        world.wait(3)
        with pytest.raises(DiskFullError, match=f"node {short_node} has too little space"):
            world.at(2, LOAD)
        assert world.at(2, "INSERT INTO big VALUES (0, '')", "SELECT count(*) FROM big") == [(1,)]
    world.wait(3)
    assert world.at(2, LOAD, "SELECT count(*) FROM big") == [(ROWS + 1,)]


def test_M6_long_running_transaction_can_commit_writes_to_a_range_in_which_it_held_no_lock(monkeypatch):
    monkeypatch.setattr(write_set, "SMALL_KEYS_MAX", 10)
    monkeypatch.setattr(committer, "RENEWED_AFTER_US", OUTCOME_TTL_US // 10)
    world = small_world()
    world.at(1, "CREATE TABLE heap (v int)")
    large = world.connect(2)
    world.execute(large, "BEGIN", "INSERT INTO heap SELECT generate_series(1, 100)")
    for _ in range(3):
        world.at(1, "UPDATE t SET v = v + 1 WHERE k = 10")  # A range expires outcomes only if it has some.
        world.wait(OUTCOME_TTL_US / 1e6)
    world.execute(large, "COMMIT")
    assert world.at(3, "SELECT count(*) FROM heap") == [(100,)]


@pytest.mark.quick
def test_only_two_ranges_resolve_one_transaction_at_a_time():
    pacer = pacing.ResolvePacer()
    assert [pacer.try_turn(b"load", range_id, 0) for range_id in (1, 2, 3, 1)] == [True, True, False, True]
    assert pacer.try_turn(b"other", 3, 0)
    pacer.end_turn(b"load", 1)
    assert pacer.try_turn(b"load", 3, 10)
    assert not pacer.try_turn(b"load", 4, pacing.TURN_US - 1)
    assert pacer.try_turn(b"load", 4, pacing.TURN_US)
    assert pacer.try_turn(b"load", 5, pacing.TURN_US, is_awaited=True)


def world_with_meddling_trigger(children):
    """Return a cluster in which a cascade to the first child fires a trigger that changes the last child."""
    world = LeaseWorld(started=1, machines=1)
    world.at(
        1,
        "CREATE TABLE parent (k int PRIMARY KEY)",
        "CREATE TABLE child (k int PRIMARY KEY, p int REFERENCES parent ON UPDATE CASCADE, n int)",
        "INSERT INTO parent VALUES (2), (3)",
        f"INSERT INTO child SELECT g, 3 - g / {children}, 0 FROM generate_series(1, {children}) g",
        "CREATE FUNCTION meddle() RETURNS trigger LANGUAGE plpgsql AS "
        f"$$ BEGIN UPDATE child SET n = 1 WHERE k = {children}; RETURN NEW; END $$",
        "CREATE TRIGGER meddle BEFORE UPDATE ON child FOR EACH ROW WHEN (OLD.k = 1 AND OLD.p = 3) "
        "EXECUTE FUNCTION meddle()",
    )
    return world


@pytest.mark.quick
def test_on_update_cascade_updates_a_child_row_once_although_a_trigger_changes_it():
    world = world_with_meddling_trigger(children=2)
    world.at(1, "UPDATE parent SET k = k - 1")
    assert world.at(1, "SELECT * FROM child ORDER BY k") == [(1, 2, 0), (2, 1, 1)]


@pytest.mark.parametrize("children", [2, 3000])
def test_on_update_cascade_fails_if_a_trigger_changes_a_later_child_of_the_same_parent(children):
    world = world_with_meddling_trigger(children)
    world.at(1, f"UPDATE child SET p = 3 WHERE k = {children}")
    with pytest.raises(SqlError, match="already modified"):
        world.at(1, "UPDATE parent SET k = k - 1")


def test_large_on_update_cascade_updates_a_child_row_that_a_trigger_changed_in_an_earlier_batch():
    world = world_with_meddling_trigger(children=9000)
    world.at(1, "UPDATE parent SET k = k + 100")
    rows = world.at(1, "SELECT p, count(*), sum(n) FROM child GROUP BY p ORDER BY p")
    assert rows == [(102, 1, 1), (103, 8999, 0)]


@pytest.mark.parametrize("later", [(), ("SAVEPOINT s", "SET CONSTRAINTS ALL IMMEDIATE")])
def test_rollback_deletes_the_spill_file_of_deferred_constraint_checks(monkeypatch, later):
    files = []

    def open_scratch():
        files.append(MemoryScratch())
        return files[-1]

    world = small_world()
    world.at(1, "CREATE TABLE child (k int REFERENCES t INITIALLY DEFERRED)")
    monkeypatch.setattr(world.node(2).memory, "_open_scratch", open_scratch)
    connection = world.connect(2)
    world.execute(connection, "BEGIN", *["INSERT INTO child SELECT k FROM t"] * 2, *later, "ROLLBACK")
    assert files
    assert not any(file.content for file in files)
