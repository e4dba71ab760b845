"""Carries the bytes of one real socket to a simulated node and back.

    socket --receive--> input --submit--> (the sender's delay) --> Link
    socket <---send---- output <--release-- answers <------------- Link

`receive` and `send` may run in any thread at any time, and have no effect on the simulation. `submit` and `release` run
only at points that the seed decides. The port's lock guards them all.
"""

from __future__ import annotations

import socket
from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from contextvars import Context
from typing import Final, NamedTuple

from txndb.exceptions.sqlstate import SqlState
from txndb.pgwire import backend, frontend
from txndb.sim.machine.loop import VirtualLoop
from txndb.testing.clients import Sender
from txndb.testing.link import Link
from txndb.testing.sockets.balancer import Balancer
from txndb.testing.sockets.requests import Requests
from txndb.testing.tap import Tap

_CHUNK_BYTES: Final = 1 << 20
_NO_NODE: Final = backend.response(
    b"E",
    (
        ("S", "FATAL"),
        ("V", "FATAL"),
        ("C", SqlState.CANNOT_CONNECT_NOW),
        ("M", "no simulated node is serving at this address"),
    ),
)


class _Delivery(NamedTuple):
    """Input that is on its way to the node."""

    sender: Sender
    data: bytearray


class Relay:
    """One connection of an application."""

    def __init__(
        self,
        sock: socket.socket,
        node: int,
        lock: AbstractContextManager[object],
        on_answer: Callable[[Relay], None],
    ) -> None:
        self.sock = sock
        self.is_blocking = False
        """Whether the driver waits for answers in C code, where its thread cannot give up the turn by itself."""
        self.is_held = False
        """Whether such a thread is waiting, and must get nothing before its next turn."""
        self.is_from_client = False
        """Whether a simulated client has sent the latest input."""
        self.has_input = False
        self.is_readable = True
        self.output = bytearray()
        self._node = node
        self._lock = lock
        self._on_answer = on_answer
        self._startup = frontend.FrontendParser()
        self._first_bytes = bytearray()
        self._requests: Requests | None = None
        self._cancel_request: frontend.CancelRequest | None = None
        self._input = bytearray()
        self._delivery: _Delivery | None = None
        self._link: Link | None = None
        self._tap: Tap | None = None
        self._answers = bytearray()
        self._has_whole_answer = False
        self._has_node_hung_up = False
        self._must_close = False

    @property
    def is_waiting(self) -> bool:
        """Whether the application is waiting for an answer."""
        if self._requests is None or self._has_node_hung_up or not self.is_readable:
            return False
        return self._requests.is_waiting

    @property
    def is_established(self) -> bool:
        return self._link is not None

    @property
    def is_finished(self) -> bool:
        """Whether the socket is of no more use."""
        return not self.is_readable or (self._must_close and not self.output)

    # --- the socket's side

    def receive(self) -> None:
        try:
            data = self.sock.recv(_CHUNK_BYTES)
        except BlockingIOError:
            return
        except OSError:
            data = b""
        if not data:
            self.hang_up()
        elif self._requests is None:
            self._receive_first(data)
        else:
            self._requests.on_client_data(data)
            self._input += data
            self.has_input = True
            if self._requests.has_terminated:  # A driver may wait for the server to close its end.
                self.hang_up()

    def _receive_first(self, data: bytes) -> None:
        """Handle the packets before the startup, whose answers take no virtual time."""
        self._first_bytes += data
        for message in self._startup.feed(data):
            packet = self._first_bytes[: int.from_bytes(self._first_bytes[:4])]
            del self._first_bytes[: len(packet)]
            if isinstance(message, frontend.SSLRequest | frontend.GSSENCRequest):
                self.output += b"N"
            elif isinstance(message, frontend.Startup):
                self._requests = Requests()
                self._requests.on_client_data(bytes(self._first_bytes))
                self._input += packet + self._first_bytes
                self.has_input = True
                return
            else:
                self._cancel_request = message if isinstance(message, frontend.CancelRequest) else None
                self.hang_up()

    def send(self) -> None:
        try:
            del self.output[: self.sock.send(self.output[:_CHUNK_BYTES])]
        except BlockingIOError:
            return
        except OSError:
            self.output.clear()  # The next `receive` finds the end of the stream.

    def hang_up(self) -> None:
        """End the connection. The node learns of it with the next `submit`."""
        self.is_readable = False
        self.has_input = True

    def cancel(self) -> None:
        """Cancel the running statement with the next `submit`."""
        self._cancel_request = self._requests.cancel_request if self._requests else None
        self.has_input = True

    # --- the simulation's side

    def submit(self, loop: VirtualLoop, balancer: Balancer, sender: Sender) -> None:
        """Send the input on its way. A new request first waits for as long as its sender hesitates."""
        self.has_input = False
        if self._delivery is None:
            is_request = self.is_established and self.is_readable
            delay_s = sender.client.draw_delay_s() if sender.client and is_request else 0
            self._delivery = _Delivery(sender, bytearray())
            loop.call_at_us(loop.now_us + round(delay_s * 1e6), self._deliver, balancer, context=Context())
        self._delivery.data.extend(self._input)
        self._input.clear()

    def _deliver(self, balancer: Balancer) -> None:
        with self._lock:
            delivery = self._delivery
            assert delivery is not None
            self._delivery = None
            if delivery.data and not self._has_node_hung_up:
                self._send_to_node(balancer, delivery)
            if self._cancel_request is not None:
                balancer.cancel(self._cancel_request)
                self._cancel_request = None
            if self._link is not None and not self.is_readable and not self.has_input:
                self._link.close()

    def _send_to_node(self, balancer: Balancer, delivery: _Delivery) -> None:
        if self._link is None or self._tap is None:
            try:
                self._link, self._tap = balancer.open_link(self._node)
            except OSError:
                self._answers += _NO_NODE
                self._has_node_hung_up = True
                self._on_answer(self)
                return
            self._link.on_input = self._take_answers
        self._tap.sender = delivery.sender
        with suppress(ConnectionResetError):  # The link then reports its end.
            self._link.sendall(bytes(delivery.data))
        self._take_answers()

    def _take_answers(self) -> None:
        assert self._link is not None
        assert self._requests is not None
        with self._lock:
            while self._link.has_input(0) and not self._has_node_hung_up:
                data = self._link.recv(_CHUNK_BYTES)
                self._has_node_hung_up = not data
                self._answers += data
                self._has_whole_answer |= self._requests.on_server_data(data)
            if self._has_whole_answer or not self.is_waiting:
                self._on_answer(self)

    def release(self) -> None:
        """Let the application have the answers so far."""
        self.output += self._answers
        self._answers.clear()
        self._has_whole_answer = False
        self._must_close = self._has_node_hung_up
