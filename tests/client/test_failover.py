"""Tests of lost connections, failover and transaction retries, mostly against a `PgServer` with fake sessions."""

from __future__ import annotations

import signal
import sys
import threading
from collections.abc import Callable, Generator, Iterator

import pytest

import txndb.client as driver
from tests.support.client.failover import kill, kill_when_hanging, url_of
from tests.support.pgwire.serving import Serving, serving
from txndb.client.effects import may_commit
from txndb.exceptions import RetryError
from txndb.testing.cluster import free_port


@pytest.fixture
def servers() -> Iterator[tuple[Serving, Serving]]:
    with serving() as one, serving() as two:
        yield one, two


def test_connect_uses_the_first_reachable_host(servers: tuple[Serving, Serving]) -> None:
    with driver.connect(url_of(free_port(), servers[1].port)) as connection:
        assert connection.execute("SELECT 1").fetchone() == (1,)
    assert servers[1].sessions


@pytest.mark.slow
def test_connect_fails_when_no_host_is_reachable() -> None:
    with pytest.raises(driver.OperationalError) as caught:
        driver.connect(url_of(free_port(), free_port()))
    assert caught.value.sqlstate == "08001"


def test_rejected_login_is_not_retried_on_other_hosts(servers: tuple[Serving, Serving]) -> None:
    with pytest.raises(driver.OperationalError) as caught:
        driver.connect(url_of(servers[0].port, servers[1].port), user="mallory")
    assert caught.value.sqlstate == "28000"
    assert not servers[1].sessions


def test_idle_connection_fails_over_transparently(servers: tuple[Serving, Serving]) -> None:
    connection = driver.connect(url_of(servers[0].port, servers[1].port), autocommit=True)
    for _ in range(3):
        assert connection.execute("SELECT %s", ("x",)).fetchone() == ("x",)
    kill(servers[0])
    for _ in range(3):
        assert connection.execute("SELECT %s", ("x",)).fetchone() == ("x",)
    assert servers[1].sessions
    connection.close()


def test_statements_fail_until_rollback_after_a_disconnect_in_a_transaction(
    servers: tuple[Serving, Serving],
) -> None:
    connection = driver.connect(url_of(servers[0].port, servers[1].port))
    connection.execute("SELECT 1")
    kill(servers[0])
    for _ in range(2):
        with pytest.raises(driver.OperationalError):
            connection.execute("SELECT 2")
    assert not servers[1].sessions, "the transaction must not continue on another server"
    connection.rollback()
    assert connection.execute("SELECT 3").fetchone() == (3,)
    assert servers[1].sessions
    connection.close()


def test_commit_fails_after_a_disconnect_in_the_transaction(servers: tuple[Serving, Serving]) -> None:
    connection = driver.connect(url_of(servers[0].port, servers[1].port))
    connection.execute("SELECT 1")
    kill(servers[0])
    with pytest.raises(driver.OperationalError):
        connection.execute("SELECT 2")
    with pytest.raises(driver.OperationalError):
        connection.commit()
    assert connection.execute("SELECT 3").fetchone() == (3,)
    connection.close()


def kill_during_copy_in(connection: driver.Connection, server: Serving) -> None:
    def chunks() -> Iterator[bytes]:
        yield b"21\n"
        kill(server)

    connection.copy_in("COPY t FROM STDIN", chunks())


def kill_before_copy_in(connection: driver.Connection, server: Serving) -> None:
    kill(server)
    connection.copy_in("COPY t FROM STDIN", [b"21\n"])


def kill_before_copy_out(connection: driver.Connection, server: Serving) -> None:
    kill(server)
    for _ in connection.copy_out("COPY t TO STDOUT"):
        pass


def kill_during_copy_out(connection: driver.Connection, server: Serving) -> None:
    pieces = connection.copy_out("COPY t TO STDOUT")
    next(pieces)
    kill(server)
    assert isinstance(pieces, Generator)
    pieces.close()
    connection.execute("SELECT 1")


COPIES = (kill_during_copy_in, kill_before_copy_in, kill_before_copy_out, kill_during_copy_out)


@pytest.mark.parametrize("autocommit", [False, True])
@pytest.mark.parametrize("copy", COPIES)
def test_disconnect_during_copy_fails_the_rest_of_the_transaction(
    servers: tuple[Serving, Serving], copy: Callable[[driver.Connection, Serving], None], autocommit: bool
) -> None:
    connection = driver.connect(url_of(servers[0].port, servers[1].port), autocommit=True)
    connection.execute("CREATE TABLE t (a)")
    connection.autocommit = autocommit
    if autocommit:
        connection.execute("BEGIN")
    connection.execute("INSERT INTO t VALUES (20)")
    with pytest.raises(driver.OperationalError):
        copy(connection, servers[0])
    assert connection.lost
    with pytest.raises(driver.OperationalError):
        connection.execute("INSERT INTO t VALUES (22)")
    assert not servers[1].sessions, "the transaction must not continue on another server"
    with pytest.raises(driver.OperationalError):
        connection.commit()
    assert connection.execute("SELECT 3").fetchone() == (3,)
    connection.close()


def test_connection_fails_over_after_a_disconnect_during_an_autocommit_copy(
    servers: tuple[Serving, Serving],
) -> None:
    connection = driver.connect(url_of(servers[0].port, servers[1].port), autocommit=True)
    connection.execute("CREATE TABLE t (a)")
    with pytest.raises(driver.OperationalError):
        kill_during_copy_in(connection, servers[0])
    assert not connection.in_transaction
    assert connection.execute("SELECT 3").fetchone() == (3,)
    connection.close()


def test_commit_fails_after_a_disconnect_during_the_copy_that_began_the_transaction(
    servers: tuple[Serving, Serving],
) -> None:
    connection = driver.connect(url_of(servers[0].port, servers[1].port), autocommit=True)
    connection.execute("CREATE TABLE t (a)")
    connection.autocommit = False
    with pytest.raises(driver.OperationalError):
        kill_during_copy_in(connection, servers[0])
    with pytest.raises(driver.OperationalError):
        connection.commit()
    connection.close()


def test_run_transaction_retries_until_it_succeeds(servers: tuple[Serving, Serving]) -> None:
    server = servers[0]
    connection = driver.connect(server.url)
    attempts: list[int] = []

    def transfer(conn: driver.Connection) -> str:
        attempts.append(1)
        if len(attempts) < 4:
            server.sessions[0].fail_sync = RetryError("lost")
        conn.execute("SELECT %s", ("x",))
        return "done"

    assert driver.run_transaction(connection, transfer) == "done"
    assert len(attempts) == 4
    assert not connection.in_transaction
    assert len(server.sessions) == 1, "retries must reuse the session, which keeps the transaction's age"
    connection.close()


def test_run_transaction_gives_up_at_the_attempt_limit(servers: tuple[Serving, Serving]) -> None:
    server = servers[0]
    connection = driver.connect(server.url)
    attempts: list[int] = []

    def lose(conn: driver.Connection) -> None:
        attempts.append(1)
        server.sessions[0].fail_sync = RetryError("lost")
        conn.execute("SELECT %s", ("x",))

    with pytest.raises(driver.TransactionRetryError):
        driver.run_transaction(connection, lose, attempts=3)
    assert len(attempts) == 3
    connection.close()


def test_run_transaction_retries_on_another_host_after_a_disconnect(servers: tuple[Serving, Serving]) -> None:
    connection = driver.connect(url_of(servers[0].port, servers[1].port))
    seen: list[int] = []

    def work(conn: driver.Connection) -> None:
        conn.execute("SELECT 1")
        seen.append(1)
        if len(seen) == 1:
            kill(servers[0])
        conn.execute("SELECT 2")

    driver.run_transaction(connection, work)
    assert len(seen) == 2
    assert servers[1].sessions
    connection.close()


def test_disconnect_during_commit_reports_an_unknown_outcome_without_retrying(
    servers: tuple[Serving, Serving],
) -> None:
    connection = driver.connect(url_of(servers[0].port, servers[1].port))
    session = servers[0].sessions[0]
    calls: list[int] = []

    def work(conn: driver.Connection) -> None:
        calls.append(1)
        conn.execute("SELECT 1")
        session.hang_on = "COMMIT"

    with kill_when_hanging(servers[0]), pytest.raises(driver.OperationalError) as caught:
        driver.run_transaction(connection, work)
    assert caught.value.sqlstate == "08007"
    assert calls == [1], "a transaction that may have committed must not be retried"
    assert connection.execute("SELECT 2").fetchone() == (2,)
    connection.close()


def test_disconnect_during_a_commit_sent_as_sql_text_reports_an_unknown_outcome(
    servers: tuple[Serving, Serving],
) -> None:
    connection = driver.connect(url_of(servers[0].port, servers[1].port))
    connection.execute("SELECT 1")
    session = servers[0].sessions[0]
    session.hang_on = "COMMIT"

    with kill_when_hanging(servers[0]), pytest.raises(driver.OperationalError) as caught:
        connection.execute("COMMIT")
    assert caught.value.sqlstate == "08007"
    assert not connection.lost, "a transaction that may have committed must not be reported as lost"
    connection.commit()
    assert connection.execute("SELECT 2").fetchone() == (2,)
    connection.close()


@pytest.mark.parametrize(
    ("sql", "commits"),
    [
        ("commit", True),
        ("SELECT 1; -- done\n END", True),
        ("/* at last */ COMMIT AND CHAIN", True),
        ("SELECT '; COMMIT' -- ; END", False),
        ("SELECT CASE WHEN a THEN 1 END FROM t", False),
        ("COMMITTED", False),
    ],
)
def test_driver_detects_commit_statements_in_sql_text(sql: str, commits: bool) -> None:
    assert may_commit(sql, in_transaction=True) == commits


def test_run_transaction_retries_a_conflict_even_if_the_server_dies_before_rollback(
    servers: tuple[Serving, Serving],
) -> None:
    connection = driver.connect(url_of(servers[0].port, servers[1].port))
    seen: list[int] = []

    def work(conn: driver.Connection) -> None:
        conn.execute("SELECT 1")
        seen.append(1)
        if len(seen) == 1:
            kill(servers[0])
            raise driver.TransactionRetryError("it lost", sqlstate="40001")

    driver.run_transaction(connection, work)
    assert len(seen) == 2
    connection.close()


def test_connection_rejects_queries_and_commits_while_copy_out_is_in_progress() -> None:
    """While the output of `copy_out` is still being read, a query or COMMIT on the same connection raises an error.

    Otherwise the driver would mistake the remaining COPY messages for the reply to that statement. A rollback is
    allowed, and ends the COPY.
    """
    with driver.connect() as connection:
        connection.execute("CREATE TABLE t (a INT)")
        connection.execute("INSERT INTO t SELECT generate_series(1, 1000)")
        connection.commit()
        reading = connection.copy_out("COPY t TO STDOUT")
        assert next(reading)
        for call in (
            connection.commit,
            lambda: connection.execute("SELECT 1"),
            lambda: [*connection.copy_out("")],
        ):
            with pytest.raises(driver.ProgrammingError, match="is being read on this connection"):
                call()
        connection.rollback()
        with pytest.raises(driver.ProgrammingError, match="rolled back"):
            next(reading)
        assert connection.execute("SELECT count(*) FROM t").fetchone() == (1000,)
        connection.commit()


def test_run_transaction_rolls_back_and_raises_non_retryable_errors(servers: tuple[Serving, Serving]) -> None:
    connection = driver.connect(servers[0].url, autocommit=True)

    def wrong(conn: driver.Connection) -> None:
        conn.execute("SELECT 1")
        raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        driver.run_transaction(connection, wrong)
    assert not connection.in_transaction
    assert connection.autocommit
    connection.close()


def test_cancel_from_another_thread_interrupts_the_statement(servers: tuple[Serving, Serving]) -> None:
    connection = driver.connect(servers[0].url, autocommit=True)
    errors: list[str] = []

    def hang() -> None:
        with pytest.raises(driver.OperationalError) as caught:
            connection.execute("SELECT hang()")
        errors.append(caught.value.sqlstate)

    thread = threading.Thread(target=hang)
    thread.start()
    servers[0].call(lambda: servers[0].sessions[0].hanging.wait())
    connection.cancel()
    thread.join()
    assert errors == ["57014"]
    assert connection.execute("SELECT 1").fetchone() == (1,)
    connection.close()


def test_copy_transfers_rows_both_ways_and_recovers_from_errors(servers: tuple[Serving, Serving]) -> None:
    with driver.connect(servers[0].url, autocommit=True) as connection:
        connection.execute("CREATE TABLE t (a)")
        assert (
            connection.copy_in("COPY t FROM STDIN", (b"%d\n" % number for number in range(1000)))
            == "COPY 1000"
        )
        assert sum(len(chunk) for chunk in connection.copy_out("COPY t TO STDOUT")) == 3890
        for chunk in connection.copy_out("COPY t TO STDOUT"):
            assert chunk == b"0\n"
            break
        assert connection.execute("SELECT count(*) FROM t").fetchone() == (1000,)
        with pytest.raises(driver.Error):
            connection.copy_in("COPY t FROM STDIN", [b"bad\n"])
        with pytest.raises(ZeroDivisionError):
            connection.copy_in("COPY t FROM STDIN", (b"%d\n" % (1 // number) for number in (1, 0)))
        with pytest.raises(driver.InterfaceError):
            connection.copy_in("SELECT 1", [])
        assert connection.execute("SELECT count(*) FROM t").fetchone() == (1000,)


@pytest.mark.slow
@pytest.mark.parametrize("error", [KeyboardInterrupt, ZeroDivisionError])
@pytest.mark.parametrize("autocommit", [False, True])
def test_connection_stays_usable_after_the_iterator_passed_to_copy_in_raises(
    error: type[BaseException], autocommit: bool
) -> None:
    def chunks() -> Iterator[bytes]:
        yield b"1\n" * 1000
        raise error

    with driver.connect(autocommit=True) as connection:
        connection.execute("CREATE TABLE t (a INT)")
        connection.autocommit = autocommit
        with pytest.raises(error):
            connection.copy_in("COPY t FROM STDIN", chunks())
        assert not connection.lost
        connection.rollback()
        assert connection.copy_in("COPY t FROM STDIN", [b"2\n"]) == "COPY 1"
        assert connection.execute("SELECT a FROM t").fetchall() == [(2,)]


@pytest.mark.parametrize("hang_on", ["COPY", "COPY DONE"])
def test_ctrl_c_cancels_a_copy_that_is_waiting_for_the_server(
    servers: tuple[Serving, Serving], hang_on: str
) -> None:
    server = servers[0]
    with driver.connect(server.url, autocommit=True) as connection:
        connection.execute("CREATE TABLE t (a)")
        session = server.sessions[0]
        session.hang_on = hang_on

        def interrupt() -> None:
            server.call(lambda: session.hanging.wait())
            waiting = threading.main_thread().ident or 0
            while sys._current_frames()[waiting].f_code.co_name != "_receive":
                # Wait until sending has finished, because interrupting a partial send closes the connection.
                pass
            signal.pthread_kill(waiting, signal.SIGINT)

        thread = threading.Thread(target=interrupt)
        thread.start()
        with pytest.raises(KeyboardInterrupt):
            connection.copy_in("COPY t FROM STDIN", [b"1\n"])
        thread.join()
        session.hang_on = ""
        assert connection.copy_in("COPY t FROM STDIN", [b"2\n"]) == "COPY 1"
        assert connection.execute("SELECT a FROM t").fetchall() == [("2",)]
        assert len(server.sessions) == 1, "the driver must not have reconnected"


def test_exception_from_the_iterator_passed_to_copy_in_propagates_even_if_the_server_has_died(
    servers: tuple[Serving, Serving],
) -> None:
    def chunks() -> Iterator[bytes]:
        yield b"1\n"
        kill(servers[0])
        raise KeyboardInterrupt

    with driver.connect(servers[0].url, autocommit=True) as connection:
        connection.execute("CREATE TABLE t (a)")
        with pytest.raises(KeyboardInterrupt):
            connection.copy_in("COPY t FROM STDIN", chunks())
