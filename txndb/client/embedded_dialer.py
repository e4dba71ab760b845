"""Opens connections to an embedded node, and stops the node when the last of them is closed or garbage collected.

A data directory can be locked only once, so all connections of this process to the same directory share one node. A
connection from `Connection.clone` also shares the original's node. A forked child has none of its parent's nodes.
"""

from __future__ import annotations

import importlib
import os
import socket
import threading
import weakref
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import cache, partial
from typing import TYPE_CHECKING, Final, Protocol

from txndb.client.errors import InterfaceError, from_node, lost
from txndb.client.handover import HandedRows
from txndb.client.target import Target
from txndb.client.transport import Transport
from txndb.client.waiting import BlockingWaiter, Waiter
from txndb.client.wire import Wire
from txndb.exceptions import StoreError, TxndbError
from txndb.exceptions.sqlstate import SqlState
from txndb.host import platform
from txndb.host.collector import collector_paused
from txndb.host.deferred_modules import defer_import

if TYPE_CHECKING:
    from txndb.client.caller import EmbeddedCaller

RELEASE_WAIT_S: Final = 5.0
_SQLITE_HEADER: Final = b"SQLite format 3\0"
_NODE_MODULES: Final = (
    "txndb.sql.types",
    "txndb.sql.functions.registry",
    "txndb.sql.parse",
    "txndb.sql.catalog.snapshot",
    "txndb.sql.session.shared.services",
    "txndb.sql.session.session",
    "txndb.sql.startup",
    "txndb.cluster.sql.layer",
    "txndb.cluster.node",
    "txndb.server.embedded",
    "txndb.server.pg.listener",
)
"""The lower layers come first. In deeply nested imports, CPython maps and unmaps stack memory thousands of times."""
DEFERRED_MODULES: Final = (
    "txndb.cluster.feed.walsender",
    "txndb.sql.backup.template",
    "txndb.sql.columnar.exchanges",
    "txndb.sql.columnar.plan_shapes",
    "txndb.sql.columnar.queries",
    "txndb.sql.commands.backup",
    "txndb.sql.commands.copy.run",
    "txndb.sql.commands.explain",
    "txndb.sql.commands.inspect",
    "txndb.sql.commands.restore_history",
    "txndb.sql.commands.schedules",
    "txndb.sql.commands.subscriptions.statements",
    "txndb.sql.job_types.backup_job",
    "txndb.sql.job_types.concurrent_index",
    "txndb.sql.job_types.continuous_backup",
    "txndb.sql.job_types.cron_scheduler",
    "txndb.sql.job_types.restore_job",
    "txndb.sql.job_types.scheduled_jobs",
    "txndb.sql.job_types.standby.following",
    "txndb.sql.job_types.standby.promotion",
    "txndb.sql.job_types.subscriptions.worker",
    "txndb.text.regex",
    # These come after `regex`, which their parent package would otherwise load.
    "txndb.sql.types.xpath.path",
    "txndb.sql.types.xpath.pathtext",
    "txndb.sql.types.xpath.tree",
)
"""The entries to subsystems that few programs use. A server imports them at its start, so they never stall it."""


class EmbeddedNode(Protocol):
    """The interface of the node that `txndb.server.embedded.open_embedded` returns."""

    def connect(self, hand_over: Callable[..., None] | None = None) -> socket.socket: ...
    def close(self) -> None: ...


@cache
def _import_node() -> None:
    """Import the modules of a node. Garbage collections would add a sixth to the time that this takes."""
    with collector_paused():
        for name in DEFERRED_MODULES:
            defer_import(name)
        for name in _NODE_MODULES:
            importlib.import_module(name)


def _check_not_a_file(path: str | None) -> None:
    if path is None or not os.path.isfile(path):
        return
    header = b""
    with suppress(OSError), open(path, "rb") as file:
        header = file.read(len(_SQLITE_HEADER))
    if header == _SQLITE_HEADER:
        raise StoreError(
            f"cannot open {path}: it is an SQLite database, and txndb has its own format",
            hint="Connect to a new directory and create the tables there. Then read the rows with sqlite3, and pass "
            "them to executemany().",
        )
    raise StoreError(
        f"cannot open {path}: it is a file, but an embedded database is a directory",
        hint="Name a directory, or a path that does not exist yet.",
    )


class _SharedNode:
    """One embedded node and how many dialers use it."""

    def __init__(self, target: Target) -> None:
        try:
            platform.check_nodes_can_run()
            _check_not_a_file(target.path)
            _import_node()
            from txndb.server.embedded import open_embedded

            self.node: EmbeddedNode = open_embedded(target.path, memory=target.memory)
        except TxndbError as error:
            raise from_node(error) from error
        self.path = target.path
        self.memory = target.memory
        self.users = 0

    def connect(self, caller: EmbeddedCaller, handed: deque[HandedRows]) -> socket.socket:
        """Open a connection whose session knows its caller. `handed` receives the rows that bypass the socket."""
        from txndb.sql.session.monitoring.callers import CONNECTING_CALLER

        token = CONNECTING_CALLER.set(caller)
        try:
            return self.node.connect(lambda rows, encode: handed.append(HandedRows(rows, encode)))
        finally:
            CONNECTING_CALLER.reset(token)


class _Use:
    """One dialer's use of a node, with the sockets that it has opened."""

    def __init__(self, shared: _SharedNode) -> None:
        self.shared = shared
        self.sockets: list[socket.socket] = []
        self.is_inherited = False

    def close_sockets(self) -> None:
        for sock in self.sockets:
            sock.close()


class _Registry:
    """The embedded nodes of this process and their uses."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._by_path: dict[str, _SharedNode] = {}
        self._uses: set[_Use] = set()
        platform.after_fork_in_child(self._forget_inherited)

    def acquire(self, target: Target, shared: _SharedNode | None) -> _Use:
        with self._lock:
            use = _Use(shared or self._find(target))
            use.shared.users += 1
            self._uses.add(use)
            return use

    def _find(self, target: Target) -> _SharedNode:
        if target.path is None:
            return _SharedNode(target)
        if target.path not in self._by_path:
            self._by_path[target.path] = _SharedNode(target)
        shared = self._by_path[target.path]
        if target.memory not in (None, shared.memory):
            raise InterfaceError(
                f"{target.path} is already open in this process with memory={shared.memory!r}"
            )
        return shared

    def release(self, use: _Use) -> None:
        if use.is_inherited:
            return
        with self._lock:
            self._uses.remove(use)
            shared = use.shared
            shared.users -= 1
            if shared.users:
                return
            if shared.path is not None:
                del self._by_path[shared.path]
            shared.node.close()

    def release_dropped(self, use: _Use) -> None:
        """Release the node of a dialer that was garbage collected.

        A collection can happen in one of the node's threads, or while this thread holds a lock that the node needs. So
        another thread stops the node, and this one waits only where it probably can, and not forever.
        """
        use.close_sockets()
        may_wait = not self._lock.locked() and not threading.current_thread().name.startswith("txndb-")
        thread = threading.Thread(target=self.release, args=(use,), name="txndb-release")
        with suppress(RuntimeError):  # No thread can start during the exit, which closes the node anyway.
            thread.start()
            thread.join(RELEASE_WAIT_S if may_wait else 0)

    def _forget_inherited(self) -> None:
        self._lock = threading.Lock()
        self._by_path.clear()
        while self._uses:
            use = self._uses.pop()
            use.is_inherited = True
            use.close_sockets()


_REGISTRY: Final = _Registry()


class EmbeddedDialer:
    """A dialer for a node inside this process."""

    def __init__(self, target: Target, shared: _SharedNode | None = None) -> None:
        self._target = target
        use = _REGISTRY.acquire(target, shared)
        self._use: _Use | None = use
        self._finalizer = weakref.finalize(self, _REGISTRY.release_dropped, use)
        self._finalizer.atexit = False

    @property
    def where(self) -> str:
        """The node, as user@embedded/database."""
        return f"{self._target.user}@embedded/{self._target.database}"

    @property
    def is_inherited(self) -> bool:
        """Whether the node runs in the process that this one was forked from."""
        return self._use is not None and self._use.is_inherited

    def check_not_inherited(self) -> None:
        """Raise `InterfaceError` if the node belongs to the parent process."""
        if self._use is not None and self._use.is_inherited:  # Every statement comes here several times.
            raise InterfaceError(
                "a connection to an embedded database cannot be used in a forked process; "
                "to share a database, serve it with txndb start and connect in each process"
            )

    def _current_use(self) -> _Use:
        self.check_not_inherited()
        if self._use is None:
            raise lost("the connection is closed", SqlState.CONNECTION_DOES_NOT_EXIST)
        return self._use

    async def open(self, settings: dict[str, str], waiter: Waiter) -> Wire:
        """Log in to the node."""
        from txndb.client.caller import (
            EmbeddedCaller,
        )  # It imports asyncio, which a cluster's client need not load.

        use = self._current_use()
        handed: deque[HandedRows] = deque()
        caller = EmbeddedCaller(is_async=not isinstance(waiter, BlockingWaiter))
        try:
            sock = await waiter.call(partial(use.shared.connect, caller, handed), socket.socket.close)
        except TxndbError as error:
            raise from_node(error) from error
        use.sockets = [*(earlier for earlier in use.sockets if earlier.fileno() >= 0), sock]
        wire = Wire(sock, lambda: Transport(self._current_use().shared.node.connect()), waiter, local=True)
        wire.handed = handed
        wire.caller = caller
        await wire.start(
            self._target.user, self._target.password, {"database": self._target.database, **settings}
        )
        return wire

    def share(self, database: str = "", user: str = "") -> EmbeddedDialer:
        """Return a dialer for another connection to the same node."""
        return EmbeddedDialer(self._target.with_login(database, user), self._current_use().shared)

    def close(self) -> None:
        """Release the node, and stop it if no other connection uses it."""
        use = self._use
        if use is not None and self._finalizer.detach():
            self._use = None
            _REGISTRY.release(use)
