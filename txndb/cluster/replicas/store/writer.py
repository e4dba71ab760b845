"""Wraps writes to the storage engine, so that a failed write stops the node (rule P1)."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from txndb.cluster.environment import Environment
from txndb.cluster.replicas.store.disk_watch import DiskWatch
from txndb.exceptions import TxndbError
from txndb.storage.engine import SortedFile, WriteBatch
from txndb.storage.versioned import VersionedEngine


class EngineWriter:
    """Writes and syncs the engine, for changes that do not come from applying log entries."""

    def __init__(self, env: Environment, engine: VersionedEngine, disk: DiskWatch) -> None:
        self._env = env
        self._disk = disk
        self.engine = engine

    def write(self, batch: WriteBatch, *, is_converted: bool = False) -> None:
        """Write to the engine. A failure ends this node (P1); it is not reported as the answer to a request.

        A batch `is_converted` if it comes from `txndb.storage.version_files`, and so has the form of the engine below.
        """
        with self._ending_node_on_failure():
            (self.engine.physical if is_converted else self.engine).write(batch)

    def ingest(self, files: list[SortedFile]) -> bool:
        """Call `Engine.ingest`. A failure ends this node, as in `write`."""
        with self._ending_node_on_failure(), self._disk.blocking_call():
            return self.engine.physical.ingest(files)

    async def sync(self) -> None:
        """Make the engine durable. A failure ends this node, as in `write`."""
        await self._run(self.engine.sync)

    async def flush_memtables(self) -> None:
        """Make the engine durable, and start to write out its memtables. A failure ends this node, as in `write`."""
        await self._run(self.engine.flush_memtables)

    async def _run(self, call: Callable[[], None]) -> None:
        with self._ending_node_on_failure():
            await self._disk.engine_io.run(call)

    @contextmanager
    def _ending_node_on_failure(self) -> Iterator[None]:
        try:
            yield
        except (OSError, TxndbError) as error:
            self._env.fatal(error)
            raise
