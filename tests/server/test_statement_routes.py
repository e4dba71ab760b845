"""A statement has the same result and side effects however it is executed, for example inside COPY or through a
cursor.
"""

from __future__ import annotations

from typing import NamedTuple

import pytest

from tests.support.pgwire.raw_client import Raw, batch
from txndb.pgwire import frontend
from txndb.pgwire.backend import DataRow, ErrorResponse, NotificationResponse
from txndb.server.embedded import open_embedded
from txndb.sql.session.running import streaming


class Kind(NamedTuple):
    """A statement to test, whose result is the single value 2, with flags that say which side effects it has.

    It may delete a row, lock a row, or send a notification.
    """

    sql: str
    deletes: bool = False
    locks: bool = False
    notifies: bool = False


KINDS = {
    "by key": Kind("SELECT n FROM t WHERE n = 2"),
    "scan": Kind("SELECT n FROM t WHERE n % 2 = 0"),
    "locking": Kind("SELECT n FROM t WHERE n % 2 = 0 FOR UPDATE", locks=True),
    "locking subquery": Kind("SELECT (SELECT n FROM t WHERE n = 2 FOR SHARE SKIP LOCKED)", locks=True),
    "DML": Kind("DELETE FROM t WHERE n = 2 RETURNING n", deletes=True),
    "writing CTE": Kind("WITH d AS (DELETE FROM t WHERE n = 2 RETURNING n) SELECT n FROM d", deletes=True),
    "writing function": Kind("SELECT remove(2)", deletes=True),
    "notifying": Kind("SELECT 2 + length(pg_notify('news', '')::text)", notifies=True),
    "historical": Kind("SELECT n FROM past AS OF SYSTEM TIME '{then}'"),
    "historical notifying": Kind(
        "SELECT n + length(pg_notify('news', '')::text) FROM past AS OF SYSTEM TIME '{then}'", notifies=True
    ),
}


def queries(*texts):
    return [frontend.query(text) for text in texts]


def portal(sql):
    return frontend.parse("", sql) + frontend.bind("p", "", []) + frontend.execute("p", 1)


ROUTES = {
    "simple": queries,
    "script": lambda sql: queries(f"SET application_name = 'routes'; {sql}"),
    "extended": lambda sql: [batch(sql) + frontend.SYNC],
    "pipeline": lambda sql: [batch(sql, "SET application_name = 'routes'") + frontend.SYNC],
    "row limit": lambda sql: [portal(sql) + frontend.SYNC],
    "resumed portal": lambda sql: [portal(sql) + frontend.execute("p", 1) + frontend.SYNC],
    "EXECUTE": lambda sql: queries(f"PREPARE q AS {sql}", "EXECUTE q"),
    "COPY": lambda sql: queries(f"COPY ({sql}) TO STDOUT"),
    "cursor": lambda sql: queries(f"DECLARE c CURSOR FOR {sql}; FETCH ALL FROM c"),
    "held cursor": lambda sql: queries(f"DECLARE c CURSOR WITH HOLD FOR {sql}", "FETCH 1 FROM c"),
    "function": lambda sql: queries(f"SELECT run($${sql}$$)"),
    "DO": lambda sql: queries(f"DO $do$ BEGIN ASSERT run($${sql}$$) = 2; END $do$"),
    "EXPLAIN ANALYZE": lambda sql: queries(f"EXPLAIN ANALYZE {sql}"),
}
BLOCKS = ("BEGIN", "BEGIN ISOLATION LEVEL READ COMMITTED", "BEGIN READ ONLY")


def expected_error(route, name, begin):
    kind = KINDS[name]
    if name == "DML" and "cursor" in route:
        return "42601"
    if name == "locking" and route == "held cursor":
        return "0A000"
    if "historical" in name and (begin or route in ("function", "DO")):
        return "0A000"
    if begin == "BEGIN READ ONLY" and (kind.deletes or kind.locks):
        return "25006"
    return None


@pytest.fixture(scope="module")
def database():
    with open_embedded(None) as embedded:
        client = Raw(embedded)
        client.query("""
            CREATE TABLE t (n int PRIMARY KEY);
            CREATE TABLE past AS SELECT 2 AS n;
            CREATE FUNCTION remove(int) RETURNS int LANGUAGE sql AS 'DELETE FROM t WHERE n = $1 RETURNING n';
            CREATE FUNCTION run(sql text, OUT n int) LANGUAGE plpgsql AS 'BEGIN EXECUTE sql INTO n; END';
            LISTEN news""")
        ((then,),) = client.query("SELECT clock_timestamp()")
        client.query("UPDATE past SET n = 5")
        yield client, then.decode()
        client.sock.close()


def numbers(messages):
    """Return the integers that the server sent in DataRow messages (first column only) and CopyData messages."""
    rows = [message.values[0] for message in messages if isinstance(message, DataRow)]
    lines = [message.data for message in messages if isinstance(message, frontend.CopyData)]
    return list(map(int, rows + lines))


def first_error(messages):
    return next((message.fields["C"] for message in messages if isinstance(message, ErrorResponse)), None)


@pytest.mark.slow
@pytest.mark.parametrize("name", KINDS)
@pytest.mark.parametrize("route", ROUTES)
def test_statement_behaves_the_same_on_every_execution_path(database, route, name):
    client, then = database
    kind = KINDS[name]
    # The second run outside a block finds a cached plan, and so may join a batch.
    for begin in ("", "", *BLOCKS):
        client.query(
            "ROLLBACK; CLOSE ALL; DEALLOCATE ALL; INSERT INTO t VALUES (1), (2) ON CONFLICT DO NOTHING"
        )
        if begin:
            client.query(f"{begin}; DECLARE earlier CURSOR FOR SELECT n FROM t ORDER BY n")
        replies = [
            reply for request in ROUTES[route](kind.sql.format(then=then)) for reply in client.put(request)
        ]
        error = expected_error(route, name, begin)
        assert first_error(replies) == error, begin
        if error is None and route not in ("DO", "EXPLAIN ANALYZE"):
            assert numbers(replies) == [2], begin
        if error is None and begin:
            assert client.query("FETCH ALL FROM earlier") == [[b"1"], [b"2"]], begin
        replies += client.put(frontend.query("COMMIT"))
        remaining = client.put(frontend.query("SELECT n FROM t ORDER BY n"))
        assert numbers(remaining) == ([1] if kind.deletes and error is None else [1, 2]), begin
        notifications = [reply for reply in replies + remaining if isinstance(reply, NotificationResponse)]
        assert len(notifications) == (kind.notifies and error is None), begin


@pytest.mark.parametrize("clause", ["", "AS OF SYSTEM TIME '{then}'"])
@pytest.mark.parametrize("route", ["simple", "script", "extended", "resumed portal", "EXECUTE", "COPY"])
def test_large_result_starts_streaming_before_its_last_row_is_computed(database, monkeypatch, route, clause):
    client, then = database
    monkeypatch.setattr(streaming, "GATHERED_BYTES", 1000)
    client.query("ROLLBACK; DEALLOCATE ALL")
    sql = f"SELECT 1 / (n - 15000) FROM generate_series(1, 15000) n {clause.format(then=then)}"
    replies = [reply for request in ROUTES[route](sql) for reply in client.put(request)]
    assert numbers(replies)
    assert first_error(replies) == (None if route == "resumed portal" else "22012")
