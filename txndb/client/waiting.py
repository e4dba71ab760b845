"""Defines how the driver waits for I/O, which is the only difference between the blocking and the asyncio driver.

All higher layers are written once, as coroutines that wait through a `Waiter`. With `BlockingWaiter` they never
suspend, so `finish` runs them to completion without an event loop.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Coroutine
from typing import Any, Final, Protocol, TypeVar

from txndb.host.platform import WINDOWS, poll

T = TypeVar("T")
Steps = Coroutine[Any, Any, T]


class Waiter(Protocol):
    """The interface through which the driver waits for a socket or a blocking call. An implementation either blocks the
    thread or suspends the asyncio task.
    """

    blocks: bool
    """Whether the driver may call a blocking `recv` directly, which saves polling the socket first."""
    interrupts: tuple[type[BaseException], ...]
    """The exceptions that a wait raises when the program interrupts it."""

    async def ready(self, sock: socket.socket, events: int, timeout_s: float | None) -> int:
        """Wait for events such as `READABLE`, and return those that occurred, or 0 after the timeout."""

    async def call(self, make: Callable[[], T], discard: Callable[[T], object]) -> T:
        """Return the result of `make`, which may block. If the wait is cancelled, pass the result to `discard`."""

    def close(self, sock: socket.socket) -> None:
        """Close a socket that another task or thread may be waiting for."""


class BlockingWaiter:
    """The `Waiter` that blocks a thread."""

    blocks = not WINDOWS  # On Windows, Ctrl-C would not end a blocked call.
    interrupts: tuple[type[BaseException], ...] = (KeyboardInterrupt,)

    async def ready(self, sock: socket.socket, events: int, timeout_s: float | None) -> int:
        return poll(sock, events, timeout_s)

    async def call(self, make: Callable[[], T], discard: Callable[[T], object]) -> T:
        return make()

    def close(self, sock: socket.socket) -> None:
        sock.close()


BLOCKING: Final = BlockingWaiter()


def finish(steps: Steps[T]) -> T:
    """Run a coroutine that waits only through `BlockingWaiter`, and return its result."""
    try:
        steps.send(None)
    except StopIteration as end:
        result: T = end.value
        return result
    steps.close()
    raise AssertionError("a coroutine of the blocking driver suspended unexpectedly")
