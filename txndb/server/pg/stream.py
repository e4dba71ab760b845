"""Buffering and flow control for one client connection: a bounded queue of parsed messages, and a buffer of responses.

`connection.PgConnection` consumes the messages and interprets them.

Invariants:
1. Reading from the socket pauses while more than QUEUE_BYTES_MAX bytes or QUEUE_MESSAGES_MAX messages are queued.
2. When the socket's write buffer is full, `drain` waits for the client to read. A client that does not do so within
   `unread_us` is disconnected as soon as it blocks another session.
3. After the connection is lost, every wait ends with `GoneError`.
4. The connection counts as lost if the client's machine stops responding (`txndb.host.silence`), even while reading is
   paused.
5. Large buffers count against the node's memory budget (rule A5).
"""

from __future__ import annotations

import asyncio
import logging
import socket
from collections import deque
from collections.abc import Callable
from typing import Final, Protocol, cast

from txndb.host import silence
from txndb.memory.budget import SMALL_BYTES, MemoryKind
from txndb.memory.holdings import Charge, Holdings
from txndb.pgwire import backend, frontend
from txndb.pgwire.framing import Malformed
from txndb.pgwire.frontend import FrontendMessage
from txndb.resources.limits import NodeLimits
from txndb.resources.scheduler import Wakeup
from txndb.server.pg.clienttext import request_transcoder, transcode_responses, transcoding_for
from txndb.server.pg.contract import WireTimeout
from txndb.sql.types.encodings import Encoding
from txndb.tls.tunnel import HANDSHAKE

QUEUE_MESSAGES_MAX: Final = 4096
"""The most queued messages. COPY often sends a short message for each row, and parsing a full queue of them would
stall the node.
"""
COPY_BYTES_MAX: Final = 64 * 1024
"""The queue's size limit during COPY FROM STDIN. It is lower than QUEUE_BYTES_MAX because consecutive CopyData messages
are merged, so QUEUE_MESSAGES_MAX does not bound how many are parsed at once.
"""
OUT_BYTES_FLUSH: Final = 64 * 1024
"""Rows and COPY data are sent once this many bytes of them have accumulated."""
QUEUE_BYTES_MAX: Final = 1024 * 1024
BLOCKER_CHECK_S: Final = 5.0
"""How often the node looks whether a client that has exceeded `unread_us` blocks anybody."""
TERMINATED_UNREAD_S: Final = 1.0
"""How long the client of a terminated session may leave its responses unread."""

log = logging.getLogger(__name__)

ClientMessage = FrontendMessage | Malformed


class GoneError(Exception):
    """The client's connection is lost or closed, and nothing more can be sent."""


class StreamConsumer(Protocol):
    """The consumer of a stream's messages and events."""

    process_id: int

    def on_open(self, transport: asyncio.Transport) -> None:
        """Called when the client has connected."""

    def on_lost(self) -> None:
        """Called when the connection is lost."""

    def take_messages(self) -> bool:
        """Called when messages arrive. Return True if the fast path has taken them, so the connection's task need not
        be woken.
        """

    async def blocks_others(self) -> bool:
        """Return whether a client that does not read is keeping others from their work."""

    def before_wait(self) -> None:
        """Called before each wait for a message. It raises `GoneError` to end the connection."""


class PgStream(asyncio.Protocol):
    """The buffered pgwire message stream of one client connection, with backpressure on both reads and writes."""

    def __init__(self, limits: NodeLimits, consumer: StreamConsumer) -> None:
        self._consumer = consumer
        self._parser = frontend.FrontendParser(limits)
        self.queue: deque[ClientMessage] = deque()
        """The received messages that are not handled yet. The consumer may pop them itself."""
        self._queued_bytes = 0
        self.out: list[bytes] = []
        """The responses that are not sent yet."""
        self._complete_at = -1
        self._transport: asyncio.Transport | None = None
        self._waiter: Wakeup | None = None
        self._drained: asyncio.Future[None] | None = None
        self._reading_paused = False
        self.writing_paused = False
        self.gone = False
        self.is_held = False
        """Whether the fast path is running the statement at the head of the queue. The connection's task must not touch
        the queue until `release`.
        """
        self._awaits_release = False
        self._encoding: Encoding | None = None
        self._liveness_timer: asyncio.TimerHandle | None = None
        self.on_handshake: Callable[[bytes], None] | None = None
        """This callback gets the connection's first bytes if they start a TLS handshake."""
        self.is_tls_granted = False
        """Whether the supervisor has accepted the client's SSLRequest, so that the handshake is not direct TLS."""
        self._holdings: Holdings | None = None
        self._input_charge: Charge | None = None
        self._output_charge: Charge | None = None
        self._unread_s = limits.unread_us / 1e6
        self._is_terminated = False
        self._unread_timeout: asyncio.Timeout | None = None

    def count_buffers_in(self, holdings: Holdings) -> None:
        """Count large buffers for a session from now on."""
        self._holdings = holdings

    def _charge_for(self, size: int, charge: Charge | None) -> Charge | None:
        """Count a buffer. It exists already, so if there is no room for it, the largest holder has to give way."""
        if self._holdings is None or self.gone:
            return None
        charge = charge or self._holdings.charge(MemoryKind.NETWORK)
        charge.resize(size, may_refuse=False)
        self._holdings.budget.relieve()
        return charge

    def _count_input(self, queued_bytes: int) -> None:
        size = max(queued_bytes, self._parser.buffered_bytes)
        self._input_charge = self._charge_for(size, self._input_charge) if size >= SMALL_BYTES else None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)  # uvloop's are not subclasses of asyncio's
        self._loop = (
            asyncio.get_running_loop()
        )  # Python 3.11 makes a system call each time that it looks for it.
        self._consumer.on_open(self._transport)
        if (sock := transport.get_extra_info("socket")) is not None:
            self._schedule_liveness_check(sock)

    def _schedule_liveness_check(self, sock: socket.socket) -> None:
        self._liveness_timer = self._loop.call_later(silence.LOOK_S, self._check_liveness, sock)

    def _check_liveness(self, sock: socket.socket) -> None:
        assert self._transport is not None
        if silence.has_vanished(sock):
            log.warning("connection %d: the client's machine stopped responding", self._consumer.process_id)
            self._transport.abort()
        else:
            self._schedule_liveness_check(sock)

    # input

    def data_received(self, data: bytes) -> None:
        if self.gone:
            return
        if self.on_handshake is not None:
            on_handshake = self.on_handshake
            self.on_handshake = None
            if data.startswith(HANDSHAKE):
                on_handshake(data)
                return
        queue = self.queue
        queue.extend(self._parser.feed(data))
        self._queued_bytes += len(data)
        is_full = self._queued_bytes > QUEUE_BYTES_MAX or len(queue) > QUEUE_MESSAGES_MAX
        if self._queued_bytes > COPY_BYTES_MAX and queue and type(queue[-1]) is frontend.CopyData:
            is_full = True
        if is_full and queue and not self._reading_paused:
            self._reading_paused = True
            assert self._transport is not None
            self._transport.pause_reading()
        waiter = self._waiter
        if self._queued_bytes >= SMALL_BYTES or self._input_charge is not None:
            self._count_input(self._queued_bytes if waiter is None else 0)
        if (
            queue
            and waiter is not None
            and not (self.is_held or waiter.done() or self._consumer.take_messages())
        ):
            waiter.resume_task()

    def release(self, handled: int) -> None:
        """Resume normal message handling after the fast path, and drop the `handled` messages that it consumed. Wake
        the connection's task if it has work to do.
        """
        self.is_held = False
        queue = self.queue
        for _ in range(handled):
            queue.popleft()
        if queue or self._awaits_release or self._reading_paused or self.writing_paused:
            self.wake()
        else:
            self._queued_bytes = 0

    def resume(self) -> None:
        """Hand the statement at the head of the queue to the connection's task, and run that now if it is waiting."""
        self.is_held = self._awaits_release = False
        if self._waiter is not None and not self._waiter.done():
            self._waiter.resume_task()

    def eof_received(self) -> bool:
        self._lost()
        return False

    def connection_lost(self, error: Exception | None) -> None:
        if self._liveness_timer is not None:
            self._liveness_timer.cancel()
        self._lost()

    def pause_writing(self) -> None:
        self.writing_paused = True

    def resume_writing(self) -> None:
        self.writing_paused = False
        self._output_charge = None
        if self._drained is not None and not self._drained.done():
            self._drained.set_result(None)
        self.wake()

    def _lost(self) -> None:
        if self.gone:
            return
        self.gone = True
        self._input_charge = None
        self._consumer.on_lost()
        self.resume_writing()
        self.wake()

    def wake(self) -> None:
        """Wake the consumer, so that it checks again whether the connection should end."""
        if self.is_held:
            self._awaits_release = True
        elif self._waiter is not None and not self._waiter.done():
            self._awaits_release = False
            self._waiter.set_result(None)

    @property
    def has_input(self) -> bool:
        """Whether any received input is not consumed yet."""
        return bool(self.queue or self._parser.buffered_bytes)

    def write_to(self, transport: asyncio.Transport) -> None:
        """Write through the TLS layer that was inserted above the socket."""
        self._transport = transport

    def trust_client(self) -> None:
        """Allow full-size messages, now that the client has logged in."""
        self._parser.trust_peer()
        self._parser.join_copy_data()

    def join_copy_data(self, *, is_on: bool) -> None:
        """Choose whether consecutive CopyData messages are merged, which suits COPY but not replication."""
        self._parser.join_copy_data(is_on=is_on)

    def set_client_encoding(self, client_encoding: str) -> None:
        """Transcode the client's text from and to this encoding from now on."""
        self._encoding = transcoding_for(client_encoding)
        self._parser.convert_strings(None if self._encoding is None else request_transcoder(self._encoding))

    async def next(self) -> ClientMessage:
        """Wait for the next message."""
        while not self.queue:
            await self.wait()
        return self.queue.popleft()

    async def wait(self) -> None:
        """Wait until messages arrive or `wake` is called.

        Call it only when the queue is empty, or while the fast path is running its first statement (`is_held`).
        """
        if not self.is_held:
            if self.gone:
                raise GoneError
            self._queued_bytes = 0
            if self._input_charge is not None:
                self._count_input(0)
            if self._reading_paused:
                self._reading_paused = False
                assert self._transport is not None
                self._transport.resume_reading()
            self._consumer.before_wait()
        self._waiter = Wakeup(loop=self._loop)
        await self._waiter
        self._waiter = None

    async def next_within(self, timeout: WireTimeout | None) -> ClientMessage:
        """Wait for the next message, and raise the timeout's error if none arrives in time."""
        if timeout is None or self.queue:
            return await self.next()
        seconds, error = timeout
        try:
            async with asyncio.timeout(max(seconds, 0.0)):
                return await self.next()
        except TimeoutError:
            raise error from None

    # output

    def complete(self, tag: str) -> None:
        """Queue a statement's CommandComplete, or EmptyQueryResponse if `tag` is empty. `withdraw_complete` can take it
        back.
        """
        self._complete_at = len(self.out)
        self.out.append(backend.command_complete(tag) if tag else backend.EMPTY_QUERY)

    def withdraw_complete(self) -> None:
        """Withdraw the last CommandComplete if it is not sent yet."""
        if self._complete_at >= 0:
            self.out[self._complete_at] = b""

    def flush(self) -> None:
        """Send the queued responses."""
        out = self.out
        if out:
            if self._transport is not None and not self.gone:
                data = b"".join(out)
                self._transport.write(
                    data if self._encoding is None else transcode_responses(data, self._encoding)
                )
                if self.writing_paused:
                    charge = self._output_charge
                    size = len(data) + (charge.bytes if charge is not None else 0)
                    self._output_charge = self._charge_for(size, charge)
            out.clear()
            self._complete_at = -1

    def send_ahead(self, message: bytes) -> None:
        """Send a message at once. The queued responses stay queued, so a CommandComplete can still be withdrawn."""
        if self._transport is not None and not self.gone:
            self._transport.write(
                message if self._encoding is None else transcode_responses(message, self._encoding)
            )

    def hang_up(self, last: bytes = b"") -> None:
        """Close the connection, after sending `last` if the client is still there."""
        assert self._transport is not None
        if last and not self.gone and not self._transport.is_closing():
            self._transport.write(last)
        self._transport.close()
        if self.writing_paused:  # A transport stays open until it has sent its buffer.
            self._loop.call_later(self._unread_s, self._transport.abort)

    def limit_unread(self) -> None:
        """Stop waiting for a client that does not read, because its session has to end."""
        self._is_terminated = True
        self._unread_s = min(self._unread_s, TERMINATED_UNREAD_S)
        timeout = self._unread_timeout
        if timeout is not None and not timeout.expired():
            timeout.reschedule(self._loop.time() + self._unread_s)

    async def drain(self) -> None:
        """Wait until the client has read enough. Disconnect it if it takes too long, and others wait for it."""
        wait_s = self._unread_s
        while not await self._drains_within(wait_s):
            if self._is_terminated or (await self._consumer.blocks_others() and self.writing_paused):
                log.warning(
                    "connection %d: disconnecting a client that stopped reading its results",
                    self._consumer.process_id,
                )
                assert self._transport is not None
                self._transport.abort()
                raise GoneError
            wait_s = min(self._unread_s, BLOCKER_CHECK_S)
        if self.gone:
            raise GoneError

    async def _drains_within(self, wait_s: float) -> bool:
        try:
            async with asyncio.timeout(wait_s) as self._unread_timeout:
                while self.writing_paused and not self.gone:
                    self._drained = self._loop.create_future()
                    await self._drained
                    self._drained = None
        except TimeoutError:
            return False
        finally:
            self._unread_timeout = None
        return True
