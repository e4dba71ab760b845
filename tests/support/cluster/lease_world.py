"""A simulated cluster for tests that open sessions and inject each fault themselves.

The nodes run the production code on a simulated network, disk and clock. No random faults occur.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from contextlib import ExitStack
from typing import Any, TypeVar

import msgspec

from txndb.cluster.node import Node
from txndb.cluster.options import RaftOptions
from txndb.cluster.policy import ClusterSettings, Policy
from txndb.primitives.ids import RangeId
from txndb.ranges import api
from txndb.releases.versions import BINARY_VERSION
from txndb.server.config import parse_locality
from txndb.sim.broken import without
from txndb.sim.clients import SimConnection
from txndb.sim.machine.clocks import EPOCH_US
from txndb.sim.machine.host import Machinery, SimHost
from txndb.sim.machine.loop import VirtualLoop
from txndb.sim.machine.network import Network, NetworkOptions
from txndb.sim.machine.process import NodeCore, node_parts
from txndb.sim.nemesis import both
from txndb.sim.seeds import derive
from txndb.sim.trace import Trace
from txndb.sim.watchers.promises import Promises

T = TypeVar("T")
LEASE_US = 4_000_000
OUTCOME_TTL_US = 10_000_000
NODES = 3
TABLES_RANGE = RangeId(2)
"""The range that holds all tables of a new cluster. Range 1 holds the system data."""
NO_REBALANCING = Policy(settings=ClusterSettings(rebalance=False))
"""With this policy, node 1 keeps the leases of both ranges until the test does something about it."""


_live_worlds: list[tuple[VirtualLoop, ExitStack]] = []
"""One entry for each `LeaseWorld` that has not been shut down yet.

It holds the cluster's event loop, and an exit stack that re-enables the protocol rules that the test disabled.
"""


def dispose_worlds() -> None:
    """Shut down all simulated clusters, so that the garbage collector does not finalize their tasks in a later test."""
    while _live_worlds:
        loop, rules = _live_worlds.pop()
        loop.dispose()
        rules.close()


class LeaseWorld:
    """A simulated cluster. Virtual time advances only in calls such as `run` and `wait`."""

    def __init__(
        self,
        *canaries: str,
        seed: int = 1,
        started: int = NODES,
        binary_version: int = BINARY_VERSION,
        machines: int = NODES,
        policy: Policy = NO_REBALANCING,
        localities: Sequence[str] = (),
        raft: RaftOptions = RaftOptions(),
        network: NetworkOptions = NetworkOptions(),
        memory_share_bytes: int = 0,
        watched: bool = False,
    ) -> None:
        """Create a cluster of `machines` nodes, and start the first `started` of them. `join` starts the others.

        `canaries` lists the ids of protocol rules to disable, such as "D1", so that a test can show what goes wrong
        without them. If `seed` is divisible by three, the nodes run on separate simulated hosts instead of sharing one.
        If the cluster is `watched`, the simulator's `promises` follow its leaseholders and locks.
        """
        dispose_worlds()
        self.loop = VirtualLoop()
        rules = ExitStack()
        _live_worlds.append((self.loop, rules))
        rules.enter_context(without(canaries))
        self.network = Network(self.loop, derive(1, "net"), network, Trace(), canaries)
        self.promises = Promises(
            self.loop.problems.append, lambda: EPOCH_US + self.loop.now_us, clocks_hold=True
        )
        self.hosts = Machinery(
            network=self.network,
            parts=node_parts(),
            seed=seed,
            machines=machines,
            policy=policy,
            raft=msgspec.structs.replace(raft, reserve_bytes=1 << 20),  # A larger reserve is slow.
            engine_flush_bytes=1_000_000,
            catalog_lease_us=LEASE_US,
            outcome_ttl_us=OUTCOME_TTL_US,
            memory_share_bytes=memory_share_bytes,
            promises=self.promises if watched else None,
        ).hosts()
        for host in self.hosts:
            host.binary_version, host.locality = binary_version, network.locality(host.machine)
        for host, locality in zip(self.hosts, localities, strict=False):
            host.locality = parse_locality(locality)
        for number in range(1, started + 1):
            self.join(number)

    def join(self, number: int) -> None:
        """Start a node and wait until it is ready. For nodes 1 to 3, also wait until the node is a Raft voter."""
        self.hosts[number - 1].start()
        self._until_ready(self.hosts[number - 1])
        held = self.node(number).store.descriptors
        self._until(lambda: number > NODES or any(not one.is_changing for one in held()))

    def run(self, work: Coroutine[Any, Any, T], bound_s: float = 60.0) -> T:
        """Advance virtual time until `work` is done, and return its result."""
        task = self.loop.create_task(work)
        limit_us = self.loop.now_us + int(bound_s * 1e6)
        while not task.done():
            assert self.loop.now_us < limit_us, f"the task did not finish within {bound_s} s"
            self.loop.run_until_us(self.loop.now_us + 10_000)
            assert not self.loop.problems, self.loop.problems
        return task.result()

    def start(self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Create an asyncio task without advancing simulated time. Use `finish` to wait for the task."""
        return self.loop.create_task(work)

    def wait(self, seconds: float) -> None:
        self.run(asyncio.sleep(seconds))

    def finish(self, task: asyncio.Task[T], bound_s: float = 60.0) -> T:
        """Wait for a task, and return its result or raise its error."""

        async def joined() -> T:
            return await task

        return self.run(joined(), bound_s)

    def _until_ready(self, host: SimHost) -> None:
        self._until(lambda: host.ready)

    def _until(self, done: Callable[[], bool]) -> None:
        for _ in range(3000):
            if done():
                return
            self.loop.run_until_us(self.loop.now_us + 10_000)
        raise AssertionError("the condition did not become true within 30 s")

    def node(self, number: int) -> Node:
        core = self.hosts[number - 1].core
        assert isinstance(core, NodeCore)
        return core.node

    def connect(self, number: int, database: str = "defaultdb") -> SimConnection:
        """Open a session on a node."""
        connection = SimConnection(self.hosts[number - 1], 60_000_000)
        self.run(connection.open(database))
        return connection

    def execute(self, connection: SimConnection, *statements: str) -> list[tuple[Any, ...]]:
        """Run statements in order, and return the rows of the last one."""
        rows: list[tuple[Any, ...]] = []
        for sql in statements:
            rows = self.run(connection.execute(sql)).rows
        return rows

    def at(self, number: int, *statements: str) -> list[tuple[Any, ...]]:
        """Run statements in a new session on a node, and return the rows of the last one."""
        return self.execute(self.connect(number), *statements)

    def restart(self, number: int) -> None:
        """Kill a node as with SIGKILL, restart it, and wait until it is ready."""
        host = self.hosts[number - 1]
        host.kill()
        host.start()
        self._until_ready(host)

    def forbid_reclaim(self) -> None:
        """Make all open transactions lose their locks with their leaders, as if they had been recalled."""
        for host in self.hosts:
            for attempt in self.node(host.machine).transactions.values() if host.ready else ():
                attempt.reclaims_locks = False

    def hold_requests(self, number: int, matches: Callable[[api.Request], bool]) -> asyncio.Event:
        """Delay a gateway's matching requests until the returned event is set."""
        sender = self.node(number).sender
        send = sender.send
        gate = asyncio.Event()

        async def delayed(key: bytes, request: api.Request, *rest: Any, **options: Any) -> api.Response:
            if matches(request):
                await gate.wait()
            return await send(key, request, *rest, **options)

        sender.send = delayed
        return gate

    def pause(self, number: int) -> None:
        incarnation = self.hosts[number - 1].incarnation
        assert incarnation is not None
        incarnation.pause()

    def resume(self, number: int) -> None:
        incarnation = self.hosts[number - 1].incarnation
        assert incarnation is not None
        incarnation.resume()

    def isolate(self, number: int) -> None:
        self.network.block(
            [link for n in range(1, len(self.hosts) + 1) if n != number for link in both(number, n)]
        )

    def rejoin(self, number: int) -> None:
        self.network.unblock(
            [link for n in range(1, len(self.hosts) + 1) if n != number for link in both(number, n)]
        )

    async def connect_later(self, number: int, sql: str) -> list[tuple[Any, ...]]:
        """Connect to a node, run one statement and return its rows.

        Unlike `at`, this is a coroutine. A test can run it in the background with `start` when it expects that even
        opening the connection will block.
        """
        connection = SimConnection(self.hosts[number - 1], 60_000_000)
        await connection.open()
        return (await connection.execute(sql)).rows


def leased(
    *canaries: str, tables: Sequence[str] = ("t",), binary_version: int = BINARY_VERSION
) -> LeaseWorld:
    """Return a cluster with one-row tables, in which every node holds a catalog lease.

    `canaries` lists the ids of the protocol rules to disable.
    """
    world = LeaseWorld(*canaries, binary_version=binary_version)
    for table in tables:
        world.at(1, f"CREATE TABLE {table} (k INT PRIMARY KEY, v INT)", f"INSERT INTO {table} VALUES (1, 10)")
    for number in (2, 3):
        assert world.at(number, f"SELECT 1 FROM {', '.join(tables)}") == [(1,)]
    return world
