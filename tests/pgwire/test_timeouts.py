"""Tests of lock, statement, transaction and idle timeouts over real connections."""

from __future__ import annotations

import contextlib
import select
import socket
import struct
import time
from collections.abc import Iterator
from urllib.parse import urlsplit

import psycopg
import pytest

import txndb
from txndb.pgwire import backend, frontend
from txndb.server.embedded import open_embedded

TIMEOUT_S = 30


@pytest.fixture
def table(node_url: str) -> Iterator[str]:
    """The URL of a node with a table of two rows."""
    with psycopg.connect(node_url, autocommit=True) as connection:
        connection.execute("DROP TABLE IF EXISTS waits")
        connection.execute("CREATE TABLE waits (k INT PRIMARY KEY, v INT)")
        connection.execute("INSERT INTO waits VALUES (1, 10), (2, 20)")
    yield node_url


def _holder(url: str) -> psycopg.Connection:
    """Return a connection whose idle transaction holds the lock on row 1."""
    holder = psycopg.connect(url)
    holder.execute("UPDATE waits SET v = 11 WHERE k = 1")
    return holder


def _sqlstate(connection: psycopg.Connection, sql: str) -> str | None:
    with pytest.raises(psycopg.Error) as caught:
        connection.execute(sql)
    return caught.value.sqlstate


@pytest.mark.slow
@pytest.mark.parametrize(
    "statement",
    [
        "UPDATE waits SET v = 0 WHERE k = 1",
        "SELECT v FROM waits WHERE k = 1 FOR UPDATE",
        "INSERT INTO waits VALUES (1, 1)",
        "DELETE FROM waits",
        "CREATE INDEX ON waits (v)",
    ],
)
def test_lock_timeout_fails_only_the_waiting_statement(table: str, statement: str) -> None:
    with _holder(table) as holder, psycopg.connect(table, autocommit=True) as waiter:
        waiter.execute("SET lock_timeout = '50ms'")
        assert _sqlstate(waiter, statement) == "55P03"
        assert waiter.execute("SELECT v FROM waits ORDER BY k").fetchall() == [(10,), (20,)]
        holder.commit()
        assert waiter.execute("SELECT v FROM waits ORDER BY k").fetchall() == [(11,), (20,)]
        waiter.execute("UPDATE waits SET v = v + 1 WHERE k = 1")
        assert waiter.execute("SELECT v FROM waits WHERE k = 1").fetchone() == (12,)


def test_lock_timeout_error_reports_the_wait_time_and_the_blocking_transaction(table: str) -> None:
    with _holder(table) as holder, psycopg.connect(table, autocommit=True) as waiter:
        waiter.execute("SET lock_timeout = 50")
        with pytest.raises(psycopg.errors.LockNotAvailable) as caught:
            waiter.execute("UPDATE waits SET v = 0 WHERE k = 1")
        assert caught.value.diag.message_primary == "canceling statement due to lock timeout"
        detail = caught.value.diag.message_detail or ""
        assert detail.startswith("It waited for 50 ms behind transaction ")
        holder.rollback()


def test_set_local_lock_timeout_lasts_until_the_transaction_ends(table: str) -> None:
    with _holder(table) as holder, psycopg.connect(table) as waiter:
        waiter.execute("SET LOCAL lock_timeout = '30ms'")
        waiter.execute("SAVEPOINT s")
        assert _sqlstate(waiter, "UPDATE waits SET v = 0 WHERE k = 1") == "55P03"
        waiter.execute("ROLLBACK TO SAVEPOINT s")
        waiter.execute("UPDATE waits SET v = 22 WHERE k = 2")
        assert waiter.execute("SHOW lock_timeout").fetchone() == ("30ms",)
        waiter.commit()
        assert waiter.execute("SHOW lock_timeout").fetchone() == ("0",)
        waiter.rollback()
        holder.commit()
    with psycopg.connect(table) as after:
        assert after.execute("SELECT v FROM waits ORDER BY k").fetchall() == [(11,), (22,)]


def test_timed_out_waiter_is_removed_from_the_lock_queue(table: str) -> None:
    """A transaction whose lock wait timed out must not get the lock later, or it would block other writers of the
    row.
    """
    with _holder(table) as holder, psycopg.connect(table) as gone, psycopg.connect(table) as after:
        gone.execute("SET LOCAL lock_timeout = '30ms'")
        gone.execute("SAVEPOINT s")
        assert _sqlstate(gone, "UPDATE waits SET v = 0 WHERE k = 1") == "55P03"
        holder.commit()
        after.execute("SET LOCAL lock_timeout = '1min'")
        after.execute("UPDATE waits SET v = 12 WHERE k = 1")
        after.commit()


def test_statement_timeout_cancels_a_lock_wait(table: str) -> None:
    with _holder(table) as holder, psycopg.connect(table) as waiter:
        waiter.execute("SET LOCAL statement_timeout = '0.05 s'")
        assert _sqlstate(waiter, "UPDATE waits SET v = 0 WHERE k = 1") == "57014"
        waiter.rollback()
        holder.commit()


def test_statement_timeout_cancels_ddl_that_is_blocked_by_an_open_transaction(table: str) -> None:
    with psycopg.connect(table) as older, psycopg.connect(table, autocommit=True) as ddl:
        older.execute("SELECT v FROM waits WHERE k = 1 FOR UPDATE")
        ddl.execute("SET statement_timeout = '100ms'")
        assert _sqlstate(ddl, "ALTER TABLE waits ADD COLUMN w INT") == "57014"
        older.execute("UPDATE waits SET v = 12 WHERE k = 1")
        older.commit()
        ddl.execute("SET statement_timeout = 0")
        ddl.execute("ALTER TABLE waits ADD COLUMN w INT")
        assert ddl.execute("SELECT v, w FROM waits WHERE k = 1").fetchone() == (12, None)


def test_statement_timeout_cancels_copy_when_the_client_stops_sending(table: str) -> None:
    with psycopg.connect(table, autocommit=True) as connection:
        connection.execute("SET statement_timeout = '200ms'")
        copying = connection.cursor().copy("COPY waits FROM STDIN")
        with pytest.raises(psycopg.errors.QueryCanceled), copying as copy:
            copy.write(b"3\t30\n")
            connection.pgconn.flush()
            assert _readable(connection), "the server must send the error without waiting for more data"
        connection.execute("SET statement_timeout = 0")
        assert connection.execute("SELECT count(*) FROM waits").fetchone() == (2,)


def _readable(connection: psycopg.Connection) -> bool:
    return bool(select.select([connection.fileno()], [], [], TIMEOUT_S)[0])


def _errors_until_disconnected(url: str, sql: str) -> list[str]:
    """Send a query and nothing else, and return the SQLSTATEs that arrive until the server closes the connection.

    libpq would take an error for a notice if it read it together with the query's result, as a slow client does.
    """
    address = urlsplit(url)
    with socket.create_connection((address.hostname, address.port), TIMEOUT_S) as sock:
        sock.sendall(frontend.startup({"user": "root", "database": "defaultdb"}) + frontend.query(sql))
        replies = backend.BackendParser().feed(b"".join(iter(lambda: sock.recv(4096), b"")))
    return [reply.fields["C"] for reply in replies if isinstance(reply, backend.ErrorResponse)]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("setting", "sqlstate", "begin"),
    [
        ("idle_in_transaction_session_timeout", "25P03", True),
        ("idle_session_timeout", "57P05", False),
        ("transaction_timeout", "25P04", True),
    ],
)
def test_idle_timeouts_end_the_session_and_free_its_locks(
    table: str, setting: str, sqlstate: str, begin: bool
) -> None:
    work = "BEGIN; UPDATE waits SET v = 0 WHERE k = 1" if begin else ""
    assert _errors_until_disconnected(table, f"SET {setting} = '100ms'; {work}") == [sqlstate]
    with psycopg.connect(table, autocommit=True) as other:
        other.execute("SET lock_timeout = '1min'")
        other.execute("UPDATE waits SET v = v + 1 WHERE k = 1")
        assert other.execute("SELECT v FROM waits WHERE k = 1").fetchone() == (11,)


def test_idle_in_transaction_timeout_does_not_apply_outside_a_transaction(table: str) -> None:
    settings = "SET idle_in_transaction_session_timeout = '20ms'; SET idle_session_timeout = '200ms'"
    began_s = time.monotonic()
    assert _errors_until_disconnected(table, settings) == ["57P05"]
    assert time.monotonic() - began_s > 0.1


@pytest.mark.slow
def test_transaction_timeout_ends_a_session_whose_statements_never_wait(table: str) -> None:
    with psycopg.connect(table, autocommit=True) as busy:
        busy.execute("SET transaction_timeout = '100ms'")
        with contextlib.suppress(psycopg.Error):
            busy.execute("BEGIN")
            for _ in range(100_000):
                busy.execute("UPDATE waits SET v = v + 1 WHERE k = 1")
        assert busy.closed
    with psycopg.connect(table) as other:
        assert other.execute("SELECT v FROM waits WHERE k = 1 FOR UPDATE").fetchone() == (10,)


def test_transaction_timeout_closes_the_session_during_a_statement(table: str) -> None:
    with _holder(table) as holder, psycopg.connect(table, autocommit=True) as waiter:
        waiter.execute("SET transaction_timeout = '100ms'")
        assert _sqlstate(waiter, "BEGIN; UPDATE waits SET v = 0 WHERE k = 1") == "25P04"
        assert waiter.closed
        holder.commit()


@pytest.mark.parametrize(
    ("value", "shown"),
    [
        ("'5s'", "5s"),
        ("'100ms'", "100ms"),
        ("1500", "1500ms"),
        ("60000", "1min"),
        ("'1.5 min'", "90s"),
        ("'2h'", "2h"),
        ("'1d'", "1d"),
        ("0", "0"),
        ("DEFAULT", "0"),
    ],
)
def test_show_prints_a_timeout_in_the_largest_whole_unit(node_url: str, value: str, shown: str) -> None:
    with psycopg.connect(node_url, autocommit=True) as connection:
        for name in (
            "lock_timeout",
            "statement_timeout",
            "idle_in_transaction_session_timeout",
            "idle_session_timeout",
            "transaction_timeout",
        ):
            connection.execute(f"SET {name} = {value}")
            assert connection.execute(f"SHOW {name}").fetchone() == (shown,)


def test_embedded_node_enforces_lock_timeout() -> None:
    with txndb.connect() as holder:
        holder.execute("CREATE TABLE waits (k INT PRIMARY KEY, v INT)")
        holder.execute("INSERT INTO waits VALUES (1, 10)")
        holder.commit()
        holder.execute("UPDATE waits SET v = 11 WHERE k = 1")
        with holder.clone() as waiter:
            waiter.execute("SET lock_timeout = '50ms'")
            waiter.commit()
            with pytest.raises(txndb.OperationalError) as caught:
                waiter.execute("UPDATE waits SET v = 0 WHERE k = 1")
            assert caught.value.sqlstate == "55P03"
            waiter.rollback()
        holder.commit()


def test_embedded_node_enforces_idle_session_timeout() -> None:
    body = b"user\0root\0database\0defaultdb\0options\0-c idle_session_timeout=50ms\0\0"
    with open_embedded(None) as embedded, embedded.connect() as sock:
        sock.settimeout(TIMEOUT_S)
        sock.sendall(struct.pack("!ii", 8 + len(body), 196608) + body)
        received = b"".join(iter(lambda: sock.recv(4096), b""))
        assert b"SFATAL\0" in received and b"C57P05\0" in received
