"""The interfaces of `txndb.tools.connections` over libpq, from the extra `psycopg`.

It needs less CPU than txndb's driver, and shares no code with the nodes.
"""

from __future__ import annotations

import contextlib
import os
import socket
from collections.abc import Iterator
from random import Random
from typing import Any, Final

import psycopg
from psycopg import pq
from psycopg.conninfo import make_conninfo

from txndb.client import Error
from txndb.tools.connections import CONNECT_TIMEOUT_S, Channel, StatementResult

_PREPARE_AFTER: Final = (None, 0, 2)
_OK: Final = (pq.ExecStatus.COMMAND_OK, pq.ExecStatus.TUPLES_OK)


def as_our_error(error: psycopg.Error) -> Error:
    """Convert a psycopg error to a `txndb.client.Error`. It has a SQLSTATE only if the server sent one."""
    message = error.diag.message_primary or " ".join(str(error).split())
    return Error(message, sqlstate=error.sqlstate or "", detail=error.diag.message_detail or "")


@contextlib.contextmanager
def _our_errors() -> Iterator[None]:
    """Convert psycopg's errors. The benchmark's timed statements use a plain `try` instead, which costs nothing."""
    try:
        yield
    except psycopg.Error as error:
        raise as_our_error(error) from error


def _check(result: pq.abc.PGresult) -> int:
    if result.status not in _OK:
        sqlstate = result.error_field(pq.DiagnosticField.SQLSTATE) or b""
        raise Error(result.error_message.decode("utf-8", "replace").strip(), sqlstate=sqlstate.decode())
    return result.ntuples


class _OverLibpq:
    """A `ClientConnection` through libpq."""

    def __init__(self, pg: pq.abc.PGconn) -> None:
        self._pg = pg

    @property
    def broken(self) -> bool:
        return self._pg.status != pq.ConnStatus.OK

    @property
    def idle(self) -> bool:
        return self._pg.transaction_status == pq.TransactionStatus.IDLE

    def close(self) -> None:
        self._pg.finish()


class LibpqConnection(_OverLibpq):
    """A `BenchConnection` through libpq, whose blocking calls release the GIL."""

    def __init__(self, url: str) -> None:
        with _our_errors():
            self._connection = psycopg.Connection.connect(url, autocommit=True)
        super().__init__(self._connection.pgconn)
        self.version = self._connection.info.parameter_status("server_version") or ""

    def prepare(self, name: bytes, sql: bytes) -> None:
        _check(self._pg.prepare(name, sql))

    def run(self, name: bytes, values: list[bytes]) -> int:
        try:
            return _check(self._pg.exec_prepared(name, values))
        except psycopg.Error as error:
            raise as_our_error(error) from error

    def fetch_column(self, name: bytes, values: list[bytes]) -> list[bytes | None]:
        try:
            result = self._pg.exec_prepared(name, values)
        except psycopg.Error as error:
            raise as_our_error(error) from error
        return [result.get_value(row, 0) for row in range(_check(result))]

    def query_column(self, sql: bytes) -> list[bytes | None]:
        """Like `fetch_column`, for a simple query."""
        try:
            result = self._pg.exec_(sql)
        except psycopg.Error as error:
            raise as_our_error(error) from error
        return [result.get_value(row, 0) for row in range(_check(result))]

    def execute(self, sql: bytes) -> None:
        try:
            _check(self._pg.exec_(sql))
        except psycopg.Error as error:
            raise as_our_error(error) from error

    def copy(self, sql: str, data: bytes) -> None:
        with _our_errors(), self._connection.cursor().copy(sql.encode()) as copy:
            copy.write(data)


class LibpqChannel(_OverLibpq):
    """A `Channel` over one psycopg connection.

    To cover the whole extended protocol, each connection chooses at random when it prepares statements (never, at once
    or after a few uses) and whether values are text or binary.
    """

    def __init__(self, connection: psycopg.AsyncConnection[Any], binary: bool) -> None:
        super().__init__(connection.pgconn)
        self._connection = connection
        self._binary = binary

    @classmethod
    async def open(
        cls, host: str, port: int, database: str, rng: Random, tls: dict[str, str] | None = None
    ) -> Channel:
        """Log in."""
        with _our_errors():
            connection = await psycopg.AsyncConnection.connect(
                make_conninfo("", **(tls or {})),
                host=host,
                port=port,
                user="root",
                dbname=database,
                autocommit=True,
                connect_timeout=CONNECT_TIMEOUT_S,
                prepare_threshold=rng.choice(_PREPARE_AFTER),
            )
        return cls(connection, rng.random() < 0.5)

    async def ask(self, sql: str, params: tuple[Any, ...]) -> StatementResult:
        with _our_errors():
            cursor: psycopg.AsyncRawCursor[Any] = psycopg.AsyncRawCursor(self._connection)
            await cursor.execute(sql.encode(), params or None, binary=self._binary)
            rows = await cursor.fetchall() if cursor.description is not None else []
        return StatementResult(cursor.statusmessage or "", rows)

    def cut(self) -> None:
        with contextlib.suppress(OSError):  # the connection may have just closed
            descriptor = os.dup(self._connection.fileno())
            with socket.socket(fileno=descriptor) as double:
                double.shutdown(socket.SHUT_RDWR)
