"""`RealCluster`: node processes on this machine, with RocksDB and sockets, and fault injection.

It has the same methods as the simulated cluster (`world`), so a test may run against either. Network faults are
injected in a proxy that the nodes advertise (`proxy`), process faults with signals, and disk stalls by
`stallable`. `skew` needs libfaketime (Debian: faketime) and a cluster made with `clocks=True`, whose clock error bound
is 100 ms, so that each commit waits for 200 ms.

On a Python for which rocksdict has no wheel, the nodes keep their data in memory. `stall_disk` and `restart` then raise
`StoreError`, as does `heal` after a crash.

Invariant: `close` (or the end of the `with` block) stops everything that was started, whatever happened.
"""

from __future__ import annotations

import signal
import time
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from types import TracebackType
from typing import Final, Self

from txndb.client.connection import Connection, connect
from txndb.host.wheels import require_rocksdict
from txndb.testing import stallable
from txndb.tools.localcluster import HOST, LocalCluster, LocalNode, free_port, wait_replicated
from txndb.tools.proxy import FaultProxy
from txndb.tools.retryfilter import FailurePlan

ERROR_BOUND_US: Final = 100_000
FAKETIME: Final = Path("faketime/libfaketimeMT.so.1")
LIBRARIES: Final = ("/usr/lib/x86_64-linux-gnu", "/usr/lib/aarch64-linux-gnu", "/usr/local/lib", "/usr/lib")


class RealCluster:
    """A cluster of real node processes on this machine, with methods to inject faults.

    `seed` is only stored for the caller's use, because runs on real processes are not reproducible.
    """

    def __init__(
        self,
        directory: Path,
        nodes: int = 3,
        seed: int = 1,
        options: Sequence[str] = (),
        *,
        clocks: bool = False,
    ) -> None:
        self.seed = seed
        self.failures = FailurePlan()
        self.story: list[str] = []
        self._began = time.monotonic()
        self._cluster = LocalCluster(directory, 0, options)
        self._nodes = self._cluster.nodes
        self._proxy = FaultProxy(self._cluster.pids, self.failures)
        self._sql_ports: list[int] = []
        self._clock_files: list[Path] = []
        self._stall_markers = {number: directory / f"stall{number}" for number in range(1, nodes + 1)}
        self._connections: list[Connection] = []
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
            self._sql_ports.append(self._proxy.listen_for_clients(number, partial(self._sql_address, number)))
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
        hosts = ",".join(f"{HOST}:{port}" for port in self._sql_ports)
        return f"txndb://root@{hosts}/defaultdb"

    def node_url(self, node: int) -> str:
        """One node's URL, for any PostgreSQL client."""
        return f"postgresql://root@{HOST}:{self._sql_ports[self._node(node).number - 1]}/defaultdb"

    def connect(self, node: int = 0, *, paramstyle: str = "pyformat", autocommit: bool = False) -> Connection:
        """Open a PEP 249 connection to `node`, or by default to the first available node. It fails over to another
        node if its own is lost. Closing the cluster closes it too.
        """
        order = [node, *(n for n in self.nodes if n != node)] if node else list(self.nodes)
        hosts = ",".join(f"{HOST}:{self._sql_ports[n - 1]}" for n in order)
        url = f"txndb://root@{hosts}/defaultdb?libpq_env=0"
        self._connections.append(connect(url, paramstyle=paramstyle, autocommit=autocommit))
        return self._connections[-1]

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
        require_rocksdict(f"restart node {node} with its data")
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
        require_rocksdict(f"stall the disk of node {node}")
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

    def force_retry_errors(self, count: int, at: int = 1) -> FailurePlan:
        """Make the next `count` transaction blocks fail with 40001 at statement number `at`; see `retryfilter`."""
        self.failures.fail(count, at)
        self._note(self.failures.describe())
        return self.failures

    def heal(self) -> None:
        """End every fault; returns when all nodes serve."""
        self._note("heal")
        self._proxy.heal()
        for marker in self._stall_markers.values():
            marker.unlink(missing_ok=True)
        for path in self._clock_files:
            write_offset(path, 0)
        self.failures.fail(0)
        for node in self._nodes:
            if node.is_running:
                node.send_signal(signal.SIGCONT)
            else:
                self.restart(node.number)

    def close(self) -> None:
        """Close every connection, stop every process and the proxy."""
        for connection in self._connections:
            connection.close()
        self._cluster.kill()
        self._proxy.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    # --- internals

    def _node(self, node: int) -> LocalNode:
        if not 1 <= node <= len(self._nodes):
            raise ValueError(f"there is no node {node}; the nodes are 1 to {len(self._nodes)}")
        return self._nodes[node - 1]

    def _sql_address(self, node: int) -> tuple[str, int]:
        host, _, port = self._node(node).info.sql.rpartition(":")
        return host, int(port)

    def _note(self, text: str) -> None:
        self.story.append(f"{time.monotonic() - self._began:8.3f} {text}")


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
