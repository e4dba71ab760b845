"""Runs programs that were written for txndb's driver on other drivers, which get only a URL."""

import asyncio
import inspect
import itertools
import re
from time import sleep as sleep_in_thread
from urllib.parse import urlsplit

from txndb.testing.explore.outcomes import sqlstate_of

ATTEMPTS_MAX = 10


class Result:
    def __init__(self, rows):
        self._rows = rows

    def fetchone(self):
        return tuple(self._rows[0]) if self._rows else None


class Session:
    """A connection that begins transactions implicitly, and connects again after a rollback if it was lost."""

    def __init__(self, url):
        self._url = url
        self._connection = None

    def execute(self, sql, parameters=()):
        if self._connection is None:
            self._connection = self._connect()
        return Result(self._fetch(sql, parameters))

    def _fetch(self, sql, parameters):
        cursor = self._connection.cursor()
        cursor.execute(sql, parameters)
        return cursor.fetchall() if cursor.description else []

    def commit(self):
        if self._connection is not None:
            self._connection.commit()

    def rollback(self):
        """Closing the connection rolls back whatever state it is in."""
        if self._connection is not None:
            self._close()
            self._connection = None

    def _close(self):
        self._connection.close()

    def run_transaction(self, work):
        for attempts_left in reversed(range(ATTEMPTS_MAX)):
            try:
                work(self)
                return self.commit()
            except Exception as error:
                if not attempts_left or sqlstate_of(error) != "40001":
                    raise
                self.rollback()

    def run(self, program, **arguments):
        try:
            program(self, **arguments)
            self.commit()
        finally:
            self.rollback()


class PsycopgSession(Session):
    def _connect(self):
        import psycopg

        return psycopg.connect(self._url)


class Psycopg2Session(Session):
    def _connect(self):
        import psycopg2

        return psycopg2.connect(self._url)


class DjangoSession(Session):
    def _connect(self):
        from django.conf import settings
        from django.db.utils import ConnectionHandler

        if not settings.configured:
            settings.configure()
        url = urlsplit(self._url)
        database = {"NAME": url.path[1:], "USER": url.username, "HOST": url.hostname, "PORT": url.port}
        database |= {"ENGINE": "django.db.backends.postgresql", "AUTOCOMMIT": False}
        return ConnectionHandler({"default": database})["default"]


class AsyncpgSession(Session):
    """Its methods must be called in SQLAlchemy's greenlet, from which they can await."""

    is_in_transaction = False

    def _connect(self):
        import asyncpg

        return _await(asyncpg.connect(self._url))

    def _fetch(self, sql, parameters):
        if not self.is_in_transaction:
            _await(self._connection.execute("BEGIN"))
            self.is_in_transaction = True
        numbers = itertools.count(1)
        return _await(self._connection.fetch(re.sub("%s", lambda _: f"${next(numbers)}", sql), *parameters))

    def commit(self):
        if self.is_in_transaction:
            self.is_in_transaction = False
            _await(self._connection.execute("COMMIT"))

    def _close(self):
        self.is_in_transaction = False
        self._connection.terminate()


SESSIONS = {
    "psycopg": PsycopgSession,
    "psycopg2": Psycopg2Session,
    "asyncpg": AsyncpgSession,
    "django": DjangoSession,
}


def _await(awaitable):
    from sqlalchemy.util import await_only

    return await_only(awaitable)


def sleep(seconds):
    """Let virtual time pass, without blocking the event loop, if the program runs on one."""
    if asyncio._get_running_loop() is None:
        sleep_in_thread(seconds)
    else:
        _await(asyncio.sleep(seconds))


def through_driver(driver, url, program):
    """Return a client for `explore` that calls `program` with a connection of the driver."""
    takes_state = "state" in inspect.signature(program).parameters

    def client(state):
        SESSIONS[driver](url).run(program, **({"state": state} if takes_state else {}))

    async def async_client(state):
        from sqlalchemy.util import greenlet_spawn

        await greenlet_spawn(client, state)

    return async_client if driver == "asyncpg" else client
