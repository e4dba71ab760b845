"""Decides when faults and operator actions happen: either at random, or by following a recorded schedule.

The fault injector and the operator each have a `Schedule`, and wait on it for their next fault or action. If the
recorded faults are passed back as the `schedule` option, they happen at the same virtual times with the same random
choices, so the run repeats exactly. Any of them may also be left out.
"""

from __future__ import annotations

import asyncio
from random import Random

from txndb.sim.machine.loop import VirtualLoop
from txndb.sim.options import Fault, WorldOptions
from txndb.sim.seeds import derive


class Schedule:
    """The timed sequence of faults or actions for one `actor`, such as the nemesis. `taken` lists those
    begun so far.
    """

    def __init__(
        self, loop: VirtualLoop, options: WorldOptions, actor: str, kinds: tuple[str, ...], every_us: int
    ) -> None:
        self.taken: list[Fault] = []
        self._loop = loop
        self._seed = options.seed
        self._actor = actor
        self._kinds = kinds
        self._every_us = every_us
        self._rng = derive(options.seed, actor)
        self._begin_us = -1
        self._given: list[Fault] | None = None
        if options.schedule is not None:
            self._given = [fault for fault in options.schedule if fault.kind in kinds]

    async def next(self) -> Fault:
        """Wait until the next fault is due, and return it. If there are no more, wait forever."""
        if self._begin_us < 0:
            self._begin_us = self._loop.now_us
        if not self._kinds or (self._given is not None and len(self.taken) == len(self._given)):
            await self._loop.create_future()
        if self._given is None:
            await asyncio.sleep((0.1 + 1.8 * self._rng.random()) * self._every_us / 1e6)
            now_us = self._loop.now_us - self._begin_us
            fault = Fault(now_us, self._rng.choice(self._kinds), len(self.taken) + 1)
        else:
            fault = self._given[len(self.taken)]
            await asyncio.sleep(max(0, self._begin_us + fault.at_us - self._loop.now_us) / 1e6)
        self.taken.append(fault)
        return fault

    def rng_for(self, fault: Fault) -> Random:
        """Return the random generator for a fault's details, such as its target and duration."""
        return derive(self._seed, self._actor, fault.number)
