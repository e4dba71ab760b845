"""Replaying a transaction that lost: `run_transaction(conn, fn)` and the decorator `transaction`.

Replays happen on the same connection, where the server keeps the transaction's age (rule K3), so that each replay is
older than newcomers and the transaction ends after finitely many. What is replayed: SQLSTATE 40001, 40P01 and 57P03,
and a connection lost before COMMIT was sent – nothing of the transaction can have happened then. A connection lost
during COMMIT is not: its outcome is unknown to us and the error says so (08007).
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

ATTEMPTS_MAX: Final = 20
PAUSE_FIRST_S: Final = 0.001
PAUSE_MAX_S: Final = 0.5

T = TypeVar("T")
P = ParamSpec("P")


class RetryPolicy:
    """Whether and when one transaction is tried again."""

    def __init__(self, attempts: int) -> None:
        if attempts < 1:
            raise ProgrammingError("attempts must be at least 1")
        self._attempts = attempts
        self._failures = 0

    def allow(self, error: BaseException | None) -> bool:
        """An attempt has failed: whether another one may follow."""
        self._failures += 1
        if self._failures >= self._attempts or not isinstance(error, Error):
            return False
        return error.retryable or error.sqlstate in ("08006", "08003", "57P01")

    def pause_s(self) -> float:
        """By chance, so that those who lost together do not come back together."""
        return min(PAUSE_MAX_S, PAUSE_FIRST_S * (1 << min(self._failures, 30))) * random.random()


@contextlib.contextmanager
def without_autocommit(conn: ConnectionState) -> Iterator[None]:
    """Around all attempts. Two at once would share one transaction, and each commit half of the other's work."""
    if conn.in_transaction or not conn.replaying.acquire(blocking=False):
        raise ProgrammingError("run_transaction needs a connection that is not in a transaction")
    autocommit = conn.autocommit
    try:
        conn.autocommit = False
        yield
    finally:
        conn.replaying.release()
        if not conn.closed and not conn.in_transaction:
            conn.autocommit = autocommit


@contextlib.contextmanager
def leaving(conn: ConnectionState) -> Iterator[None]:
    """Around a rollback: where the connection is lost meanwhile the transaction is over as well."""
    try:
        yield
    except Error:
        if conn.in_transaction:
            raise


def run_transaction(conn: Connection, fn: Callable[[Connection], T], *, attempts: int = ATTEMPTS_MAX) -> T:
    """Run `fn(conn)` in a transaction and commit it, replaying both while that may help. Gives what `fn` gave.

    `fn` must not commit, and may be called several times: what it does beside the database happens each time. Any
    exception that is not retryable rolls back and goes on; after `attempts` the last retryable error does.
    """
    replays = RetryPolicy(attempts)
    with without_autocommit(conn):
        while True:
            try:
                outcome = fn(conn)
                conn.commit()
                return outcome
            except Error as error:
                if not replays.allow(error):
                    raise
            finally:
                with leaving(conn):
                    conn.rollback()
            time.sleep(replays.pause_s())


def transaction(
    fn: Callable[Concatenate[Connection, P], T],
) -> Callable[Concatenate[Connection, P], T]:
    """Decorator: a function whose first argument is a connection becomes a transaction that is replayed as needed."""

    @functools.wraps(fn)
    def run(conn: Connection, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return run_transaction(conn, lambda inner: fn(inner, *args, **kwargs))

    return run
