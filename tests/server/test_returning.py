"""A large RETURNING result spills to a file, and reaches the client however the statement is sent (rule W1)."""

from __future__ import annotations

import socket
from types import SimpleNamespace
from urllib.parse import urlsplit

import psycopg
import pytest

from tests.support.pgwire.raw_client import Raw, values
from txndb.pgwire import frontend
from txndb.tools.localcluster import LocalCluster

pytestmark = [pytest.mark.process, pytest.mark.slow]

IDS = list(range(1, 2501))
UPDATE = "UPDATE t SET v = v + 1 RETURNING id"


@pytest.fixture(scope="module")
def url(tmp_path_factory):
    with LocalCluster(
        tmp_path_factory.mktemp("returning"), 1, ["--limit=statement_memory_bytes=16kB"]
    ) as cluster:
        with psycopg.connect(cluster.nodes[0].url) as connection:
            connection.execute("CREATE TABLE t (id int PRIMARY KEY, v int)")
            connection.execute(f"INSERT INTO t SELECT generate_series(1, {len(IDS)}), 0")
        yield cluster.nodes[0].url


def fetch_ids(client, statement, row_limits):
    executes = [frontend.execute("", row_limit) for row_limit in row_limits]
    replies = client.put(frontend.parse("", statement), frontend.bind("", "", []), *executes, frontend.SYNC)
    return [int(row_id) for (row_id,) in values(replies)]


def update_count(url):
    with psycopg.connect(url, autocommit=True) as connection:
        ((count,),) = connection.execute("SELECT DISTINCT v FROM t").fetchall()
    return count


@pytest.mark.parametrize("prefix", ["", "SELECT; "])
def test_W1_update_with_a_large_returning_result_sends_all_rows_and_commits(url, prefix):
    before = update_count(url)
    with psycopg.connect(url, autocommit=True) as connection:
        cursor = connection.execute(prefix + UPDATE)
        cursor.nextset()
        assert [row_id for (row_id,) in cursor] == IDS
        assert cursor.statusmessage == f"UPDATE {len(IDS)}"
        assert update_count(url) == before + 1


@pytest.mark.parametrize("statement", [UPDATE, f"WITH updated AS ({UPDATE}) TABLE updated"])
def test_W1_large_returning_result_can_be_fetched_from_a_portal_in_parts(url, statement):
    before = update_count(url)
    address = urlsplit(url)
    with socket.create_connection((address.hostname, address.port)) as connected:
        client = Raw(SimpleNamespace(connect=lambda: connected))
        assert fetch_ids(client, statement, row_limits=[1]) == [1]
        assert fetch_ids(client, statement, row_limits=[700] * 4) == IDS
    assert update_count(url) == before + 2


def test_copy_that_cannot_encode_its_last_row_does_not_commit(url):
    before = update_count(url)
    statement = f"COPY ({UPDATE}, CASE id WHEN {IDS[-1]} THEN '€' END) TO STDOUT (ENCODING 'latin1')"
    with (
        psycopg.connect(url, autocommit=True) as connection,
        pytest.raises(psycopg.errors.UntranslatableCharacter),
        connection.cursor().copy(statement) as copy,
    ):
        list(copy)
    assert update_count(url) == before
