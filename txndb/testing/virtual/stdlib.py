"""Installs the parts of the standard library that simulated clients need: clocks, locks, threads and ways to wait.

Without them, a retry loop would sleep in real time while the cluster stands still. The replacements behave like the
originals in every other thread, so a module that is imported meanwhile may keep them.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from types import ModuleType
from typing import Any, Final

from txndb.testing.clients import is_application
from txndb.testing.virtual import clocks, event_loop, locks, polling, threads
from txndb.testing.virtual.scheduler import current_scheduler

_NAMES: Final = frozenset(
    (
        *("sleep", "monotonic", "monotonic_ns", "perf_counter", "perf_counter_ns", "_time", "time"),
        *("asctime", "ctime"),
        *("Lock", "RLock", "_allocate_lock", "SimpleQueue"),
        *("select", "poll", "new_event_loop", "urandom", "_urandom"),
    )
)
"""The names under which libraries hold the replaced functions. The application's modules may use any other."""
_REAL_URANDOM: Final = os.urandom
_INHERITED: Final = object()


def _urandom(size: int, /) -> bytes:
    """Return bytes that repeat with the seed for an application that uses a URL. UUIDs and tokens are made of them."""
    scheduler = current_scheduler()
    if scheduler is None or scheduler.sockets is None:
        return _REAL_URANDOM(size)
    return scheduler.entropy.randbytes(size)


_REPLACEMENTS: Final = {
    id(original): replacement
    for original, replacement in {
        **clocks.REPLACEMENTS,
        **locks.REPLACEMENTS,
        **polling.REPLACEMENTS,
        **event_loop.REPLACEMENTS,
        _REAL_URANDOM: staticmethod(_urandom),
    }.items()
}


class Patches:
    """Attributes of modules and classes that stay replaced for as long as anyone uses them."""

    def __init__(self) -> None:
        self._user_count = 0
        self._originals: list[tuple[object, str, object, object]] = []

    def replace(self, owner: object, name: str, replacement: object) -> None:
        original = vars(owner).get(name, _INHERITED)
        if original is not replacement:
            self._originals.append((owner, name, original, replacement))
            setattr(owner, name, replacement)

    @contextmanager
    def in_use(self) -> Iterator[Patches]:
        self._user_count += 1
        try:
            yield self
        finally:
            self._user_count -= 1
            while self._originals and not self._user_count:
                _restore(*self._originals.pop())


def _restore(owner: object, name: str, original: object, replacement: object) -> None:
    if vars(owner).get(name) is not replacement:
        return  # The test has patched it too, and restores it itself.
    if original is _INHERITED:
        delattr(owner, name)
    else:
        setattr(owner, name, original)


_PATCHES: Final = Patches()


@contextmanager
def virtual_stdlib() -> Iterator[Patches]:
    """Replace the functions in all modules, including those that have imported them by name."""
    with _PATCHES.in_use() as patches:
        for module in [module for module in list(sys.modules.values()) if type(module) is ModuleType]:
            namespace: dict[str, Any] = vars(module)
            is_own = is_application(str(namespace.get("__file__") or "<built-in>"))
            for name in list(namespace) if is_own else _NAMES & namespace.keys():
                if replacement := _REPLACEMENTS.get(id(namespace[name])):
                    patches.replace(module, name, replacement)
        for owner, name, method in (*threads.METHODS, *polling.METHODS):
            patches.replace(owner, name, method)
        yield patches
