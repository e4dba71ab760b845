"""Runs a cluster of real node processes on this machine, for the demo, the benchmark and tests.

Each node is `python -m txndb.server start` with its own directory, ephemeral loopback ports and a log file. A node
prints a line to its standard output when it is ready, so callers wait on that pipe instead of polling.

Invariant: no node outlives `close` (or the `with` block), which sends SIGTERM, and SIGKILL if that takes too long.
"""

from __future__ import annotations

import contextlib
import os
import random
import select
import signal
import socket
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Mapping, Sequence
from itertools import count
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import quote, urlencode
from urllib.request import urlopen

import msgspec

from txndb.exceptions import StoreError
from txndb.resources.limits import DRAIN_S, REPLICATION_FACTOR, STOP_AFTER_DRAIN_S
from txndb.server.config import is_loopback
from txndb.server.main import ReadyInfo

if TYPE_CHECKING:
    from txndb.tools.keyring import Keyring

START_TIMEOUT_S: Final = 30.0
STOP_TIMEOUT_S: Final = DRAIN_S + STOP_AFTER_DRAIN_S
STATUS_TIMEOUT_S: Final = 2.0
STATUS_EVERY_S: Final = 0.05
HOST: Final = "127.0.0.1"
_ANY_PORT: Final = f"{HOST}:0"
_PORTS: Final = range(15_000, 32_000)


class LocalNode:
    """One node process. It keeps its data directory and its addresses across restarts."""

    def __init__(
        self,
        number: int,
        directory: Path,
        options: Sequence[str],
        *,
        rpc: str = _ANY_PORT,
        sql: str = _ANY_PORT,
        http: str = _ANY_PORT,
        environment: Mapping[str, str] | None = None,
        prefix: Sequence[str] = (),
        keyring: Keyring | None = None,
        advertise: str = "",
        program: Sequence[str] = (),
    ) -> None:
        """`rpc`, `sql` and `http` are the addresses to listen on. `prefix` is a command that executes its arguments as
        the node's process, as `ip netns exec NAME` does. `keyring` secures the node. `advertise` is the address at
        which other nodes reach it, if that is not `rpc`. `program` is the command of another build of txndb."""
        self.number = number
        self.directory = directory
        self.log_path = directory / "node.log"
        self._stopping: subprocess.Popen[bytes] | None = None
        self.process: subprocess.Popen[bytes] | None = None
        self.ready: ReadyInfo | None = None
        self.keyring = keyring
        self._options = [*options, *(keyring.options if keyring else ())]
        if advertise:
            self._options += ["--advertise", advertise]
        self.advertise = advertise
        self._listeners = (("--sql", sql), ("--rpc", rpc), ("--http", http))
        self._program = [*prefix, *(program or (sys.executable, "-m", "txndb.server"))]
        self._environment = {**os.environ, **environment} if environment else None

    @property
    def url(self) -> str:
        """The URL for SQL clients."""
        return self.url_with()

    def url_with(self, **parameters: str) -> str:
        """Return `url` with additional libpq parameters."""
        query = urlencode(
            {**(self.keyring.parameters if self.keyring else {}), **parameters}, safe="/", quote_via=quote
        )
        return f"{self.info.sql_url}?{query}" if query else self.info.sql_url

    @property
    def info(self) -> ReadyInfo:
        """The node's id and addresses, as it wrote them to its `--ready-file` at startup."""
        if self.ready is None:
            raise StoreError(f"node {self.number} has not become ready")
        return self.ready

    @property
    def is_running(self) -> bool:
        return self.process is not None and self.process.poll() is None

    def spawn(self, join: Sequence[str] = ()) -> None:
        """Start the process; `wait_ready` must follow. Without `join`, a node without data creates a cluster."""
        self.directory.mkdir(parents=True, exist_ok=True)
        command = [*self._program, "start", "--data", str(self.directory / "data")]
        command += ["--ready-file", str(self.directory / "ready.json"), "--stop-with-stdin", *self._options]
        for option, address in self._listeners:
            command += [option, address]
        if join:
            command += ["--join", ",".join(join)]
        elif not all(is_loopback(address.rpartition(":")[0]) for _, address in self._listeners):
            command.append("--init")
        with open(self.log_path, "ab") as log:
            # The node gets its own process group, so that Ctrl-C at the terminal does not reach it.
            self.process = subprocess.Popen(
                command,
                stdout=subprocess.PIPE,
                stderr=log,
                stdin=subprocess.PIPE,
                env=self._environment,
                process_group=0,
            )

    def wait_ready(self, timeout_s: float = START_TIMEOUT_S) -> ReadyInfo:
        """Wait until the node reports that it is ready, and return its id and addresses.

        Raise `StoreError` with the last line of the node's log if it exits or times out first.
        """
        process = self.process
        assert process is not None and process.stdout is not None
        deadline_s = time.monotonic() + timeout_s
        line = b""
        while not line.endswith(b"\n"):
            readable, _, _ = select.select([process.stdout], [], [], max(0.0, deadline_s - time.monotonic()))
            piece = os.read(process.stdout.fileno(), 4096) if readable else b""
            if not piece:
                why = "ended" if readable else f"was not ready after {timeout_s:g} s"
                raise StoreError(f"node {self.number} {why}: {self.last_log_line()}")
            line += piece
        self.ready = msgspec.json.decode((self.directory / "ready.json").read_bytes(), type=ReadyInfo)
        return self.ready

    def status(self) -> dict[str, Any]:
        """Return the node's /status page, or raise `OSError` if the node does not answer."""
        scheme, context = ("https", self.keyring.monitoring) if self.keyring else ("http", None)
        with urlopen(
            f"{scheme}://{self.info.http}/status", timeout=STATUS_TIMEOUT_S, context=context
        ) as answer:
            return msgspec.json.decode(answer.read(), type=dict[str, Any])

    def send_signal(self, number: signal.Signals) -> None:
        """Send a signal to the process, if it is running."""
        if self.process is not None:
            self.process.send_signal(number)

    def kill(self) -> None:
        """Kill the node with SIGKILL, so that it neither flushes nor notifies its peers."""
        self._end(graceful=False)

    def begin_stopping(self) -> None:
        """Send SIGTERM only once. A second one would end the process before it has released its leases."""
        if self._stopping is not self.process:
            self._stopping = self.process
            self.send_signal(signal.SIGTERM)

    def stop(self) -> int:
        """Stop the node with SIGTERM, or SIGKILL if it ignores that, and return the exit code."""
        return self._end(graceful=True)

    def last_log_line(self) -> str:
        lines = self.log_path.read_text("utf-8", "replace").splitlines() if self.log_path.exists() else []
        return lines[-1] if lines else "no log"

    def _end(self, graceful: bool) -> int:
        process = self.process
        if process is None:
            return 0
        if graceful and process.poll() is None:
            self.begin_stopping()
            try:
                process.wait(STOP_TIMEOUT_S)
            except subprocess.TimeoutExpired:
                process.kill()
        else:
            process.kill()
        process.wait()
        for pipe in (process.stdout, process.stdin):
            if pipe is not None:
                pipe.close()
        return process.returncode


def free_port() -> int:
    """Return a port that was free a moment ago. It is below the ephemeral range, so no outgoing connection takes it
    before its node starts or while the node is down."""
    for port in random.SystemRandom().sample(_PORTS, 200):
        with socket.socket() as sock, contextlib.suppress(OSError):
            sock.bind((HOST, port))
            return port
    raise StoreError(f"found no free port from {_PORTS[0]} to {_PORTS[-1]}")


def wait_replicated(nodes: Sequence[LocalNode], timeout_s: float = START_TIMEOUT_S) -> None:
    """Wait until every range has all its replicas, or raise `StoreError` after the timeout.

    Nodes report that they are ready before replication has finished. Stopping a node that early would make the ranges
    that only it holds unavailable.
    """
    deadline_s = time.monotonic() + timeout_s
    while not replicated([node.status() for node in nodes]):
        if time.monotonic() > deadline_s:
            raise StoreError(f"ranges have too few replicas after {timeout_s:g} s")
        time.sleep(STATUS_EVERY_S)


def replicated(statuses: Sequence[Mapping[str, Any]]) -> bool:
    """Return whether the nodes' statuses show every range with three replicas, or one per node in a smaller cluster."""
    wanted = min(REPLICATION_FACTOR, len(statuses))
    ranges = [one for status in statuses for one in status["ranges"]]
    held = Counter(one["range"] for one in ranges if one["applied"])
    return bool(ranges) and all(
        held[one["range"]] >= wanted and len(one["nodes"]) >= wanted for one in ranges
    )


class LocalCluster:
    """A cluster of node processes on this machine, each with a subdirectory of `directory`. Use it as a context
    manager.
    """

    def __init__(
        self, directory: Path, nodes: int, options: Sequence[str] = (), keyring: Keyring | None = None
    ) -> None:
        self.nodes: list[LocalNode] = []
        self.directory = directory
        self._options = options
        self._keyring = keyring
        self._numbers = count(1)
        self._is_killed = False
        for _ in range(nodes):
            self.define_node()

    def define_node(self, options: Sequence[str] = (), **arguments: Any) -> LocalNode:
        """Append a node to `nodes` without starting it.

        It gets `options` in addition to the cluster's, and the keyword arguments are those of `LocalNode`.
        """
        self.nodes.append(self._next_node(options, **arguments))
        return self.nodes[-1]

    def _next_node(self, options: Sequence[str] = (), **arguments: Any) -> LocalNode:
        number = next(self._numbers)
        home = self.directory / f"node{number}"
        return LocalNode(number, home, [*self._options, *options], keyring=self._keyring, **arguments)

    def start(self, timeout_s: float = START_TIMEOUT_S) -> None:
        """Bootstrap the cluster with the first node, then let the others join concurrently."""
        first, *others = self.nodes
        try:
            self._spawn(first, peers=[])
            first.wait_ready(timeout_s)
            for node in others:
                self._spawn(node, peers=[first])
            for node in others:
                node.wait_ready(timeout_s)
        except BaseException:
            self.close()
            raise

    def add(self) -> LocalNode:
        """Start one more node, and append it to `nodes` when it is ready."""
        node = self._next_node()
        try:
            self.restart(node)
        except BaseException:
            node.kill()
            raise
        self.nodes.append(node)
        return node

    def restart(self, node: LocalNode) -> ReadyInfo:
        """Start a node again in its directory."""
        self.spawn(node)
        return node.wait_ready()

    def spawn(self, node: LocalNode) -> None:
        """Start a node's process, which joins through the other nodes. Its `wait_ready` must follow."""
        self._spawn(node, [other for other in self.nodes if other is not node and other.ready is not None])

    def _spawn(self, node: LocalNode, peers: Sequence[LocalNode]) -> None:
        if self._is_killed:
            raise StoreError("cannot start a node after its cluster has been killed")
        node.spawn([peer.advertise or peer.info.rpc for peer in peers])

    def pids(self) -> dict[int, int]:
        """Return the process id of each running node, by its number."""
        return {node.number: node.process.pid for node in self.nodes if node.process and node.is_running}

    def close(self) -> None:
        """Stop all nodes, at the same time."""
        for node in self.nodes:
            node.begin_stopping()
        for node in self.nodes:
            node.stop()

    def kill(self) -> None:
        """Kill all nodes with SIGKILL, even paused ones. None can be started afterwards."""
        self._is_killed = True
        for node in self.nodes:
            node.kill()

    def __enter__(self) -> LocalCluster:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
