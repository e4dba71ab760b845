"""Runs a single node inside the application's process, on its own thread and event loop, without listening on a port.

    Program thread                       node thread
    driver --- one end of a socketpair   PgServer.attach(other end) -> Session -> ranges

The driver speaks pgwire over the socket pair, so an embedded database behaves like a remote one. Only results computed
by DuckDB from columnar copies bypass the sockets (`txndb.client.handover`).

Without a path, the engine and the Raft log are in memory. With a path, the node uses the same files and the same lock
as `txndb start`, so a program and a server cannot have one directory open at the same time.

Invariants:
1. `open_embedded` returns once the node can serve, or raises the start-up error.
2. `close` is idempotent, ends every connection and waits for pending disk writes. It also runs at interpreter exit.
3. A forked child neither runs nor closes the nodes of its parent, and does not keep their directories locked.
"""

from __future__ import annotations

import asyncio
import atexit
import contextlib
import logging
import socket
import threading
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import TYPE_CHECKING, Final

from txndb.cluster.environment import Receiver
from txndb.exceptions import ShutdownError, StoreError, UnavailableError
from txndb.host import platform
from txndb.primitives.ids import NodeId
from txndb.server.config import parse_size
from txndb.server.disk.datadir import DataDir
from txndb.server.disk.engines import DiskEngine, choose_engine
from txndb.server.disk.machinedir import MachineDir
from txndb.server.environment import RealEnvironment, exception_handler
from txndb.server.event_loop import new_event_loop
from txndb.server.resources import plan_memory
from txndb.server.timesource import make_time_source

if TYPE_CHECKING:
    from txndb.cluster.node import Node
    from txndb.server.pg.contract import HandOver
    from txndb.server.pg.listener import PgServer

DRAIN_S: Final = 2.0

log = logging.getLogger(__name__)


class NoPeers:
    """The `Transport` of a node without peers."""

    def start(self, node: NodeId, incarnation: int, cluster_id: bytes, receiver: Receiver) -> None:
        return

    def set_address(self, node: NodeId, address: str) -> None:
        return

    def forget(self, node: NodeId) -> None:
        return

    def reachable_us(self, node: NodeId) -> int:
        return 0

    def send(self, to: NodeId, payload: bytes) -> None:
        return

    async def call(self, address: str, method: str, payload: bytes, timeout_us: int) -> bytes:
        raise UnavailableError("an embedded node has no peers")

    async def send_snapshot(self, to: NodeId, header: bytes, chunks: AsyncIterator[bytes]) -> bytes:
        raise UnavailableError("an embedded node has no peers")


class Embedded:
    """A running embedded node. Made by `open_embedded`; `close` it, or use it as a context manager."""

    _running: Final[set[Embedded]] = set()

    def __init__(
        self,
        path: Path | None,
        event: Callable[[str], None],
        memory_bytes: int | None = None,
    ) -> None:
        self._memory = plan_memory(memory_bytes, has_disk=path is not None)
        self._path = path
        self._event = event
        self._data: DataDir | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._stop: asyncio.Event | None = None
        self._pg: PgServer | None = None
        self._error: BaseException | None = None
        self._started = threading.Event()
        self._closing = threading.Lock()
        self._thread = threading.Thread(target=self._run, name="txndb-embedded", daemon=True)

    def start(self) -> None:
        """Start the node's thread and block until the node can serve. Raise its start-up error, if there is one."""
        self._thread.start()
        self._started.wait()
        if self._error is not None:
            self._thread.join()
            raise self._error
        atexit.register(self.close)

    def connect(self, hand_over: HandOver | None = None) -> socket.socket:
        """Return a socket that is connected to the node's pgwire server."""
        if self._error is not None:
            raise ShutdownError(
                f"the embedded node has stopped after a fatal error: {self._error}",
                hint="Close all connections to the database, and open it again.",
            ) from self._error
        loop = self._loop
        pg = self._pg
        if loop is None or pg is None or not self._thread.is_alive():
            raise ShutdownError("the embedded node is closed")
        ours, theirs = socket.socketpair()
        theirs.setblocking(False)
        try:
            asyncio.run_coroutine_threadsafe(pg.attach(theirs, hand_over), loop).result()
        except RuntimeError:  # the loop was closed between the check and the call
            ours.close()
            theirs.close()
            raise ShutdownError("the embedded node is closed") from None
        return ours

    def close(self) -> None:
        """Close all connections, finish pending disk writes, and stop the node's thread."""
        with self._closing:
            if self._loop is not None and self._stop is not None and self._thread.is_alive():
                with contextlib.suppress(RuntimeError):  # the loop may just have ended by itself
                    self._loop.call_soon_threadsafe(self._stop.set)
            self._thread.join()
            atexit.unregister(self.close)

    def __enter__(self) -> Embedded:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    @classmethod
    def abandon_inherited(cls) -> None:
        """Give up the parent's nodes in a forked child."""
        while cls._running:
            embedded = cls._running.pop()
            atexit.unregister(embedded.close)
            # The node must never be freed, not even at exit, because its engine would write to the parent's files.
            platform.never_free(embedded)
            if embedded._data is not None:
                embedded._data.close_descriptor()

    def _run(self) -> None:
        self._running.add(self)
        try:
            with asyncio.Runner(loop_factory=new_event_loop) as runner:
                runner.run(self._serve())
        except BaseException as e:  # noqa: BLE001 - raised again in the program's thread, which waits for the start
            if self._started.is_set():
                self._event(f"the embedded node failed: {e}")
                self._record_failure(e)
            else:
                self._error = e
        finally:
            self._running.discard(self)
            self._started.set()

    async def _serve(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._stop = asyncio.Event()
        self._loop.set_exception_handler(exception_handler(self._on_fatal))
        if self._path is not None and MachineDir(self._path).stored() != [1]:
            hint = "Serve it with txndb start --processes, and connect by its URL."
            raise StoreError(
                f"cannot open {self._path} as an embedded database: it belongs to a server that was started "
                "with --processes",
                hint=hint,
            )
        if self._path is not None:
            _require_usable_after_fork(self._path)
            self._data = DataDir.open(self._path)
        data = self._data
        async with contextlib.AsyncExitStack() as stack:
            if data is not None:
                stack.callback(data.close)
            environment = RealEnvironment(
                data, make_time_source("auto"), NoPeers(), self._event, self._on_fatal, self._memory
            )
            stack.push_async_callback(environment.close)
            node = await self._open_node(environment)
            stack.push_async_callback(self._close_connections)
            stack.push_async_callback(node.close)
            await node.start([], "")
            from txndb.server.pg.listener import PgServer

            self._pg = PgServer(node.new_session, process_ids=node.sql.services.new_process_id)
            stack.push_async_callback(self._pg.drain, DRAIN_S)
            self._started.set()
            await self._stop.wait()

    async def _close_connections(self) -> None:
        """Close the SQL connections that are still open after the node has stopped."""
        if self._pg is not None:
            await self._pg.close()

    async def _open_node(self, environment: RealEnvironment) -> Node:
        from txndb.cluster.node import Node
        from txndb.cluster.options import NodeOptions, RaftOptions

        raft = RaftOptions.for_store(has_disk=self._path is not None)
        return await Node.open(environment, NodeOptions(memory=self._memory, raft=raft), is_embedded=True)

    def _record_failure(self, error: BaseException) -> None:
        """Log the first fatal error, and keep it for `connect`. Later errors are usually its consequences."""
        if self._error is None:
            self._error = error
            log.error("the embedded node stops after a fatal error: %s", error)

    def _on_fatal(self, error: BaseException) -> None:
        """Handle a fatal error by stopping the node instead of exiting the host program, whose connections
        then fail.
        """
        self._event(f"fatal: {error}; the embedded node stops")
        self._record_failure(error)
        if self._loop is not None and self._stop is not None:
            self._loop.call_soon_threadsafe(self._stop.set)


platform.after_fork_in_child(Embedded.abandon_inherited)


def _require_usable_after_fork(path: Path) -> None:
    """Raise `StoreError` if a fork has left the directory's engine unusable in this process."""
    if choose_engine(path) is DiskEngine.SQLITE:
        from txndb.storage.sqlite.locks import STORE_LOCKS

        STORE_LOCKS.check_usable(str(path))
    else:
        from txndb.storage.rocks.threads import THREAD_POOLS

        THREAD_POOLS.check_usable(str(path))


def open_embedded(
    path: str | None,
    event: Callable[[str], None] = lambda _: None,
    *,
    memory: str | None = None,
) -> Embedded:
    """Start a node in this process: in memory, or in the directory `path`. Its log lines go to `event`.

    `memory` is a size such as "512MB", and means the same as `--memory`.
    """
    memory_bytes = parse_size("memory", str(memory)) if memory is not None else None
    embedded = Embedded(Path(path) if path is not None else None, event, memory_bytes)
    embedded.start()
    return embedded
