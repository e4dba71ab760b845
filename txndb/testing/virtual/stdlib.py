"""Gives simulated clients virtual clocks and sleeps, and locks that let other clients run while they wait.

Without this, a retry loop would sleep in real time while the cluster stands still, and a client that waits for a pool
would stop the client that is about to return a connection. The replacements behave like the originals in every other
thread, so a module that is imported meanwhile may keep them.
"""

from __future__ import annotations

import math
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import ModuleType
from typing import Any, Final
from weakref import WeakKeyDictionary

from txndb.testing.virtual.scheduler import Scheduler, current_scheduler

_NAMES: Final = frozenset(
    ("sleep", "monotonic", "perf_counter", "time", "_time", "Lock", "RLock", "_allocate_lock")
)
"""The names under which modules hold the replaced functions. Conditions and queues wait through `_allocate_lock`."""
_REAL_SLEEP: Final = time.sleep
_REAL_LOCK: Final = threading.Lock
_REAL_RLOCK: Final = threading.RLock
_REAL_ALLOCATE_LOCK: Final = vars(threading)["_allocate_lock"]


class _Clock:
    """A clock that starts near the real one. Its offset is a whole number, so that rounding repeats with the seed."""

    def __init__(self, real: Callable[[], float]) -> None:
        self._real = real
        self._offsets_s: WeakKeyDictionary[Scheduler, int] = WeakKeyDictionary()

    def __call__(self) -> float:
        scheduler = current_scheduler()
        if scheduler is None:
            return self._real()
        if scheduler not in self._offsets_s:
            self._offsets_s[scheduler] = math.ceil(self._real() - scheduler.now_s)
        return self._offsets_s[scheduler] + scheduler.now_s


_CLOCKS: Final = {id(real): _Clock(real) for real in (time.monotonic, time.perf_counter, time.time)}


def _sleep(seconds: float) -> None:
    scheduler = current_scheduler()
    if scheduler is None or seconds < 0:
        _REAL_SLEEP(seconds)
    else:
        scheduler.sleep_us(math.ceil(seconds * 1e6))


class _LockType(type):
    """Keeps `isinstance(lock, threading.Lock)` true for real locks. Python allows that test since 3.13."""

    def __instancecheck__(cls, instance: object) -> bool:
        return type(instance) in (cls, type(_REAL_LOCK()))


class _Lock(metaclass=_LockType):
    """A `threading.Lock` for which a client waits in virtual time."""

    def __new__(cls) -> Any:
        return _REAL_LOCK() if current_scheduler() is None else super().__new__(cls)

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
    """Return a reentrant lock. A client gets the implementation in Python, which is built on `_allocate_lock`."""
    return _REAL_RLOCK() if current_scheduler() is None else vars(threading)["_PyRLock"]()


@contextmanager
def virtual_stdlib() -> Iterator[None]:
    """Replace the functions in all modules, including those that have imported them by name."""
    replacements: dict[int, object] = {
        **_CLOCKS,
        # Like a built-in function, it must not become a method in a class.
        id(_REAL_SLEEP): staticmethod(_sleep),
        id(_REAL_LOCK): _Lock,
        id(_REAL_ALLOCATE_LOCK): _Lock,
        id(_REAL_RLOCK): _new_rlock,
    }
    namespaces = [vars(module) for module in list(sys.modules.values()) if type(module) is ModuleType]
    originals = [
        (namespace, name, namespace[name])
        for namespace in namespaces
        for name in _NAMES
        if id(namespace.get(name)) in replacements
    ]
    try:
        for namespace, name, original in originals:
            namespace[name] = replacements[id(original)]
        yield
    finally:
        for namespace, name, original in originals:
            namespace[name] = original
