"""The loopback ports of a simulated cluster, which any PostgreSQL driver can use.

The kernel moves bytes in real time, but the simulation sees them only at points that the seed decides:

- What a client has sent is submitted when its turn ends, or when one of its asyncio tasks suspends.
- Answers are released between turns, and only when they are whole.

A driver that waits in Python gives up its turn there (`virtual.polling`). psycopg2 waits in C instead. So a background
thread reads all sockets, and ends the turn for it when a whole request has arrived. The same thread runs the simulation
for requests that arrive while no clients are running, such as those of the test function itself.

Invariants:
1. After `exchange`, all bytes that either side has sent have arrived, as far as the receiver's buffer allows.
2. A thread that waits in C gets no byte before its next turn.
3. The scheduler's lock is never acquired while the port's is held.
"""

from __future__ import annotations

import selectors
import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Final

from txndb.testing.clients import Sender
from txndb.testing.sockets import addresses
from txndb.testing.sockets.balancer import Balancer
from txndb.testing.sockets.relay import Relay
from txndb.testing.virtual.scheduler import Scheduler, current_scheduler

_LOOK_S: Final = 0.05
"""How often the background thread looks whether a run has ended, while a request from outside the run is waiting."""


class Port:
    """The listening sockets and connections of one cluster. They outlast the schedulers of an exploration's seeds."""

    def __init__(self) -> None:
        self.has_input = False
        self.has_connected = False
        """Whether the application has opened a connection since this was last cleared."""
        self._balancer: Balancer | None = None
        self._scheduler: Scheduler | None = None
        self._lock = threading.RLock()
        self._selector = selectors.DefaultSelector()
        self._listeners: dict[int, socket.socket] = {}
        self._numbers: set[int] = set()
        self._relays: dict[Relay, int] = {}
        """The connections in the order of their arrival, with the port number of their other end."""
        self._answered: dict[Relay, None] = {}
        self._is_connecting_blocked = False
        self._is_closed = False
        self._near, self._far = _loopback_pair()
        self._stop_reader, self._stop_writer = socket.socketpair()
        self._selector.register(self._stop_reader, selectors.EVENT_READ)
        self._thread = threading.Thread(target=self._serve, name="txndb-port", daemon=True)
        self._thread.start()

    @property
    def numbers(self) -> set[int]:
        """The port numbers in use."""
        return self._numbers

    def number_for(self, node: int) -> int:
        """Return the number of the port that leads to a node, or with 0 to each serving node in turn."""
        with self._lock:
            if node not in self._listeners:
                self._listeners[node] = addresses.listen_for(node)
                self._selector.register(self._listeners[node], selectors.EVENT_READ, node)
            number: int = self._listeners[node].getsockname()[1]
            self._numbers.add(number)
            return number

    def attach(self, scheduler: Scheduler, balancer: Balancer) -> None:
        with self._lock:
            self._balancer = balancer
            self._scheduler = scheduler
        scheduler.sockets = self

    def detach(self) -> None:
        """Close all connections, because their nodes are about to end."""
        if self._scheduler is not None:
            with self._scheduler.halted(), self._lock:
                self.exchange()
                self._scheduler.sockets = None
                self._scheduler = None
                self._balancer = None
                for relay in self._relays:
                    self._close_socket(relay)
                self._relays.clear()
                self._answered.clear()

    def close(self) -> None:
        self.detach()
        self._is_closed = True
        self._stop_writer.close()
        self._thread.join()
        for node, listener in self._listeners.items():
            addresses.stop_listening(node, listener)
        for closable in (self._selector, self._stop_reader, self._near, self._far):
            closable.close()

    # --- what the scheduler and the clients call

    def exchange(self) -> None:
        """Move all bytes that can be moved."""
        with self._lock:
            while not self._is_closed:
                # The kernel may deliver loopback packets a little later, but it keeps their order.
                self._near.send(b".")
                self._far.recv(1)
                if not (events := self._selector.select(0)):
                    return
                for key, mask in events:
                    if isinstance(key.data, Relay):
                        self._move_bytes(key.data, mask)
                    elif key.data is not None:
                        self._accept(key.data)

    def submit(self, find_sender: Callable[[], Sender] | None) -> None:
        """Send on what has arrived. `find_sender` is None if no client can have sent it."""
        with self._lock:
            self.exchange()
            if not self.has_input or self._scheduler is None or self._balancer is None:
                return
            self.has_input = False
            sender = find_sender() if find_sender else Sender(None, None)
            for relay in [relay for relay in self._relays if relay.has_input]:
                relay.is_from_client = find_sender is not None
                relay.submit(self._scheduler.loop, self._balancer, sender)
                if not relay.is_readable:
                    del self._relays[relay]

    def release_answers(self) -> None:
        """Give the application the whole answers that have arrived, except those for threads that wait in C."""
        if self._answered:
            with self._lock:
                for relay in [relay for relay in self._answered if not relay.is_held]:
                    self._release(relay)
                self.exchange()

    def leads_here(self, descriptor: int) -> bool:
        """Return whether a file descriptor is the application's end of a connection to this cluster."""
        ends = _ends_of(descriptor)
        return ends is not None and ends[1] in self._numbers

    def reset_connection(self, descriptor: int) -> bool:
        """Break the connection of which this is the application's end. Return False if it had not been established."""
        with self._lock:
            relay = self._relay_at(descriptor)
            if relay is None or not (relay.is_established and relay.is_readable):
                return False
            self._break(relay)
            return True

    def cancel(self, descriptor: int) -> bool:
        """Cancel the statement of the connection of which this is the application's end, if it leads here."""
        with self._lock:
            if relay := self._relay_at(descriptor):
                relay.cancel()
                self.has_input = True
            return relay is not None

    @contextmanager
    def connecting_in_c(self) -> Iterator[None]:
        """Take the connections that the calling client opens meanwhile as those of a driver that waits in C."""
        with self._lock:
            self.exchange()
            self._is_connecting_blocked = current_scheduler() is not None
        try:
            yield
        finally:
            self._is_connecting_blocked = False

    def mark_as_blocking(self, descriptor: int) -> None:
        """Note that this is the application's end of a connection whose driver waits in C."""
        with self._lock:
            if relay := self._relay_at(descriptor):
                relay.is_blocking = True

    # --- sockets

    def _relay_at(self, descriptor: int) -> Relay | None:
        ends = _ends_of(descriptor)
        if ends is None or ends[1] not in self._numbers:
            return None
        return next((relay for relay, peer in reversed(self._relays.items()) if peer == ends[0]), None)

    def _accept(self, node: int) -> None:
        try:
            sock, (_, peer) = self._listeners[node].accept()
        except (BlockingIOError, ConnectionError):
            return
        sock.setblocking(False)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        relay = Relay(sock, node, self._lock, self._on_answer)
        relay.is_blocking = self._is_connecting_blocked
        self._relays[relay] = peer
        self._selector.register(sock, selectors.EVENT_READ, relay)
        self.has_connected = True

    def _move_bytes(self, relay: Relay, mask: int) -> None:
        if mask & selectors.EVENT_READ:
            relay.receive()
        if relay.output:
            relay.send()
        if relay.is_finished:
            relay.hang_up()
            self._close_socket(relay)
        else:
            events = selectors.EVENT_READ | (selectors.EVENT_WRITE if relay.output else 0)
            self._selector.modify(relay.sock, events, relay)
        self.has_input |= relay.has_input
        if relay.is_blocking and relay.is_waiting and relay.has_input and not relay.is_held:
            self._hold(relay)

    def _close_socket(self, relay: Relay) -> None:
        if relay.sock.fileno() >= 0:
            self._selector.unregister(relay.sock)
            relay.sock.close()

    def _break(self, relay: Relay) -> None:
        relay.hang_up()
        self.has_input = True
        self._close_socket(relay)

    def _on_answer(self, relay: Relay) -> None:
        self._answered[relay] = None

    def _release(self, relay: Relay) -> None:
        self._answered.pop(relay, None)
        if relay.is_readable:
            relay.release()
            self._move_bytes(relay, 0)

    # --- threads that wait in C

    def _hold(self, relay: Relay) -> None:
        """End the turn of the thread that has sent a request, until the answer is there."""
        if self._scheduler is not None:
            was_connecting = self._is_connecting_blocked
            relay.is_held = self._scheduler.end_blocked_turn(
                lambda: not relay.is_waiting, partial(self._wake, relay, was_connecting)
            )
            self._is_connecting_blocked &= not relay.is_held

    def _wake(self, relay: Relay, was_connecting: bool, must_stop: bool) -> None:
        with self._lock:
            relay.is_held = False
            self._is_connecting_blocked = was_connecting
            if must_stop:
                self._break(relay)
            else:
                self._release(relay)

    # --- the background thread

    def _serve(self) -> None:
        timeout_s: float | None = None
        while not self._is_closed:
            self._selector.select(timeout_s)
            with self._lock:
                self.exchange()
                scheduler = self._scheduler
            if not self._is_outsider_waiting():
                timeout_s = None
            elif scheduler is not None and self._advance(scheduler):
                timeout_s = 0
            else:
                timeout_s = _LOOK_S

    def _is_outsider_waiting(self) -> bool:
        with self._lock:
            return any(
                relay.is_waiting and (relay.has_input or not relay.is_from_client) for relay in self._relays
            )

    def _advance(self, scheduler: Scheduler) -> bool:
        try:
            return scheduler.advance_unless_running(self._is_outsider_waiting)
        except Exception as error:  # noqa: BLE001 (The test's own next use of the cluster raises it.)
            scheduler.loop.problems.append(f"{type(error).__name__}: {error}")
            with self._lock:
                for relay in self._relays:
                    self._break(relay)
            return False


def _loopback_pair() -> tuple[socket.socket, socket.socket]:
    with socket.create_server((addresses.HOST, 0)) as listener:
        near = socket.create_connection(listener.getsockname(), timeout=None)
        far, _ = listener.accept()
    near.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    far.setblocking(True)
    return near, far


def _ends_of(descriptor: int) -> tuple[int, int] | None:
    """Return the local and the remote port of a connected loopback socket, or None for any other file."""
    try:
        sock = socket.socket(fileno=descriptor)
    except (OSError, ValueError):
        return None
    try:
        if sock.family == socket.AF_INET and (peer := sock.getpeername())[0] == addresses.HOST:
            return sock.getsockname()[1], peer[1]
    except OSError:
        return None
    finally:
        sock.detach()
    return None
