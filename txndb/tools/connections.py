"""The benchmark's connection interface, and its implementation with txndb's driver.

`txndb.tools.libpq` implements the same interface with libpq.
"""

from __future__ import annotations

import getpass
import os
from typing import Final, Protocol
from urllib.parse import parse_qsl, unquote, urlencode, urlsplit

from txndb.client import InterfaceError
from txndb.client.dial import TcpDialer
from txndb.client.target import parse_target
from txndb.client.waiting import BLOCKING, finish
from txndb.client.wire import RawResult, chunks_of
from txndb.pgwire import frontend
from txndb.text.connection_strings import parse_keyword_string

_RUN: Final = frontend.execute("") + frontend.SYNC
_ENVIRONMENT: Final = {
    "host": "PGHOST",
    "port": "PGPORT",
    "dbname": "PGDATABASE",
    "user": "PGUSER",
    "password": "PGPASSWORD",
    "sslmode": "PGSSLMODE",
    "sslrootcert": "PGSSLROOTCERT",
    "sslcert": "PGSSLCERT",
    "sslkey": "PGSSLKEY",
    "channel_binding": "PGCHANNELBINDING",
    "options": "PGOPTIONS",
}


class BenchConnection(Protocol):
    """A benchmark client's connection, which runs statements and counts result rows without decoding them.

    Its methods raise `txndb.client.Error` on failure.
    """

    version: str

    @property
    def broken(self) -> bool: ...
    @property
    def idle(self) -> bool: ...
    def prepare(self, name: bytes, sql: bytes) -> None: ...
    def run(self, name: bytes, values: list[bytes]) -> int: ...
    def fetch_column(self, name: bytes, values: list[bytes]) -> list[bytes | None]: ...
    def execute(self, sql: bytes) -> None: ...
    def copy(self, sql: str, data: bytes) -> None: ...
    def close(self) -> None: ...


def _as_libpq_reads(url: str) -> str:
    """Convert a URL or a `host=… port=…` string to a URL with libpq's defaults filled in."""
    given = {"user": getpass.getuser()} if "@" not in url else {}
    given |= {name: os.environ[variable] for name, variable in _ENVIRONMENT.items() if variable in os.environ}
    parts = urlsplit(url if "://" in url else "postgresql://")
    address = parts.netloc.rpartition("@")[2]
    if address:
        given.pop("host", None)
    if ":" in address:
        given.pop("port", None)
    written = {"user": parts.username, "password": parts.password, "dbname": parts.path[1:]}
    given |= {name: unquote(value) for name, value in written.items() if value}
    given.update(parse_qsl(parts.query) if "://" in url else parse_keyword_string(url))
    given.setdefault("dbname", given.get("user", ""))
    return f"{parts.scheme}://{address}/?{urlencode(given)}"


class DriverConnection:
    """A `BenchConnection` through txndb's driver, which needs no other package."""

    def __init__(self, url: str) -> None:
        try:
            target = parse_target(_as_libpq_reads(url))
        except (InterfaceError, ValueError) as error:
            raise InterfaceError(f"{error} (for all libpq options: pip install 'txndb[psycopg]')") from None
        self._wire = finish(TcpDialer(target).open(dict(target.settings), BLOCKING))
        self.version = self._wire.parameters.get("server_version", "")

    @property
    def broken(self) -> bool:
        return self._wire.closed

    @property
    def idle(self) -> bool:
        return self._wire.status == "I"

    def prepare(self, name: bytes, sql: bytes) -> None:
        finish(self._wire.roundtrip(frontend.parse(name.decode(), sql.decode(), ()) + frontend.SYNC))

    def run(self, name: bytes, values: list[bytes]) -> int:
        return len(self._run(name, values).rows)

    def fetch_column(self, name: bytes, values: list[bytes]) -> list[bytes | None]:
        return [row[0] for row in self._run(name, values).rows]

    def _run(self, name: bytes, values: list[bytes]) -> RawResult:
        return finish(self._wire.roundtrip(frontend.bind("", name.decode(), [*values], ()) + _RUN))[0]

    def execute(self, sql: bytes) -> None:
        finish(self._wire.roundtrip(frontend.query(sql.decode())))

    def copy(self, sql: str, data: bytes) -> None:
        finish(self._wire.copy_in(frontend.query(sql), chunks_of([data])))

    def close(self) -> None:
        self._wire.close()
