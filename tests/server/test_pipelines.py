"""Tests of extended query pipelines, sent as raw protocol messages to an embedded node."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from tests.support.pgwire.raw_client import Raw, batch, values
from txndb.pgwire import frontend
from txndb.pgwire.backend import CommandComplete, ErrorResponse, ReadyForQuery
from txndb.server.embedded import open_embedded


def summarize(messages: list[Any]) -> list[str]:
    """Return the command tags, SQLSTATEs and transaction statuses in the messages, in order."""
    summary = []
    for message in messages:
        if isinstance(message, CommandComplete):
            summary.append(message.tag)
        elif isinstance(message, ErrorResponse):
            summary.append(message.fields["C"])
        elif isinstance(message, ReadyForQuery):
            summary.append(message.status)
    return summary


@pytest.fixture
def clients() -> Iterator[tuple[Raw, Raw]]:
    with open_embedded(None) as embedded:
        pair = Raw(embedded), Raw(embedded)
        pair[0].query("CREATE TABLE t (a int PRIMARY KEY, b int)")
        yield pair
        for client in pair:
            client.sock.close()


def test_simple_query_also_commits_earlier_statements_sent_without_sync(clients: tuple[Raw, Raw]) -> None:
    """A simple Query message commits its own INSERT and an earlier extended-protocol INSERT that was sent without Sync.

    Both must be committed before ReadyForQuery reports idle, so that a later error cannot undo them.
    """
    one, other = clients
    replies = one.put(batch("INSERT INTO t VALUES (1, 1)"), frontend.query("INSERT INTO t VALUES (2, 2)"))
    assert summarize(replies) == ["INSERT 0 1", "INSERT 0 1", "I"]
    assert summarize(one.put(frontend.query("SELECT 1 / 0"))) == ["22012", "I"]
    assert other.query("SELECT a FROM t ORDER BY a") == [[b"1"], [b"2"]]


def test_pipeline_is_rolled_back_when_the_server_rejects_a_function_call_protocol_message(
    clients: tuple[Raw, Raw],
) -> None:
    one, other = clients
    function_call = b"F" + (4 + 4 + 2 + 2 + 2).to_bytes(4, "big") + bytes(10)
    assert summarize(one.put(batch("INSERT INTO t VALUES (1, 1)"), function_call)) == [
        "INSERT 0 1",
        "42883",
        "I",
    ]
    assert summarize(one.put(frontend.query("INSERT INTO t VALUES (2, 2)"))) == ["INSERT 0 1", "I"]
    assert other.query("SELECT a FROM t") == [[b"2"]]


@pytest.mark.parametrize("ask", [b"", frontend.FLUSH])
def test_pipeline_error_is_sent_without_waiting_for_the_sync_message(
    clients: tuple[Raw, Raw], ask: bytes
) -> None:
    """A client may send Flush and wait for a reply before it sends Sync. After an error the server ignores Flush
    messages, so it must send the error immediately.
    """
    one, _ = clients
    replies = one.send_and_wait_for(ErrorResponse, batch("INSERT INTO t VALUES (1, 1)", "SELECT 1 / 0"), ask)
    assert summarize(replies) == ["INSERT 0 1", "22012"]
    assert summarize(one.put(frontend.SYNC)) == ["I"]


def test_failed_pipeline_rolls_back_its_ddl(clients: tuple[Raw, Raw]) -> None:
    one, other = clients
    texts = ("CREATE TABLE u (a int)", "INSERT INTO u VALUES (1)", "SELECT 1 / 0")
    replies = one.put(batch(*texts), frontend.SYNC)
    assert summarize(replies) == ["CREATE TABLE", "INSERT 0 1", "22012", "I"]
    assert summarize(other.put(frontend.query("SELECT * FROM u"))) == ["42P01", "I"]
    assert summarize(one.put(batch(*texts[:2]), frontend.SYNC)) == ["CREATE TABLE", "INSERT 0 1", "I"]
    assert other.query("SELECT * FROM u") == [[b"1"]]


def test_pipeline_holds_read_locks_until_sync_to_prevent_lost_updates(clients: tuple[Raw, Raw]) -> None:
    one, other = clients
    one.query("INSERT INTO t VALUES (1, 0); SET txndb.reader_yield_after = 0")
    replies = one.send_and_wait_for(CommandComplete, batch("SELECT b FROM t WHERE a = 1"), frontend.FLUSH)
    assert values(replies) == [[b"0"]]
    other.query("SET lock_timeout = '100ms'")
    assert summarize(other.put(frontend.query("UPDATE t SET b = b + 1"))) == ["55P03", "I"]
    assert summarize(one.put(batch("UPDATE t SET b = 1 WHERE a = 1"), frontend.SYNC)) == ["UPDATE 1", "I"]
    assert summarize(other.put(frontend.query("UPDATE t SET b = b + 1"))) == ["UPDATE 1", "I"]
    assert other.query("SELECT b FROM t") == [[b"2"]]


def test_prepared_statement_fails_without_effect_after_its_result_columns_change(
    clients: tuple[Raw, Raw],
) -> None:
    one, other = clients
    insert = frontend.parse("i", "INSERT INTO t VALUES (1, 1) RETURNING *")
    select = frontend.parse("s", "SELECT * FROM t")
    assert summarize(one.put(insert, select, frontend.SYNC)) == ["I"]
    other.query("ALTER TABLE t ADD COLUMN z int DEFAULT 5")
    for name, rows in (("i", 0), ("s", 0), ("s", 10)):
        replies = one.put(frontend.bind("", name, []), frontend.execute("", rows), frontend.SYNC)
        assert (summarize(replies), values(replies)) == (["0A000", "I"], [])
    assert other.query("SELECT * FROM t") == []
