"""Wraps writes to the storage engine, so that a failed write stops the node (rule P1)."""

from __future__ import annotations

from collections.abc import Callable

from txndb.cluster.environment import Environment
from txndb.cluster.replicas.store.disk_watch import WatchedIo
from txndb.errors import TxndbError
from txndb.storage.engine import WriteBatch
from txndb.storage.versioned import VersionedEngine


class EngineWriter:
    """Writes and syncs the engine, for changes that do not come from applying log entries."""

    def __init__(self, env: Environment, engine: VersionedEngine, engine_io: WatchedIo) -> None:
        self._env = env
        self._engine_io = engine_io
        self.engine = engine

    def write(self, batch: WriteBatch) -> None:
        """Write to the engine. A failure ends this node (P1); it is not reported as the answer to a request."""
        try:
            self.engine.write(batch)
        except (OSError, TxndbError) as error:
            self._env.fatal(error)
            raise

    async def sync(self) -> None:
        """Make the engine durable. A failure ends this node, as in `write`."""
        await self._run(self.engine.sync)

    async def flush_memtables(self) -> None:
        """Make the engine durable, and start to write out its memtables. A failure ends this node, as in `write`."""
        await self._run(self.engine.flush_memtables)

    async def _run(self, call: Callable[[], None]) -> None:
        try:
            await self._engine_io.run(call)
        except (OSError, TxndbError) as error:
            self._env.fatal(error)
            raise
