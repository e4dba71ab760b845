"""Decides when faults and operator actions happen: either at random, or by following a recorded schedule.

The fault injector and the operator each have a `Schedule`, and wait on it for their next fault or action. If the
recorded faults are passed back as the `schedule` option, they happen at the same virtual times with the same random
choices, so the run repeats exactly. Any of them may also be left out.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from random import Random
from typing import Final

from txndb.sim.machine.loop import VirtualLoop
from txndb.sim.options import Fault, WorldOptions
from txndb.sim.seeds import derive

SURGE_LEADS_US: Final = (1_000, 5_000, 25_000)
"""The scales of the time by which a surge of traffic precedes a fault."""


class FaultClock:
    """The time for which faults have been injected. It stands still in calm intervals."""

    def __init__(self, loop: VirtualLoop) -> None:
        self._loop = loop
        self._running = asyncio.Event()
        self._zero_us = 0
        self._stopped_us = 0

    def start(self) -> None:
        self._zero_us += self._loop.now_us - self._stopped_us
        self._running.set()

    def stop(self) -> None:
        self._stopped_us = self._loop.now_us
        self._running.clear()

    async def sleep_until(self, at_us: int) -> None:
        while True:
            await self._running.wait()
            left_us = self._zero_us + at_us - self._loop.now_us
            if left_us <= 0:
                return
            await asyncio.sleep(left_us / 1e6)


class Schedule:
    """The timed sequence of faults or actions for one `actor`, such as the nemesis. `taken` lists those
    begun so far.
    """

    def __init__(
        self,
        loop: VirtualLoop,
        options: WorldOptions,
        actor: str,
        kinds: tuple[str, ...],
        every_us: int,
        clock: FaultClock | None = None,
        surge: Callable[[], None] = lambda: None,
    ) -> None:
        """Without a `clock`, time counts from the first call of `next`. `surge` is called shortly before each fault."""
        self.taken: list[Fault] = []
        self._loop = loop
        self._seed = options.seed
        self._actor = actor
        self._kinds = kinds
        self._every_us = every_us
        self._rng = derive(options.seed, actor)
        self._clock = clock
        self._end_us = math.inf if clock is None else options.seconds * 1e6
        self._surge = surge
        self._given: list[Fault] | None = None
        if options.schedule is not None:
            self._given = [fault for fault in options.schedule if fault.kind in kinds]

    async def next(self) -> Fault:
        """Wait until the next fault is due, and return it. If there are no more, wait forever."""
        if self._clock is None:
            self._clock = FaultClock(self._loop)
            self._clock.start()
        if not self._kinds or (self._given is not None and len(self.taken) == len(self._given)):
            await self._loop.create_future()
        if self._given is None:
            last_us = self.taken[-1].at_us if self.taken else 0
            at_us = last_us + math.ceil((0.1 + 1.8 * self._rng.random()) * self._every_us)
            fault = Fault(at_us, self._rng.choice(self._kinds), len(self.taken) + 1)
        else:
            fault = self._given[len(self.taken)]
        if fault.at_us >= self._end_us:
            await self._loop.create_future()  # A timer for it would make the run differ from its replay.
        lead = derive(self._seed, self._actor, "surge", fault.number)
        await self._clock.sleep_until(fault.at_us - lead.randrange(lead.choice(SURGE_LEADS_US)))
        self.taken.append(fault)
        self._surge()
        await self._clock.sleep_until(fault.at_us)
        return fault

    def rng_for(self, fault: Fault) -> Random:
        """Return the random generator for a fault's details, such as its target and duration."""
        return derive(self._seed, self._actor, fault.number)
