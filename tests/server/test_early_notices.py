"""Notices reach the client while their statement runs, in order, and without preventing its retry."""

import pytest

from tests.support.pgwire.raw_client import Raw, batch
from tests.support.waiting import wait_until
from txndb.pgwire import frontend
from txndb.pgwire.backend import CommandComplete, ErrorResponse, NoticeResponse
from txndb.server.embedded import Embedded
from txndb.server.pg import early_notices

WAITING = "DO $$ BEGIN RAISE NOTICE 'begun'; PERFORM pg_advisory_xact_lock(1); RAISE NOTICE 'ended'; END $$"


@pytest.fixture
def clients(monkeypatch):
    monkeypatch.setattr(early_notices, "DELAY_S", 0.001)
    with Embedded(None, print) as server:
        server.start()
        client, other = Raw(server), Raw(server)
        with client.sock, other.sock:
            yield client, other


def texts(replies):
    return [
        reply.tag if isinstance(reply, CommandComplete) else reply.fields["M"]
        for reply in replies
        if isinstance(reply, CommandComplete | NoticeResponse | ErrorResponse)
    ]


@pytest.mark.parametrize(
    "messages",
    [frontend.query(f"SELECT 1; {WAITING}"), batch("SELECT 1", WAITING) + frontend.SYNC],
    ids=["simple", "extended"],
)
def test_notice_arrives_after_earlier_results_while_its_statement_waits(clients, messages):
    client, other = clients
    for _ in range(2):
        other.query("SELECT pg_advisory_lock(1)")
        assert texts(client.send_and_wait_for(NoticeResponse, messages)) == ["SELECT 1", "begun"]
        other.query("SELECT pg_advisory_unlock(1)")
        assert texts(client.put()) == ["ended", "DO"]


def test_retried_statement_sends_only_the_notices_that_differ(clients):
    client, other = clients
    other.query("CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 0), (2, 0)")
    other.query("BEGIN; UPDATE t SET n = 1 WHERE id = 2")
    sql = """DO $$ DECLARE seen int; BEGIN
        UPDATE t SET n = n + 1 WHERE id = 1 RETURNING n INTO seen;
        RAISE NOTICE 'begun'; RAISE NOTICE 'saw %', seen;
        UPDATE t SET n = n + 1 WHERE id = 2; END $$"""
    replies = client.send_and_wait_for(NoticeResponse, frontend.query(sql))
    while len(replies) < 2:
        replies += client.send_and_wait_for(NoticeResponse)
    other.query("UPDATE t SET n = 10 WHERE id = 1; COMMIT")  # The older transaction aborts the statement's.
    assert texts(replies + client.put()) == ["begun", "saw 1", "saw 11", "DO"]


def test_notices_of_a_client_that_does_not_read_reach_their_limit(clients, monkeypatch):
    monkeypatch.setattr("txndb.sql.routines.call_stack.NOTICES_MAX", 50)
    client, other = clients
    sql = "DO $$ BEGIN LOOP RAISE NOTICE '%', repeat('x', 50000); PERFORM pg_sleep(0.002); END LOOP; END $$"
    client.send_and_wait_for(NoticeResponse, frontend.query(sql))
    wait_until(lambda: len(other.query("SELECT FROM pg_stat_activity WHERE state = 'active'")) == 1)
    assert "a statement may have at most 50 unsent notices" in texts(client.put())
