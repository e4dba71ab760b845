"""Extended batches over the wire, put together message by message, against a node in this process."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from tests.support.pgwire.raw_client import Raw, batch, values
from txndb.pgwire import frontend
from txndb.pgwire.backend import CommandComplete, ErrorResponse, ReadyForQuery
from txndb.server.embedded import open_embedded


def said(messages: list[Any]) -> list[str]:
    """The tags and SQLSTATEs, in order, and the state at the end."""
    heard = []
    for message in messages:
        if isinstance(message, CommandComplete):
            heard.append(message.tag)
        elif isinstance(message, ErrorResponse):
            heard.append(message.fields["C"])
        elif isinstance(message, ReadyForQuery):
            heard.append(message.status)
    return heard


@pytest.fixture
def clients() -> Iterator[tuple[Raw, Raw]]:
    with open_embedded(None) as embedded:
        made = Raw(embedded), Raw(embedded)
        made[0].query("CREATE TABLE t (a int PRIMARY KEY, b int)")
        yield made
        for client in made:
            client.sock.close()


def test_what_a_query_acknowledged_stays(clients: tuple[Raw, Raw]) -> None:
    """After messages without a Sync it is committed, with them, before ReadyForQuery says that nothing is open."""
    one, other = clients
    got = one.put(batch("INSERT INTO t VALUES (1, 1)"), frontend.query("INSERT INTO t VALUES (2, 2)"))
    assert said(got) == ["INSERT 0 1", "INSERT 0 1", "I"]
    assert said(one.put(frontend.query("SELECT 1 / 0"))) == ["22012", "I"]
    assert other.query("SELECT a FROM t ORDER BY a") == [[b"1"], [b"2"]]


def test_a_call_that_no_sync_follows_ends_the_batch_it_fails(clients: tuple[Raw, Raw]) -> None:
    one, other = clients
    function_call = b"F" + (4 + 4 + 2 + 2 + 2).to_bytes(4, "big") + bytes(10)
    assert said(one.put(batch("INSERT INTO t VALUES (1, 1)"), function_call)) == ["INSERT 0 1", "0A000", "I"]
    assert said(one.put(frontend.query("INSERT INTO t VALUES (2, 2)"))) == ["INSERT 0 1", "I"]
    assert other.query("SELECT a FROM t") == [[b"2"]]


@pytest.mark.parametrize("ask", [b"", frontend.FLUSH])
def test_an_error_does_not_wait_for_the_sync(clients: tuple[Raw, Raw], ask: bytes) -> None:
    """A client may wait for it before it sends one; the Flush it sends is skipped, as all messages are."""
    one, _ = clients
    got = one.hear(ErrorResponse, batch("INSERT INTO t VALUES (1, 1)", "SELECT 1 / 0"), ask)
    assert said(got) == ["INSERT 0 1", "22012"]
    assert said(one.put(frontend.SYNC)) == ["I"]


def test_ddl_of_a_batch_that_fails_is_undone(clients: tuple[Raw, Raw]) -> None:
    one, other = clients
    texts = ("CREATE TABLE u (a int)", "INSERT INTO u VALUES (1)", "SELECT 1 / 0")
    got = one.put(batch(*texts), frontend.SYNC)
    assert said(got) == ["CREATE TABLE", "INSERT 0 1", "22012", "I"]
    assert said(other.put(frontend.query("SELECT * FROM u"))) == ["42P01", "I"]
    assert said(one.put(batch(*texts[:2]), frontend.SYNC)) == ["CREATE TABLE", "INSERT 0 1", "I"]
    assert other.query("SELECT * FROM u") == [[b"1"]]


def test_no_update_is_lost_between_the_parts_of_a_batch(clients: tuple[Raw, Raw]) -> None:
    one, other = clients
    one.query("INSERT INTO t VALUES (1, 0)")
    got = one.hear(CommandComplete, batch("SELECT b FROM t WHERE a = 1"), frontend.FLUSH)
    assert values(got) == [[b"0"]]
    other.query("SET lock_timeout = '100ms'")
    assert said(other.put(frontend.query("UPDATE t SET b = b + 1"))) == ["55P03", "I"]
    assert said(one.put(batch("UPDATE t SET b = 1 WHERE a = 1"), frontend.SYNC)) == ["UPDATE 1", "I"]
    assert said(other.put(frontend.query("UPDATE t SET b = b + 1"))) == ["UPDATE 1", "I"]
    assert other.query("SELECT b FROM t") == [[b"2"]]


def test_rows_are_never_sent_under_an_older_description(clients: tuple[Raw, Raw]) -> None:
    one, other = clients
    insert = frontend.parse("i", "INSERT INTO t VALUES (1, 1) RETURNING *")
    select = frontend.parse("s", "SELECT * FROM t")
    assert said(one.put(insert, select, frontend.SYNC)) == ["I"]
    other.query("ALTER TABLE t ADD COLUMN z int DEFAULT 5")
    for name, rows in (("i", 0), ("s", 0), ("s", 10)):
        got = one.put(frontend.bind("", name, []), frontend.execute("", rows), frontend.SYNC)
        assert (said(got), values(got)) == (["0A000", "I"], [])
    assert other.query("SELECT * FROM t") == []
