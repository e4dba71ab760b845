"""Simulated SQL clients: connections to gateways inside the simulator, and how clients behave on them.

A statement travels to its gateway, runs there as a task of the node's process, and its answer travels back. When the
process dies, the client sees its connection reset; when it hangs, the client gives up after its own timeout.

`txndb.workloads.recording` handles transactions, retries and the history.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextvars import Context
from random import Random
from typing import Any, Final, TypeVar, cast

import msgspec

from txndb.checkers.history import History
from txndb.exceptions import QueryCanceledError, TxndbError
from txndb.sim.machine.host import QueryResult, SimHost, SqlSession
from txndb.sim.machine.loop import VirtualLoop, settle, stack_of
from txndb.sim.machine.process import NodeCore
from txndb.sim.messages import ExtendedSession
from txndb.sim.wire import WireSession
from txndb.sql.catalog.parameters import SETTINGS
from txndb.sql.session.session import Session
from txndb.sql.session.shortcuts import pipelines
from txndb.sql.session.shortcuts.routing import Route
from txndb.workloads.api import ConnectionLostError as ConnectionLostError
from txndb.workloads.api import GaveUpError as GaveUpError
from txndb.workloads.recording import RecordingClient

DEFAULT_YIELD_MS: Final = int(SETTINGS["txndb.reader_yield_after"].default)

T = TypeVar("T")
_WIRE_US: Final = 60
_NOWHERE: Final = Context()
_RARELY: Final = 0.05
"""The probability of a client disconnect during an ordinary statement, relative to that during COMMIT."""


class ClientOptions(msgspec.Struct, frozen=True):
    """How often simulated clients misbehave or use the extended protocol. Each `float` field is a probability."""

    hang_up: float = 0.0
    """Share of COMMITs during which the client hangs up, before or after the node has answered."""
    dawdle: float = 0.0
    """The probability that a client pauses before a statement inside a transaction, while holding its locks."""
    dawdle_max_us: int = 50_000
    slow_reader: float = 0.0
    """The probability that a client is slow to read a chunk of a result, which delays the following chunks."""
    extended: float = 0.0
    """Share of transactions and autocommit statements that use the extended protocol."""


class ClientBehavior:
    """Decides at random when one simulated client disconnects, idles or reads slowly.

    `options` holds the probabilities, and may change during the run.
    """

    def __init__(
        self,
        options: ClientOptions,
        rng: Random,
        messages: Random | None = None,
        count: Callable[[str], None] = lambda what: None,
    ) -> None:
        """Set up the random choices for one client.

        `messages` is a separate random generator for the extended protocol. `count` is called with a name, such as
        "client_hung_up", each time the client misbehaves.
        """
        self.options = options
        self._rng = rng
        self._messages = messages
        self._count = count

    def wrap_protocol(self, session: SqlSession) -> SqlSession:
        """Wrap the session if this client uses the extended protocol."""
        if self._messages is None or not self.options.extended:
            return session
        return ExtendedSession(
            cast(Session | WireSession, session),
            lambda: self.options.extended,
            self._messages,
            self.reading_us,
        )

    def hang_up_after_us(self, sql: str) -> int:
        """Return how long after sending a statement the client disconnects, or 0 if it stays connected."""
        share = self.options.hang_up
        if not share or self._rng.random() >= (share if sql == "COMMIT" else share * _RARELY):
            return 0
        self._count("client_hung_up")
        return 1 + self._rng.randrange(self._rng.choice((200, 2_000, 20_000, 500_000)))

    def idle_us(self) -> int:
        """How long the client idles before its next statement."""
        return self._drawn_us("client_dawdled", self.options.dawdle)

    def reading_us(self) -> int:
        """Return how long the client spends reading one chunk of a result. This is 0 unless it chooses to be slow."""
        return self._drawn_us("client_read_slowly", self.options.slow_reader)

    def _drawn_us(self, what: str, share: float) -> int:
        if not share or self._rng.random() >= share:
            return 0
        self._count(what)
        return self._rng.randrange(self.options.dawdle_max_us)


class SimConnection:
    """One client's connection to one gateway's process."""

    def __init__(self, host: SimHost, timeout_us: int, behavior: ClientBehavior | None = None) -> None:
        assert host.incarnation is not None
        self._incarnation = host.incarnation
        self._host = host
        self._loop: VirtualLoop = host.shared.loop
        self._timeout_us = timeout_us
        self._behavior = behavior
        self._session: SqlSession | None = None
        self._node_session: Session | WireSession | None = None
        self._running: asyncio.Task[Any] | None = None
        """The node's task for this connection."""
        self._gone = False
        """Whether the node knows that the client has hung up."""
        self._waiting: asyncio.Future[Any] | None = None
        self._watch = self._incarnation.watch_death(self._reset)
        self._key = host.watch_stop(self._reset)
        self.broken = not host.ready

    async def open(
        self,
        database: str = "defaultdb",
        *,
        reader_yield_ms: int = DEFAULT_YIELD_MS,
        wire: Random | None = None,
    ) -> None:
        """Log in, with a value for `txndb.reader_yield_after`.

        With `wire`, the connection speaks the wire protocol, in a style that this generator draws. Otherwise it calls
        the node's session directly.
        """
        core = self._host.core
        if self.broken or core is None:
            raise ConnectionLostError("the node is not ready")

        async def log_in() -> SqlSession:
            session: SqlSession
            if wire is not None and isinstance(core, NodeCore):
                session = self._session = WireSession(core.pg_server, wire)
                await session.log_in("root", database)
            else:
                session = await core.new_session("root", database)
            if reader_yield_ms != DEFAULT_YIELD_MS:
                await session.execute(f"SET txndb.reader_yield_after = {reader_yield_ms}", ())
            return session

        session = await self._remote(log_in)
        self._node_session = session if isinstance(session, Session | WireSession) else None
        self._session = session if self._behavior is None else self._behavior.wrap_protocol(session)

    async def execute(self, sql: str, params: tuple[Any, ...] = ()) -> QueryResult:
        """Run one statement; raises the node's `TxndbError`, or `ConnectionLostError`."""
        session = self._session
        if self.broken or session is None:
            raise ConnectionLostError("the connection is closed")
        result: QueryResult
        behavior = self._behavior
        if behavior is None:
            result = await self._remote(lambda: session.execute(sql, params))
            return result
        if self.in_transaction and (idle_us := behavior.idle_us()):
            await asyncio.sleep(idle_us / 1e6)
            if self.broken:
                raise ConnectionLostError("the connection was reset while the client idled")
        hang_up_us = behavior.hang_up_after_us(sql)
        return await self._remote(lambda: session.execute(sql, params), hang_up_us)

    async def pipeline(self, sql: str, parameters: Sequence[tuple[Any, ...]]) -> list[QueryResult]:
        """Run a statement once for each tuple of parameters, as the wire server does when they arrive together."""
        session = self._node_session

        async def as_set() -> list[QueryResult]:
            assert session is not None
            if isinstance(session, WireSession):
                return [*await session.pipeline(sql, parameters)]
            prepared = await session.prepare("", sql)
            session.announce_prepared("")
            if self._gone or session.router.route(prepared.source, is_pipelined=True) is not Route.SET:
                return []
            return [
                result async for results in pipelines.run(session, prepared, parameters) for result in results
            ]

        if not self.broken and session is not None and session.status == "T":
            if results := await self._remote(as_set):
                return results
        return [await self.execute(sql, params) for params in parameters]

    async def run(self, work: Callable[[Session], Awaitable[T]]) -> T:
        """Run an operation other than a plain statement, such as COPY, on this connection's session at the node.

        Unlike `execute`, this injects no random pauses or disconnects.
        """
        if self.broken:
            raise ConnectionLostError("the connection is closed")
        return await self._remote(lambda: work(cast(Session, self._session)))

    @property
    def in_transaction(self) -> bool:
        """Whether a transaction block is open, failed or not."""
        return self._session is not None and self._session.status != "I"

    def close(self) -> None:
        """Hang up; the node notices and rolls back."""
        if not self.broken:
            self.broken = True
            self._incarnation.unwatch_death(self._watch)
            self._host.unwatch_stop(self._key)
            if self._session is not None:
                when = self._loop.now_us + _WIRE_US
                self._loop.call_at_us(when, self._hang_up, context=self._incarnation.context)

    async def _remote(self, work: Callable[[], Awaitable[T]], hang_up_us: int = 0) -> T:
        """Run `work` at the node. With `hang_up_us`, disconnect if it takes longer than that."""
        answer: asyncio.Future[T] = self._loop.create_future()
        self._waiting = answer
        now = self._loop.now_us
        self._loop.call_at_us(now + _WIRE_US, self._begin, work, answer, context=self._incarnation.context)
        patience_us = min(self._timeout_us, hang_up_us or self._timeout_us)
        timer = self._loop.call_at_us(now + patience_us, self._time_out, answer)
        try:
            return await answer
        except ConnectionLostError:
            self.close()
            raise
        finally:
            timer.cancel()
            self._waiting = None

    def _begin(self, work: Callable[[], Awaitable[T]], answer: asyncio.Future[T]) -> None:
        async def run() -> T:
            if self._gone:  # the request and the disconnect both arrived while the node was paused
                raise QueryCanceledError("statement canceled because the client disconnected")
            return await work()

        task = self._running = self._incarnation.spawn(run())
        task.add_done_callback(lambda done: self._answer(done, answer), context=self._incarnation.context)

    def _answer(self, done: asyncio.Task[T], answer: asyncio.Future[T]) -> None:
        """Send the node's reply to the client."""
        if self._host.stopping:
            done.cancelled() or done.exception()  # the connection has ended, so discard the result
            return
        error = asyncio.CancelledError() if done.cancelled() else done.exception()
        if error is not None and not isinstance(error, TxndbError | ConnectionLostError):
            where = f"n{self._host.machine}: a statement raised"
            self._loop.problems.append(f"{where} {type(error).__name__}: {error}\n{stack_of(error)}")
            error = ConnectionLostError(
                f"the statement raised an unexpected exception on node {self._host.machine}"
            )
        result = None if error is not None else done.result()
        self._loop.call_at_us(self._loop.now_us + _WIRE_US, settle, answer, error, result, context=_NOWHERE)

    def _reset(self) -> None:
        self.broken = True
        self._incarnation.unwatch_death(self._watch)
        self._host.unwatch_stop(self._key)
        answer = self._waiting
        if answer is not None:
            error = ConnectionLostError("connection reset")
            self._loop.call_at_us(self._loop.now_us + _WIRE_US, settle, answer, error, None, context=_NOWHERE)

    def _time_out(self, answer: asyncio.Future[Any]) -> None:
        if not answer.done():
            answer.set_exception(ConnectionLostError("timed out waiting for the node's response"))
            self.close()

    def _hang_up(self) -> None:
        """Act as the wire server does on a disconnect: cancel the statement, start no other, then end the session."""
        assert self._session is not None
        self._gone = True
        self._session.cancel(client_gone=True)
        self._incarnation.spawn(self._end(self._session))

    async def _end(self, session: SqlSession) -> None:
        if self._running is not None:
            await asyncio.wait([self._running])
        await session.close()


class Client(RecordingClient):
    """A workload's SQL client (`txndb.workloads.api.SqlClient`) that connects to random simulated nodes.

    It runs one operation at a time.
    """

    def __init__(
        self,
        number: int,
        hosts: list[SimHost],
        rng: Random,
        history: History,
        count: Callable[[str], None],
        *,
        clients: int,
        timeout_us: int,
        behavior: ClientBehavior | None = None,
        locking: bool = False,
        reader_yield_ms: int = DEFAULT_YIELD_MS,
        wire: Random | None = None,
    ) -> None:
        """Create a client. With `locking`, all reads take locks, so that no clock error can affect them.

        `wire` is passed to `SimConnection.open`.
        """
        super().__init__(number, rng, history, count, clients=clients, locking=locking)
        self._hosts = hosts
        self._wire = wire
        self._reader_yield_ms = reader_yield_ms
        self._timeout_us = timeout_us
        self.behavior = behavior
        self._loop = hosts[0].shared.loop

    async def pipeline(self, sql: str, parameters: Sequence[tuple[Any, ...]]) -> list[QueryResult]:
        if not isinstance(self._connection, SimConnection):
            raise ConnectionLostError("the connection was lost during the transaction")
        return await self._connection.pipeline(sql, parameters)

    async def _open(self) -> SimConnection:
        hosts = [host for host in self._hosts if not host.lost]
        host = hosts[self.rng.randrange(len(hosts))]
        self.machine = host.machine
        fresh = SimConnection(host, self._timeout_us, self.behavior)
        await fresh.open(reader_yield_ms=self._reader_yield_ms, wire=self._wire)
        self._count("direct_login" if self._wire is None else "wire_login")
        return fresh

    def _now_us(self) -> int:
        return self._loop.now_us
