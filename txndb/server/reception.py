"""The supervisor's side of a new SQL connection: it finds out which node the client wants, and passes the socket on.

The startup message or the TLS ClientHello is only peeked at, so the worker reads it as usual. A request for encryption
comes before either. The supervisor answers it as a worker would, but never holds a key or sees a password.

Invariants:
1. Every connection is offered to the workers, at the latest after `PATIENCE_S`. Workers refuse what is malformed.
2. At most `WAITING_MAX` connections wait here. Any further one is passed on unread, so silent clients block nobody.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from txndb.pgwire import frontend
from txndb.pgwire.wanted_node import RECORD_HEADER_BYTES, node_in_client_hello, node_in_startup
from txndb.tls.tunnel import HANDSHAKE

PATIENCE_S: Final = 2.0
WAITING_MAX: Final = 256
PEEKED_BYTES_MAX: Final = RECORD_HEADER_BYTES + (1 << 14)
"""The size of the largest TLS record. A startup message is smaller."""

PassOn = Callable[[int, int, bool], None]
"""Gives a socket to a worker. It takes the descriptor, the wanted node or 0, and whether TLS has been granted."""


class Reception:
    """Accepts the connections of a machine's SQL address."""

    def __init__(self, pass_on: PassOn, *, has_tls: bool) -> None:
        self._pass_on = pass_on
        self._has_tls = has_tls
        self._waiting: set[asyncio.Task[None]] = set()

    def new_protocol(self) -> asyncio.Protocol:
        """Return the protocol for a new connection. The event loop must not read before `connection_made`."""
        return _Accepted(self._on_accepted)

    def _on_accepted(self, descriptor: int) -> None:
        client = None
        if len(self._waiting) < WAITING_MAX:
            with suppress(OSError):  # There may be no free descriptor.
                client = socket.socket(fileno=socket.dup(descriptor))
        if client is None:
            self._pass_on(descriptor, 0, False)
            return
        task = asyncio.create_task(self._receive(client))
        self._waiting.add(task)
        task.add_done_callback(self._waiting.discard)

    async def _receive(self, client: socket.socket) -> None:
        with client:
            client.setblocking(False)
            arrival = _Arrival(client, has_tls=self._has_tls)
            node = 0
            with suppress(OSError):  # This includes the timeout.
                async with asyncio.timeout(PATIENCE_S):
                    node = await arrival.wanted_node()
            self._pass_on(client.fileno(), node, arrival.is_tls_granted)


class _Accepted(asyncio.Protocol):
    """Takes a new connection away from the event loop, before any byte of it is read."""

    def __init__(self, on_accepted: Callable[[int], None]) -> None:
        self._on_accepted = on_accepted

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._on_accepted(transport.get_extra_info("socket").fileno())
        transport.close()


class _Arrival:
    """The first messages of one connection."""

    def __init__(self, client: socket.socket, *, has_tls: bool) -> None:
        self._client = client
        self._has_tls = has_tls
        self.is_tls_granted = False

    async def wanted_node(self) -> int:
        """Answer each kind of request for encryption once, and return the node that the next message names, or 0."""
        answered: set[object] = set()
        while True:
            head = await self._peek(RECORD_HEADER_BYTES)
            if head.startswith(HANDSHAKE):
                return node_in_client_hello(await self._peek(RECORD_HEADER_BYTES + int.from_bytes(head[3:5])))
            size = int.from_bytes(head[:4])
            if self.is_tls_granted or size > PEEKED_BYTES_MAX:
                return 0
            data = await self._peek(size)
            match frontend.FrontendParser().feed(data[:size]):
                case [frontend.Startup() as startup]:
                    return node_in_startup(startup.parameters)
                case [frontend.SSLRequest() | frontend.GSSENCRequest() as request]:
                    if request in answered or len(data) > size:
                        return 0
                    answered.add(request)
                    self._client.recv(size)
                    self.is_tls_granted = self._has_tls and isinstance(request, frontend.SSLRequest)
                    self._client.send(b"S" if self.is_tls_granted else b"N")
                case _:
                    return 0

    async def _peek(self, count: int) -> bytes:
        """Wait for `count` bytes, and return all that have arrived. These are fewer if the client has hung up."""
        loop = asyncio.get_running_loop()
        client = self._client
        with suppress(BlockingIOError):
            if len(data := client.recv(PEEKED_BYTES_MAX, socket.MSG_PEEK)) >= count:
                return data
        is_readable = asyncio.Event()
        # Peeked bytes keep a socket readable, so only the low-water mark makes it wait for more.
        client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, min(count, PEEKED_BYTES_MAX))
        loop.add_reader(client, is_readable.set)
        try:
            await is_readable.wait()
        finally:
            loop.remove_reader(client)
            client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, 1)
        return client.recv(PEEKED_BYTES_MAX, socket.MSG_PEEK)
