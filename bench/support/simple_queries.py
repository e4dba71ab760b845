"""A benchmark client that puts its values into the text of each statement, as psycopg2 does."""

from __future__ import annotations

import re

from txndb.client import Error
from txndb.tools.bench_client import Client, StatementError
from txndb.tools.libpq import LibpqConnection


class SimpleClient(Client):
    """A `Client` that prepares nothing on the server."""

    def __init__(self, url: str, number: int, isolation: str = "") -> None:
        super().__init__(url, number, isolation)
        self._templates: dict[bytes, str] = {}

    def prepare(self, name: str, sql: str) -> bytes:
        self._templates[name.encode()] = re.sub(r"\$(\d+)", lambda match: f"{{{int(match[1]) - 1}}}", sql)
        return name.encode()

    def run(self, statement: bytes, *params: int | str) -> int:
        return len(self._query(statement, params))

    def fetch_column(self, statement: bytes, *params: int | str) -> list[str]:
        return [value.decode() for value in self._query(statement, params) if value is not None]

    def _query(self, statement: bytes, params: tuple[int | str, ...]) -> list[bytes | None]:
        assert isinstance(self._connection, LibpqConnection)
        sql = self._templates[statement].format(*map(_literal, params))
        try:
            return self._connection.query_column(sql.encode())
        except Error as error:
            raise StatementError(error.sqlstate.encode(), error.message) from error


def _literal(value: int | str) -> str:
    return "'" + value.replace("'", "''") + "'" if isinstance(value, str) else str(value)
