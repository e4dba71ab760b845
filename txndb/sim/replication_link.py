"""A simulated replication connection, over which a node's real sender streams a slot."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from contextvars import Context
from typing import Final

from txndb.cluster.feed.walsender import start_replication
from txndb.pgwire import frontend
from txndb.pgwire.framing import HEADER_BYTES, Malformed
from txndb.sim.clients import ConnectionLostError, SimConnection
from txndb.sim.machine.host import SimHost
from txndb.sql.commands import replication
from txndb.sql.replication.commands import StartReplication
from txndb.sql.session.api import Result
from txndb.sql.session.session import Session

_WIRE_US: Final = 60
_NOWHERE: Final = Context()
UNREAD_MAX: Final = 20
"""The sender is paused while this many messages are unread."""


class _NodeEnd:
    """The sender's end of the link. It is used only in the node's process."""

    def __init__(self, transmit: Callable[[list[bytes]], None]) -> None:
        self.queue: deque[frontend.FrontendMessage | Malformed] = deque()
        self.out: list[bytes] = []
        self.writing_paused = False
        self.gone = False
        self._transmit = transmit
        self._arrival = asyncio.Event()
        self._resumed = asyncio.Event()

    def receive(self, message: frontend.FrontendMessage) -> None:
        self.queue.append(message)
        self._arrival.set()

    async def next(self) -> frontend.FrontendMessage | Malformed:
        while not self.queue:
            self._arrival.clear()
            await self._arrival.wait()
        return self.queue.popleft()

    def flush(self) -> None:
        self._transmit([message[HEADER_BYTES:] for message in self.out if message.startswith(b"d")])
        self.out.clear()

    async def drain(self) -> None:
        while self.writing_paused:
            self._resumed.clear()
            await self._resumed.wait()

    def on_unread(self, count: int) -> None:
        self.writing_paused = count >= UNREAD_MAX
        self._resumed.set()

    def join_copy_data(self, *, is_on: bool) -> None:
        """Do nothing, because this link never merges messages."""


class ReplicationLink:
    """The consumer's end of a replication connection. `sql` must be opened first, and also runs SQL."""

    def __init__(self, host: SimHost, timeout_us: int) -> None:
        assert host.incarnation is not None
        self.sql = SimConnection(host, timeout_us)
        self._loop = host.shared.loop
        self._node_context = host.incarnation.context
        self._node_end = _NodeEnd(self._transmit)
        self._unread: asyncio.Queue[bytes | BaseException] = asyncio.Queue()

    async def command(self, text: str) -> Result:
        """Run a replication command."""

        async def run(session: Session) -> Result:
            command = await replication.begin_command(session, text)
            if not isinstance(command, StartReplication):
                return await replication.run_command(session, command)
            await start_replication(self._node_end, session, command)
            return Result("START_REPLICATION")

        return await self.sql.run(lambda session: session.guard.run(run(session), is_endless=True))

    def start(self, text: str) -> None:
        """Begin a START_REPLICATION command. It ends with the connection's timeout at the latest."""

        def on_end(streaming: asyncio.Task[Result]) -> None:
            error = None if streaming.cancelled() else streaming.exception()
            self._unread.put_nowait(error or ConnectionLostError("the stream has ended"))

        self._loop.create_task(self.command(text)).add_done_callback(on_end)

    async def receive(self) -> bytes:
        """Return the content of the next CopyData message, or raise the error that has ended the stream."""
        message = await self._unread.get()
        self._node_end.on_unread(self._unread.qsize())
        if isinstance(message, BaseException):
            raise message
        return message

    def send(self, content: bytes) -> None:
        self._send(frontend.CopyData(content))

    def close(self) -> None:
        self._send(frontend.Terminate())
        self.sql.close()

    def _send(self, message: frontend.FrontendMessage) -> None:
        when_us = self._loop.now_us + _WIRE_US
        self._loop.call_at_us(when_us, self._node_end.receive, message, context=self._node_context)

    def _transmit(self, messages: list[bytes]) -> None:
        self._loop.call_at_us(self._loop.now_us + _WIRE_US, self._arrive, messages, context=_NOWHERE)

    def _arrive(self, messages: list[bytes]) -> None:
        for message in messages:
            self._unread.put_nowait(message)
        self._node_end.on_unread(self._unread.qsize())
