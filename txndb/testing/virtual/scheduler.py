"""Interleaves an application's threads with a simulated cluster.

Each client has a real thread, so that thread-local state, such as SQLAlchemy's `scoped_session`, works as in
production. But the threads take turns: one runs until it waits, and virtual time passes only while all of them wait.

Invariants:
1. At most one thread runs the simulation or a client. Any other thread that uses the cluster meanwhile is refused.
2. The order of the turns depends only on the seed.
3. No client runs after `Scheduler.run` has returned, unless it was blocked outside the simulation.
"""

from __future__ import annotations

import ctypes
import gc
import math
import sys
import threading
import time
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from queue import Empty, SimpleQueue
from typing import Final

from txndb.sim.machine.loop import VirtualLoop
from txndb.sim.seeds import derive
from txndb.testing.clients import is_application
from txndb.testing.errors import ClientStopped, UsageError, WorldError

STEP_US: Final = 1_000
BLOCKED_S: Final = 10.0
"""A client counts as blocked if it keeps its turn for this much real time without computing."""
SPINNING_S: Final = 30.0
"""A client counts as an endless loop if one turn takes this much processor time."""
_LONG_TURN_S: Final = 0.2
"""If a longer turn is interrupted, its client is not expected to reach the next wait by itself."""
_IDLE_SHARE: Final = 0.02
_YOUNG_COLLECTION_STEPS: Final = 1_000
_FULL_COLLECTION_STEPS: Final = 10_000
_STOPS_MAX: Final = 100
"""A client that swallows `ClientStopped` this often is left waiting forever."""
_SECOND_THREAD: Final = (
    "another thread is using this simulated cluster, and real threads would make it unrepeatable: "
    "start concurrent clients with its method run(), or use txndb_cluster"
)
_BLOCKED: Final = (
    "a client is blocked outside the simulation, so no other client can run. If it waits for a lock or a shared "
    "connection, create that in the setup or in a client. It waits here:\n"
)
_SPINNING: Final = (
    "a client keeps computing without sleeping or reaching the cluster, so no virtual time passes and no other client "
    "can run. It may be in an endless loop here:\n"
)

Condition = Callable[[], bool]


class ClientThread(threading.Thread):
    """A thread that runs only in the turns that its scheduler gives it."""

    def __init__(self, scheduler: Scheduler, work: Callable[[], None]) -> None:
        super().__init__(name="txndb-client", daemon=True)
        self.scheduler = scheduler
        self.can_resume: Condition = lambda: True
        self.is_done = False
        self._work = work
        self._must_stop = False
        self._turn_begins: SimpleQueue[None] = SimpleQueue()
        self._turn_ends: SimpleQueue[None] = SimpleQueue()

    def run(self) -> None:
        _local.client = self
        try:
            with suppress(ClientStopped):
                self.suspend(self.can_resume)
                self._work()
        finally:
            _local.client = None
            self.is_done = True
            self._turn_ends.put(None)

    def suspend(self, until: Condition) -> None:
        """End this thread's turn, and wait for the next one."""
        self.can_resume = until
        self._turn_ends.put(None)
        self._turn_begins.get()
        if self._must_stop:
            raise ClientStopped

    def give_turn(self) -> None:
        """Let this thread run, and wait until its turn ends."""
        began_s = time.monotonic()
        try:
            if self.ident is None:
                self.start()
            else:
                self._turn_begins.put(None)
            self._await_end_of_turn()
        except BaseException:
            self.is_done = self._must_stop = True
            self._turn_begins.put(None)
            if self.ident and time.monotonic() - began_s > _LONG_TURN_S:
                ctypes.pythonapi.PyThreadState_SetAsyncExc(
                    ctypes.c_ulong(self.ident), ctypes.py_object(ClientStopped)
                )
            raise

    def _await_end_of_turn(self) -> None:
        limit_s = time.process_time() + SPINNING_S
        while True:
            used_s = time.process_time()
            with suppress(Empty):
                return self._turn_ends.get(timeout=BLOCKED_S)
            frame = sys._current_frames().get(self.ident or 0)
            is_idle = time.process_time() - used_s < _IDLE_SHARE * BLOCKED_S
            if frame is not None and (is_idle or time.process_time() > limit_s):
                stack = traceback.extract_stack(frame)
                if not any(map(_is_debugger, stack)):
                    shown = [line for line in stack[:-2] if is_application(line.filename)][-4:] + stack[-2:]
                    raise UsageError(
                        (_BLOCKED if is_idle else _SPINNING) + "".join(traceback.format_list(shown))
                    )

    def stop(self) -> None:
        """Unwind this thread, by raising `ClientStopped` wherever it waits."""
        self._must_stop = True
        for _ in range(_STOPS_MAX):
            if self.is_done:
                return
            self.give_turn()


def _is_debugger(frame: traceback.FrameSummary) -> bool:
    return frame.filename.endswith("bdb.py") or "pydevd" in frame.filename


@contextmanager
def _no_automatic_collections() -> Iterator[None]:
    """Suspend the garbage collector. It closes forgotten connections, so its timing must depend only on the seed."""
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        gc.collect(0)
        yield
    finally:
        if was_enabled:
            gc.enable()


def _collect_garbage(steps: int) -> None:
    """Run as a client, because the finalizer of a pooled connection sends a ROLLBACK."""
    gc.collect(0 if steps % _FULL_COLLECTION_STEPS else 2)


class _Local(threading.local):
    client: ClientThread | None = None


_local: Final = _Local()


def current_scheduler() -> Scheduler | None:
    """Return the scheduler of the calling thread, if that is a client's."""
    return _local.client.scheduler if _local.client else None


class Scheduler:
    """Advances a simulation's time, and gives turns to the clients that can continue."""

    def __init__(self, loop: VirtualLoop, seed: int) -> None:
        self.refusal = ""
        """Why the simulation can no longer be used, if that is so."""
        self._loop = loop
        self._seed = seed
        self._rng = derive(seed, "turns")
        self._threads: list[ClientThread] = []
        self._unstarted: list[Callable[[], None]] = []
        self._in_use = threading.RLock()

    @property
    def now_s(self) -> float:
        return self._loop.now_us / 1e6

    @contextmanager
    def exclusive(self) -> Iterator[None]:
        """Use the simulation, or raise `UsageError` if another thread does."""
        if self.refusal:
            raise UsageError(self.refusal)
        if current_scheduler() is self:
            yield
            return
        if self._threads or not self._in_use.acquire(blocking=False):
            raise UsageError(_SECOND_THREAD)
        try:
            yield
        finally:
            self._in_use.release()

    def wait_until(self, condition: Condition, timeout_s: float | None = None) -> bool:
        """Let virtual time pass until the condition holds or the timeout ends, and return whether it holds."""
        end_us = math.inf if timeout_s is None else self._loop.now_us + round(timeout_s * 1e6, 0)

        def is_over() -> bool:
            return condition() or self._loop.now_us >= end_us

        with self.exclusive():
            while not is_over():
                if _local.client and _local.client.scheduler is self:
                    _local.client.suspend(is_over)
                else:
                    self._advance(STEP_US)
        return condition()

    def sleep_us(self, duration_us: int) -> None:
        """Let virtual time pass. A client gives up its turn, however short the time is."""
        if current_scheduler() is self:
            self.wait_until(lambda: False, max(duration_us, 1) / 1e6)
        else:
            with self.exclusive():
                self._advance(duration_us)

    def start_thread(self, work: Callable[[], None]) -> None:
        """Add a client to the current `run`."""
        self._unstarted.append(work)

    def run(self, main: Callable[[], None], limit_s: float) -> None:
        """Run `main` as a client until it returns, and then stop the clients that it has started."""
        end_s = self.now_s + limit_s
        steps = 0
        with self.exclusive(), _no_automatic_collections():
            first = ClientThread(self, main)
            self._threads = [first]
            try:
                while not first.is_done:
                    if self.now_s > end_s:
                        raise TimeoutError(
                            "an asyncio client blocks its event loop, or ignores its cancellation"
                        )
                    steps += 1
                    if steps % _YOUNG_COLLECTION_STEPS == 0:
                        self.start_thread(partial(_collect_garbage, steps))
                    self._give_turns()
                    self._advance(STEP_US)
            finally:
                self._stop_all()

    def _give_turns(self) -> None:
        self._threads += [ClientThread(self, work) for work in self._unstarted]
        self._unstarted.clear()
        if ready := [thread for thread in self._threads if thread.can_resume()]:
            self._rng.shuffle(ready)
            for thread in ready:
                thread.give_turn()
            self._threads = [thread for thread in self._threads if not thread.is_done]

    def _stop_all(self) -> None:
        try:
            for thread in reversed(self._threads):
                thread.stop()
        finally:
            self._threads.clear()
            self._unstarted.clear()

    def _advance(self, duration_us: int) -> None:
        self._loop.run_until_us(self._loop.now_us + duration_us)
        if self._loop.problems:
            raise WorldError(f"seed {self._seed}: {self._loop.problems[0]}")
