"""The runs of pg_cron: once in the cluster, as their owner, and one after another (rules J12 to J14)."""

import asyncio

import pytest

from tests.support.pg_cron import AS_ALICE, cluster_with_cron, next_outcome, rows_when_any, sqlstate_of
from txndb.sim.canaries.scenes import CRON
from txndb.sim.machine.process import node_parts
from txndb.sim.operators.cron_jobs import problems_in
from txndb.sim.world import World
from txndb.sql.job_types import cron_tables
from txndb.sql.job_types.cron_scheduler import RUNNING_MAX, CronScheduler

pytestmark = pytest.mark.slow

ENDLESS = """CREATE PROCEDURE endless() LANGUAGE plpgsql AS $$ BEGIN LOOP
    INSERT INTO log VALUES (pg_backend_pid()); COMMIT; PERFORM pg_sleep(0.5);
END LOOP; END $$"""


def test_run_has_the_privileges_and_settings_of_its_owner_and_of_no_namesake():
    world = cluster_with_cron()
    world.at(1, "ALTER ROLE alice SET work_mem = '7MB'")
    command = "RESET SESSION AUTHORIZATION; INSERT INTO log VALUES (user || current_setting(''work_mem''))"
    world.at(1, AS_ALICE, f"SELECT cron.schedule('1 second', '{command}')")
    assert next_outcome(world) == ("succeeded", "INSERT 0 1")
    assert world.at(1, "SELECT DISTINCT * FROM log") == [("alice7MB",)]
    for change, expected in {
        "REVOKE ALL ON log FROM alice": "permission denied for table log",
        "ALTER ROLE alice NOLOGIN": "not permitted to log in",
        "ALTER ROLE alice RENAME TO bob": 'role "alice" does not exist',
        "CREATE ROLE alice LOGIN SUPERUSER": "is not the role for which the job was scheduled",
        "UPDATE cron.job SET active = true": "is not the role for which the job was scheduled",
    }.items():
        world.at(1, change)
        status, message = next_outcome(world)
        assert status == "failed" and expected in message, change
    world.at(1, "SELECT cron.alter_job(1, username := 'alice')")
    assert next_outcome(world)[0] == "succeeded"


@pytest.mark.parametrize("fault", ["pause", "isolate"])
def test_run_whose_node_is_away_fails_and_commits_nothing_after_its_successor_starts(fault):
    world = cluster_with_cron(nodes=3)
    world.at(1, ENDLESS, "SELECT cron.schedule('1 second', 'CALL endless()')")
    ((process_id,),) = rows_when_any(world, "SELECT DISTINCT * FROM log")
    (away,) = (number for number in (1, 2, 3) if world.node(number).sql.services.jobs.claims)
    other = away % 3 + 1
    getattr(world, fault)(away)
    rows_when_any(world, f"SELECT FROM log WHERE note <> '{process_id}'", node=other)
    commits = f"SELECT count(*) FROM log WHERE note = '{process_id}'"
    before = world.at(other, commits)
    world.resume(away) if fault == "pause" else world.rejoin(away)
    world.wait(5)
    assert world.at(other, commits) == before
    assert world.at(other, "SELECT status, return_message FROM cron.job_run_details ORDER BY runid") == [
        ("failed", cron_tables.INTERRUPTED),
        ("running", None),
    ]
    assert not world.node(away).sql.services.jobs.claims


def test_each_time_has_one_run_in_the_cluster_and_a_stopping_node_takes_none():
    world = cluster_with_cron(nodes=3)
    world.run(world.node(1).shed_leases())
    world.at(2, "SELECT cron.schedule('* * * * *', 'INSERT INTO log VALUES (date_trunc(''minute'', now()))')")
    rows_when_any(world, "SELECT FROM log HAVING count(DISTINCT note) = 3", node=2, bound_s=200)
    world.wait(5)
    assert world.at(2, "SELECT count(*) FROM log") == [(3,)]
    late = "SELECT FROM cron.job_run_details WHERE extract(second FROM start_time) > 1.5 OR job_pid >> 20 = 1"
    assert world.at(2, late) == world.at(2, "SHOW JOBS") == []


def test_commands_of_all_kinds_report_their_outcome():
    world = cluster_with_cron()
    world.at(1, "CREATE DATABASE other")
    outcomes = {
        "VACUUM": ("succeeded", "VACUUM"),
        "": ("succeeded", ""),
        "SELECT generate_series(1, 20000)": ("succeeded", "20000 rows"),
        "DO $$ BEGIN RAISE NOTICE 'a'; COMMIT; RAISE NOTICE 'b'; END $$": ("succeeded", "DO"),
        "BEGIN; CREATE TEMP TABLE t (); COMMIT; SELECT": ("succeeded", "1 row"),
        "INSERT INTO log VALUES (1); SELECT 1 / 0": ("failed", "division by zero"),
        "BEGIN; INSERT INTO log VALUES (2)": ("failed", "left a transaction open"),
        "COPY log FROM STDIN": ("failed", "not supported"),
        "COPY log TO STDOUT": ("failed", "not supported"),
        "SELEC": ("failed", "syntax error"),
    }
    for job_id, (command, (status, message)) in enumerate(outcomes.items(), 1):
        world.at(1, f"SELECT cron.schedule('2 seconds', $c${command}$c$)")
        outcome = next_outcome(world, job_id)
        assert outcome[0] == status and message in outcome[1], (command, outcome)
        world.at(1, f"SELECT cron.unschedule({job_id})")
    assert world.at(1, "DELETE FROM log RETURNING *") == []
    ((job_id,),) = world.at(
        1, "SELECT cron.schedule_in_database('j', '1 second', 'CREATE TABLE t ()', 'other')"
    )
    assert next_outcome(world, job_id) == ("succeeded", "CREATE TABLE")
    world.at(1, "DROP DATABASE other WITH (FORCE)")
    assert next_outcome(world, job_id) == ("failed", 'ERROR:  database "other" does not exist')
    ((job_id,),) = world.at(1, "SELECT cron.schedule('once', '1 second', $$SELECT cron.unschedule('once')$$)")
    assert next_outcome(world, job_id) == ("succeeded", "1 row")


@pytest.mark.parametrize("signal", ["pg_cancel_backend", "pg_terminate_backend"])
def test_run_is_stopped_through_its_process_id(signal):
    world = cluster_with_cron()
    world.at(1, ENDLESS, AS_ALICE, "SELECT cron.schedule('1 second', 'CALL endless()')")
    rows_when_any(world, "TABLE log")
    ((job_id, job_type, *_),) = world.at(1, AS_ALICE, "SHOW JOBS")
    assert job_type == "CRON" and sqlstate_of(world, f"CANCEL JOB {job_id}") == "42809"
    assert world.at(1, AS_ALICE, f"SELECT {signal}(job_pid) FROM cron.job_run_details") == [(True,)]
    assert rows_when_any(world, "SELECT runid FROM cron.job_run_details WHERE status = 'failed'") == [(1,)]


def test_run_ends_when_the_database_with_the_extension_is_dropped():
    world = cluster_with_cron()
    world.at(1, "DROP EXTENSION pg_cron", "CREATE DATABASE home")
    world.execute(
        world.connect(1, "home"),
        "CREATE EXTENSION pg_cron",
        "SELECT cron.schedule_in_database('j', '1 second', 'SELECT pg_sleep(3)', 'postgres')",
    )
    rows_when_any(world, "SHOW JOBS")
    world.at(1, "DROP DATABASE home WITH (FORCE)")
    world.wait(20)
    assert world.at(1, "SHOW JOBS") == []
    assert not world.node(1).sql.poller.schedulers


def test_history_is_bounded_for_each_job_and_as_a_whole():
    world = cluster_with_cron()
    world.at(
        1,
        "INSERT INTO cron.job_run_details (jobid, runid) VALUES (9, 1), (9, 500000)",
        f"SELECT setval('cron.runid_seq', {cron_tables.RUNS_KEPT})",
        "INSERT INTO cron.job_run_details (jobid) SELECT 1 FROM generate_series(1, 1100)",
        "SELECT cron.schedule('5 seconds', 'SELECT 1')",
    )
    next_outcome(world)
    world.wait(1)
    counts = world.at(1, "SELECT jobid, count(*) FROM cron.job_run_details GROUP BY 1 ORDER BY 1")
    assert counts == [(1, cron_tables.RUNS_KEPT_PER_JOB), (9, 1)]


def test_next_time_from_a_clock_that_was_far_ahead_is_corrected():
    world = cluster_with_cron()
    world.at(1, "SELECT cron.schedule('5 seconds', 'SELECT 1')")
    world.at(1, "UPDATE cron.job_schedule SET next_run = now() + '1 year', planned_at = now() + '1 year'")
    assert next_outcome(world) == ("succeeded", "1 row")


def test_jobs_beyond_the_limit_of_a_node_wait_for_their_turn():
    world = cluster_with_cron()
    count = RUNNING_MAX + 8
    world.at(1, f"SELECT cron.schedule('30 seconds', 'SELECT pg_sleep(10)') FROM generate_series(1, {count})")
    world.wait(38)
    assert len(world.at(1, "SHOW JOBS")) == RUNNING_MAX
    world.wait(18)
    assert world.at(1, "SELECT status, count(*) FROM cron.job_run_details GROUP BY 1") == [
        ("succeeded", count)
    ]


def test_idle_scheduler_does_the_same_work_for_a_thousand_jobs_as_for_twenty():
    world = cluster_with_cron()
    sender = world.node(1).sender
    send = sender.send
    sizes = []

    async def measured(*arguments, **options):
        response = await send(*arguments, **options)
        sizes.append(len(repr(response)))
        return response

    sender.send = measured
    totals = []
    for count in (20, 980):
        world.at(1, f"SELECT cron.schedule('0 0 29 2 *', 'SELECT 1') FROM generate_series(1, {count})")
        world.wait(55)
        world.wait(55)  # The table's statistics are refreshed meanwhile.
        sizes.clear()
        world.wait(54)
        totals.append(sum(sizes))
    assert 0 < totals[1] < 1.5 * totals[0], totals


@pytest.mark.parametrize(
    ("seed", "faults"),
    [
        (1, ()),
        (2, ("isolate", "kill_leader")),
        (3, ("halves", "power", "pause", "split", "transfer", "restart")),
    ],
    ids=["its own", "leaders", "many"],
)
def test_runs_follow_each_other_under_faults(seed, faults):
    world = World(CRON.but(*faults, fault_every_us=4_000_000).options(seed), node_parts())
    assert world.run().violation == ""
    assert world.trace.counts["cron_run_failed"]


@pytest.mark.quick
def test_checker_rejects_overlapping_repeated_and_incomplete_runs():
    def problems(status, *steps):
        return problems_in({1: status, 2: "failed"}, [(*step, "cron_owner") for step in steps])

    assert not problems("failed", (1, 1), (1, 2), (2, 1))
    assert problems("failed", (1, 1), (2, 1), (1, 2))
    assert problems("failed", (1, 1), (1, 1))
    assert problems("failed", (3, 1))
    assert problems("succeeded", (1, 1))


def test_runs_that_end_during_a_poll_make_room_at_once(monkeypatch):
    start_due_jobs = CronScheduler._start_due_jobs

    async def slow_to_finish(self, tables):
        is_installed = await start_due_jobs(self, tables)
        await asyncio.sleep(0.1)
        return is_installed

    monkeypatch.setattr(CronScheduler, "_start_due_jobs", slow_to_finish)
    world = cluster_with_cron()
    world.at(1, "SELECT cron.schedule('30 seconds', 'SELECT 1') FROM generate_series(1, 80)")
    query = """SELECT max(start_time) - min(start_time) < '3 seconds' FROM cron.job_run_details
        HAVING count(*) = 80"""
    assert rows_when_any(world, query) == [(True,)]


def test_failed_and_overdue_runs_reach_the_metrics():
    world = cluster_with_cron()
    world.at(1, "SELECT cron.schedule('j', '2 seconds', 'DO $$ BEGIN PERFORM 1 / 0; END $$')")
    status, message = next_outcome(world)
    assert status == "failed" and "CONTEXT:  " in message and "line 1 at PERFORM" in message
    assert world.node(1).metrics()["txndb_cron_runs_failed_total"] == 1
    world.at(1, "SELECT cron.schedule('j', '2 seconds', 'SELECT pg_sleep(30)')")
    world.wait(20)
    assert 15 < world.node(1).metrics()["txndb_cron_overdue_seconds"] < 20
    world.at(1, "SELECT cron.unschedule('j')")
    world.wait(2)
    assert world.node(1).metrics()["txndb_cron_overdue_seconds"] == 0
