"""The nemesis, which injects the faults that the seed chooses into the simulated cluster, and later undoes them.

Each fault is a function that does its damage, waits, and repairs it. Each runs as a separate task, so faults overlap.
Each also has its own random generator, so leaving one fault out does not change the choices of the others.
`heal` repairs everything except permanently lost machines.

A fault reaches the machines and the network through a `Scene`. The faults are grouped by subject in the modules
`processes`, `links`, `elections`, `disks` and `clocks`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from txndb.sim.nemesis import clocks, disks, elections, links, processes
from txndb.sim.nemesis.links import between as between
from txndb.sim.nemesis.links import both as both
from txndb.sim.nemesis.scene import Scene
from txndb.sim.options import NEEDS_VICTIM, calm
from txndb.sim.schedule import Schedule

FAULTS: Final[dict[str, Callable[[Scene], Awaitable[None]]]] = {
    **processes.FAULTS,
    **links.FAULTS,
    **elections.FAULTS,
    **disks.FAULTS,
    **clocks.FAULTS,
}


class Nemesis:
    """Injects the faults of a schedule into the simulated cluster, and repairs them."""

    def __init__(self, scene: Scene, schedule: Schedule) -> None:
        self._scene = scene
        self._schedule = schedule
        self._running: dict[asyncio.Task[None], str] = {}

    async def run(self) -> None:
        """Start faults when the schedule says so, until cancelled."""
        while True:
            fault = await self._schedule.next()
            self.begin(fault.kind, self._scene.with_rng(self._schedule.rng_for(fault)))

    @property
    def is_active(self) -> bool:
        """Whether a fault is waiting for its repair."""
        return bool(self._running)

    def begin(self, kind: str, scene: Scene) -> None:
        """Start one fault."""
        task = scene.loop.create_task(self._apply(kind, scene))
        self._running[task] = kind
        task.add_done_callback(self._ended)

    async def heal(self) -> None:
        """End all faults: repair links, correct clocks, and restart processes."""
        ending = list(self._running)
        for task in ending:
            task.cancel()
        await asyncio.gather(
            *ending, return_exceptions=True
        )  # each fault undoes its own changes before everything is healed
        scene = self._scene
        scene.network.heal(calm(scene.options))
        for host in scene.hosts:
            if host.incarnation is not None:
                host.incarnation.resume()
            disks.heal(host)
            clocks.heal(host)
            scene.start(host)

    @staticmethod
    async def _apply(kind: str, scene: Scene) -> None:
        if kind in NEEDS_VICTIM and scene.has_victim():
            scene.trace.counts["spared"] += 1
            return
        scene.trace.counts[f"fault_{kind}"] += 1
        await FAULTS[kind](scene)

    def _ended(self, task: asyncio.Task[None]) -> None:
        self._running.pop(task, None)
        if not task.cancelled() and (error := task.exception()) is not None:
            raise error
