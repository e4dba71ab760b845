"""Checks that nodes with more ranges than they can keep awake survive the events that concern all ranges (Z1).

A table is split into hundreds of ranges of one row each. Once they are quiescent, the nodes' work begins to cost
virtual time (`txndb.sim.work_costs`), so much that waking all ranges at once overloads a node several times over.
While the workload runs, and before any random fault, these events happen in the order that the options give:

- `scan`: a client reads all ranges. No node may lose a lease.
- `restart`: the node that leads the most ranges is killed, and starts again later. No other node may lose a lease.
- `restart_all`: all nodes are killed, and start again.

A node that runs so late that it becomes unfit counts as losing its leases. In a scan, after the kill of one node, after
each restart, and when the random faults have ended, every range must answer within `service_bound_us`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from txndb.cluster.replicas.store import Store
from txndb.exceptions import TxndbError
from txndb.ranges import api
from txndb.sim.clients import ConnectionLostError, SimConnection
from txndb.sim.machine.host import SimHost
from txndb.sim.machine.process import NodeCore
from txndb.sim.nemesis.scene import Scene
from txndb.sim.work_costs import WorkCosts
from txndb.sim.world_options import ManyRangesOptions

FAILOVER_US: Final = 10_000_000
"""The part of the bound that does not depend on the ranges: for nodes to start, find each other and elect leaders."""
WAKE_US: Final = 4_000_000
"""The rest of the bound lets each range be awake for this long, with as many awake at once as the capacity allows."""
SETTLE_S: Final = 4.0
"""The pause after an event, in which its late effects show and the ranges become quiescent again."""
_SET_UP_US: Final = 120_000_000
_RETRY_S: Final = 0.1


def service_bound_us(options: ManyRangesOptions) -> int:
    """Return the time within which all ranges must have answered once no fault prevents it."""
    return FAILOVER_US + WAKE_US * options.range_count // options.capacity


class ManyRanges:
    """The table with many ranges, its events and their checks. Violations go to `complain`."""

    def __init__(self, scene: Scene, options: ManyRangesOptions, complain: Callable[[str], None]) -> None:
        self.costs = WorkCosts.for_capacity(options.capacity)
        self._scene = scene
        self._options = options
        self._complain = complain

    async def set_up(self) -> None:
        """Create the ranges while work is still free, and meter the nodes once the ranges are quiescent."""
        connection = SimConnection(self._scene.hosts[0], _SET_UP_US)
        await connection.open()
        await connection.execute("CREATE TABLE many_ranges (k int PRIMARY KEY)")
        keys = ", ".join(f"({key})" for key in range(self._options.range_count))
        await connection.execute(f"INSERT INTO many_ranges VALUES {keys}")
        await connection.execute(f"ALTER TABLE many_ranges SPLIT AT VALUES {keys}")
        connection.close()
        for host in self._scene.hosts:
            assert host.incarnation is not None and isinstance(host.core, NodeCore)
            host.incarnation.call_soon(_spread_leases, host.core.node.store)
        await asyncio.sleep(SETTLE_S)
        for host in self._scene.hosts:
            host.meter(self.costs.callback_us)

    async def run_events(self) -> None:
        """Run the events of the options, one after the other."""
        events = {"scan": self._scan, "restart": self._restart, "restart_all": self._restart_all}
        for name in self._options.events:
            self._scene.trace.counts[f"many_ranges_{name}"] += 1
            await events[name]()

    async def require_service(self, event: str) -> None:
        """Read all ranges through a random node, and complain unless that succeeds within the bound."""
        scene = self._scene
        bound_us = service_bound_us(self._options)
        began_us = scene.loop.now_us
        gateway = scene.rng.choice([host for host in scene.hosts if host.alive])
        problem = "it has not started"
        while problem and (left_us := began_us + bound_us - scene.loop.now_us) > 0:
            if gateway.ready:
                problem = await self._count_rows(gateway, left_us)
            if problem:
                await asyncio.sleep(_RETRY_S)
        took_us = scene.loop.now_us - began_us
        scene.note(f"n{gateway.machine} spent {took_us / 1e6:.2f} s on all ranges after {event}")
        if problem or took_us > bound_us:
            self._complain(
                f"many ranges: n{gateway.machine} has not read {self._options.range_count} ranges within "
                f"{bound_us / 1e6:.1f} s of {event}: {problem or f'it took {took_us / 1e6:.1f} s'}"
            )

    async def _count_rows(self, gateway: SimHost, timeout_us: int) -> str:
        """Scan the table once, and return the error if that fails. A wrong count is a violation."""
        connection = SimConnection(gateway, timeout_us)
        try:
            await connection.open()
            rows = (await connection.execute("SELECT count(*) FROM many_ranges")).rows
        except (TxndbError, ConnectionLostError) as error:
            return str(error) or type(error).__name__
        finally:
            connection.close()
        if rows != [(self._options.range_count,)]:
            self._complain(
                f"many ranges: n{gateway.machine} counts {rows}, not {self._options.range_count} rows"
            )
        return ""

    async def _scan(self) -> None:
        watches = [_LeaseWatch(host) for host in self._scene.hosts]
        await self._require_service_and_leases("the start of a scan", watches)

    async def _restart(self) -> None:
        victim = self._scene.busiest()
        watches = [_LeaseWatch(host) for host in self._scene.hosts if host is not victim]
        victim.kill()
        await self._require_service_and_leases(f"the kill of n{victim.machine}", watches)
        victim.start()
        await self._require_service_and_leases(f"the restart of n{victim.machine}", watches)

    async def _restart_all(self) -> None:
        for host in self._scene.hosts:
            host.kill()
        for host in self._scene.hosts:
            await self._scene.wait(200_000)
            host.start()
        await self.require_service("the restart of all nodes")
        await asyncio.sleep(SETTLE_S)

    async def _require_service_and_leases(self, event: str, watches: list[_LeaseWatch]) -> None:
        await self.require_service(event)
        await asyncio.sleep(SETTLE_S)
        for watch in watches:
            if loss := watch.describe_loss():
                self._complain(f"many ranges: after {event}, {loss}")


class _LeaseWatch:
    """Notices whether a running node loses leases from now on."""

    def __init__(self, host: SimHost) -> None:
        assert isinstance(host.core, NodeCore)
        self._machine = host.machine
        self._node = host.core.node
        self._lost_before = self._node.store.resources.leases_lost
        self._was_unfit = self._is_unfit()

    def describe_loss(self) -> str:
        """Describe what the node has lost, or return an empty string."""
        if lost_count := self._node.store.resources.leases_lost - self._lost_before:
            return f"the healthy node n{self._machine} lost {lost_count} of its leases"
        # A slow node transfers all its leases (rule A3), and transfers do not count as losses.
        if self._is_unfit() and not self._was_unfit:
            return f"the healthy node n{self._machine} ran so late that it became unfit to hold leases"
        return ""

    def _is_unfit(self) -> bool:
        return self._node.node in self._node.store.resources.unfit


def _spread_leases(store: Store) -> None:
    """Hand a node's leases to all nodes in turn. The new ranges share one leader, and placement would take long."""
    for number, replica in enumerate(list(store.leaders())):
        assert replica.state is not None
        descriptor = replica.state.descriptor
        nodes = sorted(descriptor.nodes())
        with suppress(TxndbError):  # Placement may be transferring this lease already.
            store.handle(
                replica.range_id, api.TransferLease(descriptor.start, nodes[number % len(nodes)]), None
            )
