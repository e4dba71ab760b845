"""Runs the stages of a query on other nodes, in the order of their dependencies (rules U1 and U5).

If the output of a task is lost and still needed, the task runs again. Its new run may differ from the old one, in ties
or floating-point sums, so every stage that depends on it then runs again too.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from txndb.cluster.columnar.attempts import Attempts, Job, Result
from txndb.cluster.columnar.messages import Input, OutputLostError, Stored, Task, pulled
from txndb.cluster.columnar.pieces import Layout, Piece, combined
from txndb.cluster.columnar.reads import LocalReads, abandon
from txndb.cluster.columnar.workers import DuckWorkers
from txndb.cluster.role import NodeRole
from txndb.exceptions import ColumnarError
from txndb.primitives.ids import NodeId
from txndb.sql.catalog.columnar import (
    Demand,
    Spread,
    Stage,
    StageInput,
    StageReport,
    Summaries,
    stage_reports,
)

if TYPE_CHECKING:
    import pyarrow as pa

LOSSES_MAX: Final = 3
"""After this many losses of stored output, the statement runs on rows."""
REPLIES_BYTES: Final = 256 * 1024
"""The tasks of one stage together may send this much output with their replies."""
RESULT_REPLY_BYTES: Final = 4 * 1024 * 1024


class Gateway:
    """What the queries of one gateway share."""

    def __init__(
        self, node: NodeRole, workers: DuckWorkers, local: LocalReads, result_bytes_max: int
    ) -> None:
        self.node = node
        self.workers = workers
        self.local = local
        self.result_bytes_max = result_bytes_max
        self.running: dict[StagedRead, int] = {}
        """The spread queries that run now, each with the time at which it began."""


class StagedRead:
    """A `ColumnarRead` that needs other nodes. Without a `Spread`, one of them runs the whole query.

    `workers` are the nodes that may get hash partitions.
    """

    def __init__(
        self,
        gateway: Gateway,
        demand: Demand,
        layout: Layout,
        spread: Spread | None,
        workers: Sequence[NodeId],
    ) -> None:
        self.spread = spread
        self.summaries: Summaries = {}
        self.reports: list[StageReport] = []
        self.nodes: set[int] = set()
        self._gateway = gateway
        self._demand = demand
        self._layout = layout
        self._attempts = Attempts(gateway.node, demand, is_forced=bool(spread and spread.forced))
        self._stages: Sequence[Stage] = ()
        self._jobs: list[Job] = []
        self._stale: set[int] = set()
        """The stages that have lost output which others may have read."""
        anywhere = tuple(dict.fromkeys((gateway.node.node, *workers)))
        self._single = Piece(anywhere)
        self._attempts.homes[self._single] = gateway.node.node
        self._partitions = [
            Piece(tuple(workers), partition=number) for number in range(spread.partitions if spread else 0)
        ]
        lists = layout.lists_of(layout.pieces)
        self._whole = combined([piece for pieces in lists for piece in pieces])
        self._lists = [*sorted(lists, key=len, reverse=True), self._partitions] if spread else [[self._whole]]

    async def prepare(self) -> None:
        """Have the nodes bring their copies up to the snapshot, and merge the summaries of the columns.

        Each node is told of all tables, so that it builds the copies that it may need to stand in for another.
        """
        for pieces in self._lists:
            self._attempts.place(pieces)
        job = Job(
            [piece for pieces in self._lists for piece in pieces],
            lambda share: Task(self._demand, combined(share).spans if self.spread else None),
            StageReport((), (), ""),
        )
        job.has_one_task_per_node = True
        with (
            self._gateway.local.using_duckdb(),
            self._attempts.attending(self._storing_nodes(), is_last=False),
        ):
            await self._attempts.complete(job)
        kinds = {
            (table.name, column.position): column.kind
            for table in self._demand.tables
            for column in table.columns
        }
        for name, received in (item for result in job.accepted for item in result.reply.summaries.items()):
            known = self.summaries.get(name, received)
            self.summaries[name] = {
                position: summary.merged(received[position], kinds[name, position])
                for position, summary in known.items()
                if position in received and (name, position) in kinds
            }

    def _storing_nodes(self) -> list[NodeId]:
        return sorted(
            {node for pieces in self._layout.pieces.values() for piece in pieces for node in piece.holders}
        )

    async def run(self, stages: Sequence[Stage]) -> pa.Table:
        gateway = self._gateway
        reports = stage_reports(stages)
        self._stages = stages
        self._jobs = [
            Job(self._pieces_of(stage), partial(self._task, number), reports[number])
            for number, stage in enumerate(stages)
        ]
        if self.spread is not None:
            self.reports = reports
            gateway.running[self] = gateway.node.env.time.monotonic_us()
        try:
            with gateway.local.using_duckdb(), self._attempts.attending(self._storing_nodes(), is_last=True):
                await gateway.workers.start()
                pages = await self._result_despite_losses()
        finally:
            gateway.running.pop(self, None)
        self.nodes = {node for report in reports for node in report.nodes}
        return gateway.workers.arrow.from_bytes(pages)

    def _pieces_of(self, stage: Stage) -> list[Piece]:
        if self.spread is None:
            return [self._whole]
        lists = self._layout.lists_of(table.name for table in stage.tables)
        pieces = [piece for own in lists for piece in own]
        return (pieces + self._partitions if stage.reads_partitions else pieces) or [self._single]

    # --- tasks

    def _task(self, number: int, pieces: list[Piece]) -> Task:
        stage = self._stages[number]
        names = [table.name for table in stage.tables]
        spans = combined(pieces).spans
        partitions = [piece.partition for piece in pieces if piece.partition is not None]
        is_last = number == len(self._stages) - 1
        return Task(
            replace(self._demand, tables=stage.tables, counts=False),
            {name: spans[name] for name in names if name in spans} if self.spread else None,
            stage.sql,
            {name: self.summaries[name] for name in names},
            [self._input(source, partitions) for source in stage.inputs],
            len(self._partitions) if stage.is_shuffled else 0,
            self._gateway.workers.version,
            RESULT_REPLY_BYTES if is_last else REPLIES_BYTES // self._jobs[number].task_count,
            self._gateway.result_bytes_max if is_last else None,
        )

    def _input(self, source: StageInput, partitions: Sequence[int]) -> Input:
        results = self._jobs[source.stage].accepted
        pages = [results[0].reply.columns]
        stored = []
        for result in results:
            reply = result.reply
            for number in range(len(reply.pages or reply.page_counts)) if source.is_whole else partitions:
                if reply.pages:
                    pages += reply.pages[number]
                elif reply.page_counts[number]:
                    stored.append(Stored(result.node, result.run, number, reply.page_counts[number]))
        return Input(source.name, pages, stored)

    # --- the order of stages, and recovery

    async def _result_despite_losses(self) -> list[bytes]:
        for _ in range(LOSSES_MAX):
            try:
                await self._complete_stages()
                result = self._input(StageInput("", len(self._stages) - 1, is_whole=True), ())
                for stored in result.stored:
                    async for pages in pulled(self._gateway.node, self._attempts.query_id, stored):
                        result.pages.extend(pages)
                return result.pages
            except OutputLostError as lost:
                self._attempts.lost_nodes.add(lost.node)
                self._forget_lost_output()
        raise ColumnarError(f"intermediate results were lost {LOSSES_MAX} times")

    def _needed_stages(self) -> list[int]:
        """Return the stages that lack results which the last stage needs, in the order in which they can run."""
        wanted = {len(self._stages) - 1}
        needed = []
        for number in reversed(range(len(self._stages))):
            if number in wanted and self._jobs[number].missing_pieces:
                needed.append(number)
                wanted.update(source.stage for source in self._stages[number].inputs)
        return needed[::-1]

    async def _complete_stages(self) -> None:
        running: dict[int, asyncio.Task[None]] = {}

        async def complete(number: int) -> None:
            for source in self._stages[number].inputs:
                if source.stage in running:
                    await asyncio.shield(running[source.stage])
            await self._attempts.complete(self._jobs[number])

        for number in self._needed_stages():
            running[number] = asyncio.ensure_future(complete(number))
        try:
            await asyncio.gather(*running.values())
        finally:
            abandon(running.values())

    def _forget_lost_output(self) -> None:
        lost_nodes = self._attempts.lost_nodes
        for number, job in enumerate(self._jobs):
            lost = [
                result for result in job.accepted if result.node in lost_nodes and result.reply.page_counts
            ]
            if lost:
                self._stale.add(number)
                self._discard(job, lost)
        while repeated := self._stale.intersection(self._needed_stages()):
            self._stale -= repeated
            self._discard_dependents(repeated)

    def _discard_dependents(self, changing: set[int]) -> None:
        """Discard the results of all stages that have read one of these, directly or not."""
        changing = set(changing)
        for number, stage in enumerate(self._stages):
            if any(source.stage in changing for source in stage.inputs):
                changing.add(number)
                self._discard(self._jobs[number], self._jobs[number].accepted)

    def _discard(self, job: Job, results: list[Result]) -> None:
        runs = {result.run for result in results}
        for result in results:
            self._attempts.release(result)
        job.set_accepted([result for result in job.accepted if result.run not in runs])
