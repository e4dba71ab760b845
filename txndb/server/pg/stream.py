"""The bytes of one PostgreSQL connection: messages in through a bounded queue, answers out as fast as they are read.

Invariants:
1. Reading pauses while QUEUE_BYTES_MAX bytes of messages wait.
2. Whoever writes waits at the transport's high-water mark (`drain`), for at most `unread_us`: a client that leaves its
   answer unread for that long is disconnected.
3. After the connection is lost every wait ends with `GoneError`.
4. A client whose machine vanished counts as lost (`txndb.silence`), also while reading pauses.

It does not know what messages mean. Driven by asyncio and by the task of `connection.PgConnection`.
"""

from __future__ import annotations

import asyncio
import logging
import socket
from collections import deque
from collections.abc import Callable
from typing import Any, Final, Protocol, cast

from txndb import silence
from txndb.limits import NodeLimits
from txndb.pgwire import backend, frontend
from txndb.server.pg.clienttext import answers_out, converted, strings_in
from txndb.server.pg.contract import WireBound
from txndb.sql.types.encodings import Encoding
from txndb.tls.tunnel import HANDSHAKE

QUEUE_BYTES_MAX: Final = 1024 * 1024

log = logging.getLogger(__name__)


class GoneError(Exception):
    """The client's connection is lost or the conversation is over; nothing more can be said."""


class Reader(Protocol):
    """Who talks to the client."""

    process_id: int

    def on_open(self, transport: asyncio.Transport) -> None:
        """The client is there."""

    def on_lost(self) -> None:
        """It is gone."""

    def before_wait(self) -> None:
        """Called before each wait for a message: raises `GoneError` if the conversation is to end here."""


class PgStream(asyncio.Protocol):
    """See the module's specification."""

    def __init__(self, limits: NodeLimits, reader: Reader) -> None:
        self._limits = limits
        self._reader = reader
        self._parser = frontend.FrontendParser(limits)
        self.queue: deque[Any] = deque()
        """Messages that wait; the reader may take them itself."""
        self._queued_bytes = 0
        self.out: list[bytes] = []
        """Answers that have not left."""
        self._complete_at = -1
        self._transport: asyncio.Transport | None = None
        self._waiter: asyncio.Future[None] | None = None
        self._drained: asyncio.Future[None] | None = None
        self._reading_paused = False
        self.writing_paused = False
        self.gone = False
        self._encoding: Encoding | None = None
        self._next_look: asyncio.TimerHandle | None = None
        self.on_handshake: Callable[[bytes], None] | None = None
        """Takes the connection's first bytes if they begin TLS."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)  # uvloop's are not subclasses of asyncio's
        self._reader.on_open(self._transport)
        if (sock := transport.get_extra_info("socket")) is not None:
            self._look_later(sock)

    def _look_later(self, sock: socket.socket) -> None:
        self._next_look = asyncio.get_running_loop().call_later(silence.LOOK_S, self._look, sock)

    def _look(self, sock: socket.socket) -> None:
        assert self._transport is not None
        if silence.has_vanished(sock):
            log.warning("connection %d: the client has vanished", self._reader.process_id)
            self._transport.abort()
        else:
            self._look_later(sock)

    # in

    def data_received(self, data: bytes) -> None:
        if self.gone:
            return
        if self.on_handshake is not None:
            on_handshake, self.on_handshake = self.on_handshake, None
            if data.startswith(HANDSHAKE):
                on_handshake(data)
                return
        queue = self.queue
        queue.extend(self._parser.feed(data))
        self._queued_bytes += len(data)
        if self._queued_bytes > QUEUE_BYTES_MAX and queue and not self._reading_paused:
            self._reading_paused = True
            assert self._transport is not None
            self._transport.pause_reading()
        if queue and self._waiter is not None:
            self.wake()

    def eof_received(self) -> bool:
        self._lost()
        return False

    def connection_lost(self, error: Exception | None) -> None:
        if self._next_look is not None:
            self._next_look.cancel()
        self._lost()

    def pause_writing(self) -> None:
        self.writing_paused = True

    def resume_writing(self) -> None:
        self.writing_paused = False
        if self._drained is not None and not self._drained.done():
            self._drained.set_result(None)
        self.wake()

    def _lost(self) -> None:
        if self.gone:
            return
        self.gone = True
        self._reader.on_lost()
        self.resume_writing()
        self.wake()

    def wake(self) -> None:
        """Let the reader look again whether it is to leave."""
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    @property
    def has_input(self) -> bool:
        """Whether anything has come that was not taken yet."""
        return bool(self.queue or self._parser.buffered_bytes)

    def write_to(self, transport: asyncio.Transport) -> None:
        """TLS has come between this and the socket."""
        self._transport = transport

    def trust(self) -> None:
        """The client has logged in: it may send long messages."""
        self._parser.trusted()

    def speak(self, client_encoding: str) -> None:
        """From now on the client's texts are in this encoding."""
        self._encoding = converted(client_encoding)
        self._parser.convert_strings(None if self._encoding is None else strings_in(self._encoding))

    async def next(self) -> Any:
        """The next message."""
        queue = self.queue
        while not queue:
            if self.gone:
                raise GoneError
            self._queued_bytes = 0
            if self._reading_paused:
                self._reading_paused = False
                assert self._transport is not None
                self._transport.resume_reading()
            self._reader.before_wait()
            self._waiter = asyncio.get_running_loop().create_future()
            await self._waiter
            self._waiter = None
        return queue.popleft()

    async def next_within(self, bound: WireBound | None) -> Any:
        """The next message; the bound's error when none comes in time."""
        if bound is None or self.queue:
            return await self.next()
        seconds, error = bound
        try:
            async with asyncio.timeout(max(seconds, 0.0)):
                return await self.next()
        except TimeoutError:
            raise error from None

    # out

    def complete(self, tag: str) -> None:
        """A statement has succeeded, unless that is withdrawn before it leaves."""
        self._complete_at = len(self.out)
        self.out.append(backend.command_complete(tag) if tag else backend.EMPTY_QUERY)

    def withdraw_complete(self) -> None:
        """What was said last of a success is not true."""
        if self._complete_at >= 0:
            self.out[self._complete_at] = b""

    def flush(self) -> None:
        """Send the answers."""
        out = self.out
        if out:
            if self._transport is not None and not self.gone:
                data = b"".join(out)
                self._transport.write(data if self._encoding is None else answers_out(data, self._encoding))
            out.clear()
            self._complete_at = -1

    def hang_up(self, last: bytes = b"") -> None:
        """Close the connection, after a last word if anybody hears it."""
        assert self._transport is not None
        if last and not self.gone and not self._transport.is_closing():
            self._transport.write(last)
        self._transport.close()

    async def drain(self) -> None:
        """Wait until the client has read enough; one that leaves its answer unread is given up."""
        try:
            async with asyncio.timeout(self._limits.unread_us / 1e6):
                while self.writing_paused and not self.gone:
                    self._drained = asyncio.get_running_loop().create_future()
                    await self._drained
                    self._drained = None
        except TimeoutError:
            log.warning("connection %d: the client does not read its answer", self._reader.process_id)
            assert self._transport is not None
            self._transport.abort()
            raise GoneError from None
        if self.gone:
            raise GoneError
