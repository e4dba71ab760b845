"""Three real nodes in the simulator, without chance: sessions on each, links cut and nodes paused by hand."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from contextlib import ExitStack
from typing import Any, TypeVar

import msgspec

from txndb.cluster.node import Node
from txndb.cluster.options import RaftOptions
from txndb.cluster.policy import Policy
from txndb.server.config import parse_locality
from txndb.sim.broken import without
from txndb.sim.clients import SimConnection
from txndb.sim.machine.host import Machinery, SimHost
from txndb.sim.machine.loop import VirtualLoop
from txndb.sim.machine.network import Network, NetworkOptions
from txndb.sim.machine.process import NodeCore, node_parts
from txndb.sim.nemesis import both
from txndb.sim.seeds import derive
from txndb.sim.trace import Trace
from txndb.versions import BINARY_VERSION

T = TypeVar("T")
LEASE_US = 4_000_000
OUTCOME_TTL_US = 10_000_000
NODES = 3


_unburied: list[tuple[VirtualLoop, ExitStack]] = []
"""Loops, and what puts back the rules that their worlds are without."""


def dispose_worlds() -> None:
    """End every world there was: what it left unfinished would else be collected, and clean up, inside another one."""
    while _unburied:
        loop, rules = _unburied.pop()
        loop.dispose()
        rules.close()


class LeaseWorld:
    """The cluster; `run` lets virtual time pass until something is done."""

    def __init__(
        self,
        *canaries: str,
        seed: int = 1,
        started: int = NODES,
        binary_version: int = BINARY_VERSION,
        machines: int = NODES,
        policy: Policy = Policy(),
        localities: Sequence[str] = (),
        raft: RaftOptions = RaftOptions(),
        network: NetworkOptions = NetworkOptions(),
    ) -> None:
        """A `seed` divisible by three puts each node on a host of its own. The last nodes may begin later: `join`. All
        run a program that speaks this version."""
        dispose_worlds()
        self.loop = VirtualLoop()
        rules = ExitStack()
        _unburied.append((self.loop, rules))
        rules.enter_context(without(canaries))
        self.network = Network(self.loop, derive(1, "net"), network, Trace(), canaries)
        self.hosts = Machinery(
            network=self.network,
            parts=node_parts(),
            seed=seed,
            machines=machines,
            policy=policy,
            raft=msgspec.structs.replace(raft, reserve_bytes=1 << 20),  # As in the simulator; more is slow.
            engine_flush_bytes=1_000_000,
            catalog_lease_us=LEASE_US,
            outcome_ttl_us=OUTCOME_TTL_US,
        ).hosts()
        for host in self.hosts:
            host.binary_version, host.locality = binary_version, network.locality(host.machine)
        for host, locality in zip(self.hosts, localities, strict=False):
            host.locality = parse_locality(locality)
        for number in range(1, started + 1):
            self.join(number)

    def join(self, number: int) -> None:
        """Start a node, and wait until it votes if it is one of the first three."""
        self.hosts[number - 1].start()
        self._until_ready(self.hosts[number - 1])
        held = self.node(number).store.descriptors
        self._until(lambda: number > NODES or any(not one.is_changing for one in held()))

    def run(self, work: Coroutine[Any, Any, T], bound_s: float = 60.0) -> T:
        """Virtual time passes until `work` is done."""
        task = self.loop.create_task(work)
        limit_us = self.loop.now_us + int(bound_s * 1e6)
        while not task.done():
            assert self.loop.now_us < limit_us, "not done in time"
            self.loop.run_until_us(self.loop.now_us + 10_000)
            assert not self.loop.problems, self.loop.problems
        return task.result()

    def start(self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Begin something that is waited for later."""
        return self.loop.create_task(work)

    def wait(self, seconds: float) -> None:
        self.run(asyncio.sleep(seconds))

    def finish(self, task: asyncio.Task[T], bound_s: float = 60.0) -> T:
        """Wait for something begun with `start`; its error is raised here."""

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
        raise AssertionError("not within 30 s")

    def node(self, number: int) -> Node:
        core = self.hosts[number - 1].core
        assert isinstance(core, NodeCore)
        return core.node

    def connect(self, number: int, database: str = "defaultdb") -> SimConnection:
        """A session at a node."""
        connection = SimConnection(self.hosts[number - 1], 60_000_000)
        self.run(connection.open(database))
        return connection

    def execute(self, connection: SimConnection, *statements: str) -> list[tuple[Any, ...]]:
        """Statements one after the other; the rows of the last."""
        rows: list[tuple[Any, ...]] = []
        for sql in statements:
            rows = self.run(connection.execute(sql)).rows
        return rows

    def at(self, number: int, *statements: str) -> list[tuple[Any, ...]]:
        """The same in a session of its own."""
        return self.execute(self.connect(number), *statements)

    def restart(self, number: int) -> None:
        """kill -9 and start again."""
        host = self.hosts[number - 1]
        host.kill()
        host.start()
        self._until_ready(host)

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
        """Connect and run one statement, for `start`: connecting may have to wait as well."""
        connection = SimConnection(self.hosts[number - 1], 60_000_000)
        await connection.open()
        return (await connection.execute(sql)).rows


def leased(
    *canaries: str, tables: Sequence[str] = ("t",), binary_version: int = BINARY_VERSION
) -> LeaseWorld:
    """A world with tables of one row that every node holds a lease for; rules named are switched off."""
    world = LeaseWorld(*canaries, binary_version=binary_version)
    for table in tables:
        world.at(1, f"CREATE TABLE {table} (k INT PRIMARY KEY, v INT)", f"INSERT INTO {table} VALUES (1, 10)")
    for number in (2, 3):
        assert world.at(number, f"SELECT 1 FROM {', '.join(tables)}") == [(1,)]
    return world
