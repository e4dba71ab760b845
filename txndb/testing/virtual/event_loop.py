"""The event loop of simulated asyncio clients. It runs in one client thread, and waits in virtual time."""

from __future__ import annotations

import asyncio
import selectors
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from txndb.testing.clients import in_thread
from txndb.testing.virtual.scheduler import Condition, Scheduler

_ITERATIONS_PER_TURN: Final = 100
"""A loop that always has work, as with `asyncio.sleep(0)`, must still let time pass."""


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
        if self._iterations % _ITERATIONS_PER_TURN == 0:
            self._scheduler.sleep_us(0)
        else:
            self._scheduler.wait_until(self._has_work, timeout)
        for future in self._satisfied():
            future.set_result(None)
        return super().select(0)


class ClientLoop(asyncio.SelectorEventLoop):
    """An event loop whose clock is the simulation's, and whose executor's threads are simulated clients."""

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self._conditions = _Selector(scheduler)
        super().__init__(self._conditions)

    def time(self) -> float:
        return self._scheduler.now_s

    def run_in_executor(  # type: ignore[override]
        self, executor: object, func: Callable[..., Any], *args: Any
    ) -> asyncio.Future[Any]:
        return in_thread(self._scheduler.start_thread, partial(func, *args))

    async def wait_until(self, condition: Condition, timeout_s: float | None) -> bool:
        """Wait until the condition holds or the timeout ends, and return whether it holds."""
        future = self.create_future()
        self._conditions.waits[future] = condition
        try:
            await asyncio.wait([future], timeout=timeout_s)
        finally:
            del self._conditions.waits[future]
        return condition()
