"""Records which thread or task uses a connection to an embedded node, and passes the node's warnings on to it.

With this, the node recognizes a statement that waits for its own thread (`txndb.sql.session.monitoring.own_thread`).
The node holds these objects, so they must not refer to anything that would keep a dropped connection open.
"""

from __future__ import annotations

import asyncio
import threading
import weakref
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final, Self

from txndb.client.errors import warn


class _ThreadTokens(threading.local):
    """Gives each thread an object that identifies it. A thread's number would not do, because it is reused."""

    def __init__(self) -> None:
        self.token = object()


_THREADS: Final = _ThreadTokens()


class EmbeddedCaller:
    """The user of one connection. The node's thread calls `keeps_waiting` and `queue_warning`."""

    def __init__(self, *, is_async: bool) -> None:
        self._is_async = is_async
        self._thread = _THREADS.token
        self._task = self._opening_task = _current_task() if is_async else None
        self._warnings: deque[tuple[str, Callable[[], object]]] = deque()

    def record(self) -> None:
        """Note that the current thread or task is sending a request."""
        self._thread = _THREADS.token
        if self._is_async:
            self._task = _current_task()

    def keeps_waiting(self, other: Self) -> bool:
        """Return whether nobody will use the connection of `other` for as long as this caller waits.

        A waiting task does not hold up other tasks. But a task may have ended, as that of a notebook's cell has. The
        task that has opened the connection counts too, because it may have run a statement in a task of its own.
        """
        if self._thread is not other._thread:
            return False
        if self._task is None or other._task is None:
            return True
        task = self._task()
        last_user = other._task()
        opener = None if other._opening_task is None else other._opening_task()
        return last_user is task or (_has_ended(last_user) and (opener is task or _has_ended(opener)))

    def queue_warning(self, message: str, afterward: Callable[[], None]) -> None:
        """Keep a warning for `issue_warnings`, which then has the node's loop run `afterward`."""
        self._warnings.append((message, partial(asyncio.get_running_loop().call_soon_threadsafe, afterward)))

    def issue_warnings(self) -> None:
        """Issue the queued warnings. If the program's filters turn one into an exception, drop the others."""
        while self._warnings:
            message, proceed = self._warnings.popleft()
            try:
                warn(message)
            except BaseException:
                self._warnings.clear()
                raise
            with suppress(RuntimeError):  # The node has stopped.
                proceed()


def _current_task() -> weakref.ref[asyncio.Task[Any]] | None:
    task = asyncio.current_task()
    return None if task is None else weakref.ref(task)


def _has_ended(task: asyncio.Task[Any] | None) -> bool:
    return task is None or task.done()
