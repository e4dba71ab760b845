"""Injects the node faults of an exploration while its clients run, and repairs them after a while."""

from __future__ import annotations

import threading
from concurrent.futures import Future
from contextvars import Context
from functools import partial
from random import Random
from typing import Final

from txndb.sim.machine.host import SimHost
from txndb.sim.nemesis import Nemesis
from txndb.sim.nemesis.scene import Scene
from txndb.sim.options import WorldOptions
from txndb.sim.schedule import Schedule
from txndb.testing.base import Cluster
from txndb.testing.clients import fulfill
from txndb.testing.virtual.scheduler import Scheduler

_DELAY_MAX_US: Final = 50_000
"""A fault begins within this time after the operation that it accompanies."""
_MEAN_DURATION_US: Final = 2_000_000
_NEMESIS_FAULTS: Final = {
    "kill": ("kill", "kill_leader"),
    "crash": ("power",),
    "pause": ("pause", "pause_leader"),
    "partition": ("isolate", "isolate_busiest"),
}


class SimulatedFaults:
    """Injects faults through the simulator's nemesis. They may overlap."""

    def __init__(self, hosts: list[SimHost], scheduler: Scheduler) -> None:
        shared = hosts[0].shared
        options = WorldOptions(
            seed=shared.seed,
            workload="",
            nodes=len(hosts),
            seconds=0,
            clients=0,
            client_timeout_us=0,
            fault_kinds=(),
            fault_every_us=0,
            fault_lasts_us=_MEAN_DURATION_US,
            network=shared.network.options,
            clock=shared.clock,
            io=shared.io,
            engine_flush_bytes=shared.engine_flush_bytes,
        )
        self._loop = shared.loop
        self._scheduler = scheduler
        self._scene = Scene(self._loop, hosts, shared.network, options, Random(shared.seed))
        self._nemesis = Nemesis(self._scene, Schedule(self._loop, options, "nemesis", (), 0))

    def begin(self, kind: str, rng: Random) -> None:
        start = partial(self._nemesis.begin, rng.choice(_NEMESIS_FAULTS[kind]), self._scene.with_rng(rng))
        self._loop.call_at_us(self._loop.now_us + rng.randrange(_DELAY_MAX_US), start, context=Context())

    def end(self) -> None:
        self._scheduler.sleep_us(_DELAY_MAX_US)  # The nemesis can repair only what has begun.
        healing = self._loop.create_task(self._nemesis.heal(), context=Context())
        self._scheduler.wait_until(healing.done)
        healing.result()


class RealFaults:
    """Injects faults into real processes. A fault that is due during another one is left out."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._lock = threading.Lock()
        self._is_ending = threading.Event()
        self._faults: list[Future[None]] = []

    def begin(self, kind: str, rng: Random) -> None:
        with self._lock:
            if all(fault.done() for fault in self._faults):
                self._faults.append(Future())
                self._cluster.start_thread(
                    partial(fulfill, self._faults[-1], partial(self._inject, kind, rng))
                )

    def _inject(self, kind: str, rng: Random) -> None:
        cluster = self._cluster
        node = rng.choice(cluster.nodes)
        self._is_ending.wait(rng.randrange(_DELAY_MAX_US) / 1e6)
        if kind == "partition":
            cluster.partition([node])
        elif kind == "pause":
            cluster.pause(node)
        else:
            cluster.kill(node)
        self._is_ending.wait(2 * rng.randrange(_MEAN_DURATION_US) / 1e6)
        cluster.heal()

    def end(self) -> None:
        self._is_ending.set()
        for fault in self._faults:
            fault.result()
