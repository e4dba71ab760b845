"""Runs the tasks that gateways send to this node, and serves their output (rule U6).

A task pulls its inputs into temporary tables of DuckDB, and only then takes a worker thread for its query. It never
waits for another task, because a gateway starts a stage after those that it reads have ended.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from typing import TYPE_CHECKING, Final

import msgspec

from txndb.cluster.columnar import messages
from txndb.cluster.columnar.copies import NodeCopies
from txndb.cluster.columnar.messages import Input, Keep, OutputLostError, Pull, Reply, Run, Stored, Task
from txndb.cluster.columnar.outputs import PAGE_BYTES, Output, Page
from txndb.cluster.columnar.reads import CurrentCopies, LocalReads, in_parallel, patience_s
from txndb.cluster.columnar.workers import BUSY, DuckWorkers
from txndb.cluster.environment import IoExecutor
from txndb.cluster.role import NodeRole
from txndb.exceptions import ColumnarError, ColumnarQueryError, TxndbError
from txndb.memory.budget import MemoryBudget, MemoryKind
from txndb.primitives.ids import Timestamp

if TYPE_CHECKING:
    from txndb.storage.duck import Statement

TASKS_MAX: Final = 4
"""The most tasks that pull inputs or run on a node at once. Others wait without holding memory."""
PULLS_MAX: Final = 4
"""The most calls that one task has in flight."""
LOAD_BYTES: Final = 8 * 1024 * 1024
"""Pulled pages are handed to DuckDB once they have this size."""
FETCH_BYTES: Final = 8 * 1024 * 1024
"""How much of its result a task takes from DuckDB at a time."""

log = logging.getLogger(__name__)


class _Run(msgspec.Struct):
    reply: asyncio.Task[Reply]
    output: Output | None = None


class _Query(msgspec.Struct):
    """What this node holds for one query."""

    heard_us: int = 0
    at: Timestamp | None = None
    runs: dict[int, _Run] = {}
    last_keep: Keep | None = None
    current: CurrentCopies | None = None
    """The copies that the query's first task has brought up to its snapshot."""

    def is_wanted(self, number: int) -> bool:
        keep = self.last_keep
        return keep is None or number >= keep.next_run or number in keep.wanted

    def drop(self, number: int) -> None:
        run = self.runs.pop(number)
        run.reply.cancel()
        if run.output is not None:
            run.output.close()


class TaskRunner:
    """The tasks of all queries on one node. `obstacle` returns the reason why the node can run none, if any."""

    def __init__(
        self,
        node: NodeRole,
        budget: MemoryBudget,
        copies: NodeCopies,
        local: LocalReads,
        obstacle: Callable[[], str],
    ) -> None:
        self._node = node
        self._budget = budget
        self._workers = copies.workers
        self._local = local
        self._obstacle = obstacle
        self._queries: dict[bytes, _Query] = {}
        self._places = asyncio.Semaphore(TASKS_MAX)
        copies.snapshots_in_use = self._snapshots
        node.member_calls.answer(messages.RUN, self._on_run)
        node.member_calls.answer(messages.PULL, self._on_pull)
        node.member_calls.answer(messages.KEEP, self._on_keep)

    @property
    def run_count(self) -> int:
        """How many runs are in progress, or keep their output."""
        return sum(len(query.runs) for query in self._queries.values())

    def _snapshots(self) -> Iterator[Timestamp]:
        return (query.at for query in self._queries.values() if query.at is not None)

    def _heard_of(self, query_id: bytes) -> _Query:
        query = self._queries.setdefault(query_id, _Query())
        query.heard_us = self._node.env.time.monotonic_us()
        return query

    def drop_abandoned(self) -> None:
        """Drop the queries whose gateways have fallen silent."""
        long_ago_us = self._node.env.time.monotonic_us() - messages.SILENCE_US
        for query_id, query in list(self._queries.items()):
            if query.heard_us < long_ago_us:
                del self._queries[query_id]
                for number in list(query.runs):
                    query.drop(number)

    async def _on_keep(self, keep: Keep) -> bool:
        query = self._heard_of(keep.query)
        last = query.last_keep
        if last is None or (last.at is not None and last.next_run <= keep.next_run):  # Calls may overtake.
            query.last_keep = keep
            query.at = keep.at
            if keep.at is None:
                query.current = None
            for number in [number for number in query.runs if not query.is_wanted(number)]:
                query.drop(number)
        return True

    async def _on_pull(self, pull: Pull) -> list[bytes]:
        query = self._queries.get(pull.query)
        run = query.runs.get(pull.run) if query is not None else None
        if run is None or run.output is None:
            return []
        read = partial(run.output.read, pull.partition, pull.first, PAGE_BYTES // 2)
        return await self._node.scheduler.in_background(read)

    async def _on_run(self, request: Run) -> Reply:
        query = self._heard_of(request.query)
        number = request.number
        if request.task is not None and number not in query.runs and query.is_wanted(number):
            query.at = request.task.demand.at
            query.runs[number] = _Run(self._node.spawn(self._reply(query, request), "columnar task"))
        run = query.runs.get(number)
        if run is not None:
            await asyncio.wait([run.reply], timeout=messages.POLL_S)
        if run is None or run.reply.cancelled():
            return Reply(error="the task was dropped")
        if not run.reply.done():
            return Reply(is_running=True)
        if not run.reply.result().page_counts and number in query.runs:
            query.drop(number)
        return run.reply.result()

    async def _reply(self, query: _Query, request: Run) -> Reply:
        try:
            return await self._run(query, request)
        except OutputLostError as lost:
            return Reply(error=f"the output of node {lost.node} is lost", lost_node=lost.node)
        except TxndbError as error:
            return Reply(error=error.message, is_final=isinstance(error, ColumnarQueryError))
        except Exception as error:  # No failure of a task may end the node.
            log.exception("a task of a columnar query failed")
            return Reply(error=f"a task failed with {type(error).__name__}")

    async def _run(self, query: _Query, request: Run) -> Reply:
        task = request.task
        assert task is not None
        if obstacle := self._obstacle():
            raise ColumnarError(obstacle)
        current = query.current
        if task.sql is None or current is None or not current.covers(task.spans):
            current = await self._local.prepare(task.demand, task.spans)
        await self._workers.start()
        if task.sql is None:
            query.current = query.current or current
            return Reply(summaries=current.summaries)
        if task.partition_count and task.duckdb_version != self._workers.version:
            raise ColumnarError(f"DuckDB has version {self._workers.version}, not {task.duckdb_version}")
        statement = current.statement(task.sql, task.demand.tables, task.spans, task.summaries)
        await self._take_place(task)
        try:
            with self._local.using_duckdb(), closing(_Work(self._workers, self._budget, task)) as work:
                await work.load(self._node, request.query)
                output, columns = await work.run(statement)
        finally:
            self._places.release()
        query.runs[request.number].output = output
        current.check()
        if output.size_bytes > task.reply_bytes_max:
            return Reply(rows=output.rows, columns=columns, page_counts=output.page_counts)
        pages = [await output.read(number, 0, output.size_bytes) for number in range(len(output.page_counts))]
        return Reply(rows=output.rows, columns=columns, pages=pages)

    async def _take_place(self, task: Task) -> None:
        try:
            async with asyncio.timeout(patience_s(task.demand)):
                await self._places.acquire()
        except TimeoutError:
            raise ColumnarError(BUSY) from None


class _Work:
    """The part of a run that uses DuckDB. It holds a few pages in memory, however large its inputs and output are."""

    def __init__(self, workers: DuckWorkers, budget: MemoryBudget, task: Task) -> None:
        self._workers = workers
        self._budget = budget
        self._task = task
        self._connection = workers.connect()
        self._is_connected = True
        self._arrived = {source.name: list(source.pages) for source in task.inputs}
        """The pages of each input that DuckDB does not have yet."""
        self._arrived_bytes = 0
        self._loading = asyncio.Lock()
        self._buffers = budget.open(MemoryKind.NETWORK, None)
        self._buffers.pin(LOAD_BYTES + FETCH_BYTES, may_refuse=False)

    def close(self) -> None:
        self._buffers.close()
        if self._is_connected:
            self._workers.disconnect(self._connection)

    async def load(self, node: NodeRole, query_id: bytes) -> None:
        """Pull the inputs. The last few pages are left for `run`."""
        sources = [(source, stored) for source in self._task.inputs for stored in source.stored]
        # Each node begins with its own output and goes on in a circle, so that not all pull from the same one.
        sources.sort(key=lambda source: (source[1].node < node.node, source[1].node))
        remaining = iter(sources)
        await in_parallel(self._pull(node, query_id, remaining) for _ in sources[:PULLS_MAX])

    async def _pull(self, node: NodeRole, query_id: bytes, sources: Iterator[tuple[Input, Stored]]) -> None:
        for source, stored in sources:
            async for pages in messages.pulled(node, query_id, stored):
                async with self._loading:
                    self._arrived.setdefault(source.name, []).extend(pages)
                    self._arrived_bytes += sum(map(len, pages))
                    if self._arrived_bytes >= LOAD_BYTES:
                        await self._workers.with_worker(self._hand_over, patience_s(self._task.demand))

    async def _hand_over(self, worker: IoExecutor) -> None:
        await self._workers.call(worker, self._connection, self._load_arrived)
        self._arrived_bytes = 0

    async def run(self, statement: Statement) -> tuple[Output, bytes]:
        """Run the query, and return its output and a page without rows."""
        attempt = partial(self._produce, statement)
        return await self._workers.with_enough_memory(attempt, patience_s(self._task.demand))

    async def _produce(self, statement: Statement, worker: IoExecutor) -> tuple[Output, bytes]:
        task = self._task
        output = Output(self._budget, task.partition_count or 1)
        try:
            step: Callable[[], list[Page]] = partial(self._first_pages, statement)
            while True:
                pages = await self._workers.call(worker, self._connection, step)
                await output.add(pages)
                if task.output_bytes_max is not None and output.size_bytes > task.output_bytes_max:
                    raise ColumnarQueryError("the result is too large to hold in memory")
                if not self._is_connected:
                    return output, self._workers.arrow.without_rows(pages[0].arrow)
                step = self._next_pages
        except BaseException:
            output.close()
            raise

    # --- on a worker's thread

    def _load_arrived(self) -> None:
        for name in list(self._arrived):
            self._connection.load({name: self._workers.arrow.from_bytes(self._arrived[name])})
            del self._arrived[name]

    def _first_pages(self, statement: Statement) -> list[Page]:
        self._load_arrived()
        assert self._task.sql is not None
        self._connection.begin(statement, self._task.sql.string_bytes)
        return self._next_pages()

    def _next_pages(self) -> list[Page]:
        rows, has_ended = self._connection.fetch(FETCH_BYTES)
        pages: list[Page] = self._workers.arrow.to_pages(rows, self._task.partition_count, PAGE_BYTES)
        if has_ended:
            self._connection.close()
            self._is_connected = False
        return pages
