"""A simulated I/O thread, which runs blocking calls one at a time and makes each take some virtual time.

A call takes effect at a random instant between its start and the delivery of its result, so a crash in that interval
may or may not find it done. A stall delays the following calls. A power loss in the middle of a call ends the process.

An `OSError` or `TxndbError` from a call is set on its future. Any other exception is a bug in the caller, and
propagates out of the event loop.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from random import Random
from typing import TypeVar

import msgspec

from txndb.exceptions import TxndbError
from txndb.sim.machine.disk import PowerLostError
from txndb.sim.machine.loop import Incarnation, ProcessEnded

T = TypeVar("T")


class IoOptions(msgspec.Struct, frozen=True):
    """How long disk calls take in one run."""

    latency_min_us: int = 80
    latency_mean_us: int = 200
    slow: float = 0.0
    """Share of calls that take ten to a hundred times as long."""


class SimIo:
    """A simulated I/O thread of one node process. It implements `txndb.cluster.environment.IoExecutor`."""

    def __init__(
        self,
        incarnation: Incarnation,
        rng: Random,
        options: IoOptions,
        power_lost: Callable[[], None] = lambda: None,
    ) -> None:
        self._incarnation = incarnation
        self._loop = incarnation.loop
        self._rng = rng
        self.options = options
        self._free_us = 0
        self._power_lost = power_lost
        self.slowdown = 1
        """The factor by which all calls take longer."""
        self._hanging: list[Callable[[], None]] | None = None
        """The calls that wait for `resume`, or None unless the disk hangs."""

    def stall(self, duration_us: int) -> None:
        """Inject a fault that stalls the disk for `duration_us`."""
        self._free_us = max(self._free_us, self._loop.now_us) + duration_us

    def hang(self) -> None:
        """Inject a fault that stalls the disk until `resume`."""
        if self._hanging is None:
            self._hanging = []

    def resume(self) -> None:
        """End `hang`, and run the calls that have waited."""
        waiting = self._hanging or []
        self._hanging = None
        for schedule in waiting:
            schedule()

    def run(self, call: Callable[[], T]) -> Awaitable[T]:
        future: asyncio.Future[T] = self._loop.create_future()
        if self._hanging is None:
            self._schedule(call, future)
        else:
            self._hanging.append(lambda: self._schedule(call, future))
        return future

    def _schedule(self, call: Callable[[], T], future: asyncio.Future[T]) -> None:
        rng = self._rng
        options = self.options
        latency = options.latency_min_us + int(rng.random() * 2.0 * options.latency_mean_us)
        if options.slow and rng.random() < options.slow:
            latency *= 10 + rng.randrange(90)
        latency *= self.slowdown
        start = max(self._free_us, self._loop.now_us)
        self._free_us = start + latency
        effect_us = start + int(latency * rng.random())
        context = self._incarnation.context
        self._loop.call_at_us(effect_us, self._perform, call, future, self._free_us, context=context)

    def _perform(self, call: Callable[[], T], future: asyncio.Future[T], done_us: int) -> None:
        context = self._incarnation.context
        try:
            result = call()
        except (OSError, TxndbError) as error:
            self._loop.call_at_us(done_us, _fail, future, error, context=context)
            return
        except PowerLostError:
            self._power_lost()
            raise ProcessEnded from None
        self._loop.call_at_us(done_us, _finish, future, result, context=context)


class SimPool(SimIo):
    """A `txndb.resources.pool.Pool` with one simulated worker."""

    def has_workers(self) -> bool:
        return True


def _finish(future: asyncio.Future[T], result: T) -> None:
    if not future.done():
        future.set_result(result)


def _fail(future: asyncio.Future[T], error: BaseException) -> None:
    if not future.done():
        future.set_exception(error)
