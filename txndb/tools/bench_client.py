"""A client of `txndb bench`, and the functions with which workloads load their tables."""

from __future__ import annotations

import random
from collections.abc import Sequence
from typing import Final, NamedTuple

from txndb.client import Error
from txndb.tools.connections import BenchConnection, DriverConnection, url_for_node

LOAD_BATCH_ROWS: Final = 1000


class StatementError(Exception):
    """A statement failed, or the connection is gone."""

    def __init__(self, sqlstate: bytes, message: str) -> None:
        super().__init__(message)
        self.sqlstate = sqlstate


class NodeAddress(NamedTuple):
    """A node of a txndb cluster, and the SQL address that it advertises."""

    node: int
    address: str


def is_txndb(connection: BenchConnection) -> bool:
    """Whether the server is txndb, by the version it reports."""
    return "txndb" in connection.version


def open_connection(url: str) -> BenchConnection:
    """Open a connection through libpq if psycopg is installed, or else through txndb's driver."""
    try:
        from txndb.tools.libpq import LibpqConnection
    except ImportError:
        return DriverConnection(url)
    return LibpqConnection(url)


class Client:
    """One benchmark client: its connection, its prepared statements, and the latencies and errors that it
    has measured.
    """

    def __init__(self, url: str, number: int, isolation: str = "") -> None:
        self.number = number
        self.rand = random.Random(number)
        self.latencies_s: list[float] = []
        self.completed = 0
        """The number of transactions, including those of the warm-up."""
        self.errors = 0
        self.retries = 0
        self.first_error = ""
        self._url = url
        self._statements: list[tuple[bytes, bytes]] = []
        self._isolation = isolation
        self._connection = self._connect(url)
        self.is_txndb = is_txndb(self._connection)
        self.node: NodeAddress | None = None
        """The node to which the client has moved, or None while it uses its own URL."""

    def _connect(self, url: str) -> BenchConnection:
        connection = open_connection(url)
        try:
            if self._isolation:
                connection.execute(f"SET default_transaction_isolation = '{self._isolation}'".encode())
            for name, sql in self._statements:
                connection.prepare(name, sql)
        except BaseException:
            connection.close()
            raise
        return connection

    def move_to(self, node: NodeAddress) -> bool:
        """Replace the connection by one to a node. If that fails, keep the old connection and return False."""
        try:
            connection = self._connect(url_for_node(self._url, *node))
        except Error:
            return False
        self._connection.close()
        self._connection = connection
        self.node = node
        return True

    def prepare(self, name: str, sql: str) -> bytes:
        """Prepare a statement, and return the name to run it by."""
        key = name.encode()
        self._statements.append((key, sql.encode()))
        self._connection.prepare(key, sql.encode())
        return key

    def run(self, statement: bytes, *params: int | str) -> int:
        """Run a prepared statement and return the number of rows in its result. Raise `StatementError` if it fails."""
        try:
            return self._connection.run(statement, [str(param).encode() for param in params])
        except Error as error:
            raise StatementError(error.sqlstate.encode(), error.message) from error

    def fetch_column(self, statement: bytes, *params: int | str) -> list[str]:
        """Like `run`, but return the first column of the result, which must contain no NULL."""
        try:
            values = self._connection.fetch_column(statement, [str(param).encode() for param in params])
        except Error as error:
            raise StatementError(error.sqlstate.encode(), error.message) from error
        return [value.decode() for value in values if value is not None]

    def simple(self, sql: bytes) -> None:
        """Run BEGIN, COMMIT or ROLLBACK."""
        try:
            self._connection.execute(sql)
        except Error as error:
            raise StatementError(error.sqlstate.encode(), error.message) from error

    def reset(self) -> None:
        """After a failure, roll back the transaction, or reconnect if the connection is broken."""
        if self._connection.broken:
            self._connection.close()
            self._connection = self._connect(self._url)
            self.node = None
        elif not self._connection.idle:
            self.simple(b"ROLLBACK")

    def close(self) -> None:
        self._connection.close()


def create(connection: BenchConnection, table: str, columns: str, tablespace: str = "") -> None:
    """Create a table, dropping an existing one."""
    connection.execute(f"DROP TABLE IF EXISTS {table}".encode())
    place = f" TABLESPACE {tablespace}" if tablespace else ""
    connection.execute(f"CREATE TABLE {table} ({columns}){place}".encode())


def fill(connection: BenchConnection, table: str, rows: Sequence[tuple[object, ...]]) -> None:
    """Load rows in several transactions, so that no one of them grows large."""
    for begin in range(0, len(rows), LOAD_BATCH_ROWS):
        lines = ["\t".join(map(str, row)) + "\n" for row in rows[begin : begin + LOAD_BATCH_ROWS]]
        connection.copy(f"COPY {table} FROM STDIN", "".join(lines).encode())
