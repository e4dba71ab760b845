"""A deterministic asyncio event loop over virtual time, with processes that can be killed and paused.

This is an `asyncio` loop without a selector. Callbacks run first in, first out. When none is ready, the clock jumps to
the next timer, and timers of the same instant run in the order of their creation. Time is in whole microseconds.
Nothing here depends on hashes, addresses or the real clock, so one program with one seed runs the same way every time.
(The approach is that of FoundationDB's simulator: Zhou et al., SIGMOD 2021, §4.)

A simulated process is an `Incarnation`. A context variable identifies the running process, and asyncio passes the
context on to every task, timer and future callback, so the loop can tell which process owns a callback.

Invariants:
1. Virtual time never goes back, and never moves while a callback is ready.
2. After `Incarnation.kill`, no callback, timer or task step of that process runs, not even a `finally` block. To ensure
   this, its unfinished tasks are kept in the loop's `graveyard` list until `dispose`.
3. Callbacks of a paused process run after `resume`, those of a starved one as its quota allows, and those of a metered
   one when the time charged for its earlier work has passed. All run in the order in which they became due.
4. An exception from a callback propagates out of `run_until_us`, and so fails the simulation.
5. At most `callbacks_at_once_max` callbacks run at one instant. More are reported as a livelock.

The loop has no sockets, signals, subprocesses or threads (`call_soon_threadsafe` is `call_soon`, and `run_in_executor`
raises). `txndb.sim.world` and tests run it.
"""

from __future__ import annotations

import asyncio
import contextvars
import gc
import logging
import sys
import warnings
import weakref
from asyncio import base_events
from collections import deque
from collections.abc import Callable, Coroutine, Generator
from contextvars import Context
from heapq import heapify, heappop, heappush
from typing import Any, Final, TypeVar

import msgspec

T = TypeVar("T")

CALLBACKS_AT_ONCE_MAX: Final = 2_000_000
_TIMERS_PRUNE_MIN: Final = 200
_RUNNING = 0
_PAUSED = 1
_DEAD = 2
_STARVED = 3
_METERED = 4
_QUOTA_PERIOD_US: Final = 100_000


class LivelockError(AssertionError):
    """Callbacks keep scheduling each other without time passing."""


class DeadlockError(AssertionError):
    """Nothing is left to run although a result is still awaited."""


class ProcessEnded(BaseException):
    """Raised when a simulated process ends itself, to unwind the running callback. The event loop catches it."""


class Incarnation:
    """One run of a simulated process, from start to death. Killing it stops everything that it has scheduled."""

    def __init__(self, loop: VirtualLoop, name: str) -> None:
        self.loop = loop
        self.name = name
        self.state = _RUNNING
        self.deferred: deque[_Handle] = deque()
        self.tasks: weakref.WeakSet[asyncio.Task[Any]] = weakref.WeakSet()
        self.on_death: dict[int, Callable[[], None]] = {}
        self._death_key = 0
        self.quota_left = 0
        """How many more callbacks a starved process may run in this period."""
        self.quota_periods = 0
        self.throttled_periods = 0
        """The periods at whose end a starved process had work waiting."""
        self.context = Context()
        self.context.run(INCARNATION.set, self)
        self.processor: Processor | None = None
        """The processor of a metered process. Without one, work takes no virtual time."""

    @property
    def alive(self) -> bool:
        return self.state != _DEAD

    @property
    def paused(self) -> bool:
        return self.state == _PAUSED

    def call_soon(self, callback: Callable[..., object], *args: Any) -> _Handle:
        """Run a callback as this process."""
        return self.loop.call_soon(callback, *args, context=self.context)

    def spawn(self, coro: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Run a coroutine as a task of this process."""
        return self.loop.create_task(coro, context=self.context.copy())

    def watch_death(self, callback: Callable[[], None]) -> int:
        """Register a callback, run outside the process, for when it is killed. Return a key for `unwatch_death`."""
        self._death_key += 1
        self.on_death[self._death_key] = callback
        return self._death_key

    def unwatch_death(self, key: int) -> None:
        self.on_death.pop(key, None)

    def kill(self) -> None:
        """End the process as `kill -9` does: nothing it scheduled runs again."""
        if self.state == _DEAD:
            return
        self.state = _DEAD
        self.loop.graveyard.extend(
            self.tasks
        )  # do this first: a deferred callback may hold a task's only reference
        self.deferred.clear()
        if self.processor is not None:
            self.processor.waiting.clear()
        self.loop.graveyard_of.append(self)
        watchers = self.on_death
        self.on_death = {}
        for callback in watchers.values():
            callback()

    def pause(self) -> None:
        """Stop the process as SIGSTOP does."""
        if self.state in (_RUNNING, _METERED):
            self.state = _PAUSED

    def resume(self) -> None:
        """Resume a paused process. The callbacks that became due meanwhile run first, in order."""
        if self.state == _PAUSED:
            self.state = _RUNNING if self.processor is None else _METERED
            self.loop.requeue(self.deferred)
            self.deferred.clear()

    def meter(self, callback_us: int) -> None:
        """Let each callback of this running process cost `callback_us` from now on, plus what it charges itself."""
        assert self.state == _RUNNING, "only a running process can be metered, and only once"
        self.state = _METERED
        self.processor = Processor(self, callback_us)

    def starve(self, share: float, callback_us: int) -> None:
        """Give the process only this share of a core from now on, as a CPU quota of Linux does.

        Each callback is taken to cost `callback_us`. Once the quota is used up, the process waits for the next period.
        """
        assert self.processor is None, "a metered process cannot also be starved"
        if self.state != _DEAD:
            self.state = _STARVED
            self.quota_periods += 1
            self.throttled_periods += bool(self.deferred)
            self.quota_left = max(1, round(share * _QUOTA_PERIOD_US / callback_us))
            self.loop.requeue_first(self.deferred)
            self.deferred.clear()
            next_period_us = self.loop.now_us + _QUOTA_PERIOD_US
            self.loop.call_at_us(next_period_us, self.starve, share, callback_us, context=Context())


INCARNATION: Final[contextvars.ContextVar[Incarnation]] = contextvars.ContextVar("INCARNATION")


class _Handle(msgspec.Struct, eq=False):
    """A scheduled callback. It has the interface of asyncio's `TimerHandle`, but is much cheaper to create."""

    callback: Callable[..., object] | None
    args: tuple[Any, ...]
    context: Context

    def cancel(self) -> None:
        """Forget the callback; the loop skips the handle when it comes up."""
        self.callback = None
        self.args = ()

    def cancelled(self) -> bool:
        """Whether it was cancelled."""
        return self.callback is None


class Processor:
    """The single core of a metered process, which runs no callback until its earlier ones have had their time.

    A callback takes effect at the instant at which it begins, and its cost delays those that follow.
    """

    def __init__(self, incarnation: Incarnation, callback_us: int) -> None:
        self.waiting: deque[_Handle] = deque()
        self.used_us = 0
        self._loop = incarnation.loop
        self._context = (
            incarnation.context.copy()
        )  # A context cannot be entered twice, so this one is not shared.
        self._callback_us = callback_us
        self._busy_until_us = 0
        self._timer: _Handle | None = None
        """The timer that runs the first waiting callback. It is set whenever one waits."""

    def charge(self, cost_us: int) -> None:
        """Add to the cost of the running callback."""
        self.used_us += cost_us
        self._busy_until_us = max(self._busy_until_us, self._loop.now_us) + cost_us

    def admit(self, handle: _Handle) -> bool:
        """Return whether a callback that is due may run now. If not, keep it until its turn."""
        if handle is self._timer:
            return True
        if self._timer is None:
            if self._busy_until_us <= self._loop.now_us:
                self.charge(self._callback_us)
                return True
            self._set_timer()
        self.waiting.append(handle)
        return False

    def _set_timer(self) -> None:
        self._timer = self._loop.call_at_us(self._busy_until_us, self._run_first, context=self._context)

    def _run_first(self) -> None:
        handle = self.waiting.popleft()
        if handle.callback is not None:
            self.charge(self._callback_us)
            handle.context.run(handle.callback, *handle.args)
        del handle  # A task's traceback may hold this frame, as it may that of the main loop.
        self._timer = None
        if self.waiting:
            self._set_timer()


class VirtualLoop(base_events.BaseEventLoop):
    """An event loop that runs in virtual time. `now_us` is the virtual time in microseconds since the start."""

    def __init__(self) -> None:
        super().__init__()
        self.set_debug(False)
        self.is_stressed = True
        """Whether the stresses that take away throughput apply now: overload and slow ingests."""
        self.now_us = 0
        self.callbacks_run = 0
        self.callbacks_at_once_max = CALLBACKS_AT_ONCE_MAX
        self.graveyard: list[asyncio.Task[Any]] = []
        self.graveyard_of: list[Incarnation] = []
        self.problems: list[str] = []
        self.on_instant: Callable[[int, int], None] | None = None
        """Called with (virtual time, callbacks run so far) before time advances, for the trace."""
        self.after_event: Callable[[Incarnation], None] | None = None
        """Called after every callback of a live process."""
        self._queue: deque[_Handle] = deque()
        self._timers: list[tuple[int, int, _Handle]] = []
        self._timer_seq = 0
        self._timers_max = _TIMERS_PRUNE_MIN
        """When the timer heap grows beyond this size, cancelled timers are removed from it."""
        self._buried = False
        self._stop = False

    # --- the asyncio event loop interface ---------------------------------------------------------------------------

    def time(self) -> float:
        return self.now_us / 1e6

    def call_soon(  # type: ignore[override]
        self, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> _Handle:
        handle = _Handle(callback, args, context if context is not None else contextvars.copy_context())
        if not self._buried:
            self._queue.append(handle)
        return handle

    call_soon_threadsafe = call_soon  # type: ignore[assignment]

    def call_at_us(
        self, when_us: int, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> _Handle:
        """Run a callback at a virtual time in microseconds, never before the next turn of the loop."""
        handle = _Handle(callback, args, context if context is not None else contextvars.copy_context())
        if not self._buried:
            self._timer_seq += 1
            now_us = self.now_us
            timers = self._timers
            heappush(timers, (when_us if when_us > now_us else now_us, self._timer_seq, handle))
            if len(timers) > self._timers_max:
                self._forget_cancelled()
        return handle

    def _forget_cancelled(self) -> None:
        """Drop cancelled timers. Most timers are timeouts that never fire, and would make up 19 of 20 in the heap."""
        timers = self._timers
        timers[:] = [timer for timer in timers if timer[2].callback is not None]
        heapify(timers)
        self._timers_max = max(_TIMERS_PRUNE_MIN, 2 * len(timers))

    def call_at(  # type: ignore[override]
        self, when: float, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> _Handle:
        return self.call_at_us(_ceil_us(when), callback, *args, context=context)

    def call_later(  # type: ignore[override]
        self, delay: float, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> _Handle:
        return self.call_at_us(self.now_us + _ceil_us(delay), callback, *args, context=context)

    def create_task(
        self,
        coro: Generator[Any, None, T] | Coroutine[Any, Any, T],
        *,
        name: object = None,
        context: Context | None = None,
    ) -> asyncio.Task[T]:
        if self._buried:
            coro.close()
            raise RuntimeError("the simulation is over")
        if context is None:
            context = contextvars.copy_context()
        task = asyncio.Task(coro, loop=self, name=_TASK if name is None else str(name), context=context)
        incarnation = context.get(INCARNATION)
        if incarnation is not None:
            incarnation.tasks.add(task)
            if not incarnation.alive:  # made while the callback in which the process died unwinds
                self.graveyard.append(task)
        return task

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """Record unhandled errors, such as a task's exception that was never retrieved, as problems."""
        if not self._buried:
            error = context.get("exception")
            cause = f": {type(error).__name__}: {error}\n{stack_of(error)}" if error is not None else ""
            self.problems.append(f"{context.get('message')}{cause}")

    def run_in_executor(  # type: ignore[override]
        self, executor: object, func: Callable[..., Any], *args: Any
    ) -> Any:
        raise RuntimeError("threads cannot run in the simulator: use the environment's IoExecutor")

    def _process_events(self, event_list: list[Any]) -> None:
        """Do nothing, because this loop has no selector."""

    def _asyncgen_finalizer_hook(self, agen: Any) -> None:
        if not self._buried:
            self.call_soon(self.create_task, agen.aclose())

    def __del__(self) -> None:
        """Do nothing, because the loop holds no system resources."""

    def stop(self) -> None:
        self._stop = True

    def run_forever(self) -> None:
        """Run until `stop()`. Running out of work before that is a deadlock."""
        if not self._drive(None):
            raise DeadlockError(
                f"deadlock: no callback or timer is scheduled at virtual time {self.now_us} us"
            )

    # --- controlling the simulation ---------------------------------------------------------------------------------

    def run_until_us(self, until_us: int) -> None:
        """Run everything due up to and including `until_us`, then set the clock to it; `stop()` ends it early."""
        if not self._drive(until_us):
            self.now_us = max(self.now_us, until_us)

    def requeue(self, handles: deque[_Handle]) -> None:
        """Queue the callbacks that were deferred while their process was paused."""
        self._queue.extend(handles)

    def requeue_first(self, handles: deque[_Handle]) -> None:
        """Queue deferred callbacks ahead of those that have become due at this instant."""
        self._queue.extendleft(reversed(handles))

    def dispose(self) -> None:
        """End the simulation. Nothing scheduled runs any more, and unfinished tasks are dropped silently."""
        self._buried = True
        unfinished = [*self.graveyard, *asyncio.all_tasks(self)]
        for task in unfinished:
            task._log_destroy_pending = False  # type: ignore[attr-defined]
        hook = sys.unraisablehook
        sys.unraisablehook = _ignore_unraisable
        disabled_level = logging.root.manager.disable
        logging.disable()
        try:
            with warnings.catch_warnings():
                warnings.simplefilter("ignore")
                self._queue.clear()  # it may hold finalizers of generators that will never be awaited
                self._timers.clear()
                self.graveyard.clear()
                self.graveyard_of.clear()
                while unfinished:
                    coroutine = unfinished.pop().get_coro()
                    for _ in range(_CLOSINGS):
                        _Closer(coroutine)
                gc.collect(0)
        finally:
            sys.unraisablehook = hook
            logging.disable(disabled_level)
        self._closed = True

    def _drive(self, until_us: int | None) -> bool:
        """Install this as the running event loop, and run the callbacks and timers that are due up to `until_us`.

        Return True if `stop()` ended the run, or False if nothing was left to run.
        """
        self._check_running()  # type: ignore[attr-defined]
        old_hooks = sys.get_asyncgen_hooks()
        sys.set_asyncgen_hooks(firstiter=None, finalizer=self._asyncgen_finalizer_hook)
        asyncio._set_running_loop(self)
        try:
            return self._run(until_us)
        finally:
            asyncio._set_running_loop(None)
            sys.set_asyncgen_hooks(*old_hooks)

    def _run(self, until_us: int | None) -> bool:
        """Run the main loop. It is one function for speed, as a run goes through it tens of thousands of times."""
        queue = self._queue
        timers = self._timers
        pop = queue.popleft
        append = queue.append
        get_incarnation = INCARNATION
        after_event = self.after_event
        on_instant = self.on_instant
        handle: Any = None
        callback: Any = None
        while True:
            ran = 0
            while queue and not self._stop:
                handle = pop()
                callback = handle.callback
                if callback is None:
                    continue
                context = handle.context
                incarnation = context.get(get_incarnation)
                if incarnation is not None and incarnation.state:
                    if incarnation.state == _STARVED and incarnation.quota_left:
                        incarnation.quota_left -= 1
                    elif incarnation.state != _METERED:
                        if incarnation.state != _DEAD:
                            incarnation.deferred.append(handle)
                        continue
                    elif not incarnation.processor.admit(handle):
                        continue
                ran += 1
                try:
                    context.run(callback, *handle.args)
                except ProcessEnded:
                    assert incarnation is not None and not incarnation.alive
                if after_event is not None and incarnation is not None and incarnation.alive:
                    after_event(incarnation)
                if ran > self.callbacks_at_once_max:
                    raise LivelockError(
                        f"livelock: {ran} callbacks ran at {self.now_us} us without time advancing; the last was "
                        f"{callback!r}"
                    )
            # A task's traceback may hold this frame and so the task, whose exception would then never be reported.
            handle = callback = None
            self.callbacks_run += ran
            if self._stop:
                self._stop = False
                return True
            while timers and timers[0][2].callback is None:
                heappop(timers)
            if not timers or (until_us is not None and timers[0][0] > until_us):
                return False
            if on_instant is not None:
                on_instant(self.now_us, self.callbacks_run)
            self.now_us = now = timers[0][0]
            while timers and timers[0][0] == now:
                append(heappop(timers)[2])


_TASK: Final = "task"
_CLOSINGS: Final = 4
"""A coroutine that handles the errors of its own cleanup survives being closed, and waits again."""


def _ceil_us(seconds: float) -> int:
    """Seconds as whole microseconds, rounded up (with room for float noise), so that nothing fires early."""
    scaled = seconds * 1e6 - 1e-3
    whole = int(scaled)
    return whole if whole >= scaled else whole + 1


class _Closer:
    """Closes a coroutine when dropped, so that any exception goes from `__del__` to the unraisable hook."""

    def __init__(self, coro: Any) -> None:
        self._coro = coro

    def __del__(self) -> None:
        self._coro.close()


def _ignore_unraisable(unraisable: Any) -> None:
    """Ignore exceptions that the code of dead processes raises while it is discarded."""


def stack_of(error: BaseException) -> str:
    """Format an error's traceback, with the innermost frame last."""
    lines = []
    trace = error.__traceback__
    while trace is not None:
        code = trace.tb_frame.f_code
        lines.append(f"  {code.co_filename.rpartition('txndb/')[2]}:{trace.tb_lineno} {code.co_name}")
        trace = trace.tb_next
    return "\n".join(lines[-12:])


def settle(answer: asyncio.Future[Any], error: BaseException | None, result: Any) -> None:
    """Set a future's result or exception, unless the future is already done or cancelled."""
    if answer.done():
        return
    if error is not None:
        answer.set_exception(error)
    else:
        answer.set_result(result)
