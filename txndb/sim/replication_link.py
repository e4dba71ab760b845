"""A simulated replication connection, over which a node's real sender streams a slot."""

from __future__ import annotations

import asyncio
from contextvars import Context
from typing import Final

from txndb.pgwire import frontend
from txndb.pgwire.framing import HEADER_BYTES
from txndb.sim.clients import ConnectionLostError, SimConnection
from txndb.sim.machine.host import SimHost
from txndb.sim.machine.publisher import NodeEnd
from txndb.sql.session.api import Result

_WIRE_US: Final = 60
_NOWHERE: Final = Context()


class ReplicationLink:
    """The consumer's end of a replication connection. `sql` must be opened first, and also runs SQL."""

    def __init__(self, host: SimHost, timeout_us: int) -> None:
        assert host.incarnation is not None
        self.sql = SimConnection(host, timeout_us)
        self._loop = host.shared.loop
        self._node_context = host.incarnation.context
        self._node_end = NodeEnd(self._transmit)
        self._unread: asyncio.Queue[bytes | BaseException] = asyncio.Queue()

    async def command(self, text: str) -> Result:
        """Run a replication command."""
        return await self.sql.run(lambda session: self._node_end.run_command(session, text))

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
        contents = [message[HEADER_BYTES:] for message in messages if message.startswith(b"d")]
        self._loop.call_at_us(self._loop.now_us + _WIRE_US, self._arrive, contents, context=_NOWHERE)

    def _arrive(self, messages: list[bytes]) -> None:
        for message in messages:
            self._unread.put_nowait(message)
        self._node_end.on_unread(self._unread.qsize())
