"""Decides where a columnar query runs (rules V4 and U1).

A small query runs on one node that stores all of its ranges, and the gateway is preferred. A query is spread over many
nodes if none has all ranges, or if that is estimated to be faster.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cache
from importlib.metadata import version
from importlib.util import find_spec
from itertools import chain
from typing import TYPE_CHECKING, Final

import msgspec
from msgspec.structs import replace

from txndb.cluster.columnar.attempts import FORCED_TASKS
from txndb.cluster.columnar.copies import CopyReport, NodeCopies
from txndb.cluster.columnar.pieces import Layout, combined
from txndb.cluster.columnar.reads import CurrentCopies, LocalReads
from txndb.cluster.columnar.stages import Gateway, StagedRead
from txndb.cluster.columnar.tasks import TaskRunner
from txndb.cluster.columnar.workers import TOO_LITTLE_MEMORY, WORKING_BYTES_MIN
from txndb.cluster.role import NodeRole
from txndb.cluster.wire.member_calls import NOTHING, Call
from txndb.exceptions import ColumnarError
from txndb.memory.budget import SMALL_BYTES
from txndb.primitives.ids import NodeId
from txndb.sql.catalog.columnar import (
    ColumnarCopies,
    ColumnarRead,
    Demand,
    Distribution,
    Spread,
    Stage,
    StageReport,
)
from txndb.sql.session.shared.services import SqlServices

if TYPE_CHECKING:
    import pyarrow as pa


STAGES_US: Final = 25_000
"""What the stages of a spread query are estimated to cost for each table that it scans, and once more."""
EXCHANGE_FACTOR: Final = 2.0
"""A spread query is estimated to do this many times the work of one node."""
WORKER_US: Final = 10_000
"""A query gets one worker for its hash partitions for this much estimated work."""
WORKERS_MAX: Final = 32
TESTED_DUCKDB_VERSIONS: Final = ("1.5.5", "1.5.6", "2.0.1")


@cache
def is_installed() -> bool:
    """Return whether the extra `columns` is there. Any other DuckDB, as of the user's own, is untested (rule V7)."""
    return all(map(find_spec, ("duckdb", "pyarrow"))) and version("duckdb") in TESTED_DUCKDB_VERSIONS


class Progress(msgspec.Struct, frozen=True, array_like=True):
    """A spread query that is running."""

    gateway: int
    running_us: int
    stages: list[StageReport]


_REPORTS: Final = Call("columnar copies", NOTHING, list[CopyReport])
_PROGRESS: Final = Call("columnar progress", NOTHING, list[Progress])


class ClusterCopies(ColumnarCopies):
    """The columnar copies of all nodes, as the sessions of one node use them."""

    def __init__(self, node: NodeRole, services: SqlServices) -> None:
        self.node = node
        self.result_bytes_max = max(services.budget.statement_bytes, SMALL_BYTES)
        self.copies = NodeCopies(node, services)
        self.local = LocalReads(node, self.copies)
        self.tasks = TaskRunner(node, services.budget, self.copies, self.local, self.obstacle)
        self._gateway = Gateway(node, self.copies.workers, self.local, self.result_bytes_max)
        node.member_calls.answer(_PROGRESS, self._on_progress)
        node.member_calls.answer(_REPORTS, lambda _: self.copies.reports())

    def obstacle(self) -> str:
        if not is_installed():
            return "the extra txndb[columns] is not installed, with its version of DuckDB"
        if self.copies.is_stopping:
            return "the node is stopping"
        if self.node.memory.working_bytes < WORKING_BYTES_MIN:
            return TOO_LITTLE_MEMORY
        return "" if self.node.limits.columnar_bytes else "the limit columnar_bytes is 0"

    def _live_nodes(self) -> list[NodeId]:
        return sorted([self.node.node, *self.node.live_peers])

    async def reports(self) -> list[CopyReport]:
        """Return the copies of all nodes that answer."""
        return list(chain(*(await self.node.member_calls.ask_all(_REPORTS, None)).values()))

    async def progress(self) -> list[Progress]:
        """Return the spread queries of all gateways that answer."""
        return list(chain(*(await self.node.member_calls.ask_all(_PROGRESS, None)).values()))

    def _on_progress(self, _: None) -> list[Progress]:
        now_us = self.node.env.time.monotonic_us()
        return [
            Progress(self.node.node, now_us - began_us, read.reports)
            for read, began_us in self._gateway.running.items()
        ]

    async def open(self, demand: Demand, distribution: Distribution) -> ColumnarRead:
        is_local = all(self.local.replicas(*span) for table in demand.tables for span in table.spans)
        should_spread = _should_spread(distribution, len(self._live_nodes()))
        if is_local and not should_spread:
            return LocalRead(self, demand, await self.local.prepare(demand))
        layout = Layout(self.node)
        await layout.find(demand.tables)
        nodes = self._live_nodes()
        whole = combined([piece for pieces in layout.pieces.values() for piece in pieces])
        fits_one_node = not set(nodes).isdisjoint(whole.holders)
        if should_spread or not fits_one_node:
            try:
                return await self._spread(demand, distribution, layout, nodes)
            except ColumnarError:
                if not fits_one_node:
                    raise
            demand = replace(demand, counts=False)
        if is_local:
            return LocalRead(self, demand, await self.local.prepare(demand))
        read = StagedRead(self._gateway, demand, layout, None, ())
        await read.prepare()
        return read

    async def _spread(
        self, demand: Demand, distribution: Distribution, layout: Layout, nodes: list[NodeId]
    ) -> StagedRead:
        count = min(len(nodes), WORKERS_MAX)
        if distribution.setting in ("auto", "off"):
            count = min(count, max(2, int(distribution.work_us / WORKER_US)))
        forced = distribution.setting if distribution.setting in ("broadcast", "shuffle") else ""
        spread = Spread(max(count, FORCED_TASKS) if forced else count, frozenset(layout.groups), forced)
        read = StagedRead(self._gateway, demand, layout, spread, nodes)
        await read.prepare()
        return read


def _should_spread(distribution: Distribution, node_count: int) -> bool:
    """Whether to spread a query that one node could run."""
    if distribution.setting != "auto":
        return distribution.setting != "off"
    spread_us = distribution.work_us * EXCHANGE_FACTOR / node_count + STAGES_US * (distribution.scans + 1)
    return spread_us < distribution.work_us


class LocalRead:
    """A `ColumnarRead` of this node's copies."""

    spread: Spread | None = None

    def __init__(self, cluster: ClusterCopies, demand: Demand, current: CurrentCopies) -> None:
        self._cluster = cluster
        self._demand = demand
        self._current = current
        self.summaries = current.summaries
        self.reports: list[StageReport] = []
        self.nodes = {int(cluster.node.node)}

    async def run(self, stages: Sequence[Stage]) -> pa.Table:
        (stage,) = stages
        cluster = self._cluster
        return await cluster.local.run(self._demand, self._current, stage.sql, cluster.result_bytes_max)
