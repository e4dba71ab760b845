"""Tests of columnar queries on a real node process.

A long query can be interrupted and does not block other statements. The node deletes its columnar files when it stops
or restarts.
"""

import threading

import psycopg
import pytest

from txndb.tools.localcluster import LocalCluster

pytestmark = [pytest.mark.process, pytest.mark.slow]
ENDLESS = "SELECT sum((a.k * b.k + c.k) % 7) FROM t a, t b, t c"


def start_endless(node, errors):
    connection = psycopg.connect(node.url, autocommit=True, options="-c txndb.columnar=on")
    connection.execute("SET statement_timeout = 300")
    with pytest.raises(psycopg.errors.QueryCanceled):
        connection.execute(ENDLESS)
    connection.execute("RESET statement_timeout")

    def run():
        with connection, pytest.raises(psycopg.OperationalError) as raised:
            connection.execute(ENDLESS)
        errors.append(raised.value.sqlstate)

    thread = threading.Thread(target=run)
    thread.start()
    with psycopg.connect(node.url, autocommit=True) as other:
        active = "SELECT count(*) FROM pg_stat_activity WHERE state = 'active' AND query LIKE 'SELECT sum%'"
        while other.execute(active).fetchone() != (1,):
            assert thread.is_alive()
        assert other.execute("UPDATE t SET v = 1 WHERE k = 1").rowcount == 1
    return connection, thread


def test_columnar_query_is_interrupted_by_cancellation_timeout_or_shutdown(tmp_path):
    # A node that waited for the query to end would be killed, and so would not exit with status 0.
    with LocalCluster(tmp_path, 1, ["--drain-seconds=3600"]) as cluster:
        node, errors = cluster.nodes[0], []
        with psycopg.connect(node.url, autocommit=True, options="-c txndb.columnar=on") as connection:
            connection.execute("CREATE TABLE t AS SELECT generate_series(1, 10000) AS k, 0 AS v")
            assert connection.execute("SELECT sum(k) FROM t").fetchone() == (50005000,)
        (directory,) = tmp_path.glob("**/columnar")
        assert directory.stat().st_mode & 0o077 == 0
        for _ in range(2):  # an interrupted query must free its worker
            connection, thread = start_endless(node, errors)
            connection.cancel()
            thread.join()
        assert errors == ["57014"] * 2
        _, thread = start_endless(node, errors)
        assert node.stop() == 0
        thread.join()
        assert errors[2:] == ["57P01"]
        assert not directory.exists()


def test_columnar_copy_of_a_table_is_rebuilt_after_a_node_crash(tmp_path):
    with LocalCluster(tmp_path, 1) as cluster:
        node = cluster.nodes[0]
        with psycopg.connect(node.url, autocommit=True) as connection:
            connection.execute("CREATE TABLE t AS SELECT generate_series(1, 100) AS k")
        for total in (5050, 5150):
            assert list(tmp_path.glob("**/columnar")) == []
            with psycopg.connect(node.url, autocommit=True, options="-c txndb.columnar=on") as connection:
                assert connection.execute("SELECT sum(k) FROM t").fetchone() == (total,)
                connection.execute("UPDATE t SET k = k + 1")
            assert len(list(tmp_path.glob("**/columnar/*"))) == 1
            node.kill()
            cluster.restart(node)
