"""The driver's waits on an event loop.

Only readiness is awaited, never a read or a write: a task that is cancelled in a wait has lost no byte.
"""

from __future__ import annotations

import asyncio
import select
import socket
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import TypeVar

from txndb.client.waiting import poll

T = TypeVar("T")


class _Wait:
    """A wait for the events of one socket."""

    def __init__(self, descriptor: int, events: int, timeout_s: float | None) -> None:
        loop = asyncio.get_running_loop()
        self.events: asyncio.Future[int] = loop.create_future()
        self._descriptor: int | None = descriptor
        self._writes = bool(events & select.POLLOUT)
        self._timer = None if timeout_s is None else loop.call_later(timeout_s, self.end, 0)
        if events & select.POLLIN:
            loop.add_reader(descriptor, self.end, select.POLLIN)
        if self._writes:
            loop.add_writer(descriptor, self.end, select.POLLOUT)

    def end(self, events: int) -> None:
        """End the wait. Only the first call has an effect, because the descriptor may later belong to another
        socket."""
        descriptor, self._descriptor = self._descriptor, None
        if descriptor is None:
            return
        loop = self.events.get_loop()
        loop.remove_reader(descriptor)
        if self._writes:
            loop.remove_writer(descriptor)
        if self._timer is not None:
            self._timer.cancel()
        if not self.events.done():
            self.events.set_result(events)


class AsyncioWaiter:
    """The `Waiter` that suspends an asyncio task."""

    blocks = False
    interrupts: tuple[type[BaseException], ...] = (asyncio.CancelledError,)

    def __init__(self) -> None:
        self._waits: dict[socket.socket, _Wait] = {}

    async def ready(self, sock: socket.socket, events: int, timeout_s: float | None) -> int:
        if timeout_s == 0:
            return poll(sock, events, 0)
        wait = self._waits[sock] = _Wait(sock.fileno(), events, timeout_s)
        try:
            return await wait.events
        finally:
            self._waits.pop(sock).end(0)

    async def call(self, make: Callable[[], T], discard: Callable[[T], object]) -> T:
        # Each call gets its own thread. In the loop's pool, connections to a dead host would queue behind each other.
        threads = ThreadPoolExecutor(1, "txndb-aio")
        made = threads.submit(make)
        try:
            return await asyncio.shield(asyncio.wrap_future(made))
        except asyncio.CancelledError:
            threads.submit(lambda: discard(made.result()))
            raise
        finally:
            threads.shutdown(wait=False)

    def close(self, sock: socket.socket) -> None:
        if sock in self._waits:
            self._waits[sock].end(select.POLLHUP)
        sock.close()
