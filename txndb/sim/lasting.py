"""Checks that the cluster serves while a fault lasts, and not only after it has been repaired.

One fault begins in a cluster at rest, and leaves every range a connected majority. Every node that can reach that
majority must then read all of a table of `RANGES` idle ranges and write a row, within `SERVE_US`. It must do so again
after `LASTS_S`, when connections have timed out and the failure detector has given its verdict.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Final

import msgspec

from txndb.errors import SnapshotTooOldError, TxndbError
from txndb.raft import quorum
from txndb.ranges.descriptor import node_of
from txndb.releases.versions import Since
from txndb.sim.clients import ConnectionLostError, SimConnection
from txndb.sim.machine.host import SimHost
from txndb.sim.machine.process import NodeCore
from txndb.sim.nemesis.links import both
from txndb.sim.nemesis.scene import Scene

SERVE_US: Final = 5_000_000
SHARE: Final = 0.25
"""The share of runs that end with a lasting fault."""
RANGES: Final = 12
IDLE_S: Final = 3.0
LASTS_S: Final = 5.0
KINDS: Final = ("link", "link_one_way", "deaf", "mute", "frozen")
_SET_UP_US: Final = 60_000_000
_ERRORS: Final = (TxndbError, ConnectionLostError)


class LastingFault:
    """One lasting fault and its check. Violations go to `complain`."""

    def __init__(self, scene: Scene, complain: Callable[[str], None]) -> None:
        self._scene = scene
        self._complain = complain
        self._nodes = {
            host: host.core.node for host in scene.hosts if host.ready and isinstance(host.core, NodeCore)
        }

    def is_possible(self) -> bool:
        """Return whether there are three nodes, and their cluster version has relays."""
        return len(self._nodes) >= 3 and all(
            node.version_in_use >= Since.RELAYS for node in self._nodes.values()
        )

    async def run(self) -> None:
        """Create the table, inject the fault, and check all nodes twice. The fault is never repaired."""
        await self._create_table()
        await asyncio.sleep(IDLE_S)
        fault, serving = self._inject()
        await asyncio.gather(*(self._check(host, fault) for host in serving))
        await asyncio.sleep(LASTS_S)
        await asyncio.gather(*(self._check(host, fault) for host in serving))

    async def _create_table(self) -> None:
        connection = SimConnection(next(iter(self._nodes)), _SET_UP_US)
        await connection.open()
        await connection.execute("CREATE TABLE lasting (k int PRIMARY KEY, v int)")
        keys = ", ".join(f"({key})" for key in range(RANGES))
        await connection.execute(f"INSERT INTO lasting (k) VALUES {keys}")
        await connection.execute(f"ALTER TABLE lasting SPLIT AT VALUES {keys}")
        connection.close()

    def _inject(self) -> tuple[str, list[SimHost]]:
        """Start a fault at the node that leads the most ranges. Return its description, and who must serve."""
        scene = self._scene
        network = scene.network
        victim = scene.busiest()
        others = [host for host in self._nodes if host is not victim]
        kind = scene.rng.choice(KINDS if self._can_spare(victim) else KINDS[:2])
        network.options = msgspec.structs.replace(network.options, datagram=scene.rng.random() < 0.5)
        scene.trace.counts[f"lasting_{kind}"] += 1
        if kind in KINDS[:2]:
            links = both(victim.machine, scene.rng.choice(others).machine)
            links = links if kind == "link" else [scene.rng.choice(links)]
            network.block(links)
            fault = f"the links {links} are cut"
            others.append(victim)
        else:
            fault = f"n{victim.machine} is {kind}"
            if kind == "frozen":
                assert victim.incarnation is not None
                victim.incarnation.pause()
            elif kind == "deaf":
                network.block((host.machine, victim.machine) for host in others)
            else:
                network.block((victim.machine, host.machine) for host in others)
        scene.note(f"from now on, {fault}")
        return fault, others

    def _can_spare(self, victim: SimHost) -> bool:
        """Return whether every range has a quorum without this machine."""
        rest = {node.node for host, node in self._nodes.items() if host is not victim}
        return all(
            quorum.holds(descriptor.config, lambda voter: node_of(voter) in rest)
            for node in self._nodes.values()
            for descriptor in node.store.descriptors()
        )

    async def _check(self, host: SimHost, fault: str) -> None:
        loop = self._scene.loop
        began_us = loop.now_us
        connection = SimConnection(host, SERVE_US)
        problem = ""
        try:
            await connection.open()
            rows = None
            while rows is None and loop.now_us - began_us <= SERVE_US:
                with suppress(SnapshotTooOldError):  # Some runs keep old versions for less than `SERVE_US`.
                    rows = (await connection.execute("SELECT count(*) FROM lasting")).rows
            if rows is not None and rows != [(RANGES,)]:
                problem = f"it counts {rows} instead of {RANGES} rows"
            await connection.execute(f"UPDATE lasting SET v = 1 WHERE k = {host.machine % RANGES}")
        except _ERRORS as error:
            problem = str(error)
        finally:
            connection.close()
        took_us = loop.now_us - began_us
        self._scene.note(f"n{host.machine} took {took_us / 1e6:.2f} s")
        if problem or took_us > SERVE_US:
            self._complain(
                f"lasting fault: n{host.machine} does not serve within {SERVE_US / 1e6:g} s while {fault}: "
                f"{problem or f'it took {took_us / 1e6:.1f} s'}"
            )
