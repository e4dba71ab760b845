"""A benchmark connection that uses libpq (from the extra `psycopg`), which needs less CPU than txndb's driver."""

from __future__ import annotations

from typing import Final

import psycopg
from psycopg import pq

from txndb.client import Error

_OK: Final = (pq.ExecStatus.COMMAND_OK, pq.ExecStatus.TUPLES_OK)


def as_our_error(error: psycopg.Error) -> Error:
    """Convert a psycopg error to a `txndb.client.Error`. It has a SQLSTATE only if the server sent one."""
    message = error.diag.message_primary or " ".join(str(error).split())
    return Error(message, sqlstate=error.sqlstate or "", detail=error.diag.message_detail or "")


def _check(result: pq.abc.PGresult) -> int:
    if result.status not in _OK:
        sqlstate = result.error_field(pq.DiagnosticField.SQLSTATE) or b""
        raise Error(result.error_message.decode("utf-8", "replace").strip(), sqlstate=sqlstate.decode())
    return result.ntuples


class LibpqConnection:
    """A `BenchConnection` through libpq, whose blocking calls release the GIL."""

    def __init__(self, url: str) -> None:
        try:
            self._connection = psycopg.Connection.connect(url, autocommit=True)
        except psycopg.Error as error:
            raise as_our_error(error) from error
        self._pg = self._connection.pgconn
        self.version = self._connection.info.parameter_status("server_version") or ""

    @property
    def broken(self) -> bool:
        return self._pg.status != pq.ConnStatus.OK

    @property
    def idle(self) -> bool:
        return self._pg.transaction_status == pq.TransactionStatus.IDLE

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

    def execute(self, sql: bytes) -> None:
        try:
            _check(self._pg.exec_(sql))
        except psycopg.Error as error:
            raise as_our_error(error) from error

    def copy(self, sql: str, data: bytes) -> None:
        try:
            with self._connection.cursor().copy(sql.encode()) as copy:
                copy.write(data)
        except psycopg.Error as error:
            raise as_our_error(error) from error

    def close(self) -> None:
        self._connection.close()
