"""Lets a client wait in virtual time for its sockets to the simulated cluster. Waits for any other file stay real."""

from __future__ import annotations

import select
import selectors
import socket
from collections.abc import Callable, Iterable
from typing import Any, Final, TypeVar

from txndb.host import platform
from txndb.testing.errors import ClientStopped
from txndb.testing.virtual.scheduler import current_scheduler

T = TypeVar("T")

_REAL_SELECT: Final = select.select
_REAL_POLL: Final = platform.poll


def _wait_for(files: Iterable[Any], poll: Callable[[float | None], T], timeout_s: float | None) -> T:
    """Return the first result of `poll` that is not empty, or the one after the timeout."""
    scheduler = current_scheduler()
    if scheduler is None or (sockets := scheduler.sockets) is None:
        return poll(timeout_s)
    descriptors = [file if isinstance(file, int) else file.fileno() for file in files]
    if not any(map(sockets.leads_here, descriptors)):
        return poll(timeout_s)
    sockets.exchange()
    try:
        scheduler.wait_until(lambda: bool(poll(0)), timeout_s)
    except ClientStopped:
        # Drivers clean up after a lost connection, but not after an exception that they do not know.
        if not any(map(sockets.reset_connection, descriptors)):
            raise
        sockets.exchange()
    return poll(0)


class Selector(selectors.DefaultSelector):
    """The selector through which psycopg waits."""

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        return _wait_for(self.get_map(), super().select, timeout)


def _select(
    readers: Iterable[Any], writers: Iterable[Any], others: Iterable[Any], timeout: float | None = None, /
) -> tuple[list[Any], list[Any], list[Any]]:
    files = list(readers), list(writers), list(others)

    def poll(timeout_s: float | None) -> tuple[list[Any], list[Any], list[Any]] | None:
        ready = _REAL_SELECT(*files, timeout_s)
        return ready if any(ready) else None

    return _wait_for(files[0] + files[1], poll, timeout) or ([], [], [])


def _poll(sock: socket.socket, events: int, timeout_s: float | None) -> int:
    return _wait_for([sock], lambda left_s: _REAL_POLL(sock, events, left_s), timeout_s)


def _waiting_first(receive: Callable[..., T]) -> Callable[..., T]:
    """Wrap a socket's method that receives, for the drivers that are written in Python."""

    def wait_and_receive(sock: socket.socket, /, *args: Any, **kwargs: Any) -> T:
        scheduler = current_scheduler()
        if scheduler is not None and scheduler.sockets is not None:
            timeout_s = sock.gettimeout()
            is_blocking = timeout_s != 0 and scheduler.sockets.leads_here(sock.fileno())
            if is_blocking and not _poll(sock, platform.READABLE, timeout_s):
                raise TimeoutError("timed out")
        return receive(sock, *args, **kwargs)

    return wait_and_receive


REPLACEMENTS: Final[dict[object, object]] = {
    _REAL_SELECT: staticmethod(_select),
    _REAL_POLL: _poll,
}
METHODS: Final[list[tuple[type, str, object]]] = [
    (socket.socket, "recv", _waiting_first(socket.socket.recv)),
    (socket.socket, "recv_into", _waiting_first(socket.socket.recv_into)),
]
