"""The asyncio implementation of the driver's `Waiter`, which waits for sockets on the event loop.

It awaits only a socket's readiness, never a read or a write, so canceling a waiting task cannot lose data.
"""

from __future__ import annotations

import asyncio
import math
import socket
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import TypeVar

from txndb.host.platform import HUNG_UP, INTERRUPTIBLE_S, READABLE, WINDOWS, WRITABLE, poll

T = TypeVar("T")


class _Wait:
    """A pending wait for one socket to become readable or writable. The future `events` receives the event that
    occurred, or 0 after the timeout.
    """

    def __init__(self, descriptor: int, events: int, timeout_s: float | None) -> None:
        loop = asyncio.get_running_loop()
        self.events: asyncio.Future[int] = loop.create_future()
        self._descriptor: int | None = descriptor
        self._writes = bool(events & WRITABLE)
        self._timer = None if timeout_s is None else loop.call_later(timeout_s, self.end, 0)
        if events & READABLE:
            loop.add_reader(descriptor, self.end, READABLE)
        if self._writes:
            loop.add_writer(descriptor, self.end, WRITABLE)

    def end(self, events: int) -> None:
        """Stop watching the socket, and wake the waiting task with `events`. Only the first call has an effect, because
        the file descriptor may later belong to another socket.
        """
        descriptor = self._descriptor
        self._descriptor = None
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
        self._poller: ThreadPoolExecutor | None = None

    async def ready(self, sock: socket.socket, events: int, timeout_s: float | None) -> int:
        if timeout_s == 0:
            return poll(sock, events, 0)
        if WINDOWS and not isinstance(asyncio.get_running_loop(), asyncio.SelectorEventLoop):
            return await self._ready_in_thread(sock, events, timeout_s)
        wait = self._waits[sock] = _Wait(sock.fileno(), events, timeout_s)
        try:
            return await wait.events
        finally:
            self._waits.pop(sock).end(0)

    async def _ready_in_thread(self, sock: socket.socket, events: int, timeout_s: float | None) -> int:
        """Wait in a thread, because the default event loop of Windows cannot report that a socket is ready."""
        if self._poller is None:
            self._poller = ThreadPoolExecutor(2, "txndb-aio")  # The second thread serves a cancel request.
        loop = asyncio.get_running_loop()
        end_s = math.inf if timeout_s is None else loop.time() + timeout_s
        while (left_s := end_s - loop.time()) > 0:
            try:
                came = await loop.run_in_executor(
                    self._poller, poll, sock, events, min(left_s, INTERRUPTIBLE_S)
                )
            except (OSError, ValueError):  # Another task has closed the socket.
                return HUNG_UP
            if came:
                return came
        return 0

    async def call(self, make: Callable[[], T], discard: Callable[[T], object]) -> T:
        # Each call gets its own thread. In the loop's pool, connections to a dead host would queue behind each other.
        threads = ThreadPoolExecutor(1, "txndb-aio")
        made = threads.submit(make)
        try:
            return await asyncio.shield(asyncio.wrap_future(made))
        except asyncio.CancelledError:
            threads.submit(lambda abandoned: discard(abandoned.result()), made)
            raise
        finally:
            threads.shutdown(wait=False)
            # Its exception refers to this frame, and the cycle would keep a dropped connection open.
            del made

    def close(self, sock: socket.socket) -> None:
        if sock in self._waits:
            self._waits[sock].end(HUNG_UP)
        sock.close()
