"""Jobs go on while users' transactions hold locks on the tables of pg_cron (rule J24)."""

import asyncio

import pytest

from tests.support.cluster.lease_world import LeaseWorld
from tests.support.pg_cron import AS_ALICE, cluster_with_cron, next_outcome, rows_when_any
from txndb.releases.versions import PREVIOUS_VERSION
from txndb.sql.job_types import cron_scheduler
from txndb.sql.job_types.cron_job import RunStarter
from txndb.sql.jobs.cron_backlog import Backlog

pytestmark = pytest.mark.slow

LOGGING = "'INSERT INTO log VALUES (pg_backend_pid())'"
OBSTACLES = (
    "SELECT * FROM cron.job_run_details",
    "SELECT * FROM cron.job_run_details WHERE jobid = 1",
    "DELETE FROM cron.job_run_details",
    "LOCK TABLE cron.job_run_details IN SHARE MODE",
    "LOCK TABLE cron.job_run_details",
    "SELECT * FROM cron.job, cron.job_schedule, cron.runid_seq",
    "SELECT * FROM cron.job FOR UPDATE",
    f"SELECT cron.schedule('j', '2 seconds', {LOGGING})",
    "SELECT cron.unschedule('j')",
    "LOCK TABLE cron.job, cron.job_schedule, cron.job_run_details",
    "TRUNCATE cron.job_run_details",
)


def run_count(world):
    return world.at(1, "SELECT count(*) FROM log")[0][0]


def hold(world, *statements):
    connection = world.connect(1)
    world.execute(connection, *statements)
    return connection


def assert_history_is_complete(world):
    """Stop job 1, and compare its history with what its runs have done."""
    world.at(1, "SELECT cron.alter_job(1, active := false)")
    world.wait(3)
    history = world.at(1, "SELECT job_pid::text, status FROM cron.job_run_details WHERE jobid = 1")
    assert sorted(history) == sorted(world.at(1, "SELECT note, 'succeeded' FROM log"))
    assert world.at(1, "SELECT run_count, next_run FROM cron.job_schedule WHERE jobid = 1") == [
        (len(history), None)
    ]
    overlaps = """SELECT FROM (SELECT start_time, lag(end_time) OVER (ORDER BY runid) AS previous_end
        FROM cron.job_run_details WHERE jobid = 1) runs WHERE start_time < previous_end"""
    assert world.at(1, overlaps) == []


@pytest.mark.parametrize(
    ("level", "nodes"),
    [
        ("SERIALIZABLE", 3),
        ("REPEATABLE READ", 1),
        ("READ COMMITTED", 1),
    ],
)
def test_open_transaction_stops_no_job_and_is_not_aborted(level, nodes):
    world = cluster_with_cron(nodes=nodes)
    world.at(1, "GRANT ALL ON ALL TABLES IN SCHEMA cron TO alice", "ALTER ROLE alice BYPASSRLS")
    if level == "REPEATABLE READ":
        world.at(1, "ALTER DATABASE defaultdb SET txndb.compatibility = postgres18")
    world.at(1, AS_ALICE, f"SELECT cron.schedule('j', '1 second', {LOGGING})")
    next_outcome(world)
    for obstacle in OBSTACLES:
        # A transaction that has written cannot yield its locks.
        connection = hold(
            world, AS_ALICE, f"BEGIN ISOLATION LEVEL {level}", "INSERT INTO log VALUES ('')", obstacle
        )
        before = run_count(world)
        world.wait(5)
        assert 3 <= run_count(world) - before <= 6, obstacle
        world.execute(connection, "INSERT INTO log VALUES ('still alive')", "ROLLBACK")
        world.wait(1.5)
    assert_history_is_complete(world)


def test_job_that_trims_the_history_stops_no_other_job():
    world = cluster_with_cron()
    world.at(1, f"SELECT cron.schedule('1 second', {LOGGING})")
    trim = "DELETE FROM cron.job_run_details WHERE end_time < now() - ''1 day''::interval; SELECT pg_sleep(6)"
    world.at(1, f"SELECT cron.schedule('1 second', '{trim}')")
    assert next_outcome(world, 2) == ("succeeded", "1 row")
    before = run_count(world)
    world.wait(10)
    assert run_count(world) - before >= 8
    world.at(1, "SELECT cron.unschedule(2)")
    world.wait(7)
    assert_history_is_complete(world)


def test_change_of_a_schedule_that_commits_late_repeats_no_time():
    world = cluster_with_cron()
    minute = "'INSERT INTO log VALUES (date_trunc(''minute'', now()))'"
    world.at(1, f"SELECT cron.schedule('j', '* * * * *', {minute})")
    connection = hold(world, "BEGIN", f"SELECT cron.schedule('j', '0-59 * * * *', {minute})")
    rows_when_any(world, "TABLE log")
    world.execute(connection, "COMMIT")
    world.wait(10)
    assert run_count(world) == 1
    assert world.at(1, "SELECT next_run > now(), run_count FROM cron.job_schedule") == [(True, 1)]


def test_node_with_an_outdated_snapshot_does_not_repeat_a_run(monkeypatch):
    world = cluster_with_cron(nodes=3)
    read_unlocked = RunStarter._read_unlocked
    readers = []

    async def slow_at_first(self, tables):
        result = await read_unlocked(self, tables)
        readers.append(self)
        if len(readers) == 1:
            await asyncio.sleep(3)
        return result

    monkeypatch.setattr(RunStarter, "_read_unlocked", slow_at_first)
    world.at(1, f"SELECT cron.schedule('10 seconds', {LOGGING})")
    hold(world, "BEGIN", "LOCK TABLE cron.job_schedule")
    world.wait(18)
    assert len(readers) > 1
    assert run_count(world) == 1


def test_backlog_is_bounded_survives_a_restart_and_goes_with_the_extension(monkeypatch):
    monkeypatch.setattr(cron_scheduler, "RUNS_KEPT_PER_JOB", 3)
    monkeypatch.setattr(cron_scheduler, "PRUNED_EVERY_RUNS", 2)
    world = cluster_with_cron()
    world.at(1, f"SELECT cron.schedule('1 second', {LOGGING})")
    hold(world, "BEGIN", "LOCK TABLE cron.job_run_details")
    world.wait(12)
    (extension_id,) = world.node(1).sql.poller.schedulers
    backlog = Backlog(extension_id)
    deferred = world.run(backlog.read_runs(world.node(1).sql.services.kv.snapshot(), 1, 100))
    assert 3 <= len(deferred) <= 5 < run_count(world)
    world.restart(1)
    rows_when_any(world, f"SELECT FROM cron.job_run_details WHERE runid = {deferred[-1].run_id}")
    connection = hold(world, "BEGIN", "LOCK TABLE cron.job_run_details")
    world.wait(3)
    assert not world.run(backlog.is_empty(world.node(1).sql.services.kv.snapshot()))
    world.execute(connection, "DROP EXTENSION pg_cron", "COMMIT")
    world.wait(10)
    assert world.run(backlog.is_empty(world.node(1).sql.services.kv.snapshot()))


@pytest.mark.quick
def test_runs_wait_while_a_node_of_the_previous_release_would_not_see_the_backlog():
    world = LeaseWorld(started=1, machines=1, binary_version=PREVIOUS_VERSION)
    world.at(1, "CREATE EXTENSION pg_cron", "CREATE TABLE log (note text)")
    world.at(1, f"SELECT cron.schedule('1 second', {LOGGING})")
    connection = hold(world, "BEGIN", "LOCK TABLE cron.job_schedule")
    world.wait(10)
    assert run_count(world) == 0
    assert world.node(1).metrics()["txndb_cron_overdue_seconds"] > 8
    world.execute(connection, "COMMIT")
    assert next_outcome(world) == ("succeeded", "INSERT 0 1")
