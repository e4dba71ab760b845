"""The Jepsen test's SQL client, which talks to real nodes over pgwire and records its operations in a history.

It uses psycopg if that is installed, or else txndb's driver. `txndb.workloads.recording` does the recording. When a
statement times out, the client shuts the socket down, and treats that like a connection reset.

Invariants:
1. An error that ended the connection is a `ConnectionLostError`, whatever its SQLSTATE, because it says nothing about
   the statement in flight.
2. SQLSTATEs 08007 and 40003 mean that the gateway itself does not know the outcome.
3. A COMMIT or an autocommit statement that got neither success nor a definite error (the outcome was unknown, it timed
   out or the connection broke) is recorded as an `UnknownOutcome`. That counts as a database bug if the gateway was
   alive throughout. This is decided only after the run, because a process's exit is detected later than its connections
   break.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from random import Random
from typing import Any, Final, Protocol

import msgspec

from txndb.checkers.history import History
from txndb.client import Error
from txndb.exceptions import OutcomeUnknownError, RetryError, SqlError
from txndb.exceptions.sqlstate import SqlState
from txndb.tools.connections import Channel, DriverChannel, StatementResult
from txndb.workloads.api import ConnectionLostError
from txndb.workloads.recording import RecordingClient

_UNKNOWN: Final = (SqlState.TRANSACTION_RESOLUTION_UNKNOWN, SqlState.STATEMENT_COMPLETION_UNKNOWN)


class UnknownOutcome(msgspec.Struct, frozen=True):
    """A commit for which the client never learned whether it succeeded.

    That counts as a database bug if the gateway, `node`, was alive from `from_s` to `to_s` (seconds since the run
    began). `index` is the operation's position in the history.
    """

    index: int
    node: int
    from_s: float
    to_s: float
    error: str


class Gateways(Protocol):
    """The source of the nodes that a client may connect to."""

    def gateways(self) -> list[tuple[int, str, int]]:
        """Return (number, host, port) of every node that should be serving."""


async def _open_channel(
    host: str, port: int, database: str, rng: Random, tls: dict[str, str] | None = None
) -> Channel:
    try:
        from txndb.tools.libpq import LibpqChannel
    except ImportError:
        return await DriverChannel.open(host, port, database, rng, tls)
    return await LibpqChannel.open(host, port, database, rng, tls)


class WireConnection:
    """One connection to one node."""

    def __init__(self, node: int, channel: Channel, timeout_s: float) -> None:
        self.node = node
        self.undecided = False
        """Whether the last statement sent may have committed and has no definite response."""
        self.heard_s = time.monotonic()
        """The time of the last response, at which the node's process was certainly alive."""
        self._channel = channel
        self._timeout_s = timeout_s
        self._timed_out = False

    @classmethod
    async def open(
        cls,
        gateway: tuple[int, str, int],
        rng: Random,
        timeout_s: float,
        database: str = "defaultdb",
        tls: dict[str, str] | None = None,
    ) -> WireConnection:
        """Log in, or raise `ConnectionLostError` if the node refuses."""
        node, host, port = gateway
        try:
            channel = await _open_channel(host, port, database, rng, tls)
        except Error as error:
            raise ConnectionLostError(f"cannot connect to node {node}: {error}") from error
        return cls(node, channel, timeout_s)

    @property
    def broken(self) -> bool:
        """Whether the connection is unusable."""
        return self._channel.broken

    @property
    def in_transaction(self) -> bool:
        """Whether a transaction block is open, failed or not."""
        return not self.broken and not self._channel.idle

    async def execute(self, sql: str, params: tuple[Any, ...] = ()) -> StatementResult:
        """Run one statement; raises the node's error as a `TxndbError`, or `ConnectionLostError`."""
        if self.broken:
            raise ConnectionLostError("the connection is closed")
        self.undecided = sql == "COMMIT" or not (self.in_transaction or sql.startswith("BEGIN"))
        timer = asyncio.get_running_loop().call_later(self._timeout_s, self._give_up)
        try:
            answer = await self._channel.ask(sql, params)
        except Error as error:
            meaning = self._meaning(error)
            if not isinstance(meaning, ConnectionLostError | OutcomeUnknownError):
                self._heard()
            raise meaning from error
        finally:
            timer.cancel()
        self._heard()
        return answer

    def close(self) -> None:
        """Hang up; the node notices and rolls back."""
        self._channel.close()

    def _heard(self) -> None:
        self.undecided = False
        self.heard_s = time.monotonic()

    def _give_up(self) -> None:
        self._timed_out = True
        self._channel.cut()

    def _meaning(self, error: Error) -> Exception:
        state = error.sqlstate
        if self._timed_out:
            return ConnectionLostError(f"no answer from node {self.node} within {self._timeout_s:g} s")
        if state in _UNKNOWN:
            return OutcomeUnknownError(error.message)
        if self.broken or not state:
            return ConnectionLostError(f"node {self.node}: {state} {error}")
        if state == RetryError.sqlstate:
            return RetryError(error.message, detail=error.detail)
        return SqlError(state, error.message, detail=error.detail)


class WireClient(RecordingClient):
    """One sequential client (`txndb.workloads.api.SqlClient`) of real nodes."""

    def __init__(
        self,
        number: int,
        nodes: Gateways,
        rng: Random,
        history: History,
        count: Callable[[str], None],
        *,
        clients: int,
        timeout_s: float,
        began_s: float,
        locking: bool = False,
        tls: dict[str, str] | None = None,
    ) -> None:
        """`began_s` is the monotonic time at which the history starts. `tls` holds libpq's TLS parameters."""
        super().__init__(number, rng, history, count, clients=clients, locking=locking)
        self.unknown_outcomes: list[UnknownOutcome] = []
        self._nodes = nodes
        self._tls = tls
        self._gateway: WireConnection | None = None
        """The last connection, also after it was dropped."""
        self._timeout_s = timeout_s
        self._began_s = began_s

    async def _open(self) -> WireConnection:
        gateways = self._nodes.gateways()
        if not gateways:
            self.machine = 0
            raise ConnectionLostError("no node is available")
        gateway = self.rng.choice(gateways)
        self.machine = gateway[0]
        self._gateway = await WireConnection.open(gateway, self.rng, self._timeout_s, tls=self._tls)
        if self.locking:  # A transaction that yields reads without locks.
            await self._gateway.execute("SET txndb.reader_yield_after = -1")
        return self._gateway

    def _now_us(self) -> int:
        return int((time.monotonic() - self._began_s) * 1e6)

    def _finish(self, kind: str, f: str, value: Any, key: Any, error: str | None = None) -> None:
        gateway = self._gateway
        if kind == "info" and gateway is not None and gateway.undecided:
            invoked = next(op for op in reversed(self._history.ops) if op.process == self.process)
            from_s = gateway.heard_s - self._began_s
            to_s = time.monotonic() - self._began_s
            self.unknown_outcomes.append(
                UnknownOutcome(invoked.index, gateway.node, from_s, to_s, error or "")
            )
        super()._finish(kind, f, value, key, error)
