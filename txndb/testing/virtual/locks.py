"""Locks for which a client waits in virtual time, while other clients run.

Without them, a client that waits for a pool would stop the client that is about to return a connection. Conditions,
events and queues are built on these locks.
"""

from __future__ import annotations

import queue
import threading
from typing import Any, Final

from txndb.testing.virtual.scheduler import current_scheduler

_REAL_LOCK: Final = threading.Lock
_REAL_RLOCK: Final = threading.RLock
_REAL_ALLOCATE_LOCK: Final = vars(threading)["_allocate_lock"]
_REAL_QUEUE: Final = queue.SimpleQueue

clusters_with_urls: Final[set[object]] = set()
"""While there is one, all new locks are of this kind, because the test may import an application that creates some."""


def _is_wanted() -> bool:
    return bool(clusters_with_urls) or current_scheduler() is not None


class _LockType(type):
    """Keeps `isinstance(lock, threading.Lock)` true for real locks. Python allows that test since 3.13."""

    def __instancecheck__(cls, instance: object) -> bool:
        return type(instance) in (cls, type(_REAL_LOCK()))


class _Lock(metaclass=_LockType):
    """A `threading.Lock`."""

    def __new__(cls) -> Any:
        return super().__new__(cls) if _is_wanted() else _REAL_LOCK()

    def __init__(self) -> None:
        self._real = _REAL_LOCK()

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        scheduler = current_scheduler()
        if scheduler is None or not blocking:
            return self._real.acquire(blocking, timeout)
        while not self._real.acquire(blocking=False):
            if not scheduler.wait_until(lambda: not self._real.locked(), None if timeout < 0 else timeout):
                return False
        return True

    __enter__ = acquire

    def __exit__(self, *_: object) -> None:
        self._real.release()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._real, name)


def _new_rlock() -> object:
    """Return a reentrant lock. Its implementation in Python is built on `_allocate_lock`."""
    return vars(threading)["_PyRLock"]() if _is_wanted() else _REAL_RLOCK()


class _SimpleQueue(_REAL_QUEUE):  # type: ignore[misc, valid-type]
    """A `queue.SimpleQueue`, whose original waits in C."""

    def get(self, block: bool = True, timeout: float | None = None) -> Any:
        scheduler = current_scheduler()
        if scheduler is None or not block:
            return super().get(block, timeout)
        while self.empty() and scheduler.wait_until(lambda: not self.empty(), timeout):
            continue
        return super().get(False)


REPLACEMENTS: Final[dict[object, object]] = {
    _REAL_LOCK: _Lock,
    _REAL_ALLOCATE_LOCK: _Lock,
    _REAL_RLOCK: _new_rlock,
    _REAL_QUEUE: _SimpleQueue,
}
