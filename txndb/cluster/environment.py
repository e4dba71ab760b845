"""The environment of a node: time, randomness, disk and network. `server` provides a real one, `sim` a simulated one.

The deterministic core runs on asyncio (futures, tasks, timeouts), and the environment supplies the event loop. The core
reaches the outside only through an `Environment`, so one seed replays one run.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from typing import TYPE_CHECKING, Protocol, TypeVar

from txndb.clock import TimeSource
from txndb.memory.budget import MemoryBudget, Scratch
from txndb.primitives.ids import NodeId
from txndb.resources.limits import NodeLimits
from txndb.resources.pool import Pool
from txndb.sql.backup.archive import Location
from txndb.storage.disk import Disk
from txndb.storage.versioned import VersionedEngine

if TYPE_CHECKING:
    from txndb.storage.duck import DuckDatabase

T = TypeVar("T")


class Rand(Protocol):
    """An injected source of randomness."""

    def randrange(self, stop: int) -> int:
        """A number in [0, stop)."""


class Receiver(Protocol):
    """The node's side of the network. A transport calls it on the loop's thread."""

    def on_message(self, sender: NodeId, payload: bytes) -> None:
        """Handle one frame from a peer."""

    def on_peer_up(self, peer: NodeId) -> None:
        """A connection to the peer was (re)established."""

    def on_peer_down(self, peer: NodeId) -> None:
        """The connection to the peer was lost; frames under way may be lost."""

    async def on_call(self, method: str, payload: bytes) -> bytes:
        """Answer a unary call (join, admin, debug). A `TxndbError` travels back to the caller."""

    async def on_snapshot(self, sender: NodeId, header: bytes, chunks: AsyncIterator[bytes]) -> bytes:
        """Receive a snapshot stream from a peer, and return the response that ends it."""


class Transport(Protocol):
    """Carries frames between members, and calls to an address."""

    def start(self, node: NodeId, incarnation: int, cluster_id: bytes, receiver: Receiver) -> None:
        """Begin to accept and make peer connections as this member. Before it, only calls by address work."""

    def set_address(self, node: NodeId, address: str) -> None:
        """Record where a member listens ("host:port"). The transport keeps one connection to it."""

    def forget(self, node: NodeId) -> None:
        """Stop dialling a member that has left permanently."""

    def reachable_us(self, node: NodeId) -> int:
        """Return how long the connection to a peer has been up, or 0 if its machine is not acknowledging the data sent.

        The result does not depend on how busy the peer's process is.
        """

    def send(self, to: NodeId, payload: bytes) -> None:
        """Queue one frame; never blocks, drops it when the peer is down or its queue is full."""

    async def call(self, address: str, method: str, payload: bytes, timeout_us: int) -> bytes:
        """Make a unary call to the node at `address`. Raises the callee's `TxndbError`, or `UnavailableError`."""

    async def send_snapshot(self, to: NodeId, header: bytes, chunks: AsyncIterator[bytes]) -> bytes:
        """Stream a snapshot to a peer with flow control; returns its answer; raises `UnavailableError`."""


class OutgoingSocket(Protocol):
    """A TCP connection from a node to another database server. Failures raise `OSError`."""

    async def receive(self) -> bytes:
        """Wait for a bounded amount of data. The result is empty at the end of the stream."""

    def send(self, data: bytes) -> None:
        """Queue a short message. A failure shows in `receive`."""

    async def start_tls(self, host: str, parameters: Mapping[str, str]) -> bytes | None:
        """Encrypt the connection according to libpq's `ssl…` parameters, and return its data for channel binding."""

    def close(self) -> None: ...


class IoExecutor(Protocol):
    """One worker that runs blocking calls in order, off the event loop."""

    def run(self, call: Callable[[], T]) -> Awaitable[T]:
        """Run `call` in the worker; the result (or its exception) arrives on the loop."""


class Environment(Protocol):
    """Everything that a node uses of the outside world."""

    time: TimeSource
    transport: Transport
    log_io: IoExecutor
    """Runs the Raft log's writes and syncs."""
    engine_io: IoExecutor
    """Runs the engine's syncs and flushes."""
    log_disk: Disk
    is_volatile: bool
    """Whether the Raft log and the engine are in memory only, so that there is no need to wait for a flush."""
    rand: Rand
    page_cache_bytes: int
    """The size of the cache of scanned pages."""

    def open_engine(self) -> VersionedEngine:
        """Open (creating if missing) the node's engine."""

    def open_scratch(self) -> Scratch:
        """Open a temporary file."""

    def open_pool(self, memory: MemoryBudget) -> Pool:
        """Return the pool for pure bulk work, whose processes count towards `memory`. The environment closes it."""

    def open_worker(self, name: str) -> IoExecutor:
        """Start a worker for long computations, which yields the processor to the node's other work."""

    def open_duckdb(self, memory_bytes: int, spill_bytes: int) -> DuckDatabase:
        """Open an empty database for columnar copies. This blocks."""

    async def open_location(self, address: str, limits: NodeLimits) -> Location:
        """Open a directory or a bucket for backups."""

    async def connect(self, host: str, port: int) -> OutgoingSocket:
        """Connect to a subscription's publisher. Raises `OSError`."""

    def event(self, message: str) -> None:
        """Write one line to the node's log."""

    def fatal(self, error: BaseException) -> None:
        """End the process loudly, because the node cannot continue (failed sync, corruption). Does not return."""
