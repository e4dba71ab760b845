"""A stopping node waits for its clients with --connection-wait-seconds (rule Y9)."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection

import psycopg
import pytest
from click.testing import CliRunner

from tests.support.waiting import wait_until
from txndb.server.cli import start
from txndb.tools.localcluster import LocalNode


def status_of(node, path):
    with closing(HTTPConnection(node.info.http)) as connection:
        connection.request("GET", path)
        return connection.getresponse().status


def refuses_logins(node):
    try:
        psycopg.connect(node.url).close()
    except psycopg.OperationalError as error:
        return "the database system is shutting down" in str(error)
    return False


@pytest.mark.slow
@pytest.mark.process
@pytest.mark.parametrize("options", [[], ["--processes=2"]], ids=["one process", "two processes"])
def test_Y9_node_serves_and_cancels_until_its_last_connection_closes(tmp_path, options):
    node = LocalNode(1, tmp_path, ["--connection-wait-seconds=3600", *options])
    node.spawn()
    try:
        node.wait_ready()
        with ThreadPoolExecutor() as threads, psycopg.connect(node.url, autocommit=True) as pooled:
            node.process.terminate()
            wait_until(lambda: status_of(node, "/healthz") == 503)
            assert status_of(node, "/healthz?draining=404") == 404
            wait_until(lambda: refuses_logins(node))
            pooled.execute("CREATE TABLE t AS SELECT 1 AS a")
            statement = threads.submit(pooled.execute, "SELECT pg_sleep(60)")
            wait_until(lambda: pooled.cancel() or statement.done())
            assert isinstance(statement.exception(), psycopg.errors.QueryCanceled)
        assert node.process.wait(60) == 0
    finally:
        node.stop()


@pytest.mark.parametrize("seconds", ["-1", "nan", "inf"])
def test_invalid_wait_is_refused(seconds):
    result = CliRunner().invoke(start, [f"--connection-wait-seconds={seconds}"])
    assert result.exit_code == 2 and "is not between 0 and 86400" in result.output
