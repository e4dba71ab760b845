"""A real in-memory txndb node that runs on the test's event loop, with hooks for injecting faults."""

from __future__ import annotations

import asyncio
from random import Random

from txndb.cluster.node import Node
from txndb.cluster.options import NodeOptions, RaftOptions
from txndb.encoding.keys import KEY_MAX, TABLES
from txndb.exceptions import reasons
from txndb.primitives.ids import Timestamp
from txndb.server.embedded import NoPeers
from txndb.server.environment import RealEnvironment, exception_handler
from txndb.server.timesource import AutoTime
from txndb.txn.api import Txn
from txndb.txn.coordinator import Transaction

DAY_US = 86_400_000_000

fatal_errors: list[BaseException] = []
"""The fatal errors that test nodes have reported, on which a real node would exit.

A fixture fails the test if this list is not empty afterward.
"""


class AdvanceableTime(AutoTime):
    """A clock that returns real time plus `offset_us`, so that a test can move one node's clock forward."""

    offset_us = 0

    def wall_us(self) -> int:
        return super().wall_us() + self.offset_us

    def monotonic_us(self) -> int:
        return super().monotonic_us() + self.offset_us


class MemoryNode(Node):
    """A node like that of `txndb.connect(":memory:")`, but without a thread of its own.

    It collects no garbage, analyzes no tables and starts no upgrade in the background, so that results do not depend on
    a test's duration.
    """

    def __init__(self, version: int, raft: RaftOptions) -> None:
        self.time_source = AdvanceableTime()
        self._environment = RealEnvironment(
            None, self.time_source, NoPeers(), event=print, fatal=fatal_errors.append
        )
        self._environment.rand = Random(1)
        super().__init__(
            self._environment, NodeOptions(binary_version=version, gc_every_us=DAY_US, raft=raft)
        )
        self.sql.statistics.refresher.refresh = lambda: None
        self.sql.upgrades.has_work = lambda: False
        self.commits_to_fail = 0
        """The number of upcoming commits to fail, counting only transactions that write table rows.

        Each is aborted just before it commits, as if an older transaction had needed one of its locks (a "wound").
        """
        self._closer: asyncio.Task[None] | None = None

    async def ensure_started(self) -> None:
        """Start the node if it is not yet running. It shuts down when `asyncio.run` cancels the remaining tasks."""
        if self._closer is None:
            asyncio.get_running_loop().set_exception_handler(exception_handler(fatal_errors.append))
            self._closer = asyncio.create_task(self._close_when_cancelled())
            await self.start([], "")

    async def _close_when_cancelled(self) -> None:
        try:
            await asyncio.Event().wait()
        finally:
            await self.close()
            await self._environment.close()

    def begin(self, age: tuple[Timestamp, bytes] | None = None) -> Txn:
        return _WoundableTransaction(self, age)


class _WoundableTransaction(Transaction):
    """A transaction whose commit a test can make fail, by setting `MemoryNode.commits_to_fail`.

    While that counter is positive, a transaction that wrote table rows is aborted just before it commits, as if it had
    lost a lock conflict (a "wound").
    """

    def __init__(self, node: MemoryNode, age: tuple[Timestamp, bytes] | None) -> None:
        super().__init__(node, age)
        self._memory_node = node

    async def commit(self) -> Timestamp:
        if self._memory_node.commits_to_fail and self.attempt.buffer.first_key(TABLES, KEY_MAX):
            self._memory_node.commits_to_fail -= 1
            self.attempt.on_wound(reasons.OLDER_TRANSACTION)
        return await super().commit()
