"""Transaction retries: `run_transaction(conn, fn)` and the decorator `transaction`.

A transaction is retried after SQLSTATE 40001 (serialization failure), 40P01 (deadlock), 53000 (insufficient resources)
and 57P03 (cannot connect now). It is also retried if the connection is lost before COMMIT is sent (08003, 08006 or
57P01), because it then had no effect. If the connection is lost during COMMIT, the outcome is unknown (08007), and
there is no retry. Nor is there one if the lost session had state, which a new session would lack.

Retries use the same connection, so that the server keeps the first attempt's start time as the transaction's priority.
Older transactions win lock conflicts (rule K3), so a retried transaction eventually succeeds.
"""

from __future__ import annotations

import contextlib
import functools
import random
import time
from collections.abc import Callable, Iterator
from typing import Concatenate, Final, ParamSpec, TypeVar

from txndb.client.connection import Connection, ConnectionState
from txndb.client.errors import Error, ProgrammingError
from txndb.exceptions.sqlstate import SqlState

ATTEMPTS_MAX: Final = 20
PAUSE_FIRST_S: Final = 0.001
PAUSE_MAX_S: Final = 0.5

T = TypeVar("T")
P = ParamSpec("P")


class RetryPolicy:
    """Decides whether and when one transaction is retried."""

    def __init__(self, attempts: int) -> None:
        if attempts < 1:
            raise ProgrammingError("attempts must be at least 1")
        self._attempts = attempts
        self._failures = 0

    def allow(self, error: BaseException | None) -> bool:
        """Count a failed attempt, and return whether another may follow."""
        self._failures += 1
        if self._failures >= self._attempts or not isinstance(error, Error):
            return False
        if error.sqlstate == SqlState.IN_FAILED_SQL_TRANSACTION:
            error = _error_being_handled(error)
        return error.retryable or error.sqlstate in (
            SqlState.CONNECTION_FAILURE,
            SqlState.CONNECTION_DOES_NOT_EXIST,
            SqlState.ADMIN_SHUTDOWN,
        )

    def pause_s(self) -> float:
        """Return the seconds to wait before the next attempt. The back-off is exponential with jitter, so that
        conflicting transactions do not retry at the same moment.
        """
        return min(PAUSE_MAX_S, PAUSE_FIRST_S * (1 << min(self._failures, 30))) * random.random()


def _error_being_handled(error: Error) -> Error:
    """Return the error that had failed the transaction, if `error` was raised in its handler, or else `error`.

    ROLLBACK TO SAVEPOINT cannot rescue an aborted transaction (rule K7), so a nested block replaces 40001 by 25P02.
    """
    earlier = error.__context__
    while earlier is not None:
        if isinstance(earlier, Error) and earlier.sqlstate != error.sqlstate:
            return earlier
        earlier = earlier.__context__
    return error


@contextlib.contextmanager
def without_autocommit(conn: ConnectionState) -> Iterator[None]:
    """Turn autocommit off while `run_transaction` runs, and restore it afterward.

    Raise `ProgrammingError` if a transaction is open or another `run_transaction` is using the connection, because each
    would commit the other's work.
    """
    if conn.in_transaction or not conn.replaying.acquire(blocking=False):
        raise ProgrammingError("run_transaction needs a connection that is not in a transaction")
    modes = conn.protocol_session.modes
    autocommit = modes.autocommit
    try:
        modes.autocommit = False
        yield
    finally:
        conn.replaying.release()
        if not conn.closed and not conn.in_transaction:
            modes.autocommit = autocommit


@contextlib.contextmanager
def suppress_if_ended(conn: ConnectionState) -> Iterator[None]:
    """Suppress a rollback's error if the transaction has ended anyway, as when the connection was lost."""
    try:
        yield
    except Error:
        if conn.in_transaction:
            raise


def run_transaction(conn: Connection, fn: Callable[[Connection], T], *, attempts: int = ATTEMPTS_MAX) -> T:
    """Run `fn(conn)` in a transaction and commit it, retrying after retryable errors. Return the result of `fn`.

    `fn` must not commit. It may be called several times, and its effects outside the database happen each time. Any
    other exception rolls back and propagates, as does the last retryable error after `attempts` attempts.
    """
    retries = RetryPolicy(attempts)
    with without_autocommit(conn):
        while True:
            try:
                outcome = fn(conn)
                conn.commit()
                return outcome
            except Error as error:
                if conn.protocol_session.needs_reconnect or not retries.allow(error):
                    raise
            finally:
                with suppress_if_ended(conn):
                    conn.rollback()
            time.sleep(retries.pause_s())


def transaction(
    fn: Callable[Concatenate[Connection, P], T],
) -> Callable[Concatenate[Connection, P], T]:
    """Decorate a function whose first argument is a connection, so that it runs as a retried transaction."""

    @functools.wraps(fn)
    def run(conn: Connection, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return run_transaction(conn, lambda inner: fn(inner, *args, **kwargs))

    return run
