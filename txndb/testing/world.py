"""`SimulatedCluster`: a whole cluster inside this program, under virtual time, used through the ordinary driver.

    with SimulatedCluster(nodes=3, seed=7) as world:
        connection = world.connect()
        connection.execute("CREATE TABLE t (a INT PRIMARY KEY)")
        world.crash(1)
        ...

The nodes run the real database code, but their clocks, disks, network and processes are simulated (`txndb.sim`). Time
passes only while the program waits for the cluster or calls `wait`. Seconds of failover therefore cost milliseconds,
and the same program with the same seed sees the same course of events.

Invariants:
1. Nodes are numbered from 1. A node that was crashed stays down until `restart` or `heal`.
2. `heal` ends every fault and returns when all nodes serve again.
3. Only one thread may use a cluster.
4. Every injected fault adds a line to the event log, `story`.

Only the database's environment is simulated. An application's own clock, threads and sleeps are real, and the
simulation does not see them. The pytest plugin offers this class as the fixture `txndb_world`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from types import TracebackType
from typing import Final, Self

from txndb.client.connection import Connection
from txndb.client.dial import APPLICATION_NAME, more_telling
from txndb.client.errors import Error, OperationalError, lost
from txndb.client.protocol_session import ConnectOptions, ProtocolSession
from txndb.client.waiting import BLOCKING, Waiter, finish
from txndb.client.watchdog import PingResult, Watchdog
from txndb.client.wire import Wire
from txndb.errors import TxndbError
from txndb.errors.sqlstate import SqlState
from txndb.server.pg.listener import PgServer
from txndb.sim.machine.clocks import ClockOptions
from txndb.sim.machine.host import Machinery, SimHost
from txndb.sim.machine.loop import VirtualLoop
from txndb.sim.machine.network import Link as NetworkLink
from txndb.sim.machine.network import Network, NetworkOptions
from txndb.sim.machine.process import NodeCore, node_parts
from txndb.sim.seeds import derive
from txndb.sim.trace import Trace
from txndb.testing.link import Link, SimulatedWire
from txndb.tools.retryfilter import FailurePlan, RetryFilter

STEP_US: Final = 1_000
READY_BOUND_US: Final = 60_000_000
ERROR_BOUND_US: Final = 5_000
"""The default clock error bound, which a `skew` should stay within."""


class WorldError(AssertionError):
    """The simulated cluster itself failed: an unhandled exception in a node, or one that did not come up in time."""


class SimulatedCluster:
    """An in-process cluster for tests, which runs in virtual time and has methods to inject faults.

    `connect` returns an ordinary driver connection. `error_bound_us` is the cluster's clock error bound.
    """

    def __init__(self, nodes: int = 3, seed: int = 1, *, error_bound_us: int = ERROR_BOUND_US) -> None:
        if nodes < 1:
            raise ValueError("a cluster needs at least one node")
        self.seed = seed
        self.failures = FailurePlan()
        self._loop = VirtualLoop()
        self._trace = Trace()
        calm = NetworkOptions()
        self._network = Network(self._loop, derive(seed, "network"), calm, self._trace)
        self._calm = calm
        self._hosts = Machinery(
            network=self._network,
            parts=node_parts(),
            seed=seed,
            machines=nodes,
            clock=ClockOptions(error_bound_us=error_bound_us),
        ).hosts()
        self._servers: dict[int, tuple[int, PgServer]] = {}
        """By node number, the node's boot count and the pgwire server created for that boot. A restart needs a new
        server.
        """
        for host in self._hosts:
            host.start()
            self._until_ready(host)
        self._until(self._replicated, "ranges have too few replicas")

    def _replicated(self) -> bool:
        wanted = min(3, len(self._hosts))
        cores = [host.core for host in self._hosts if isinstance(host.core, NodeCore)]
        held = [one for core in cores for one in core.node.store.descriptors()]
        return bool(held) and all(len(one.sure_nodes()) >= wanted for one in held)

    # --- access

    @property
    def nodes(self) -> tuple[int, ...]:
        """The numbers of all nodes."""
        return tuple(host.machine for host in self._hosts)

    @property
    def now_s(self) -> float:
        """The virtual time in seconds since the cluster was created."""
        return self._loop.now_us / 1e6

    @property
    def story(self) -> list[str]:
        """The recent events, one line each with its virtual time."""
        return list(self._trace.story)

    def connect(
        self,
        node: int = 0,
        *,
        database: str = "defaultdb",
        user: str = "root",
        paramstyle: str = "pyformat",
        autocommit: bool = False,
    ) -> Connection:
        """Open a PEP 249 connection to `node`, or by default to the first available node. It fails over to another
        node if its own is lost, paused or cut off. Raises `OperationalError` if no node answers.
        """
        order = [node, *(n for n in self.nodes if n != node)] if node else list(self.nodes)
        dialer = _Dialer(self, order, user, database)
        settings = {"application_name": APPLICATION_NAME}
        return Connection(
            finish(ProtocolSession.open(dialer, BLOCKING, ConnectOptions(paramstyle, autocommit, settings)))
        )

    def wait(self, seconds: float) -> None:
        """Let virtual time pass."""
        self._advance(int(seconds * 1e6))

    # --- faults

    def partition(self, *groups: Sequence[int]) -> None:
        """Cut the network between groups of nodes; nodes not named are one more group."""
        named = [n for group in groups for n in group]
        rest = [n for n in self.nodes if n not in named]
        parts = [list(group) for group in groups if group] + ([rest] if rest else [])
        for number in named:
            self._host(number)
        links: list[NetworkLink] = [
            (a, b)
            for i, one in enumerate(parts)
            for j, other in enumerate(parts)
            if i != j
            for a in one
            for b in other
        ]
        self._note(f"partition {parts}")
        self._network.block(links)

    def crash(self, node: int) -> None:
        """Cut a node's power. Its process ends, and unsynced writes may be lost."""
        host = self._host(node)
        if not host.alive:
            host.note("lost power without a process")  # This loses a killed process's unsynced writes.
        host.power_off()

    def kill(self, node: int) -> None:
        """Kill a node's process, as kill -9 does. Its machine stays up."""
        self._host(node).kill()

    def restart(self, node: int) -> None:
        """Start a node again; returns when it serves."""
        host = self._host(node)
        if host.alive:
            host.kill()
        host.start()
        self._until_ready(host)

    def pause(self, node: int) -> None:
        """Stop a process as SIGSTOP does: nothing in it runs, its connections stay."""
        host = self._host(node)
        if host.incarnation is not None and host.incarnation.alive:
            host.note("is paused")
            host.incarnation.pause()

    def resume(self, node: int) -> None:
        """Resume a paused node."""
        host = self._host(node)
        if host.incarnation is not None and host.incarnation.paused:
            host.note("is resumed")
            host.incarnation.resume()

    def stall_disk(self, node: int) -> None:
        """Make a node's writes and syncs hang, until `resume_disk`, `restart` or `heal`. Its process keeps running."""
        host = self._host(node)
        if host.env is not None:
            host.note("has a stalled disk")
            for worker in host.env.workers:
                worker.hang()

    def resume_disk(self, node: int) -> None:
        """End the stall of a node's disk."""
        host = self._host(node)
        for worker in host.env.workers if host.env is not None else ():
            worker.resume()

    def skew(self, node: int, offset_us: int) -> None:
        """Offset a node's wall clock. Beyond the error bound, data stays correct but real-time order may not (see
        `docs/reference/guarantees.md`).
        """
        host = self._host(node)
        host.note(f"has its clock off by {offset_us} us")
        host.clock.jump(offset_us)

    def force_retry_errors(self, count: int, at: int = 1) -> FailurePlan:
        """Make the next `count` transaction blocks fail with 40001 at statement number `at`; see `retryfilter`."""
        self.failures.fail(count, at)
        self._note(self.failures.describe())
        return self.failures

    def heal(self) -> None:
        """End every fault; returns when all nodes serve."""
        self._note("heal")
        self._network.heal(self._calm)
        self.failures.fail(0)
        for host in self._hosts:
            host.clock.jump(0)
            self.resume_disk(host.machine)
            if host.incarnation is not None:
                host.incarnation.resume()
            if not host.alive:
                host.start()
        self._until(lambda: all(host.ready for host in self._hosts), "nodes are not ready")

    def validate(self) -> None:
        """Check the invariants of every running node; raises `InternalError`."""
        for host in self._hosts:
            if host.ready and host.core is not None and host.incarnation is not None:
                host.incarnation.context.copy().run(host.core.validate)

    def close(self) -> None:
        """Stop all nodes, which breaks any open connections."""
        for host in self._hosts:
            host.kill()
        self._loop.dispose()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    # --- internals

    def dial(self, node: int) -> Link:
        """Open a link to a node's pgwire server, or raise `OSError` if the node does not serve."""
        host = self._host(node)
        core = host.core
        if not host.ready or not isinstance(core, NodeCore):
            raise ConnectionRefusedError(f"node {node} is not serving")
        boot, server = self._servers.get(node, (0, None))
        if server is None or boot != host.boots:
            server = PgServer(core.node.new_session, process_ids=core.node.sql.services.new_process_id)
            server.quorum_error = core.node.health.quorum_error
            self._servers[node] = (host.boots, server)
        return Link(host, server, lambda: self._advance(STEP_US), RetryFilter(self.failures))

    def _host(self, node: int) -> SimHost:
        if not 1 <= node <= len(self._hosts):
            raise ValueError(f"there is no node {node}; the nodes are 1 to {len(self._hosts)}")
        return self._hosts[node - 1]

    def _note(self, text: str) -> None:
        self._trace.note(self._loop.now_us, text)

    def _advance(self, duration_us: int) -> None:
        self._loop.run_until_us(self._loop.now_us + duration_us)
        if self._loop.problems:
            raise WorldError(f"seed {self.seed}: {self._loop.problems[0]}")

    def _until_ready(self, host: SimHost) -> None:
        self._until(lambda: host.ready, f"node {host.machine} is not ready")

    def _until(self, done: Callable[[], bool], otherwise: str) -> None:
        limit_us = self._loop.now_us + READY_BOUND_US
        while not done():
            if self._loop.now_us >= limit_us:
                raise WorldError(f"seed {self.seed}: {otherwise} after {READY_BOUND_US // 1_000_000} s")
            self._advance(10 * STEP_US)


class _Dialer:
    """The driver's dialer for simulated nodes. It tries them in order, starting with the one that answered last."""

    def __init__(self, world: SimulatedCluster, order: list[int], user: str, database: str) -> None:
        self._world = world
        self._order = order
        self._user = user
        self._database = database

    @property
    def where(self) -> str:
        return f"{self._user}@node{self._order[0]}/{self._database}"

    async def open(self, settings: dict[str, str], waiter: Waiter) -> Wire:
        failure: Error | None = None
        for node in list(self._order):
            try:
                wire = SimulatedWire(self._world.dial(node), partial(self._world.dial, node))
                await wire.start(self._user, "", {"database": self._database, **settings})
            except (OSError, TxndbError) as error:
                failure = more_telling(
                    failure,
                    lost(
                        f"cannot connect to node {node}: {error}",
                        SqlState.SQLCLIENT_UNABLE_TO_ESTABLISH_SQLCONNECTION,
                    ),
                )
            except OperationalError as error:
                if error.sqlstate not in (
                    SqlState.CANNOT_CONNECT_NOW,
                    SqlState.ADMIN_SHUTDOWN,
                    SqlState.TOO_MANY_CONNECTIONS,
                ) and not error.sqlstate.startswith("08"):
                    raise
                failure = more_telling(failure, error)
            else:
                self._order.remove(node)
                self._order.insert(0, node)
                if others := self._order[1:]:
                    wire.watch(Watchdog(node, others, self._ping, self._try_last))
                return wire
        assert failure is not None
        raise failure

    def _ping(self, node: int, process_id: int) -> PingResult:
        return self._world.dial(node).ping(process_id)

    def _try_last(self, node: int) -> None:
        self._order.remove(node)
        self._order.append(node)

    def share(self, database: str = "", user: str = "") -> _Dialer:
        return _Dialer(self._world, list(self._order), user or self._user, database or self._database)

    def close(self) -> None:
        """Do nothing, because this dialer holds no resources."""


__all__ = ["SimulatedCluster", "WorldError"]
