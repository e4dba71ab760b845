"""Gets the tasks of one stage done, on whichever nodes can run them (rule U5).

A task that fails or is slow is given to other nodes too, and exactly one result is accepted for each of its pieces.
"""

from __future__ import annotations

import asyncio
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final, NamedTuple

from txndb.cluster.columnar import messages
from txndb.cluster.columnar.messages import Keep, OutputLostError, Reply, Run, Task
from txndb.cluster.columnar.pieces import Piece, share_out
from txndb.cluster.columnar.reads import abandon, in_parallel
from txndb.cluster.role import NodeRole
from txndb.exceptions import ColumnarError, ColumnarQueryError
from txndb.primitives.ids import NodeId
from txndb.sql.catalog.columnar import Demand, StageReport

SLOW_S: Final = 0.5
"""No task counts as slow before this time."""
SLOW_FACTOR: Final = 2
"""Once half of a stage's tasks have ended, another is slow after `SLOW_S` plus this many times the longest of them."""
SLOW_SHARE: Final = 0.1
"""The only task of a stage is slow after `SLOW_S` plus this part of the statement's estimated time on rows."""
RUNS_AT_ONCE_MAX: Final = 3
"""The most nodes that work on one piece because the others are slow."""
TASK_PIECES_MAX: Final = 16
"""DuckDB plans a scan for each piece, which cannot be interrupted."""
GATEWAY_PIECES: Final = 4
"""The gateway's own work counts as this many pieces, when nodes are otherwise equal."""
FORCED_TASKS: Final = 3
"""If a kind of exchange is forced, each node divides its share into this many tasks, so that tests need few nodes."""


class Result(NamedTuple):
    """A run that has succeeded."""

    node: NodeId
    run: int
    pieces: list[Piece]
    reply: Reply


class Job:
    """The tasks of one stage. `make_task` returns the task for some of its pieces."""

    def __init__(
        self, pieces: list[Piece], make_task: Callable[[list[Piece]], Task], report: StageReport
    ) -> None:
        self.has_one_task_per_node = False
        """Whether a node gets all of its pieces in one task, however many they are."""
        self.pieces = pieces
        self.make_task = make_task
        self.report = report
        self.accepted: list[Result] = []
        self.task_count = 0
        self.durations_s: list[float] = []
        self._started: set[Piece] = set()

    @property
    def missing_pieces(self) -> list[Piece]:
        done = {piece for result in self.accepted for piece in result.pieces}
        return [piece for piece in self.pieces if piece not in done]

    def set_accepted(self, results: list[Result]) -> None:
        self.accepted = results
        self.report.nodes = tuple(sorted({result.node for result in results}))
        self.report.rows = sum(result.reply.rows for result in results)
        self.report.tasks = len(results)

    @contextmanager
    def running(self, pieces: list[Piece]) -> Iterator[None]:
        self.report.reruns += not self._started.isdisjoint(pieces)
        self._started.update(pieces)
        self.report.running_tasks += 1
        try:
            yield
        finally:
            self.report.running_tasks -= 1


class Attempts:
    """The runs of one query, as its gateway sees them."""

    def __init__(self, node: NodeRole, demand: Demand, *, is_forced: bool) -> None:
        self.query_id = node.node.to_bytes(8) + node.env.rand.randrange(1 << 64).to_bytes(8)
        self.homes: dict[Piece, NodeId] = {}
        """The node that each piece goes to first."""
        self.lost_nodes: set[NodeId] = set()
        self._node = node
        self._demand = demand
        self._tasks_per_node = FORCED_TASKS if is_forced else 1
        self._busy = Counter({node.node: GATEWAY_PIECES})
        """How many pieces each node has been given."""
        self._avoided: set[NodeId] = set()
        """The nodes that have failed a task or were slow. They get only the pieces that no other node can read."""
        self._next_run = 0
        self._held: dict[int, NodeId] = {}
        """The runs that may be in progress or keep an output, and are still wanted."""
        self._storing: dict[int, NodeId] = {}
        """The accepted runs whose output a node keeps."""
        self._holders: set[NodeId] = set()
        """The nodes that may hold anything, wanted or not."""

    def place(self, pieces: Sequence[Piece]) -> None:
        """Choose the homes of one table's pieces, or of the hash partitions. Raises `ColumnarError`."""
        homes = share_out({piece: self._candidates(piece, frozenset()) for piece in pieces}, self._busy)
        self.homes |= homes
        self._busy.update(homes.values())

    def _candidates(self, piece: Piece, tried: frozenset[NodeId]) -> list[NodeId]:
        own = self._node
        nodes = [
            node
            for node in piece.holders
            if node not in tried
            and node not in self.lost_nodes
            and (node == own.node or node in own.live_peers)
        ]
        if not nodes:
            raise ColumnarError("none of the nodes that store a required range can run the columnar query")
        return [node for node in nodes if node not in self._avoided] or nodes

    # --- keeping and dropping runs

    @contextmanager
    def attending(self, nodes: Sequence[NodeId], *, is_last: bool) -> Iterator[None]:
        """Keep the query's runs, and its snapshot on `nodes`, during the block. With `is_last` the query then ends."""
        loop = asyncio.get_running_loop()
        timer: asyncio.TimerHandle

        def keep() -> None:
            nonlocal timer
            timer = loop.call_later(messages.KEEP_S, keep)
            self._holders.update(nodes)
            self._send_keep(Keep(self.query_id, self._demand.at, self._next_run, list(self._held)))

        timer = loop.call_later(messages.KEEP_S, keep)
        try:
            yield
        finally:
            timer.cancel()
            self._holders.update(self._held.values())
            self._held.clear()
            self._send_keep(Keep(self.query_id, None if is_last else self._demand.at, self._next_run, []))

    def _send_keep(self, keep: Keep) -> None:
        for node in sorted(self._holders):
            call = self._node.member_calls.ask(node, messages.KEEP, keep)
            self._node.spawn(call, "keeping a columnar query")

    def release(self, result: Result) -> None:
        """Let a node drop the output of a run."""
        self._held.pop(result.run, None)
        self._storing.pop(result.run, None)

    # --- running tasks

    async def complete(self, job: Job) -> None:
        """Run tasks for the pieces that have no accepted result. Raises `ColumnarError` or `OutputLostError`."""

        async def run_and_accept(node: NodeId, pieces: list[Piece]) -> None:
            results = await self._first_success(job, node, pieces, frozenset([node]))
            self._accept(job, results)

        tasks = self._tasks(job, job.missing_pieces, frozenset())
        job.task_count = len(tasks)
        job.durations_s = []
        await in_parallel(run_and_accept(*task) for task in tasks)

    def _accept(self, job: Job, results: list[Result]) -> None:
        job.set_accepted(job.accepted + results)
        self._storing |= {result.run: result.node for result in results if result.reply.page_counts}
        self.homes |= {piece: result.node for result in results for piece in result.pieces}

    def _tasks(
        self, job: Job, pieces: list[Piece], tried: frozenset[NodeId]
    ) -> list[tuple[NodeId, list[Piece]]]:
        """Give each piece to its home, or else to another node that has not been tried."""
        candidates = {piece: self._candidates(piece, tried) for piece in pieces}
        for piece, nodes in candidates.items():
            if self.homes.get(piece) in nodes:
                nodes[:] = [self.homes[piece]]
        chosen = share_out(candidates, self._busy)
        shares: defaultdict[NodeId, list[Piece]] = defaultdict(list)
        for piece in pieces:
            shares[chosen[piece]].append(piece)
        tasks = []
        for node, share in shares.items():
            size = min(TASK_PIECES_MAX, -(-len(share) // self._tasks_per_node))
            size = len(share) if job.has_one_task_per_node else size
            tasks += [(node, share[first : first + size]) for first in range(0, len(share), size)]
        return tasks

    async def _elsewhere(self, job: Job, pieces: list[Piece], tried: frozenset[NodeId]) -> list[Result]:
        parts = await in_parallel(
            self._first_success(job, node, share, tried | {node})
            for node, share in self._tasks(job, pieces, tried)
        )
        return [result for part in parts for result in part]

    async def _first_success(
        self, job: Job, node: NodeId, pieces: list[Piece], tried: frozenset[NodeId]
    ) -> list[Result]:
        """Run a task on a node, and on others too if that fails or is slow. Return results that cover it once."""
        first = asyncio.ensure_future(self._run(job, node, pieces))
        attempts = [first]
        try:
            await self._until_slow(job, first, may_be_slow=len(tried) < RUNS_AT_ONCE_MAX)
            if not _is_decisive(first):
                attempts.append(asyncio.ensure_future(self._elsewhere(job, pieces, tried)))
            while (running := [attempt for attempt in attempts if not attempt.done()]) and not any(
                map(_is_decisive, attempts)
            ):
                await asyncio.wait(running, return_when=asyncio.FIRST_COMPLETED)
            winner = next(filter(_is_decisive, attempts), first)
            if winner is not first and winner.exception() is None:
                self._avoided.add(node)
            return winner.result()
        finally:
            abandon(attempts)

    async def _until_slow(self, job: Job, attempt: asyncio.Future[Any], *, may_be_slow: bool) -> None:
        loop = asyncio.get_running_loop()
        began_s = loop.time()
        while not attempt.done():
            await asyncio.wait([attempt], timeout=SLOW_S / 2)
            if 2 * len(job.durations_s) >= job.task_count:
                expected_s = SLOW_FACTOR * max(job.durations_s)
            elif job.task_count == 1:
                expected_s = SLOW_SHARE * self._demand.row_cost_us / 1e6
            else:
                continue  # If most tasks take long, the estimate is wrong, and repeating them would only add work.
            if may_be_slow and loop.time() - began_s >= SLOW_S + expected_s:
                return

    async def _run(self, job: Job, node: NodeId, pieces: list[Piece]) -> list[Result]:
        number = self._next_run
        self._next_run += 1
        self._held[number] = node
        request = Run(self.query_id, number, job.make_task(pieces))
        began_s = asyncio.get_running_loop().time()
        ask = self._node.member_calls.ask
        reply = None
        try:
            with job.running(pieces):
                while (reply := await ask(node, messages.RUN, request)) and reply.is_running:
                    request = Run(self.query_id, number)
        finally:
            if reply is None or reply.is_running or reply.page_counts:
                self._holders.add(node)
            if reply is None or not reply.page_counts:
                self._held.pop(number, None)
        if reply is None:
            self.lost_nodes.add(node)
            if node in self._storing.values():
                raise OutputLostError(node)
            raise ColumnarError(f"node {node} does not answer")
        if reply.lost_node is not None:
            raise OutputLostError(reply.lost_node)
        if reply.error:
            raise (
                ColumnarQueryError(reply.error)
                if reply.is_final
                else ColumnarError(f"on node {node}, {reply.error}")
            )
        job.durations_s.append(asyncio.get_running_loop().time() - began_s)
        return [Result(node, number, pieces, reply)]


def _is_decisive(attempt: asyncio.Future[Any]) -> bool:
    """Whether an attempt has succeeded, or has failed in a way that no other node can make up for."""
    if not attempt.done():
        return False
    error = attempt.exception()
    return not isinstance(error, ColumnarError) or isinstance(error, ColumnarQueryError)
