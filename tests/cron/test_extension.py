"""The functions, tables and privileges of pg_cron, and what becomes of them in copies of their database."""

from importlib.resources import files

import pytest

from tests.support.cluster.lease_world import LeaseWorld
from tests.support.pg_cron import AS_ALICE, cluster_with_cron, next_outcome, rows_when_any, sqlstate_of
from txndb.sql.backup.cron_jobs import ACTIVATE
from txndb.sql.ddl.objects import extension_scripts
from txndb.sql.parse import parse
from txndb.testing.world import SimulatedCluster

pytestmark = pytest.mark.slow

LOGGING_JOB = "SELECT cron.schedule('j', '2 seconds', 'INSERT INTO log VALUES (current_user)')"


def test_functions_change_only_the_jobs_that_the_role_may_change():
    world = cluster_with_cron()
    jobs = "SELECT jobid, jobname, schedule, command, username, active FROM cron.job ORDER BY 1"
    assert world.at(1, "SELECT cron.schedule('@yearly', 'SELECT 1')") == [(1,)]
    for schedule in ("@daily", "@weekly"):
        assert world.at(1, AS_ALICE, f"SELECT cron.schedule('own', '{schedule}', 'SELECT 2')") == [(2,)]
    assert world.at(1, AS_ALICE, jobs) == [(2, "own", "@weekly", "SELECT 2", "alice", True)]
    assert sqlstate_of(world, AS_ALICE, "SELECT cron.alter_job(2, active := false)") == "42501"
    assert sqlstate_of(world, AS_ALICE, "UPDATE cron.job SET active = false") == "42501"
    world.at(1, "GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA cron TO alice")
    for sql, expected in {
        "cron.unschedule(1)": "42501",
        "cron.unschedule(9)": "42704",
        "cron.unschedule('other')": "42704",
        "cron.alter_job(1, command := 'SELECT 3')": "42704",
        "cron.alter_job(2)": "22023",
        "cron.alter_job(2, schedule := 'often')": "22023",
        "cron.alter_job(2, username := 'root')": "42501",
        "cron.alter_job(2, database := 'missing')": "3D000",
        "cron.schedule('@reboot', 'SELECT 1')": "0A000",
        "cron.schedule(NULL, '@daily', 'SELECT 1')": "22004",
        "cron.schedule_in_database('x', '@daily', 'SELECT 1', 'postgres', 'root')": "42501",
        "cron.store_job('root', 'x', '@daily', 'SELECT 1', 'postgres', 'root', true)": "42501",
    }.items():
        assert sqlstate_of(world, AS_ALICE, f"SELECT {sql}") == expected, sql
    world.at(1, AS_ALICE, "SELECT cron.alter_job(2, command := 'SELECT 3', active := false)")
    world.at(1, "SELECT cron.unschedule(1)", "BEGIN", LOGGING_JOB, "ROLLBACK")
    assert world.at(1, jobs) == [(2, "own", "@weekly", "SELECT 3", "alice", False)]
    assert world.at(1, AS_ALICE, "SELECT cron.unschedule('own')") == [(True,)]
    assert world.at(1, "TABLE cron.job_schedule") == []


def test_statements_on_the_tables_take_effect():
    world = cluster_with_cron()
    world.at(1, LOGGING_JOB, AS_ALICE, LOGGING_JOB)
    assert next_outcome(world, 2) == ("succeeded", "INSERT 0 1")
    world.at(1, "SET session_replication_role = replica", "UPDATE cron.job SET active = false, nodename = ''")
    world.wait(1)
    world.at(1, AS_ALICE, "DELETE FROM cron.job_run_details WHERE end_time < now()")
    world.wait(10)
    assert world.at(1, "SELECT DISTINCT username FROM cron.job_run_details") == [("root",)]
    assert world.at(1, AS_ALICE, "TABLE cron.job_run_details") == []
    world.at(1, "UPDATE cron.job SET active = true, command = 'SELECT 1'")
    assert next_outcome(world, 2) == ("succeeded", "1 row")
    for change, expected in {
        "schedule = 'often'": "22023",
        "nodename = 'other.example'": "0A000",
        "nodeport = 1": "0A000",
        "jobid = jobid + 10": "0A000",
    }.items():
        assert sqlstate_of(world, f"UPDATE cron.job SET {change}") == expected
    world.at(1, "TRUNCATE cron.job, cron.job_run_details")
    world.at(1, "INSERT INTO cron.job (jobid, schedule, command) VALUES (-7, '1 second', 'TABLE cron.job')")
    assert next_outcome(world, -7) == ("succeeded", "1 row")


def test_grants_on_the_tables_give_no_way_to_run_as_another_role():
    world = cluster_with_cron()
    world.at(1, LOGGING_JOB, "GRANT ALL ON ALL TABLES IN SCHEMA cron TO alice", "ALTER ROLE alice BYPASSRLS")
    assert sqlstate_of(world, AS_ALICE, "UPDATE cron.job SET command = 'SELECT 1'") == "42501"
    insert = "INSERT INTO cron.job (jobid, schedule, command, username) VALUES (5, '@daily', '', 'root')"
    assert sqlstate_of(world, AS_ALICE, insert) == "42501"
    trigger = """CREATE TRIGGER t BEFORE UPDATE ON cron.job_run_details
        FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger()"""
    assert sqlstate_of(world, AS_ALICE, trigger) == "0A000"


@pytest.mark.quick
def test_foreign_key_cannot_make_the_extension_fire_the_triggers_of_a_user():
    world = cluster_with_cron()
    world.at(
        1,
        "GRANT REFERENCES ON ALL TABLES IN SCHEMA cron TO alice",
        "GRANT CREATE ON SCHEMA public TO alice",
    )
    world.at(1, AS_ALICE, "CREATE TABLE notes (id bigint REFERENCES cron.job ON DELETE RESTRICT)")
    for sql in (
        "CREATE TABLE more (id bigint REFERENCES cron.job ON DELETE CASCADE)",
        "ALTER TABLE notes ADD FOREIGN KEY (id) REFERENCES cron.job_run_details ON DELETE SET NULL",
        "ALTER TABLE notes ADD FOREIGN KEY (id) REFERENCES cron.job_schedule ON UPDATE CASCADE",
    ):
        assert sqlstate_of(world, AS_ALICE, sql) == "0A000", sql


def test_members_are_dropped_only_with_the_extension():
    world = cluster_with_cron()
    world.at(
        1, LOGGING_JOB, "CREATE INDEX ON cron.job_run_details (end_time)", "CREATE VIEW v AS TABLE cron.job"
    )
    for sql, expected in {
        "DROP TABLE cron.job_run_details": "2BP01",
        "DROP FUNCTION cron.alter_job": "2BP01",
        "DROP SCHEMA cron CASCADE": "2BP01",
        "DROP EXTENSION pg_cron": "2BP01",
        "ALTER SCHEMA cron RENAME TO other": "0A000",
        "ALTER TABLE cron.job DISABLE TRIGGER ALL": "0A000",
        "ALTER EXTENSION pg_cron SET SCHEMA public": "0A000",
    }.items():
        assert sqlstate_of(world, sql) == expected, sql
    world.at(1, "SELECT cron.schedule('1 second', 'SELECT pg_sleep(5)')")
    rows_when_any(world, "SHOW JOBS")
    world.at(1, "DROP EXTENSION pg_cron CASCADE", "TRUNCATE log")
    assert world.at(1, "SELECT to_regnamespace('cron')") == [(None,)]
    world.wait(20)
    assert world.at(1, "SHOW JOBS") == world.at(1, "TABLE log") == []
    assert not world.node(1).sql.poller.schedulers
    assert sqlstate_of(world, "CREATE EXTENSION pg_cron SCHEMA public") == "0A000"
    assert sqlstate_of(world, AS_ALICE, "CREATE EXTENSION pg_cron") == "42501"
    world.at(
        1,
        "BEGIN",
        "CREATE EXTENSION pg_cron",
        "CREATE EXTENSION IF NOT EXISTS pg_cron",
        LOGGING_JOB,
        "COMMIT",
    )
    assert next_outcome(world) == ("succeeded", "INSERT 0 1")


@pytest.mark.parametrize(
    "copy",
    [
        "CREATE DATABASE copy TEMPLATE defaultdb",
        "RESTORE DATABASE defaultdb FROM 'b' WITH new_db_name = 'copy'",
        "RESTORE DATABASE defaultdb AS OF SYSTEM TIME '-1ms' WITH new_db_name = 'copy'",
    ],
    ids=["template", "restore", "history"],
)
def test_copy_of_the_database_runs_no_job_until_that_is_confirmed(copy):
    world = cluster_with_cron()
    world.at(1, AS_ALICE, LOGGING_JOB)
    world.at(1, "SELECT cron.schedule_in_database('off', '1 second', 'SELECT 1', NULL, active := false)")
    world.at(1, "BACKUP DATABASE defaultdb INTO 'b'")
    world.execute(world.connect(1, "postgres"), copy)
    in_copy = world.connect(1, "copy")
    world.execute(in_copy, "DELETE FROM cron.job_run_details")
    world.wait(5)
    assert world.execute(in_copy, "SELECT count(*) FROM cron.job_run_details") == [(0,)]
    assert world.execute(in_copy, ACTIVATE, "SELECT active FROM cron.job ORDER BY jobid") == [
        (True,),
        (False,),
    ]
    status, message = next_outcome(world, database="copy")
    assert status == "failed" and "has been copied or renamed" in message
    world.execute(world.connect(1, "copy"), "UPDATE cron.job SET database = 'copy'")
    assert next_outcome(world, database="copy") == ("succeeded", "INSERT 0 1")
    with pytest.raises(Exception, match="already installed in database"):
        world.execute(world.connect(1, "postgres"), "CREATE EXTENSION pg_cron")


def test_restored_jobs_run_once_they_are_activated():
    world = cluster_with_cron()
    world.at(1, AS_ALICE, "SELECT cron.schedule('1 second', 'INSERT INTO log SELECT user FROM pg_sleep(3)')")
    rows_when_any(world, "SHOW JOBS")
    world.at(1, "BACKUP INTO 'b'")
    buckets = world.hosts[0].shared.buckets
    world = LeaseWorld(started=1, machines=1, seed=2)
    world.hosts[0].shared.buckets.update(buckets)
    world.at(1, "CREATE ROLE takes_an_id", "RESTORE FROM 'b'")
    world.wait(10)
    assert world.at(1, "SELECT active, (SELECT count(*) FROM log) FROM cron.job") == [(False, 0)]
    world.at(1, ACTIVATE)
    assert rows_when_any(world, "SELECT DISTINCT * FROM log") == [("alice",)]
    assert world.at(1, "SELECT status FROM cron.job_run_details WHERE runid = 1") == [("failed",)]
    assert sqlstate_of(world, "DROP TABLE cron.job") == "2BP01"
    world.at(1, "DROP EXTENSION pg_cron")
    assert world.at(1, "SELECT to_regnamespace('cron')") == [(None,)]


def test_session_of_a_renamed_role_does_not_act_for_the_new_holder_of_its_name():
    world = cluster_with_cron()
    connection = world.connect(1)
    world.execute(connection, AS_ALICE)
    world.at(1, "ALTER ROLE alice RENAME TO bob", "CREATE ROLE alice LOGIN SUPERUSER")
    world.execute(connection, LOGGING_JOB)
    assert world.at(1, "SELECT username FROM cron.job") == [("bob",)]


def test_scheduling_a_name_again_leaves_a_paused_job_paused():
    world = cluster_with_cron()
    in_database = "SELECT cron.schedule_in_database('j', '@daily', 'SELECT 1', 'defaultdb')"
    world.at(1, in_database, "SELECT cron.alter_job(1, active := false)", in_database, LOGGING_JOB)
    assert world.at(1, "SELECT active, schedule, next_run FROM cron.job NATURAL JOIN cron.job_schedule") == [
        (False, "2 seconds", None)
    ]


def test_rows_of_a_dump_are_stored_with_a_warning_if_their_jobs_cannot_run():
    with SimulatedCluster(nodes=1) as world, world.connect(autocommit=True) as connection:
        connection.execute("CREATE EXTENSION pg_cron")
        connection.execute(
            """INSERT INTO cron.job (schedule, nodename, command) VALUES ('@daily', '/tmp', ''),
            ('@reboot', '', ''), ('0 22-2 * * *', '', ''), ('* * * * * *', '', ''), ('@daily', 'other', '')"""
        )
        assert sum("will not run" in str(notice) for notice in connection.notices) == 4
        planned = "SELECT jobid FROM cron.job_schedule WHERE next_run IS NOT NULL ORDER BY 1"
        connection.execute("UPDATE cron.job SET active = false; UPDATE cron.job SET active = true")
        assert connection.execute(planned).fetchall() == [(1,)]
        connection.execute("UPDATE cron.job SET schedule = '@daily', nodename = 'localhost'")
        assert len(connection.execute(planned).fetchall()) == 5


def test_installation_of_an_earlier_release_gets_the_present_functions(monkeypatch):
    script = files("txndb.sql.ddl.objects").joinpath("pg_cron.sql").read_text("utf-8")
    reactivating = script.replace("username = role_name\n", "username = role_name, active = is_active\n")
    assert reactivating != script
    with monkeypatch.context() as earlier:
        earlier.setattr(extension_scripts, "read_script", lambda name: parse(reactivating))
        world = cluster_with_cron()
    in_database = "SELECT cron.schedule_in_database('j', '@daily', 'SELECT 1', 'defaultdb')"
    world.at(1, in_database, "SELECT cron.alter_job(1, active := false)", in_database)
    assert world.at(1, "SELECT active FROM cron.job") == [(False,)]
    assert sqlstate_of(world, AS_ALICE, "SELECT cron.alter_job(1, active := true)") == "42501"
