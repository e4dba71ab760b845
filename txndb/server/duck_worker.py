"""The worker threads that call DuckDB, and what becomes of DuckDB in a forked process.

A worker imports DuckDB, Arrow and NumPy in the background. A child that was forked meanwhile would inherit the modules
half imported, so a fork waits until they are loaded. Later, a node may hold a lock inside these libraries at any time,
which a child could never acquire. So the child of a process that has workers does not open DuckDB, and runs on rows.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from functools import partial
from typing import Final, TypeVar

from txndb.exceptions import ColumnarError
from txndb.host import platform
from txndb.server.disk.io import ThreadIo

T = TypeVar("T")
WORKER_NICENESS: Final = 5


class DuckLibraries:
    """Knows whether this process has loaded DuckDB, Arrow and NumPy, and whether it may call them."""

    def __init__(self) -> None:
        self.workers: set[DuckWorker] = set()
        self.are_loaded = False
        """Whether a database has been opened, after which the libraries import nothing more."""
        self.default_connection: object | None = None
        """DuckDB's own connection. A child never frees it, because joining the parent's threads would abort."""
        self._loading = threading.RLock()
        self._may_hold_lost_locks = False
        platform.around_fork(before=self._wait, after_in_parent=self._resume, after_in_child=self._inherit)

    def check_usable(self) -> None:
        if self._may_hold_lost_locks:
            raise ColumnarError(
                "this process was forked while its parent used DuckDB; "
                'start workers with multiprocessing.get_context("spawn")'
            )

    def call(self, work: Callable[[], T]) -> T:
        """Run a worker's call. Until the libraries are loaded, a fork waits for it."""
        if self.are_loaded:
            return work()
        with self._loading:
            return work()

    def _wait(self) -> None:
        self._loading.acquire()

    def _resume(self) -> None:
        self._loading.release()

    def _inherit(self) -> None:
        self._may_hold_lost_locks = bool(self.workers)
        platform.never_free(self.default_connection)
        self._loading = threading.RLock()


LIBRARIES: Final = DuckLibraries()


class DuckWorker(ThreadIo):
    """A thread of low priority that calls DuckDB."""

    def __init__(self, name: str) -> None:
        super().__init__(name)
        LIBRARIES.workers.add(self)
        self.run(partial(platform.lower_thread_priority, WORKER_NICENESS))

    def run(self, call: Callable[[], T]) -> asyncio.Future[T]:
        return super().run(partial(LIBRARIES.call, call))

    async def close(self) -> None:
        await super().close()
        LIBRARIES.workers.discard(self)
