"""Keeps RocksDB usable in a forked process where that is possible, and refuses it at once where it is not.

RocksDB's thread pools belong to the process and outlive its stores. A forked child inherits the pools without their
threads, so its first flush would wait forever. The pools are therefore emptied around a fork. That is safe only while
no store is open, because the child would otherwise run the parent's queued compactions.
"""

from __future__ import annotations

import os
import threading
import time
from collections import Counter
from typing import Final

from rocksdict import Env

from txndb.exceptions import StoreError
from txndb.host import platform

STOP_TIMEOUT_S: Final = 1.0
_POLL_S: Final = 0.001
_RESIZE: Final = {
    "rocksdb:low": Env.set_low_priority_background_threads,
    "rocksdb:high": Env.set_high_priority_background_threads,
}
"""Maps the name of a pool's threads to the method that sets their number."""


def _pool_sizes() -> Counter[str]:
    return Counter(name for name in platform.thread_names() if name in _RESIZE)


class ThreadPools:
    """Counts the open stores of this process, and knows whether RocksDB's pools have their threads."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._open_stores = 0
        self._are_started = False
        self._have_lost_threads = False
        self._sizes_before_fork: Counter[str] = Counter()
        os.register_at_fork(before=self._stop, after_in_parent=self._resume, after_in_child=self._inherit)

    def check_usable(self, path: str) -> None:
        if self._have_lost_threads:
            raise StoreError(
                f"cannot open {path}: this process was forked while its parent used an embedded database on disk; "
                'start workers with multiprocessing.get_context("spawn"), or before the parent connects'
            )

    def add_store(self, path: str) -> None:
        self.check_usable(path)
        with self._lock:
            self._open_stores += 1
            self._are_started = True

    def remove_store(self) -> None:
        with self._lock:
            self._open_stores -= 1

    def _stop(self) -> None:
        self._lock.acquire()
        is_idle = self._are_started and not self._open_stores
        self._sizes_before_fork = _pool_sizes() if is_idle else Counter()
        if not self._sizes_before_fork:
            return
        for name in self._sizes_before_fork:
            _RESIZE[name](Env(), 0)
        # The threads detach themselves, so they cannot be joined.
        deadline_s = time.monotonic() + STOP_TIMEOUT_S
        while _pool_sizes() and time.monotonic() < deadline_s:
            time.sleep(_POLL_S)
        self._are_started = bool(_pool_sizes())

    def _resume(self) -> None:
        """Restart the threads, because the application may have RocksDB stores of its own."""
        for name, size in self._sizes_before_fork.items():
            _RESIZE[name](Env(), size)
            self._are_started = True
        self._lock.release()

    def _inherit(self) -> None:
        self._have_lost_threads = self._are_started
        if self._have_lost_threads:
            platform.skip_native_exit_handlers()  # RocksDB would crash while joining the parent's threads.
        self._lock.release()


THREAD_POOLS: Final = ThreadPools()
