"""A connection for Jepsen clients that uses psycopg, an optional dependency that shares no code with the nodes.

To cover the whole extended protocol, each connection chooses at random when it prepares statements (never, at once or
after a few uses) and whether values are text or binary.
"""

from __future__ import annotations

import contextlib
import os
import socket
from random import Random
from typing import Any, Final

import psycopg
from psycopg.conninfo import make_conninfo
from psycopg.pq import TransactionStatus

from txndb.testing.jepsen.channel import CONNECT_TIMEOUT_S, Channel, StatementResult
from txndb.tools.libpq import as_our_error

_PREPARE_AFTER: Final = (None, 0, 2)


class LibpqChannel:
    """A `Channel` over one psycopg connection."""

    def __init__(self, connection: psycopg.AsyncConnection[Any], binary: bool) -> None:
        self._connection = connection
        self._binary = binary

    @classmethod
    async def open(
        cls, host: str, port: int, database: str, rng: Random, tls: dict[str, str] | None = None
    ) -> Channel:
        """Log in."""
        try:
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
        except psycopg.Error as error:
            raise as_our_error(error) from error
        return cls(connection, rng.random() < 0.5)

    @property
    def broken(self) -> bool:
        return self._connection.closed

    @property
    def idle(self) -> bool:
        return self._connection.info.transaction_status == TransactionStatus.IDLE

    async def ask(self, sql: str, params: tuple[Any, ...]) -> StatementResult:
        try:
            cursor: psycopg.AsyncRawCursor[Any] = psycopg.AsyncRawCursor(self._connection)
            await cursor.execute(sql.encode(), params or None, binary=self._binary)
            rows = await cursor.fetchall() if cursor.description is not None else []
        except psycopg.Error as error:
            raise as_our_error(error) from error
        return StatementResult(cursor.statusmessage or "", rows)

    def close(self) -> None:
        self._connection.pgconn.finish()

    def cut(self) -> None:
        with contextlib.suppress(OSError):  # the connection may have just closed
            descriptor = os.dup(self._connection.fileno())
            with socket.socket(fileno=descriptor) as double:
                double.shutdown(socket.SHUT_RDWR)
