"""Checks that the cluster serves while a fault lasts, and not only after it has been repaired.

One fault begins in a cluster at rest, and leaves every range a connected majority. Every node that can reach that
majority must then read all of a table of `RANGES` idle ranges and write a row, within `SERVE_US`. It must do so again
after `LASTS_S`, when connections have timed out and the failure detector has given its verdict. By then
a node whose disk has stalled, or that hardly gets the processor, must say so. No node may claim that a quorum is lost.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final

import msgspec

from txndb.cluster.node import Node
from txndb.exceptions import SnapshotTooOldError, TxndbError
from txndb.raft import quorum
from txndb.ranges.descriptor import node_of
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
LINK_KINDS: Final = ("link", "link_one_way")
"""The faults that take out no node."""
KINDS: Final = (
    *LINK_KINDS,
    *("deaf", "mute", "frozen", "half_open", "starved", "slow_disk", "stalled_disk", "stalled_unawares"),
)
SLOW_SERVE_US: Final = 15_000_000
"""The limit while a node has not noticed its fault. A starved node needs seconds to notice, and to transfer its leases.
One that is unaware of its stalled disk never does, so each range that it leads costs an election.
"""
STARVED_SHARE: Final = 0.02
THROTTLED_SHARE: Final = 2 / 3
"""A node counts as starved if it uses up its quota in this share of the periods. An idle one may need less."""
CALLBACK_US: Final = (50, 400)
"""The range of the processor time that one callback of a starved node costs."""
DISK_SLOWDOWN: Final = 100
FORGET_EVERY_S: Final = 2.0
_SET_UP_US: Final = 60_000_000
_ERRORS: Final = (TxndbError, ConnectionLostError)


def is_leaving(host: SimHost, hosts: Sequence[SimHost]) -> bool:
    """Return whether a node is being decommissioned, as far as any node knows. It may then stop at any time."""
    nodes = [one.core.node for one in hosts if one.ready and isinstance(one.core, NodeCore)]
    return isinstance(host.core, NodeCore) and any(
        host.core.node.node in node.policy.stages for node in nodes
    )


class LastingFault:
    """One lasting fault and its check. Violations go to `complain`."""

    def __init__(self, scene: Scene, complain: Callable[[str], None]) -> None:
        self._scene = scene
        self._complain = complain
        self._nodes = {
            host: host.core.node
            for host in scene.hosts
            if host.ready and isinstance(host.core, NodeCore) and not is_leaving(host, scene.hosts)
        }

    def is_possible(self) -> bool:
        """Return whether there are three nodes."""
        return len(self._nodes) >= 3

    async def run(self) -> None:
        """Create the table, inject the fault, and check all nodes twice. The fault is never repaired."""
        await self._create_table()
        await asyncio.sleep(IDLE_S)
        victim = self._scene.busiest()
        kind = self._scene.options.lasting or self._scene.rng.choice(
            KINDS if self._can_spare(victim) else LINK_KINDS
        )
        fault, serving = self._inject(kind, victim)
        limit_us = SLOW_SERVE_US if kind in ("starved", "stalled_unawares") else SERVE_US
        await asyncio.gather(*(self._check(host, fault, limit_us) for host in serving))
        await asyncio.sleep(LASTS_S)
        limit_us = SLOW_SERVE_US if kind == "stalled_unawares" else SERVE_US
        await asyncio.gather(*(self._check(host, fault, limit_us) for host in serving))
        if kind in ("starved", "slow_disk", "stalled_disk"):
            self._check_diagnosis(victim, kind)

    async def _create_table(self) -> None:
        connection = SimConnection(next(iter(self._nodes)), _SET_UP_US)
        await connection.open()
        await connection.execute("CREATE TABLE lasting (k int PRIMARY KEY, v int)")
        keys = ", ".join(f"({key})" for key in range(RANGES))
        await connection.execute(f"INSERT INTO lasting (k) VALUES {keys}")
        await connection.execute(f"ALTER TABLE lasting SPLIT AT VALUES {keys}")
        connection.close()

    def _inject(self, kind: str, victim: SimHost) -> tuple[str, list[SimHost]]:
        """Start a fault at a node. Return its description, and who must serve."""
        scene = self._scene
        network = scene.network
        others = [host for host in self._nodes if host is not victim]
        network.options = msgspec.structs.replace(network.options, datagram=scene.rng.random() < 0.5)
        scene.trace.counts[f"lasting_{kind}"] += 1
        if kind in LINK_KINDS:
            links = both(victim.machine, scene.rng.choice(others).machine)
            links = links if kind == "link" else [scene.rng.choice(links)]
            network.block(links)
            fault = f"the links {links} are cut"
            others.append(victim)
        else:
            fault = f"n{victim.machine} has the fault {kind}"
            self._harm(kind, victim, others)
        scene.note(f"from now on, {fault}")
        return fault, others

    def _harm(self, kind: str, victim: SimHost, others: list[SimHost]) -> None:
        scene = self._scene
        assert victim.incarnation is not None and victim.env is not None
        match kind:
            case "frozen":
                victim.incarnation.pause()
            case "deaf":
                scene.network.block((host.machine, victim.machine) for host in others)
            case "mute":
                scene.network.block((victim.machine, host.machine) for host in others)
            case "half_open":
                self._forget_connections(victim)
            case "starved":
                victim.incarnation.starve(STARVED_SHARE, scene.rng.randrange(*CALLBACK_US))
            case "slow_disk":
                for worker in victim.env.workers:
                    worker.slowdown = DISK_SLOWDOWN
            case "stalled_disk" | "stalled_unawares":
                for worker in victim.env.workers:
                    worker.hang()
        if kind == "stalled_unawares":
            imitate_older_release(self._nodes[victim])

    def _forget_connections(self, victim: SimHost) -> None:
        network = self._scene.network
        network.forget_connections(victim.machine, self._scene.rng)
        network.later(round(FORGET_EVERY_S * 1e6), self._forget_connections, victim)

    def _check_diagnosis(self, host: SimHost, kind: str) -> None:
        """Check that a node knows of its own fault, and that no node blames a quorum (rules A1 and A3)."""
        victim = self._nodes[host]
        process = host.incarnation
        assert process is not None
        is_starved = process.throttled_periods > THROTTLED_SHARE * process.quota_periods
        if kind == "stalled_disk" and "disk has stalled" not in victim.health.why_not_serving():
            self._complain(f"lasting fault: node {victim.node} does not report its stalled disk")
        if is_starved and victim.node not in victim.store.resources.unfit:
            self._complain(f"lasting fault: node {victim.node} has not noticed that it is slow")
        for node in self._nodes.values():
            if "quorum" in node.health.troubles or "no quorum" in node.health.why_not_serving():
                self._complain(f"lasting fault: node {node.node} blames a quorum for the fault {kind}")

    def _can_spare(self, victim: SimHost) -> bool:
        """Return whether every range has a quorum without this machine."""
        rest = {node.node for host, node in self._nodes.items() if host is not victim}
        return all(
            quorum.holds(descriptor.config, lambda voter: node_of(voter) in rest)
            for node in self._nodes.values()
            for descriptor in node.store.descriptors()
        )

    async def _check(self, host: SimHost, fault: str, limit_us: int) -> None:
        loop = self._scene.loop
        began_us = loop.now_us
        connection = SimConnection(host, limit_us)
        problem = ""
        try:
            await connection.open()
            rows = None
            while rows is None and loop.now_us - began_us <= limit_us:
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
        if problem or took_us > limit_us:
            self._complain(
                f"lasting fault: n{host.machine} does not serve within {limit_us / 1e6:g} s while {fault}: "
                f"{problem or f'it took {took_us / 1e6:.1f} s'}"
            )


def imitate_older_release(node: Node) -> None:
    """Make a node behave as releases before cluster version 15 do when their disk stalls.

    It does not notice the stall, and its leaseholders hold their requests even after a new leader is elected. Only rule
    A2 then frees the other nodes.
    """
    vars(node.store.disk)["on_tick"] = lambda: None
    for slot in node.store.slots.values():
        vars(slot.replica)["_stop_if_deposed"] = lambda leaseholder: False
