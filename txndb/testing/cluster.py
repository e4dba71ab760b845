"""`RealCluster`: node processes on this machine, with data directories and sockets, and fault injection.

It has the same methods as the simulated cluster (`world`), so a test may run against either. Network faults are
injected in a proxy that the nodes advertise (`proxy`), process faults with signals, and disk stalls by
`stallable`. `skew` needs libfaketime (Debian: faketime) and a cluster made with `clocks=True`, whose clock error bound
is 100 ms, so that each commit waits for 200 ms.

Invariant: `close` (or the end of the `with` block) stops everything that was started, whatever happened.
"""

from __future__ import annotations

import asyncio
import signal
import threading
import time
import weakref
from collections.abc import Callable, Coroutine, Mapping, Sequence
from functools import partial
from pathlib import Path
from types import TracebackType
from typing import Any, Final, Self, TypeVar
from urllib.parse import quote

from txndb import aio
from txndb.aio.waiting import AsyncioWaiter
from txndb.client.connection import Connection
from txndb.client.protocol_session import ConnectOptions, ProtocolSession, read_arguments
from txndb.client.target import Target
from txndb.client.waiting import BLOCKING, Waiter, finish
from txndb.testing import stallable
from txndb.testing.base import Cluster
from txndb.testing.clients import CURRENT_CLIENT
from txndb.testing.contents import drop_all_objects
from txndb.testing.django import django_database
from txndb.testing.node_faults import RealFaults
from txndb.testing.settings import NodeSettings
from txndb.tools.localcluster import HOST, LocalCluster, LocalNode, free_port, wait_replicated
from txndb.tools.proxy import FaultProxy

T = TypeVar("T")

STOP_S: Final = 10.0
"""How long the other clients get to end after one has failed, before and after their connections are reset."""
ERROR_BOUND_US: Final = 100_000
FAKETIME: Final = Path("faketime/libfaketimeMT.so.1")
LIBRARIES: Final = ("/usr/lib/x86_64-linux-gnu", "/usr/lib/aarch64-linux-gnu", "/usr/local/lib", "/usr/lib")


class RealCluster(Cluster):
    """A cluster of real node processes on this machine, with methods to inject faults.

    `seed` decides the faults of an exploration, but runs on real processes are not reproducible. `options` are flags
    of `txndb start`, and `compatibility`, `settings` and `limits` are the nodes' isolation preset, session defaults
    and limits.
    """

    is_repeatable = False

    def __init__(
        self,
        directory: Path,
        nodes: int = 3,
        seed: int = 1,
        options: Sequence[str] = (),
        *,
        clocks: bool = False,
        compatibility: str | None = None,
        settings: Mapping[str, object] | None = None,
        limits: Mapping[str, object] | None = None,
    ) -> None:
        super().__init__(seed)
        self.story: list[str] = []
        self._began = time.monotonic()
        self._cluster = LocalCluster(
            directory, 0, [*options, *NodeSettings(compatibility, settings, limits).flags]
        )
        self._nodes = self._cluster.nodes
        self._proxy = FaultProxy(self._cluster.pids, self.failures)
        self._sql_ports: list[int] = []
        self._clock_files: list[Path] = []
        self._stall_markers = {number: directory / f"stall{number}" for number in range(1, nodes + 1)}
        self._sessions: list[ProtocolSession] = []
        self._threads: list[threading.Thread] = []
        for number in range(1, nodes + 1):
            port = free_port()
            proxy_port = self._proxy.listen_for_peers(number, (HOST, port))
            own: list[str] = []
            environment: dict[str, str] = {}
            if clocks:
                own += ["--clock", f"fixed:{ERROR_BOUND_US}"]
                self._clock_files.append(directory / f"clock{number}")
                environment = faked_clock(self._clock_files[-1])
            self._cluster.define_node(
                own,
                rpc=f"{HOST}:{port}",
                advertise=f"{HOST}:{proxy_port}",
                environment=environment,
                prefix=stallable.command_prefix(self._stall_markers[number]),
            )
            self._sql_ports.append(
                self._proxy.listen_for_clients(number, partial(self._sql_address, number), self._new_tap)
            )
        try:
            # Nodes get their ids in the order in which they join, and each id must equal the node's number.
            for node in self._nodes:
                self._cluster.spawn(node)
                node.wait_ready()
            wait_replicated(self._nodes)
        except BaseException:
            self.close()
            raise
        self._note(f"{len(self._nodes)} nodes are ready")

    # --- access

    @property
    def nodes(self) -> tuple[int, ...]:
        """The numbers of all nodes, which are also their ids in SQL."""
        return tuple(node.number for node in self._nodes)

    @property
    def url(self) -> str:
        """A URL for txndb's driver that names every node."""
        return self._url("txndb", self.nodes)

    @property
    def postgres_url(self) -> str:
        """A URL that names every node, for libpq and other PostgreSQL drivers."""
        return self._url("postgresql", self.nodes)

    def node_url(self, node: int) -> str:
        """One node's URL, for any PostgreSQL client."""
        return self._url("postgresql", [node])

    @property
    def django_database(self) -> dict[str, Any]:
        """An entry for Django's setting `DATABASES` that names every node."""
        return django_database([HOST] * len(self._sql_ports), self._sql_ports)

    @property
    def has_url(self) -> bool:
        return True

    @property
    def now_s(self) -> float:
        """The seconds since the cluster was created."""
        return time.monotonic() - self._began

    def connect(self, node: int = 0, **arguments: Any) -> Connection:
        """Open a PEP 249 connection to `node`, or by default to the first available node. It fails over to another
        node if its own is lost. Closing the cluster closes it too. The keywords are those of `txndb.connect`.
        """
        return _wrap(Connection, finish(self._open_at(node, BLOCKING, arguments)))

    async def connect_async(self, node: int = 0, **arguments: Any) -> aio.Connection:
        """Open a connection as `connect` does, for asyncio."""
        return _wrap(aio.Connection, await self._open_at(node, AsyncioWaiter(), arguments))

    def wait(self, seconds: float) -> None:
        """Let real time pass."""
        time.sleep(seconds)

    # --- faults

    def partition(self, *groups: Sequence[int]) -> None:
        """Cut the network between groups of nodes; nodes not named are one more group."""
        named = [self._node(n).number for group in groups for n in group]
        rest = [n for n in self.nodes if n not in named]
        parts = [list(group) for group in groups if group] + ([rest] if rest else [])
        links = [
            (a, b)
            for i, one in enumerate(parts)
            for j, other in enumerate(parts)
            if i != j
            for a in one
            for b in other
        ]
        self._note(f"partition {parts}")
        self._proxy.block(links)

    def crash(self, node: int) -> None:
        """Kill a node with SIGKILL."""
        self._note(f"kill node {node}")
        self._node(node).kill()

    def kill(self, node: int) -> None:
        """Kill a node with SIGKILL. This is the same as `crash`, because a real power loss cannot be injected."""
        self.crash(node)

    def restart(self, node: int) -> None:
        """Start a node again, on its directory; returns when it serves."""
        it = self._node(node)
        self._stall_markers[node].unlink(missing_ok=True)
        if it.is_running:
            it.stop()
        self._note(f"start node {node}")
        self._cluster.restart(it)

    def pause(self, node: int) -> None:
        """Pause a node with SIGSTOP."""
        self._note(f"pause node {node}")
        self._node(node).send_signal(signal.SIGSTOP)

    def resume(self, node: int) -> None:
        """Resume a node with SIGCONT."""
        self._note(f"resume node {node}")
        self._node(node).send_signal(signal.SIGCONT)

    def stall_disk(self, node: int) -> None:
        """Make a node's writes and syncs hang, until `resume_disk`, `restart` or `heal`. Its process keeps running."""
        self._stall_markers[self._node(node).number].touch()
        self._note(f"stall the disk of node {node}")

    def resume_disk(self, node: int) -> None:
        """End the stall of a node's disk."""
        self._stall_markers[self._node(node).number].unlink(missing_ok=True)
        self._note(f"resume the disk of node {node}")

    def skew(self, node: int, offset_us: int) -> None:
        """Offset a node's wall clock. More than 100 ms violates its error bound. This needs `clocks=True`."""
        if not self._clock_files:
            raise ValueError(
                "cannot skew a node's clock in this cluster: mark the test with @pytest.mark.txndb(clocks=True)"
            )
        self._note(f"clock of node {node} off by {offset_us} us")
        write_offset(self._clock_files[self._node(node).number - 1], offset_us)

    def heal(self) -> None:
        """End every fault; returns when all nodes serve."""
        self._note("heal")
        self._proxy.heal()
        for marker in self._stall_markers.values():
            marker.unlink(missing_ok=True)
        for path in self._clock_files:
            write_offset(path, 0)
        self.failures.fail(0)
        self.disconnects.cancel()
        for node in self._nodes:
            if node.is_running:
                node.send_signal(signal.SIGCONT)
            else:
                self.restart(node.number)

    def close(self) -> None:
        """Close every connection, stop every process and the proxy."""
        self._close_sessions()
        self._cluster.kill()
        self._proxy.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    # --- internals

    def run_event_loop(self, main: Callable[[], Coroutine[Any, Any, T]], timeout_s: float) -> T:
        try:
            with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
                return runner.run(main())
        finally:
            if not self._join_threads():
                self._reset_client_connections()
                self._join_threads()
            self._threads.clear()

    def start_thread(self, work: Callable[[], None]) -> None:
        thread = threading.Thread(target=work, name="txndb-client", daemon=True)
        thread.start()
        self._threads.append(thread)

    def _join_threads(self) -> bool:
        """Return whether all threads have ended in time."""
        end_s = self.now_s + STOP_S
        for thread in self._threads:
            thread.join(end_s - self.now_s)
        return not any(thread.is_alive() for thread in self._threads)

    def reset(self, seed: int) -> RealFaults:
        self._close_sessions()
        self._reset_client_connections()
        self._empty_pools()
        with self.connect(autocommit=True) as connection:
            drop_all_objects(connection)
        return RealFaults(self)

    def _reset_client_connections(self) -> None:
        self._proxy.reset((0, node) for node in self.nodes)

    def _close_sessions(self) -> None:
        while self._sessions:
            finish(self._sessions.pop().close(BLOCKING))

    def _connect_args(self) -> dict[str, Any]:
        return {"target": self._driver_url(0), "open_session": self._open_session}

    async def _open_session(self, target: Target, waiter: Waiter, options: ConnectOptions) -> ProtocolSession:
        session = await ProtocolSession.connect(target, waiter, options)
        self._sessions.append(session)
        return session

    async def _open_at(self, node: int, waiter: Waiter, arguments: dict[str, Any]) -> ProtocolSession:
        if client := CURRENT_CLIENT.get():
            arguments.setdefault("application_name", client.name)
        target, options = read_arguments(self._driver_url(node), **arguments)
        return await self._open_session(target, waiter, options)

    def _driver_url(self, first: int) -> str:
        order = [first, *(n for n in self.nodes if n != first)] if first else self.nodes
        return f"txndb://{self._address_of(order)}?libpq_env=0"

    def _address_of(self, nodes: Sequence[int]) -> str:
        hosts = ",".join(f"{HOST}:{self._sql_ports[self._node(node).number - 1]}" for node in nodes)
        return f"root@{hosts}/defaultdb"

    def _url(self, scheme: str, nodes: Sequence[int]) -> str:
        """Return a URL. In a client it carries the client's name, so that a report can tell whose connection it is."""
        client = CURRENT_CLIENT.get()
        query = f"?application_name={quote(client.name)}" if client and self.history.is_recording else ""
        return f"{scheme}://{self._address_of(nodes)}{query}"

    def _node(self, node: int) -> LocalNode:
        if not 1 <= node <= len(self._nodes):
            raise ValueError(f"there is no node {node}; the nodes are 1 to {len(self._nodes)}")
        return self._nodes[node - 1]

    def _sql_address(self, node: int) -> tuple[str, int]:
        host, _, port = self._node(node).info.sql.rpartition(":")
        return host, int(port)

    def _note(self, text: str) -> None:
        self.story.append(f"{self.now_s:8.3f} {text}")
        self.history.add("", text)


def _wrap(connection_class: Callable[[ProtocolSession], T], session: ProtocolSession) -> T:
    """Return a connection. If a client drops it, it releases its locks, although the cluster keeps the session."""

    def hang_up() -> None:
        session.wire.close()

    connection = connection_class(session)
    if CURRENT_CLIENT.get() is not None:
        weakref.finalize(connection, hang_up)
    return connection


def faketime_library() -> Path | None:
    """Return the path of libfaketime, or None if it is not installed."""
    return next((path for base in LIBRARIES if (path := Path(base) / FAKETIME).exists()), None)


def faked_clock(offset_file: Path) -> dict[str, str]:
    """Return environment variables that offset a process's wall clock by the file's value, or raise `OSError`."""
    library = faketime_library()
    if library is None:
        raise FileNotFoundError("libfaketime is not installed (Debian: faketime)")
    write_offset(offset_file, 0)
    return {
        "LD_PRELOAD": str(library),
        "FAKETIME_TIMESTAMP_FILE": str(offset_file),
        "FAKETIME_NO_CACHE": "1",
        "FAKETIME_DONT_FAKE_MONOTONIC": "1",
        "FAKETIME_DONT_RESET": "1",
        "FAKETIME_FORCE_MONOTONIC_FIX": "0",  # if enabled, timed waits between threads take a hundred times as long
    }


def write_offset(path: Path, offset_us: int) -> None:
    """Replace a clock's offset atomically."""
    path.parent.mkdir(parents=True, exist_ok=True)
    temporary = path.with_suffix(".new")
    temporary.write_text(f"{offset_us / 1e6:+.6f}\n")
    temporary.replace(path)
