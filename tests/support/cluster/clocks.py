"""A simulated clock and a join request, for testing how nodes validate clock error bounds."""

from __future__ import annotations

from tests.support.cluster.lease_world import LeaseWorld
from txndb.cluster.members.joining import JOIN
from txndb.cluster.wire.envelopes import PROTOCOL_VERSION
from txndb.cluster.wire.messages import JoinRequest
from txndb.primitives.ids import NodeId
from txndb.releases.versions import BINARY_VERSION
from txndb.sim.machine.clocks import SimClock
from txndb.sim.machine.host import SimHost
from txndb.sim.seeds import derive


class AutoClock(SimClock):
    """A simulated clock that reports its error bound as `--clock auto` does.

    The bound is zero while all nodes run on one machine, because they share a clock. Once another machine is involved,
    it is `kernel_us`, which stands for the kernel's estimate of the clock error.
    """

    def __init__(self, host: SimHost, kernel_us: int) -> None:
        super().__init__(host.shared.loop, derive(1, "auto", host.machine), host.shared.clock)
        self.kernel_us = kernel_us
        self.left = False

    def leave_host(self) -> None:
        self.left = True

    def error_us(self, off_host: bool = False) -> int:
        return self.kernel_us if self.left or off_host else 0


def join_request(world: LeaseWorld, admitting: int, error_us: int, host_id: str = "elsewhere") -> bytes:
    cluster_id = world.node(admitting).cluster_id
    return JOIN.question.encode(
        JoinRequest(
            PROTOCOL_VERSION,
            cluster_id,
            NodeId(0),
            1,
            "10.0.0.99:7000",
            "",
            "",
            host_id,
            error_us,
            error_us,
            binary_version=BINARY_VERSION,
        )
    )


def pinned_world(bound_us: int, *, error_us: int, shares_host: bool = True) -> LeaseWorld:
    """Return three nodes with a table `t` of 20 rows, whose clocks are right and report an error of `error_us`."""
    world = LeaseWorld(started=0, seed=1 if shares_host else 3)
    for host in world.hosts:
        host.clock.pin(0, bound_us)
    world.join(1)
    for host in world.hosts:
        host.clock.pin(0, error_us)
    world.join(2)
    world.join(3)
    world.at(1, "CREATE TABLE t (k int PRIMARY KEY, v int)", "INSERT INTO t SELECT generate_series(0, 19), 0")
    world.wait(1.0)
    return world


def seconds_taken(world: LeaseWorld, work) -> float:
    """Run a coroutine, and return the virtual time that it took."""

    async def timed() -> float:
        began_us = world.loop.now_us
        await work
        return (world.loop.now_us - began_us) / 1e6

    return world.run(timed())
