"""The event loop of simulated asyncio clients. It runs in one client thread, and waits in virtual time."""

from __future__ import annotations

import asyncio
import selectors
from collections.abc import Callable
from contextvars import Context
from functools import partial
from typing import Any, Final

from txndb.testing.clients import CURRENT_CLIENT, in_thread, sender_in_callback, work_for
from txndb.testing.virtual.scheduler import Condition, Scheduler, current_scheduler
from txndb.testing.virtual.threads import adopts_threads

_ITERATIONS_PER_TURN: Final = 100
"""A loop that always has work, as with `asyncio.sleep(0)`, must still let time pass."""
_REAL_NEW_EVENT_LOOP: Final = asyncio.new_event_loop


class _Selector(selectors.DefaultSelector):
    """Waits for conditions of the simulation, as well as for file descriptors."""

    def __init__(self, scheduler: Scheduler) -> None:
        super().__init__()
        self.waits: dict[asyncio.Future[None], Condition] = {}
        self._scheduler = scheduler
        self._iterations = 0

    def _satisfied(self) -> list[asyncio.Future[None]]:
        return [future for future, condition in self.waits.items() if not future.done() and condition()]

    def _has_work(self) -> bool:
        return bool(self._satisfied() or super().select(0))

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        self._iterations += 1
        if self._scheduler.sockets is not None:
            self._scheduler.sockets.exchange()
        if self._iterations % _ITERATIONS_PER_TURN == 0:
            self._scheduler.sleep_us(0)
        else:
            self._scheduler.wait_until(self._has_work, timeout)
        for future in self._satisfied():
            future.set_result(None)
        events = super().select(0)
        if len(events) > 1:  # The kernel's order, and the numbers of the descriptors, depend on real time.
            descriptors = list(self.get_map())
            events.sort(key=lambda event: descriptors.index(event[0].fd))
        return events


class ClientLoop(asyncio.SelectorEventLoop):
    """An event loop whose clock is the simulation's, and whose executor's threads are simulated clients."""

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self._conditions = _Selector(scheduler)
        super().__init__(self._conditions)

    def time(self) -> float:
        return self._scheduler.now_s

    def run_in_executor(  # type: ignore[override]
        self, executor: Any, func: Callable[..., Any], *args: Any
    ) -> asyncio.Future[Any]:
        if executor is not None and adopts_threads():
            return super().run_in_executor(executor, func, *args)
        return in_thread(self._scheduler.start_thread, partial(func, *args))

    def call_soon(  # type: ignore[override]
        self, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> asyncio.Handle:
        return super().call_soon(self._call_and_submit, callback, args, context=context)

    def _call_and_submit(self, callback: Callable[..., object], args: tuple[Any, ...]) -> None:
        """Run a callback, such as a step of a task, and attribute to its client what it has written to the sockets."""
        if self._scheduler.sockets is not None:
            work_for(CURRENT_CLIENT.get())
        callback(*args)
        if self._scheduler.sockets is not None:
            self._scheduler.sockets.submit(partial(sender_in_callback, callback))

    async def wait_until(self, condition: Condition, timeout_s: float | None) -> bool:
        """Wait until the condition holds or the timeout ends, and return whether it holds."""
        future = self.create_future()
        self._conditions.waits[future] = condition
        try:
            await asyncio.wait([future], timeout=timeout_s)
        finally:
            del self._conditions.waits[future]
        return condition()


def _new_event_loop() -> asyncio.AbstractEventLoop:
    scheduler = current_scheduler()
    return ClientLoop(scheduler) if scheduler is not None and adopts_threads() else _REAL_NEW_EVENT_LOOP()


REPLACEMENTS: Final[dict[object, object]] = {_REAL_NEW_EVENT_LOOP: _new_event_loop}
