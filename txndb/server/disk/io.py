"""The implementations of `IoExecutor`, which runs the blocking calls of the Raft log and the storage engine in order.

`ThreadIo` runs them on one worker thread, off the event loop. It uses a plain queue instead of `concurrent.futures`, so
a call costs only a queue put, a future and one wake-up of the loop. Calls that complete while the loop is busy share a
wake-up. `InlineIo` is for an in-memory disk, where a thread would cost more than the work: it runs the call at once,
and returns a completed future.

Invariants:
1. Calls run in the order of `run`, one at a time.
2. Their results are delivered on the loop's thread, in the same order.
3. After `close()` returns, every accepted call has run.

Calls are never retried, timed out or canceled. If the waiting task is canceled, its call still runs, because a write
that has begun must finish.
"""

from __future__ import annotations

import asyncio
import threading
from collections import deque
from collections.abc import Callable
from queue import SimpleQueue
from typing import Any, TypeVar

T = TypeVar("T")
_Job = tuple["asyncio.Future[Any]", Callable[[], Any]]
_Done = tuple["asyncio.Future[Any]", Any, BaseException | None]


class ThreadIo:
    """An `IoExecutor` that runs blocking calls one at a time on its own worker thread."""

    def __init__(self, name: str) -> None:
        self._loop = asyncio.get_running_loop()
        self._jobs: SimpleQueue[_Job | None] = SimpleQueue()
        self._done: deque[_Done] = deque()
        self._closed = False
        self._thread = threading.Thread(target=self._work, name=name, daemon=True)
        self._thread.start()

    def run(self, call: Callable[[], T]) -> asyncio.Future[T]:
        """Queue `call` for the worker thread, and return a future for its result."""
        if self._closed:
            raise RuntimeError("the I/O worker is closed")
        future: asyncio.Future[T] = self._loop.create_future()
        self._jobs.put((future, call))
        return future

    async def close(self) -> None:
        """Finish the queued calls, then stop the thread."""
        if self._closed:
            return
        last = self.run(lambda: None)
        self._closed = True
        await last
        self._jobs.put(None)
        self._thread.join()

    def _work(self) -> None:
        jobs = self._jobs
        done = self._done
        while (job := jobs.get()) is not None:
            future, call = job
            try:
                result = call()
                error = None
            except BaseException as e:  # noqa: BLE001 - it is raised again where the call was awaited
                result = None
                error = e
            # Append first, then check the length. If another completion is ahead in the queue, a drain is scheduled or
            # running, and it checks the queue again after it has removed that completion.
            done.append((future, result, error))
            if len(done) == 1:
                self._wake()

    def _wake(self) -> None:
        try:
            self._loop.call_soon_threadsafe(self._drain)
        except RuntimeError:
            self._done.clear()  # The loop is closed, so no waiter is left.

    def _drain(self) -> None:
        done = self._done
        while done:
            # Remove a completion only after delivery: while it is queued, the worker relies on this loop to check the
            # queue again.
            future, result, error = done[0]
            if not future.done():
                if error is None:
                    future.set_result(result)
                else:
                    future.set_exception(error)
            done.popleft()


class InlineIo:
    """An `IoExecutor` without a worker, for calls that do not block."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()

    def run(self, call: Callable[[], T]) -> asyncio.Future[T]:
        """Run a call now."""
        future: asyncio.Future[T] = self._loop.create_future()
        try:
            future.set_result(call())
        except BaseException as e:  # noqa: BLE001 - it is raised again where the call was awaited
            future.set_exception(e)
        return future

    async def close(self) -> None:
        """Do nothing, because there is no worker."""
