"""Runs DuckDB's calls in worker threads: one for changes, and two for queries. DuckDB is started on first use."""

from __future__ import annotations

import asyncio
import importlib
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from types import ModuleType
from typing import TYPE_CHECKING, Any, Final, TypeVar
from weakref import WeakSet

from txndb.cluster.environment import IoExecutor
from txndb.cluster.role import NodeRole
from txndb.exceptions import ColumnarError, ColumnarMemoryError
from txndb.memory.budget import MemoryBudget, MemoryKind

if TYPE_CHECKING:
    import pyarrow as pa

    from txndb.storage.duck import DuckConnection, DuckDatabase, Statement

T = TypeVar("T")
INTERRUPT_EVERY_S: Final = 0.02
LIBRARIES_BYTES: Final = 192 * 1024 * 1024
"""What DuckDB, Arrow and their allocators take outside DuckDB's own limit, once they are loaded."""
WORKING_BYTES_MIN: Final = 512 * 1024 * 1024
TOO_LITTLE_MEMORY: Final = "columnar copies need 512MB of working memory; raise --memory"
BUSY: Final = "DuckDB is busy with other queries"
_DROPPED: Final = "this node's columnar copies were dropped"


class DuckWorkers:
    """A node's DuckDB and its threads. A call that is cancelled is interrupted."""

    def __init__(self, node: NodeRole, budget: MemoryBudget) -> None:
        self._node = node
        self._budget = budget
        self._buffer_bytes = min(budget.query_bytes, budget.working_bytes // 4)
        self._buffers = budget.open(MemoryKind.DUCKDB, None)
        """DuckDB's cache and operators, which count in full for as long as it runs."""
        self._database: DuckDatabase | None = None
        self._writer: IoExecutor | None = None
        self._idle: asyncio.Queue[IoExecutor] = asyncio.Queue()
        self._start_stop_lock = asyncio.Lock()
        self._exclusive_query_lock = asyncio.Lock()
        self._running: dict[DuckConnection, asyncio.Future[Any]] = {}
        self._connections: WeakSet[DuckConnection] = WeakSet()
        """The connections to the current database. Nothing would interrupt a new call on one that is closing."""
        self._last_calls: dict[IoExecutor, asyncio.Future[Any]] = {}
        self.used_us = 0
        """When `start` was last called."""
        self.version = ""
        """The version of DuckDB, once `start` has imported it."""
        self.arrow: ModuleType
        """The module `txndb.cluster.columnar.arrow`, once `start` has imported it."""

    @property
    def is_running(self) -> bool:
        return self._database is not None

    async def start(self) -> None:
        """Import the libraries and open the database, unless that has happened."""
        self.used_us = self._node.env.time.monotonic_us()
        if self._budget.working_bytes < WORKING_BYTES_MIN:
            raise ColumnarError(TOO_LITTLE_MEMORY)
        if self._database is None:
            await asyncio.shield(self._node.spawn(self._open(), "starting DuckDB"))

    async def _open(self) -> None:
        env = self._node.env
        limits = self._node.limits
        async with self._start_stop_lock:
            if self._writer is None:
                self._writer = env.open_worker("txndb-copies")
                for _ in range(2):
                    self._idle.put_nowait(env.open_worker("txndb-queries"))
            if self._database is None:
                spill_bytes = min(limits.columnar_bytes, self._node.store.capacity.free_bytes // 2)
                self._database = await self._writer.run(partial(self._load, spill_bytes))
                self._buffers.resize(LIBRARIES_BYTES + self._buffer_bytes)

    def _load(self, spill_bytes: int) -> DuckDatabase:
        try:
            self.arrow = importlib.import_module(f"{__package__}.arrow")
            self.version = importlib.import_module("duckdb").__version__
            return self._node.env.open_duckdb(self._buffer_bytes, spill_bytes)
        except ImportError as error:
            raise ColumnarError(
                "could not import the optional packages for columnar queries (pip install "
                f"'txndb[columns]'): {error}"
            ) from error

    async def stop(self) -> None:
        """Interrupt all calls, and delete the database. The next `start` makes an empty one."""
        async with self._start_stop_lock:
            database = self._database
            self._database = None
            self._connections.clear()
            for connection, call in self._running.items():
                self._interrupt(connection, call)
            if self._running:
                await asyncio.wait(list(self._running.values()))
            if database is not None and self._writer is not None:
                await self._writer.run(database.close)
                self._buffers.resize(LIBRARIES_BYTES)

    async def write(self, statements: Sequence[Statement], inputs: Mapping[str, pa.Table]) -> list[int]:
        """Run statements after all earlier ones, and return how many rows each has changed."""
        connection = self.connect()
        assert self._writer is not None
        return await self.call(self._writer, connection, partial(connection.write, statements, inputs))

    async def checkpoint(self) -> None:
        connection = self.connect()
        assert self._writer is not None
        await self.call(self._writer, connection, connection.checkpoint)

    async def query(
        self, statement: Statement, string_bytes: int, bytes_max: int, patience_s: float | None
    ) -> pa.Table:
        """Run a query. Its result is charged a statement's whole share, so that other statements spill sooner."""

        async def run(worker: IoExecutor) -> pa.Table:
            connection = self.connect()
            reservation = self._budget.open(MemoryKind.QUERY, None)
            reservation.resize(self._budget.statement_bytes)
            try:
                return await self.call(
                    worker, connection, partial(connection.query, statement, bytes_max, string_bytes)
                )
            finally:
                self._after_calls(worker, reservation.close)

        return await self.with_enough_memory(run, patience_s)

    async def with_enough_memory(
        self, work: Callable[[IoExecutor], Awaitable[T]], patience_s: float | None
    ) -> T:
        """Like `with_worker`, but work that runs out of memory is repeated once with no other query running."""
        try:
            return await self.with_worker(work, patience_s)
        except ColumnarMemoryError:
            async with self._exclusive_query_lock:
                return await self.with_worker(lambda _: self.with_worker(work, patience_s), patience_s)

    async def with_worker(self, work: Callable[[IoExecutor], Awaitable[T]], patience_s: float | None) -> T:
        """Give `work` one of the threads for queries, after waiting at most `patience_s` for one to become free."""
        try:
            async with asyncio.timeout(patience_s):
                worker = await self._idle.get()
        except TimeoutError:
            raise ColumnarError(BUSY) from None
        try:
            return await work(worker)
        finally:
            self._after_calls(worker, partial(self._idle.put_nowait, worker))

    def _after_calls(self, worker: IoExecutor, action: Callable[[], None]) -> None:
        """Do something now, or when the interrupted call that a worker is still running has ended."""
        call = self._last_calls.get(worker)
        if call is None or call.done():
            action()
        else:
            call.add_done_callback(lambda _: action())

    def connect(self) -> DuckConnection:
        if self._database is None:
            raise ColumnarError(_DROPPED)
        connection = self._database.connect()
        self._connections.add(connection)
        return connection

    def disconnect(self, connection: DuckConnection) -> None:
        """Close a connection in the background, after its running call if it has one."""

        def close(_: object = None) -> None:
            if connection in self._connections and self._writer is not None:
                self._start_call(self._writer, connection, connection.close)

        if connection in self._running:
            self._running[connection].add_done_callback(close)
        else:
            close()

    async def call(self, worker: IoExecutor, connection: DuckConnection, work: Callable[[], T]) -> T:
        """Run work that uses a connection on a worker's thread."""
        if connection not in self._connections:
            raise ColumnarError(_DROPPED)
        call = self._start_call(worker, connection, work)
        try:
            return await asyncio.shield(call)
        except asyncio.CancelledError:
            self._interrupt(connection, call)
            raise

    def _start_call(
        self, worker: IoExecutor, connection: DuckConnection, work: Callable[[], T]
    ) -> asyncio.Future[T]:
        def on_done(done: asyncio.Future[T]) -> None:
            del self._running[connection]
            if self._last_calls.get(worker) is done:
                del self._last_calls[worker]
            if not done.cancelled():
                done.exception()  # the caller may have gone

        call = self._running[connection] = self._last_calls[worker] = asyncio.ensure_future(worker.run(work))
        call.add_done_callback(on_done)
        return call

    def _interrupt(self, connection: DuckConnection, call: asyncio.Future[Any]) -> None:
        """Interrupt a call until it has ended, because DuckDB forgets an interrupt that comes before a statement."""
        if not call.done():
            connection.interrupt()
            asyncio.get_running_loop().call_later(INTERRUPT_EVERY_S, self._interrupt, connection, call)
