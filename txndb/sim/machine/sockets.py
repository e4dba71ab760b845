"""Simulated TCP connections to a node's SQL port, such as subscriptions make from other nodes.

Data arrives in order, with the delays of the network between the two machines, and waits while their link is blocked.
When either process ends, the data in flight is lost and the other side sees the end of the stream.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

from txndb.sim.machine.loop import Incarnation
from txndb.sim.machine.network import Network

RETRANSMIT_US: Final = 200_000


class Endpoint(NamedTuple):
    machine: int
    process: Incarnation


def host_name_of(machine: int) -> str:
    """Return the name under which a simulated node accepts SQL connections, on any port."""
    return f"node{machine}"


class _Direction:
    """One direction of a connection. Empty data is the end of the stream."""

    def __init__(
        self, network: Network, source: Endpoint, target: Endpoint, deliver: Callable[[bytes], None]
    ) -> None:
        self._network = network
        self._link = source.machine, target.machine
        self._target = target.process
        self._deliver = deliver
        self._in_flight: deque[bytes] = deque()
        self.is_ended = False

    def send(self, data: bytes) -> None:
        if self.is_ended:
            return
        self.is_ended = not data
        if not self._in_flight:
            self._network.later(self._network.delay_us(*self._link), self._arrive)
        self._in_flight.append(data)

    def reset(self) -> None:
        if not self.is_ended:
            self._in_flight.clear()
            self.send(b"")

    def _arrive(self) -> None:
        if self._network.is_blocked(*self._link) or self._network.is_clogged(*self._link):
            self._network.later(RETRANSMIT_US, self._arrive)
            return
        while self._in_flight:
            self._target.call_soon(self._deliver, self._in_flight.popleft())


class SimSocket:
    """The client's end of a connection. See `txndb.cluster.environment.OutgoingSocket`."""

    def __init__(self, sockets: Sockets, network: Network, client: Endpoint, server: Listener) -> None:
        self._sockets = sockets
        self._received: asyncio.Queue[bytes] = asyncio.Queue()
        self._to_server = _Direction(network, client, server.endpoint, server.accept(self._transmit))
        self._to_client = _Direction(network, server.endpoint, client, self._received.put_nowait)
        self._watches = [
            (end.process, end.process.watch_death(self.reset)) for end in (client, server.endpoint)
        ]

    def _transmit(self, messages: list[bytes]) -> None:
        for message in messages:
            self._to_client.send(self._sockets.rewrite(message))

    async def receive(self) -> bytes:
        return await self._received.get()

    def send(self, data: bytes) -> None:
        self._to_server.send(data)

    async def start_tls(self, host: str, parameters: Mapping[str, str]) -> bytes | None:
        raise ConnectionError("the simulator has no TLS")

    def reset(self) -> None:
        self._to_server.reset()
        self._to_client.reset()
        self.close()

    def close(self) -> None:
        self._to_server.send(b"")
        self._sockets.open.pop(self, None)
        for process, key in self._watches:
            process.unwatch_death(key)


class Listener(NamedTuple):
    endpoint: Endpoint
    accept: Callable[[Callable[[list[bytes]], None]], Callable[[bytes], None]]
    """Takes the function that sends messages to a new client, and returns the one that handles its data."""


class Sockets:
    """The listeners and connections of one simulation."""

    def __init__(self) -> None:
        self.listeners: dict[str, Listener] = {}
        self.open: dict[SimSocket, None] = {}
        self.rewrite: Callable[[bytes], bytes] = bytes
        """Changes the messages that servers send, to imitate another publisher."""

    def connect(self, network: Network, client: Endpoint, host: str) -> SimSocket:
        listener = self.listeners.get(host)
        if listener is None or not listener.endpoint.process.alive:
            raise ConnectionRefusedError("connection refused")
        socket = SimSocket(self, network, client, listener)
        self.open[socket] = None
        return socket


class ServerTransport(asyncio.Transport):
    """The asyncio transport of a simulated node's client connection. `deliver` gets its data, and b"" at its end."""

    def __init__(self, deliver: Callable[[bytes], None]) -> None:
        super().__init__()
        self._deliver = deliver
        self._closing = False

    def write(self, data: bytes | bytearray | memoryview) -> None:
        self._deliver(bytes(data))

    def is_closing(self) -> bool:
        return self._closing

    def close(self) -> None:
        if not self._closing:
            self._closing = True
            self._deliver(b"")

    def abort(self) -> None:
        self.close()

    def pause_reading(self) -> None:
        """Do nothing, because a program that waits for a response sends nothing."""

    def resume_reading(self) -> None:
        """Do nothing, because `pause_reading` never pauses anything."""

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Do nothing, because the client accepts all data at once."""

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return ("127.0.0.1", 0) if name == "peername" else default
