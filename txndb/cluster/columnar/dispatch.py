"""Chooses the nodes that run a columnar query (rule V4).

If one node holds all ranges of all tables, it runs the whole query, and the gateway is preferred. Otherwise the query
is split into *fragments*, subqueries that each read one table, and a final query that combines their results. Each
table's ranges are divided among their replicas, preferably followers, which run the fragments in parallel and return
Arrow data. The gateway runs the final query. If a node fails or is slow, its ranges are also given to other replicas,
and only one of the two results is used.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Sequence
from functools import cache
from importlib.util import find_spec
from itertools import chain
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import msgspec
from msgspec.structs import replace

from txndb.cluster.columnar.copies import CopyReport, NodeCopies
from txndb.cluster.columnar.copy import Span
from txndb.cluster.columnar.reads import CurrentCopies, LocalReads, Task, abandon, in_parallel
from txndb.cluster.columnar.workers import TOO_LITTLE_MEMORY, WORKING_BYTES_MIN
from txndb.cluster.role import NodeRole
from txndb.errors import ColumnarError, TxndbError
from txndb.memory.budget import SMALL_BYTES
from txndb.primitives.ids import NodeId
from txndb.ranges.descriptor import node_of
from txndb.releases.versions import Since
from txndb.resources.limits import ANSWER_BYTES_MAX
from txndb.sql.catalog.columnar import (
    ColumnarCopies,
    ColumnarRead,
    ColumnarSql,
    CopiedTable,
    Demand,
    Fragment,
    Summaries,
)
from txndb.sql.session.services import SqlServices
from txndb.txn.gather import gather

if TYPE_CHECKING:
    import pyarrow as pa


_TASK: Final = "columnar task"
_REPORTS: Final = "columnar copies"
SLOW_S: Final = 0.5
SLOW_SHARE: Final = 0.1
"""Other replicas are tried after `SLOW_S` plus this fraction of the statement's estimated time in the row executor."""
GIVE_UP_US: Final = 10_000_000
"""A call to a replica times out after this long, plus the statement's estimated time in the row executor."""


@cache
def is_installed() -> bool:
    return find_spec("duckdb") is not None and find_spec("pyarrow") is not None


class Reply(msgspec.Struct, frozen=True, array_like=True):
    """A node's reply to a columnar `Task`: an error, the summaries of its columns, or a query result in
    Arrow format.
    """

    node: int
    error: str = ""
    summaries: Summaries = {}
    arrow: bytes = b""


class Piece(NamedTuple):
    """A unit of work in a columnar query, and the nodes that can run it. It covers the part of a table that lies in
    one range, or all of the query's tables if `span` is None.
    """

    span: Span | None
    holders: tuple[NodeId, ...]
    leaseholders: tuple[NodeId, ...]


class ClusterCopies(ColumnarCopies):
    """The columnar copies of all nodes, as the sessions of one node use them."""

    def __init__(self, node: NodeRole, services: SqlServices) -> None:
        self.node = node
        self.result_bytes_max = max(services.budget.statement_bytes, SMALL_BYTES)
        self.copies = NodeCopies(node, services)
        self.local = LocalReads(node, self.copies)
        node.member_calls.answer(_TASK, Task, self._on_task)
        node.member_calls.answer(_REPORTS, bool, self._on_reports)

    def obstacle(self) -> str:
        if not is_installed():
            return "the extra txndb[columns] is not installed"
        if self.copies.is_stopping:
            return "the node is stopping"
        if self.node.version_in_use < Since.COLUMNAR_COPIES:
            return f"it needs cluster version {Since.COLUMNAR_COPIES}"
        if self.node.memory.working_bytes < WORKING_BYTES_MIN:
            return TOO_LITTLE_MEMORY
        return "" if self.node.limits.columnar_bytes else "the limit columnar_bytes is 0"

    def on_time(self) -> None:
        if not self.obstacle():
            self.copies.on_time()

    async def reports(self) -> list[CopyReport]:
        """Return the copies of all nodes that answer."""
        node = self.node
        nodes = sorted(
            [node.node, *(node.live_peers if node.version_in_use >= Since.COLUMNAR_COPIES else ())]
        )
        answers = await gather(
            [
                node.member_calls.ask(member, _REPORTS, question=True, answer=list[CopyReport])
                for member in nodes
            ]
        )
        return [report for answer in answers for report in answer or ()]

    async def _on_reports(self, _: bool) -> list[CopyReport]:
        return self.copies.reports()

    async def open(self, demand: Demand) -> ColumnarRead:
        if all(self.local.replicas(*span) for table in demand.tables for span in table.spans):
            return LocalRead(self, await self.local.prepare(Task(demand)))
        read = RemoteRead(self, demand, await in_parallel(map(self._pieces, demand.tables)))
        await read.prepare()
        return read

    async def _pieces(self, table: CopiedTable) -> list[Piece]:
        return list(chain.from_iterable(await in_parallel(self._divide(*span) for span in table.spans)))

    async def _divide(self, start: bytes, end: bytes) -> list[Piece]:
        """Divide a key span at range boundaries, and find the nodes that store each part.

        The parts cover the span exactly once, even if ranges split or merge meanwhile.
        """
        sender = self.node.sender
        pieces = []
        while start < end:
            try:
                description = await sender.describe(start, sender.deadline_us(GIVE_UP_US), measure=False)
            except TxndbError as error:
                raise ColumnarError(error.message) from error
            piece_end = min(end, description.descriptor.end)
            pieces.append(
                Piece((start, piece_end), description.descriptor.nodes(), (node_of(description.leaseholder),))
            )
            start = piece_end
        return pieces

    async def _on_task(self, task: Task) -> Reply:
        try:
            if obstacle := self.obstacle():
                raise ColumnarError(obstacle)
            current = await self.local.prepare(task)
            if task.sql is None:
                return Reply(self.node.node, summaries=current.summaries)
            result = await self.local.run(current, task.sql, ANSWER_BYTES_MAX)
            return Reply(self.node.node, arrow=self.copies.workers.arrow.to_bytes(result))
        except ColumnarError as error:
            return Reply(self.node.node, error.message)

    async def compute(self, task: Task, pieces: Sequence[Piece], tried: frozenset[NodeId]) -> list[Reply]:
        """Run a task on the nodes that store the given parts of a table, and return replies that cover each part once.

        Nodes in `tried` are skipped, and followers are preferred to leaseholders.
        """
        shares: dict[NodeId, list[Piece]] = {}
        for piece in pieces:
            candidates = [node for node in piece.holders if node not in tried and self._is_live(node)]
            if not candidates:
                raise ColumnarError(
                    "none of the nodes that store a required range can run the columnar query"
                )
            chosen = min(
                candidates, key=lambda node: (piece.leaseholders.count(node), len(shares.get(node, ())))
            )
            shares.setdefault(chosen, []).append(piece)
        parts = await in_parallel(
            self._compute_with_fallback(task, share, node, tried | {node}) for node, share in shares.items()
        )
        return [reply for part in parts for reply in part]

    def _is_live(self, node: NodeId) -> bool:
        return node == self.node.node or node in self.node.live_peers

    async def _compute_with_fallback(
        self, task: Task, pieces: list[Piece], node: NodeId, tried: frozenset[NodeId]
    ) -> list[Reply]:
        """Run part of a query on one node, and fall back to other nodes if that node fails or is slow."""
        attempts = [asyncio.ensure_future(self._ask(node, task, pieces))]
        try:
            await asyncio.wait(attempts, timeout=SLOW_S + SLOW_SHARE * task.demand.row_cost_us / 1e6)
            if not _has_succeeded(attempts[0]):
                attempts.append(asyncio.ensure_future(self.compute(task, pieces, tried)))
            while (running := [attempt for attempt in attempts if not attempt.done()]) and not any(
                map(_has_succeeded, attempts)
            ):
                await asyncio.wait(running, return_when=asyncio.FIRST_COMPLETED)
            return next(filter(_has_succeeded, attempts), attempts[0]).result()
        finally:
            abandon(attempts)

    async def _ask(self, node: NodeId, task: Task, pieces: list[Piece]) -> list[Reply]:
        task = replace(task, spans=tuple(piece.span for piece in pieces if piece.span) or None)
        timeout_us = GIVE_UP_US + int(min(task.demand.row_cost_us, 3600e6))
        reply = await self.node.member_calls.ask(node, _TASK, task, Reply, timeout_us)
        if reply is None or reply.error:
            raise ColumnarError(f"on node {node}, {reply.error}" if reply else f"node {node} does not answer")
        return [reply]


class LocalRead:
    """A `ColumnarRead` of this node's copies."""

    is_distributed = False

    def __init__(self, cluster: ClusterCopies, current: CurrentCopies) -> None:
        self._cluster = cluster
        self._current = current
        self.summaries = current.summaries
        self.nodes = {int(cluster.node.node)}

    async def run(self, sql: ColumnarSql, fragments: Sequence[Fragment]) -> pa.Table:
        return await self._cluster.local.run(self._current, sql, self._cluster.result_bytes_max)


class RemoteRead:
    """A `ColumnarRead` that needs other nodes. Each of them brings its copies up to the snapshot for each task."""

    def __init__(self, cluster: ClusterCopies, demand: Demand, pieces: list[list[Piece]]) -> None:
        self._cluster = cluster
        self._demand = demand
        self._pieces = {
            table.name: table_pieces for table, table_pieces in zip(demand.tables, pieces, strict=True)
        }
        all_pieces = [piece for table_pieces in pieces for piece in table_pieces]
        holders = Counter(node for piece in all_pieces for node in piece.holders)
        full_holders = tuple(node for node, count in holders.items() if count == len(all_pieces))
        self._whole = Piece(None, full_holders, tuple(piece.leaseholders[0] for piece in all_pieces))
        self.is_distributed = not full_holders
        self.summaries: Summaries = {}
        self.nodes: set[int] = set()

    async def _compute(self, table: CopiedTable | None, sql: ColumnarSql | None) -> list[Reply]:
        demand = self._demand if table is None else replace(self._demand, tables=(table,))
        task = Task(demand if sql is None else replace(demand, counts=False), None, sql, self.summaries)
        pieces = [self._whole] if table is None else self._pieces[table.name]
        return await self._cluster.compute(task, pieces, frozenset())

    async def prepare(self) -> None:
        """Ask the nodes to bring their copies up to date, and merge the column summaries that they return.

        The other tables are requested even if one fails, so that all missing copies start to be built.
        """
        tables: Sequence[CopiedTable | None] = self._demand.tables if self.is_distributed else [None]
        kinds = {
            (copied.name, column.position): column.kind
            for copied in self._demand.tables
            for column in copied.columns
        }
        for replies in await gather([self._compute(table, None) for table in tables]):
            for name, received in (item for reply in replies for item in reply.summaries.items()):
                known = self.summaries.get(name, received)
                self.summaries[name] = {
                    position: summary.merged(received[position], kinds[name, position])
                    for position, summary in known.items()
                    if position in received and (name, position) in kinds
                }

    async def run(self, sql: ColumnarSql, fragments: Sequence[Fragment]) -> pa.Table:
        cluster = self._cluster
        workers = self._cluster.copies.workers
        await workers.start()
        queries = [(part.table, part.sql) for part in fragments] if self.is_distributed else [(None, sql)]
        results = await in_parallel(self._compute(*query) for query in queries)
        self.nodes.update(reply.node for replies in results for reply in replies)
        if sum(len(reply.arrow) for replies in results for reply in replies) > cluster.result_bytes_max:
            raise ColumnarError("the results of other nodes are too large to hold in memory")
        tables = [workers.arrow.from_bytes([reply.arrow for reply in replies]) for replies in results]
        if not self.is_distributed:
            return tables[0]
        inputs = {fragment.name: table for fragment, table in zip(fragments, tables, strict=True)}
        return await cluster.local.query(self._demand, sql, inputs, cluster.result_bytes_max)


def _has_succeeded(attempt: asyncio.Future[Any]) -> bool:
    return attempt.done() and attempt.exception() is None
