"""How the driver waits: the one thing in which the blocking driver and the one for asyncio differ.

Everything above this is written once, as coroutines. Over `Blocking` none of them ever suspends, so `finish` runs them
to their end without an event loop.
"""

from __future__ import annotations

import select
import socket
from collections.abc import Callable, Coroutine
from typing import Any, Final, Protocol, TypeVar

T = TypeVar("T")
Steps = Coroutine[Any, Any, T]


class Waiter(Protocol):
    """Waits for sockets, and for calls that block."""

    blocks: bool
    """The calls of a socket may do the waiting themselves, which spares a system call."""
    interrupts: tuple[type[BaseException], ...]
    """What is raised in a wait when the program does not want the answer any more."""

    async def ready(self, sock: socket.socket, events: int, timeout_s: float | None) -> int:
        """Wait for one of the events of poll(2); those that came, 0 after the timeout."""

    async def call(self, make: Callable[[], T], discard: Callable[[T], object]) -> T:
        """What `make` gives, which may block. It goes to `discard` if nobody waits for it any more."""

    def close(self, sock: socket.socket) -> None:
        """Close a socket for which somebody may be waiting."""


def poll(sock: socket.socket, events: int, timeout_s: float | None) -> int:
    """`Waiter.ready`, blocking. `select` would know 1,024 files only."""
    poller = select.poll()
    poller.register(sock, events)
    return sum(seen for _, seen in poller.poll(None if timeout_s is None else timeout_s * 1000))


class Blocking:
    """The `Waiter` of a thread."""

    blocks = True
    interrupts: tuple[type[BaseException], ...] = (KeyboardInterrupt,)

    async def ready(self, sock: socket.socket, events: int, timeout_s: float | None) -> int:
        return poll(sock, events, timeout_s)

    async def call(self, make: Callable[[], T], discard: Callable[[T], object]) -> T:
        return make()

    def close(self, sock: socket.socket) -> None:
        sock.close()


BLOCKING: Final = Blocking()


def finish(steps: Steps[T]) -> T:
    """The result of a coroutine that waits by `Blocking` only."""
    try:
        steps.send(None)
    except StopIteration as end:
        result: T = end.value
        return result
    steps.close()
    raise AssertionError("a blocking call has suspended")
