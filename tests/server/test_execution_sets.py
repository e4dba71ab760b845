"""Pipelined executions of one prepared statement can run in bulk, as an "execution set" (rule B7).

They must give the same results and the same first error as when they run one at a time.
"""

from __future__ import annotations

import random
import socket
from contextlib import closing
from urllib.parse import urlsplit

import pytest

import txndb
from txndb.pgwire import backend, frontend
from txndb.server.embedded import open_embedded
from txndb.sql.executor.execution_sets import ExecutionSet, NotASetError
from txndb.sql.session.shortcuts.routing import Router

SCHEMA = """DROP SCHEMA IF EXISTS pipelines CASCADE; CREATE SCHEMA pipelines; SET search_path = pipelines;
    CREATE TABLE parents (k int PRIMARY KEY); INSERT INTO parents SELECT generate_series(0, 27);
    CREATE TABLE t (k int PRIMARY KEY, u int UNIQUE, p int REFERENCES parents, v int DEFAULT 0 CHECK (v < 40));
    CREATE TABLE tree (k int PRIMARY KEY, up int REFERENCES tree)"""
STATEMENTS = (
    "INSERT INTO t VALUES ($1, $2, $2)",
    "INSERT INTO t VALUES ($1, NULL, $2), ($1 + 30, NULL, $2) RETURNING k, 100 + $2",
    "INSERT INTO t VALUES ($1, NULL, $2) ON CONFLICT (k) DO UPDATE SET v = t.v + $2 RETURNING v",
    "INSERT INTO t VALUES ($1, $2, $2) ON CONFLICT DO NOTHING",
    "INSERT INTO tree VALUES ($1 % 8, nullif($2 % 2, 0))",
    "UPDATE t SET v = v + $2 WHERE k = $1 RETURNING v",
    "UPDATE t SET p = $2, u = $2 WHERE k = $1 % 4",
    "UPDATE t SET k = $2 WHERE k = $1 AND v < 20",
    "DELETE FROM t WHERE k = $1 AND p <> $2 RETURNING u",
)
SCHEMA_CHANGES = {40: "CREATE INDEX ON t (v)", 80: "ALTER TABLE t ADD w int DEFAULT 7"}
VALUES = [*(b"%d" % value for value in range(30)), *(b"%d" % value for value in range(28)), None, b"text"]


def pipeline(draw):
    parse = frontend.parse("", draw.choice(STATEMENTS), (23, 23))
    run = draw.choice((b"", frontend.describe("P", ""))) + frontend.execute("")
    executions = [frontend.bind("", "", draw.choices(VALUES, k=2)) + run for _ in range(draw.randint(2, 6))]
    return parse + draw.choice((b"", parse)).join(executions) + frontend.SYNC


def requests():
    draw = random.Random(1)
    for number in range(150):
        begin = draw.choice(
            ("", "BEGIN ISOLATION LEVEL SERIALIZABLE", "BEGIN ISOLATION LEVEL READ COMMITTED")
        )
        yield frontend.query(f"{begin}; {SCHEMA_CHANGES.get(number, '')}")
        yield pipeline(draw)
        yield frontend.query("COMMIT" if begin else "")
        yield frontend.query("SELECT * FROM t ORDER BY k")


def transcript(connection, user, database):
    """Send the requests, and return the responses to each."""
    parser = backend.BackendParser()

    def exchange(request):
        connection.sendall(request)
        replies = []
        while not (replies and isinstance(replies[-1], backend.ReadyForQuery)):
            data = connection.recv(1 << 20)
            assert data, "the server hung up"
            replies += parser.feed(data)
        return replies

    with closing(connection):
        connection.settimeout(60)
        exchange(frontend.startup({"user": user, "database": database}))
        exchange(frontend.query(SCHEMA))
        return list(map(exchange, requests()))


def embedded_transcript():
    with open_embedded(None) as node:
        return transcript(node.connect(), "root", "defaultdb")


def outcomes(replies):
    """Keep the rows, command tags and SQLSTATEs. PostgreSQL raises some errors at Bind that txndb raises at Execute."""
    kinds = backend.DataRow | backend.CommandComplete | backend.ErrorResponse | backend.ReadyForQuery
    return [
        reply.fields["C"] if isinstance(reply, backend.ErrorResponse) else reply
        for reply in replies
        if isinstance(reply, kinds)
    ]


@pytest.mark.slow
def test_pipeline_gives_the_same_responses_whether_executed_in_bulk_or_one_statement_at_a_time(monkeypatch):
    as_sets = embedded_transcript()
    monkeypatch.setattr(Router, "_fits_set", lambda self, source, block: False)
    assert as_sets == embedded_transcript()


def test_pipelines_give_the_same_rows_and_errors_as_postgresql(postgres_url):
    address = urlsplit(postgres_url)
    connection = socket.create_connection((address.hostname, address.port))
    expected = transcript(connection, address.username, address.path[1:])
    assert list(map(outcomes, embedded_transcript())) == list(map(outcomes, expected))


@pytest.mark.slow
def test_bulk_execution_that_falls_back_to_single_statements_leaves_no_gap_in_a_sequence(monkeypatch):
    run, abandoned = ExecutionSet.run, []

    async def run_and_note(self, **options):
        try:
            return await run(self, **options)
        except NotASetError:
            abandoned.append(self)
            raise

    monkeypatch.setattr(ExecutionSet, "run", run_and_note)
    with closing(txndb.connect(":memory:", autocommit=True)) as connection:
        connection.execute("CREATE TABLE notes (k serial PRIMARY KEY, body text)")
        # The rows are too large to be held together.
        connection.cursor().executemany("INSERT INTO notes (body) VALUES (repeat('x', %s))", [(700_000,)] * 8)
        assert len(abandoned) == 1
        connection.execute("INSERT INTO notes DEFAULT VALUES")
        assert connection.execute("SELECT count(*), max(k) FROM notes").fetchall() == [(9, 9)]


def test_pipelined_upserts_take_sequence_values_in_statement_order():
    with closing(txndb.connect(":memory:", autocommit=True)) as connection:
        connection.execute("CREATE TABLE t (k int PRIMARY KEY, v serial)")
        upsert = "INSERT INTO t VALUES (%s) ON CONFLICT (k) DO UPDATE SET v = DEFAULT"
        connection.cursor().executemany(upsert, [(1,), (1,), (3,)])
        assert connection.execute("SELECT * FROM t ORDER BY k").fetchall() == [(1, 3), (3, 4)]
