"""The connections of the benchmark's and Jepsen's clients, and their implementation with txndb's driver.

A connection only runs statements. Reconnecting, and deciding what a lost connection means, are left to the caller.
`txndb.tools.libpq` implements the same interfaces with libpq.
"""

from __future__ import annotations

import getpass
import os
from random import Random
from typing import Any, Final, Protocol
from urllib.parse import parse_qsl, quote, unquote, urlencode, urlsplit

import msgspec

from txndb.aio.waiting import AsyncioWaiter
from txndb.client import Error, InterfaceError
from txndb.client.dial import TcpDialer
from txndb.client.loading import loader
from txndb.client.prepared import PreparedStatements
from txndb.client.target import Target, parse_target
from txndb.client.tls_options import TlsOptions
from txndb.client.values import BYTEA_OID, adapt
from txndb.client.waiting import BLOCKING, finish
from txndb.client.wire import RawResult, Wire, chunks_of
from txndb.pgwire import frontend
from txndb.pgwire.wanted_node import NODE_SETTING
from txndb.text.connection_strings import parse_keyword_string

CONNECT_TIMEOUT_S: Final = 4
_RUN: Final = frontend.execute("") + frontend.SYNC
_DESCRIBE_AND_RUN: Final = frontend.describe("P", "") + _RUN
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


class StatementResult(msgspec.Struct, frozen=True):
    """The command tag and rows of one statement."""

    tag: str
    rows: list[tuple[Any, ...]]


class ClientConnection(Protocol):
    """What all connections have in common. Their methods raise `txndb.client.Error` on failure."""

    @property
    def broken(self) -> bool: ...
    @property
    def idle(self) -> bool: ...
    def close(self) -> None: ...


class Channel(ClientConnection, Protocol):
    """A Jepsen client's connection, which runs one statement at a time with `ask` and decodes its rows."""

    async def ask(self, sql: str, params: tuple[Any, ...]) -> StatementResult: ...
    def cut(self) -> None:
        """Break the connection while an `ask` is waiting."""


class BenchConnection(ClientConnection, Protocol):
    """A benchmark client's connection, which blocks, and counts result rows without decoding them."""

    version: str

    def prepare(self, name: bytes, sql: bytes) -> None: ...
    def run(self, name: bytes, values: list[bytes]) -> int: ...
    def fetch_column(self, name: bytes, values: list[bytes]) -> list[bytes | None]: ...
    def execute(self, sql: bytes) -> None: ...
    def copy(self, sql: str, data: bytes) -> None: ...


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


def url_for_node(url: str, node: int, address: str) -> str:
    """Return a URL with the login and the options of `url`, which asks for a node at its advertised address."""
    given = dict(parse_qsl(urlsplit(_as_libpq_reads(url)).query))
    kept = {name: value for name, value in given.items() if name not in ("host", "hostaddr", "port")}
    kept["options"] = f"{given.get('options', '')} -c {NODE_SETTING}={node}".lstrip()
    kept.setdefault("connect_timeout", str(CONNECT_TIMEOUT_S))
    return f"postgresql://{address}/?{urlencode(kept, quote_via=quote)}"


class _OverDriver:
    """A `ClientConnection` through txndb's driver."""

    def __init__(self, wire: Wire) -> None:
        self._wire = wire

    @property
    def broken(self) -> bool:
        return self._wire.closed

    @property
    def idle(self) -> bool:
        return self._wire.status == "I"

    def close(self) -> None:
        self._wire.close()


class DriverConnection(_OverDriver):
    """A `BenchConnection` through txndb's driver, which needs no other package."""

    def __init__(self, url: str) -> None:
        try:
            target = parse_target(_as_libpq_reads(url))
        except (InterfaceError, ValueError) as error:
            raise InterfaceError(f"{error} (for all libpq options: pip install 'txndb[psycopg]')") from None
        super().__init__(
            finish(TcpDialer(target).open(dict(target.default_settings + target.settings), BLOCKING))
        )
        self.version = self._wire.parameters.get("server_version", "")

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


class DriverChannel(_OverDriver):
    """A `Channel` that uses txndb's own driver.

    With `prepares`, a statement becomes a named prepared statement at its second use. Otherwise it is parsed every
    time.
    """

    def __init__(self, wire: Wire, prepares: bool) -> None:
        super().__init__(wire)
        self._prepares = prepares
        self._statements = PreparedStatements()

    @classmethod
    async def open(
        cls, host: str, port: int, database: str, rng: Random, tls: dict[str, str] | None = None
    ) -> Channel:
        """Log in."""
        target = Target(
            ((host, port),),
            database=database,
            connect_timeout_s=CONNECT_TIMEOUT_S,
            tls=TlsOptions.of(tls or {}),
        )
        return cls(await TcpDialer(target).open({}, AsyncioWaiter()), rng.random() < 0.5)

    async def ask(self, sql: str, params: tuple[Any, ...]) -> StatementResult:
        try:
            answer, *_ = await self._wire.roundtrip(
                self._bound(sql, params) if params else frontend.query(sql)
            )
        except Error:
            self._statements.forget_all()  # a Parse may have failed, or a plan may be outdated
            raise
        loads = [loader(column.type_oid) for column in answer.columns or ()]
        rows = [
            tuple(None if raw is None else load(raw) for load, raw in zip(loads, row, strict=True))
            for row in answer.rows
        ]
        return StatementResult(answer.tag, rows)

    def _bound(self, sql: str, params: tuple[Any, ...]) -> bytes:
        oids, values = zip(*map(adapt, params), strict=True)
        name, parse = (
            self._statements.use((sql, oids)) if self._prepares else ("", frontend.parse("", sql, oids))
        )
        formats = tuple(int(oid == BYTEA_OID) for oid in oids)
        return parse + frontend.bind("", name, list(values), formats) + _DESCRIBE_AND_RUN

    def cut(self) -> None:
        self.close()
