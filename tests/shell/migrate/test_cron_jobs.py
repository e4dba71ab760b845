"""A cutover carries over the jobs of pg_cron."""

from contextlib import closing

import pytest

from tests.support.migrations import migrate, on_newest_postgres, sql
from txndb.migrate.database import Database
from txndb.migrate.older_targets import adapted
from txndb.tools.localcluster import LocalCluster

pytestmark = pytest.mark.process

JOBS = "SELECT jobid, jobname, database, active FROM cron.job ORDER BY 1"


@on_newest_postgres
def test_cutover_hands_over_the_jobs_of_the_database_and_lists_the_others(databases, tmp_path):
    source = databases[1]
    sql(
        source,
        """CREATE TABLE sessions (id int PRIMARY KEY); CREATE EXTENSION pg_cron;
        SELECT cron.schedule_in_database('elsewhere', '@yearly', 'SELECT 1', 'postgres');
        SELECT cron.schedule('expire', '@yearly', 'DELETE FROM sessions');
        SELECT cron.schedule('@yearly', 'ANALYZE'), cron.schedule('@yearly', 'ANALYZE');
        SELECT cron.alter_job(4, active := false);
        INSERT INTO cron.job (jobname, schedule, command) VALUES ('odd', '@reboot', 'SELECT 1')""",
    )
    with LocalCluster(tmp_path, 1) as cluster:
        target = cluster.nodes[0].url
        report = migrate(source, target, "--yes", "--no-follow")
        assert (
            "cron job 2 (expire)" in report and "(elsewhere), which runs in the database postgres" in report
        )
        assert "@reboot is not supported" in report and "job_changed" not in report
        assert sql(target, JOBS) == []
        assert "now run on the target" in migrate(source, target, "--cutover", "--yes", "--way-back")
        copied = [
            (2, "expire", "defaultdb", True),
            (3, None, "defaultdb", True),
            (4, None, "defaultdb", False),
        ]
        assert sql(target, JOBS) == copied
        assert sql(source, "SELECT jobid FROM cron.job WHERE active ORDER BY 1") == [(1,), (5,)]
        assert sql(target, "SELECT cron.schedule('added', '@yearly', 'SELECT 1')") == [(5,)]

        assert "still on the source" in migrate(target, source, "--cutover", "--yes")
        active = sql(
            source, "SELECT jobid, jobname FROM cron.job WHERE active AND database = 'db' ORDER BY 1"
        )
        assert active == [(2, "expire"), (3, None), (5, "odd"), (6, "added")]


def test_extension_of_an_old_pg_cron_is_created_in_the_schema_that_txndb_requires(node):
    with closing(Database("target", node.url)) as target, target.transaction(commits=False):
        (statement,) = adapted(["CREATE EXTENSION IF NOT EXISTS pg_cron WITH SCHEMA public"], target)
        assert target.refusal_of(statement) == ""
