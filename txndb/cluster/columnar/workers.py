"""Runs DuckDB's calls in worker threads: one for changes, and two for queries. DuckDB is started on first use."""

from __future__ import annotations

import asyncio
import importlib
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from types import ModuleType
from typing import TYPE_CHECKING, Any, Final, TypeVar

from txndb.cluster.environment import IoExecutor
from txndb.cluster.role import NodeRole
from txndb.errors import ColumnarError, ColumnarMemoryError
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
        self.used_us = 0
        """When `start` was last called."""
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
            for connection, call in self._running.items():
                self._interrupt(connection, call)
            if self._running:
                await asyncio.wait(list(self._running.values()))
            if database is not None and self._writer is not None:
                await self._writer.run(database.close)
                self._buffers.resize(LIBRARIES_BYTES)

    async def write(self, statements: Sequence[Statement], inputs: Mapping[str, pa.Table]) -> list[int]:
        """Run statements after all earlier ones, and return how many rows each has changed."""
        connection = self._connect()
        assert self._writer is not None
        return await self._call(self._writer, connection, partial(connection.write, statements, inputs), None)

    async def checkpoint(self) -> None:
        connection = self._connect()
        assert self._writer is not None
        await self._call(self._writer, connection, connection.checkpoint, None)

    async def query(
        self, statement: Statement, inputs: Mapping[str, pa.Table], bytes_max: int, patience_s: float | None
    ) -> pa.Table:
        """Run a query on a worker thread, waiting at most `patience_s` for one to become free.

        A query that runs out of memory is retried once with no other query running.
        """
        try:
            return await self._query(await self._take_worker(patience_s), statement, inputs, bytes_max)
        except ColumnarMemoryError:
            async with self._exclusive_query_lock:
                reserved_worker = await self._take_worker(patience_s)
                try:
                    return await self._query(
                        await self._take_worker(patience_s), statement, inputs, bytes_max
                    )
                finally:
                    self._idle.put_nowait(reserved_worker)

    async def _take_worker(self, patience_s: float | None) -> IoExecutor:
        try:
            async with asyncio.timeout(patience_s):
                return await self._idle.get()
        except TimeoutError:
            raise ColumnarError("DuckDB is busy with other queries") from None

    async def _query(
        self, worker: IoExecutor, statement: Statement, inputs: Mapping[str, pa.Table], bytes_max: int
    ) -> pa.Table:
        """Run a query. Its result is charged a statement's whole share, so that other statements spill sooner."""
        reservation = self._budget.open(MemoryKind.QUERY, None)
        reservation.resize(self._budget.statement_bytes)

        def release() -> None:
            reservation.close()
            self._idle.put_nowait(worker)

        try:
            connection = self._connect()
        except ColumnarError:
            release()
            raise
        return await self._call(
            worker, connection, partial(connection.query, statement, inputs, bytes_max), release
        )

    def _connect(self) -> DuckConnection:
        if self._database is None:
            raise ColumnarError("this node's columnar copies were dropped")
        return self._database.connect()

    async def _call(
        self,
        worker: IoExecutor,
        connection: DuckConnection,
        work: Callable[[], T],
        on_finished: Callable[[], None] | None,
    ) -> T:
        def on_done(done: asyncio.Future[T]) -> None:
            del self._running[connection]
            if not done.cancelled():
                done.exception()  # the caller may have gone
            if on_finished is not None:
                on_finished()

        call = self._running[connection] = asyncio.ensure_future(worker.run(work))
        call.add_done_callback(on_done)
        try:
            return await asyncio.shield(call)
        except asyncio.CancelledError:
            self._interrupt(connection, call)
            raise

    def _interrupt(self, connection: DuckConnection, call: asyncio.Future[Any]) -> None:
        """Interrupt a call until it has ended, because DuckDB forgets an interrupt that comes before a statement."""
        if not call.done():
            connection.interrupt()
            asyncio.get_running_loop().call_later(INTERRUPT_EVERY_S, self._interrupt, connection, call)
