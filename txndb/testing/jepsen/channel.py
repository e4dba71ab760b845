"""`Channel`, the minimal database driver interface that Jepsen clients use, and its implementation on txndb's driver.

A channel only runs statements. Reconnecting, and deciding what a lost connection means, are left to the caller.
"""

from __future__ import annotations

from random import Random
from typing import Any, Final, Protocol

import msgspec

from txndb.aio.waiting import AsyncioWaiter
from txndb.client import Error
from txndb.client.dial import TcpDialer
from txndb.client.loading import loader
from txndb.client.prepared import PreparedStatements
from txndb.client.target import Target
from txndb.client.tls_options import TlsOptions
from txndb.client.values import BYTEA_OID, adapt
from txndb.client.wire import Wire
from txndb.pgwire import frontend

CONNECT_TIMEOUT_S: Final = 4
_RUN: Final = frontend.describe("P", "") + frontend.execute("") + frontend.SYNC


class StatementResult(msgspec.Struct, frozen=True):
    """The command tag and rows of one statement."""

    tag: str
    rows: list[tuple[Any, ...]]


class Channel(Protocol):
    """A database connection that runs one statement at a time with `ask`. Failures raise the txndb driver's `Error`."""

    @property
    def broken(self) -> bool: ...
    @property
    def idle(self) -> bool: ...
    async def ask(self, sql: str, params: tuple[Any, ...]) -> StatementResult: ...
    def close(self) -> None: ...
    def cut(self) -> None:
        """Break the connection while an `ask` is waiting."""


class DriverChannel:
    """A `Channel` that uses txndb's own driver.

    With `prepares`, a statement becomes a named prepared statement at its second use. Otherwise it is parsed every
    time.
    """

    def __init__(self, wire: Wire, prepares: bool) -> None:
        self._wire = wire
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

    @property
    def broken(self) -> bool:
        return self._wire.closed

    @property
    def idle(self) -> bool:
        return self._wire.status == "I"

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
        return (
            parse + frontend.bind("", name, list(values), tuple(int(oid == BYTEA_OID) for oid in oids)) + _RUN
        )

    def close(self) -> None:
        self._wire.close()

    cut = close
