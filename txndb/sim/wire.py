"""A client that speaks PostgreSQL's wire protocol to a simulated node's real `PgConnection`.

`WireSession` has the methods of a node's session that simulated clients call, and turns each into its messages. It runs
in the node's process, because `SimConnection` already provides the delay, the timeout and the reset of a connection.

Like drivers, connections differ: some name their prepared statements, and some deliver their messages in fragments.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import suppress
from random import Random
from typing import Any, Final

import msgspec

from txndb import exceptions
from txndb.client.loading import loader
from txndb.client.values import BYTEA_OID, adapt
from txndb.exceptions import PLAN_CHANGED, SqlError, TxndbError
from txndb.exceptions.sqlstate import SqlState
from txndb.pgwire import backend, frontend
from txndb.pgwire.framing import Malformed
from txndb.server.pg.connection import PgConnection
from txndb.server.pg.listener import PgServer
from txndb.sim.machine.sockets import ServerTransport
from txndb.workloads.api import ConnectionLostError

_NAMING_SHARE: Final = 0.6
_NAMES_MAX: Final = 100
_FRAGMENTED_SHARES: Final = (0.0, 0.0, 0.2)
_FLUSHED_SHARE: Final = 0.2
"""The share of a transaction block's statements that end with Flush instead of Sync."""
_EXCUSED_FATALS: Final = ("0800", "40", "53", SqlState.LOCK_NOT_AVAILABLE, "57", "72")
"""The beginnings of the SQLSTATEs with which a fault can end a connection or its login."""
_ERROR_CLASSES: Final = {
    kind.sqlstate: kind
    for kind in (
        exceptions.RetryError,
        exceptions.OverloadedError,
        exceptions.OutcomeUnknownError,
        exceptions.UnavailableError,
        exceptions.LockTimeoutError,
        exceptions.InFailedTransactionError,
        exceptions.FeatureNotSupportedError,
        exceptions.QueryCanceledError,
        exceptions.SnapshotTooOldError,
        exceptions.DiskFullError,
    )
}


class WireResult(msgspec.Struct, frozen=True):
    """The answer to one Query or Execute."""

    tag: str
    rows: list[tuple[Any, ...]]
    suspended: bool = False


class WireSession:
    """One connection. An error of the server is raised as a `TxndbError`, and a FATAL one as `ConnectionLostError`."""

    def __init__(self, server: PgServer, rng: Random) -> None:
        self.status = "I"
        self._rng = rng
        self._names_statements = rng.random() < _NAMING_SHARE
        self._fragmented_share = rng.choice(_FRAGMENTED_SHARES)
        self._names: dict[tuple[str, tuple[int, ...]], str] = {}
        """The prepared statements that the server has confirmed, by their text and parameter types."""
        self._unconfirmed: deque[tuple[tuple[str, tuple[int, ...]], str]] = deque()
        self._names_used = 0
        self._texts: dict[str, str] = {}
        self._unsent = b""
        self._is_synced = True
        self._is_ended = False
        self._parser = backend.BackendParser()
        self._received: asyncio.Queue[backend.BackendMessage | Malformed | None] = asyncio.Queue()
        self._loop = asyncio.get_running_loop()
        self._stream = PgConnection(server).stream
        self._stream.connection_made(ServerTransport(self._on_data))

    async def log_in(self, user: str, database: str) -> None:
        await self._exchange(frontend.startup({"user": user, "database": database}))

    async def execute(self, sql: str, params: tuple[Any, ...] = ()) -> WireResult:
        """Run a statement as a simple query if it has no parameters, and otherwise with the extended protocol."""
        if params:
            return (await self.pipeline(sql, [params]))[0]
        return (await self._exchange(frontend.query(sql)))[-1]

    async def simple(self, sql: str) -> AsyncIterator[WireResult]:
        for result in await self._exchange(frontend.query(sql)):
            yield result

    async def pipeline(self, sql: str, parameters: Sequence[tuple[Any, ...]]) -> list[WireResult]:
        """Run a statement once for each tuple of parameters, with a single Sync."""
        await self.prepare("", sql)
        for params in parameters:
            self.bind("", "", params)
            self._unsent += frontend.describe("P", "") + frontend.execute("")
        return await self._exchange(frontend.SYNC)

    async def prepare(self, name: str, sql: str) -> None:
        """Remember a statement. It is parsed when `bind` gives the types of its parameters."""
        self._texts[name] = sql

    def bind(self, portal: str, statement: str, params: tuple[Any, ...]) -> None:
        adapted = [adapt(value) for value in params]
        oids = tuple(oid for oid, _ in adapted)
        formats = tuple(int(oid == BYTEA_OID) for oid in oids) if BYTEA_OID in oids else ()
        name = self._parsed(self._texts[statement], oids)
        self._unsent += frontend.bind(portal, name, [data for _, data in adapted], formats)

    async def run_portal(self, portal: str, max_rows: int = 0, *, final: bool = False) -> WireResult:
        """Execute a portal. Unless it is `final`, an implicit transaction stays open."""
        self._unsent += frontend.describe("P", portal) + frontend.execute(portal, max_rows)
        if final or (self.status != "I" and self._rng.random() >= _FLUSHED_SHARE):
            return (await self._exchange(frontend.SYNC))[0]
        self._send(frontend.FLUSH)
        result = await self._next_result()
        assert result is not None, "the server sent ReadyForQuery without a Sync"
        if result.tag in ("BEGIN", "ROLLBACK"):
            await self.sync()  # Only ReadyForQuery reports the new status.
        return result

    async def sync(self) -> None:
        if not self._is_synced:
            await self._exchange(frontend.SYNC)

    async def fail(self, error: TxndbError) -> None:
        """Send the Sync up to which the server skips messages after an error."""
        await self.sync()

    def cancel(self, *, client_gone: bool = False) -> None:
        """Hang up, which cancels the running statement."""
        self._on_data(b"")

    async def close(self) -> None:
        self._on_data(b"")

    def _parsed(self, sql: str, oids: tuple[int, ...]) -> str:
        """Return the name of a prepared statement, and queue its Parse if it needs one."""
        key = sql, oids
        if key in self._names:
            return self._names[key]
        if self._unconfirmed and self._unconfirmed[-1][0] == key:
            return self._unconfirmed[-1][1]
        name = ""
        if self._names_statements and self._names_used < _NAMES_MAX:
            self._names_used += 1
            name = f"statement{self._names_used}"
        self._unconfirmed.append((key, name))
        self._unsent += frontend.parse(name, sql, oids)
        return name

    def _send(self, last: bytes) -> None:
        data = self._unsent + last
        self._unsent = b""
        self._is_synced = False
        if self._rng.random() < self._fragmented_share:
            cut = self._rng.randrange(1, len(data))
            self._loop.call_soon(self._deliver, data[:cut], data[cut:])
        else:
            self._loop.call_soon(self._deliver, data)

    def _deliver(self, data: bytes, rest: bytes = b"") -> None:
        if not self._is_ended:
            self._stream.data_received(data)
            if rest:
                self._loop.call_soon(self._deliver, rest)

    def _on_data(self, data: bytes) -> None:
        """Take what the server has written. Empty data ends the connection."""
        if self._is_ended:
            return
        for message in self._parser.feed(data):
            self._received.put_nowait(message)
        if not data:
            self._is_ended = True
            self._received.put_nowait(None)
            self._loop.call_soon(self._stream.connection_lost, None)

    async def _exchange(self, last: bytes) -> list[WireResult]:
        """Send the queued messages and `last`, and read up to ReadyForQuery, even after an error."""
        self._send(last)
        results = []
        try:
            while (result := await self._next_result()) is not None:
                results.append(result)
        except TxndbError:
            while not self._is_synced:
                with suppress(TxndbError):
                    await self._next_result()
            raise
        return results

    async def _next_result(self) -> WireResult | None:
        """Read the next statement's answer, or return None at ReadyForQuery."""
        loaders: list[Callable[[bytes], Any]] = []
        rows = []
        while True:
            match None if self._is_ended and self._received.empty() else await self._received.get():
                case backend.DataRow(values):
                    pairs = zip(loaders, values, strict=True)
                    rows.append(tuple([None if data is None else load(data) for load, data in pairs]))
                case backend.ReadyForQuery(status):
                    self.status = status
                    self._is_synced = True
                    return None
                case backend.CommandComplete(tag):
                    return WireResult(tag, rows)
                case backend.RowDescription(columns):
                    loaders = [loader(column.type_oid) for column in columns]
                case backend.Done("s"):
                    return WireResult("", rows, suspended=True)
                case backend.Done("1"):
                    key, name = self._unconfirmed.popleft()
                    if name:
                        self._names[key] = name
                case backend.ErrorResponse(fields):
                    self._unconfirmed.clear()
                    if fields["M"] == PLAN_CHANGED:
                        self._names.clear()
                    raise _error_of(fields)
                case Malformed(error):
                    raise AssertionError(f"the server sent a malformed message: {error}")
                case None:
                    raise ConnectionLostError("the connection has ended")


def _error_of(fields: dict[str, str]) -> Exception:
    code = fields["C"]
    message = fields["M"]
    if fields["S"] == "FATAL":
        assert code.startswith(_EXCUSED_FATALS), f"the server ended a connection with {code}: {message}"
        return ConnectionLostError(f"{code}: {message}")
    if code in _ERROR_CLASSES:
        return _ERROR_CLASSES[code](message, detail=fields.get("D", ""))
    return SqlError(code, message, detail=fields.get("D", ""))
