"""The examples of the guide to pg_cron work as they are printed, and a dump has the jobs."""

import re
from pathlib import Path

import pytest

from tests.support.cluster.lease_world import LeaseWorld
from tests.support.pg_cron import next_outcome
from tests.support.postgres.server import REFERENCE_VERSION
from tests.support.sql.dumps import Client
from txndb.sql.parse import parse
from txndb.tools.localcluster import LocalCluster

pytestmark = pytest.mark.slow

GUIDE = Path(__file__).parents[2] / "docs/guides/cron.md"
FIRST_EXAMPLE, EXPIRY, PARTITIONS = re.findall(r"```sql\n(.*?)```", GUIDE.read_text("utf-8"), re.DOTALL)


def cluster_with(recipe):
    world = LeaseWorld(started=1, machines=1)
    script = FIRST_EXAMPLE + recipe
    world.at(1, *(script[node.pos - 1 : node.end] for node in parse(script)))
    return world


@pytest.mark.quick
def test_guard_lets_a_migration_run_in_a_second_database():
    (guard,) = re.findall(r"^    DO .*?END \$\$;", GUIDE.read_text("utf-8"), re.DOTALL | re.MULTILINE)
    world = LeaseWorld(started=1, machines=1)
    for database in ("shop", "test_shop"):
        world.at(1, f"CREATE DATABASE {database}")
        world.execute(world.connect(1, database), guard)
    assert world.execute(world.connect(1, "shop"), "SELECT jobname FROM cron.job") == [("nightly-analyze",)]


def test_recipe_expires_old_rows_in_batches():
    world = cluster_with(EXPIRY)
    world.at(
        1,
        "CREATE TABLE batches AS SELECT 0::bigint AS size WITH NO DATA",
        """CREATE FUNCTION note_batch() RETURNS trigger LANGUAGE plpgsql AS $$
        BEGIN INSERT INTO batches SELECT count(*) FROM gone; RETURN NULL; END $$""",
        "CREATE TRIGGER t AFTER DELETE ON sessions REFERENCING OLD TABLE gone EXECUTE FUNCTION note_batch()",
        "INSERT INTO sessions SELECT k, now() + (k - 1200.5) * interval '1 day' FROM generate_series(1, 1210) k",
    )
    assert next_outcome(world, 2) == ("succeeded", "CALL")
    assert world.at(1, "SELECT min(id), count(*) FROM sessions") == [(1201, 10)]
    assert world.at(1, "TABLE batches ORDER BY 1") == [(0,), (200,), (500,), (500,)]


def test_recipe_adds_and_drops_daily_partitions():
    world = cluster_with(PARTITIONS)

    def day(offset):
        return world.at(1, f"SELECT to_char(current_date + {offset}, 'YYYYMMDD')")[0][0]

    for offset in (-31, -30):
        bounds = f"FROM ('{day(offset)}') TO ('{day(offset + 1)}')"
        world.at(1, f"CREATE TABLE events_{day(offset)} PARTITION OF events FOR VALUES {bounds}")
    world.at(1, f"DROP TABLE events_{day(3)}", "SELECT cron.alter_job(2, '5 seconds')")
    assert next_outcome(world, 2) == ("succeeded", "CALL")
    partitions = world.at(1, "SELECT inhrelid::regclass::text FROM pg_inherits ORDER BY 1")
    assert partitions == [(f"events_{day(offset)}",) for offset in (-30, 0, 1, 2, 3)]


@pytest.mark.process
def test_dump_restores_jobs_history_and_grants(tmp_path):
    client = Client(REFERENCE_VERSION)
    script = b"""CREATE EXTENSION pg_cron; GRANT USAGE ON SCHEMA cron TO PUBLIC;
        REVOKE DELETE ON cron.job_run_details FROM PUBLIC; GRANT EXECUTE ON FUNCTION cron.alter_job TO PUBLIC;
        SELECT cron.schedule('a', '0 0 29 2 *', 'SELECT 1');
        INSERT INTO cron.job_run_details (jobid, status) VALUES (1, 'failed');"""
    state = """SELECT job, (SELECT count(next_run) FROM cron.job_schedule), (SELECT array_agg(d) FROM
        cron.job_run_details d), has_schema_privilege('public', 'cron', 'USAGE'), nextval('cron.jobid_seq'),
        nextval('cron.runid_seq'), has_table_privilege('public', 'cron.job_run_details', 'DELETE'),
        (SELECT has_function_privilege('public', oid, 'EXECUTE') FROM pg_proc WHERE proname = 'alter_job')
        FROM cron.job"""
    with LocalCluster(tmp_path, 1) as cluster:
        node_url = cluster.nodes[0].url
        url = client.restored(node_url, "first", script)
        dump = client.run("pg_dump", url)
        assert (
            b"job_schedule" not in dump
        )  # So a loaded job's next time is computed afresh, and is never overdue.
        assert b"CREATE TABLE" not in dump and b"CREATE FUNCTION" not in dump
        expected = client.run("psql", url, "-XAtc", state)
        client.run("psql", url, "-Xqc", "DROP EXTENSION pg_cron")
        assert client.run("psql", client.restored(node_url, "second", dump), "-XAtc", state) == expected
