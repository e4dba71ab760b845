"""Tests of SQL sessions on a cluster of real node processes.

They cover `pg_terminate_backend`, READ COMMITTED without client retries, and per-role and per-database settings.
"""

from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from txndb.tools.localcluster import LocalCluster, wait_replicated

pytestmark = [pytest.mark.process, pytest.mark.slow]


@pytest.fixture(scope="module")
def urls(tmp_path_factory):
    with LocalCluster(tmp_path_factory.mktemp("sessions"), 3) as cluster:
        wait_replicated(cluster.nodes)
        yield [node.url for node in cluster.nodes]


def test_pg_terminate_backend_ends_an_idle_transaction_on_another_node(urls):
    with psycopg.connect(urls[0], autocommit=True) as admin, psycopg.connect(urls[1]) as idle:
        admin.execute("CREATE TABLE t (k int PRIMARY KEY)")
        idle.execute("INSERT INTO t VALUES (1)")
        ended = admin.execute(
            "SELECT pid, pg_terminate_backend(pid, 30000) FROM pg_stat_activity WHERE state = 'idle in transaction'"
        )
        assert ended.fetchall() == [(idle.info.backend_pid, True)]
        admin.execute("INSERT INTO t VALUES (1)")
        with pytest.raises(psycopg.OperationalError):
            idle.commit()
        with pytest.raises(psycopg.errors.AdminShutdown):
            admin.execute("SELECT pg_terminate_backend(pg_backend_pid())")


def test_notice_about_an_idle_transaction_arrives_while_the_statement_waits(urls):
    with psycopg.connect(urls[0], autocommit=True) as writer, psycopg.connect(urls[1]) as idle:
        writer.execute("CREATE TABLE awaited AS SELECT 1 AS v")
        idle.execute("TABLE awaited FOR SHARE")
        messages = []

        def end_idle_transaction(notice):
            messages.append(notice.message_primary)
            idle.commit()

        writer.add_notice_handler(end_idle_transaction)
        writer.execute("DELETE FROM awaited")
        assert messages == [f"waiting for process {idle.info.backend_pid}, which is idle in a transaction"]


def test_database_that_defaults_to_read_committed_needs_no_client_retries(urls):
    with psycopg.connect(urls[0], autocommit=True, dbname="postgres") as admin:
        admin.execute("ALTER DATABASE postgres SET default_transaction_isolation = 'read committed'")
        admin.execute("CREATE TABLE counters AS SELECT k, 0 AS n FROM generate_series(1, 3) k")

        def work(url):
            with psycopg.connect(url, dbname="postgres") as client:
                for _ in range(15):
                    client.execute("SELECT sum(n) FROM counters")
                    (n,) = client.execute("SELECT n FROM counters WHERE k = 1 FOR UPDATE").fetchone()
                    client.execute("UPDATE counters SET n = %s WHERE k = 1", [n + 1])
                    client.commit()
                    client.execute("UPDATE counters SET n = n + 1")
                    client.commit()

        with ThreadPoolExecutor(6) as pool:
            list(pool.map(work, urls * 2))
        assert admin.execute("SELECT n FROM counters ORDER BY k").fetchall() == [(180,), (90,), (90,)]


def test_client_setting_overrides_role_setting_which_overrides_database_setting(urls):
    def shown(**options):
        with psycopg.connect(urls[2], **options) as client:
            return client.execute("SHOW app.who").fetchone()[0]

    owners = ("DATABASE defaultdb", "ROLE root", "ROLE root IN DATABASE defaultdb")
    with psycopg.connect(urls[0], autocommit=True) as admin:
        for owner in owners:
            admin.execute(f"ALTER {owner} SET app.who = '{owner}'")
            assert shown() == owner
        assert shown(options="-c app.who=client") == "client"
        assert shown(user="postgres") == owners[0]
        admin.execute(f"ALTER {owners[2]} RESET ALL")
        assert shown() == owners[1]
