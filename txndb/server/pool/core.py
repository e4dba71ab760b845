"""Starts worker processes when tasks need them, and ends them when they are idle (rule Z7).

Invariant: a task has the same result or error wherever it runs. It runs in a thread of the node if no worker can be
started, if two workers have died or hung on it, or if it has raised an error in a worker.
"""

from __future__ import annotations

import asyncio
import pickle
from collections.abc import Callable
from typing import Final, TypeVar

from txndb.host.platform import usable_cores
from txndb.memory.budget import MemoryBudget, MemoryKind
from txndb.server.pool.process import WorkerProcess
from txndb.server.pool.protocol import code_identity

T = TypeVar("T")
WORKER_BYTES: Final = 192 * 1024 * 1024
"""The memory of a worker with its task."""
IDLE_S = 10.0
ANSWER_S = 60.0
"""A worker that takes longer for a task is killed. Tasks take a few seconds at most."""
ATTEMPTS: Final = 2


class ProcessPool:
    """A `txndb.resources.pool.Pool` of processes. It leaves one core to the node."""

    def __init__(self, memory: MemoryBudget, event: Callable[[str], None]) -> None:
        self._memory = memory
        self._reservation = memory.open(MemoryKind.WORKERS, None)
        self._event = event
        self._identity = code_identity()
        self._may_start = memory.limits.worker_processes > 0
        self._has_reported_refusal = False
        self._places = asyncio.Semaphore(max(1, min(memory.limits.worker_processes, usable_cores() - 1)))
        self.workers: set[WorkerProcess] = set()
        self._idle: dict[WorkerProcess, asyncio.TimerHandle] = {}
        self._ending: set[asyncio.Task[None]] = set()

    def has_workers(self) -> bool:
        return bool(self.workers) or self._can_start()

    def _can_start(self) -> bool:
        """Return whether a worker may be started, after shrinking the caches if that makes room for it."""
        if not self._may_start:
            return False
        memory = self._memory
        if memory.bytes_by_kind[MemoryKind.DUCKDB] + WORKER_BYTES <= memory.spill_above_bytes:
            memory.evict_for(WORKER_BYTES)
        if memory.has_room_for(WORKER_BYTES):
            self._has_reported_refusal = False
            return True
        memory.worker_refusals += 1
        if not self._has_reported_refusal and not self.workers:
            self._has_reported_refusal = True
            self._event(
                f"loads and snapshots run more slowly without a worker process, which needs {WORKER_BYTES >> 20} MB of "
                f"working memory, while {max(0, memory.spill_above_bytes - memory.bytes) >> 20} MB are free for it. "
                "Raise --memory"
            )
        return False

    async def run(self, task: Callable[[], T]) -> T:
        async with self._places:
            if answer := await self._ask_a_worker(task):
                result: T = pickle.loads(answer)
                return result
            return await asyncio.get_running_loop().run_in_executor(None, task)

    async def _ask_a_worker(self, task: Callable[[], object]) -> bytearray | None:
        for _ in range(ATTEMPTS):
            try:
                async with asyncio.timeout(ANSWER_S):
                    worker = self._take_idle() or await self._start()
                    return None if worker is None else await self._exchange(worker, task)
            except OSError as error:
                reason = str(error) or "no answer"
                self._event(f"a worker process has failed, and its task is repeated: {reason}")
                if self._ending:
                    await asyncio.wait(self._ending)  # Until it is gone, it may write to the task's files.
        return None

    def _take_idle(self) -> WorkerProcess | None:
        if not self._idle:
            return None
        worker, timer = self._idle.popitem()
        timer.cancel()
        return worker

    async def _start(self) -> WorkerProcess | None:
        if not self._can_start():
            return None
        worker = WorkerProcess()
        self.workers.add(worker)
        self._reservation.pin(len(self.workers) * WORKER_BYTES, may_refuse=False)
        try:
            identity = await worker.receive()
        except BaseException:
            self._end(worker)
            raise
        if identity == self._identity:
            return worker
        self._may_start = False
        self._end(worker)
        self._event(
            "txndb has been installed anew, so this node uses no worker processes until it is restarted"
        )
        return None

    async def _exchange(self, worker: WorkerProcess, task: Callable[[], object]) -> bytearray:
        try:
            await worker.send(task)
            answer = await worker.receive()
        except BaseException:  # After a cancellation, its answer would go to the next task.
            self._end(worker)
            raise
        self._idle[worker] = asyncio.get_running_loop().call_later(IDLE_S, self._end, worker)
        return answer

    def _end(self, worker: WorkerProcess) -> None:
        if (timer := self._idle.pop(worker, None)) is not None:
            timer.cancel()
        self.workers.discard(worker)
        self._reservation.pin(len(self.workers) * WORKER_BYTES)
        ending = asyncio.create_task(worker.end())
        self._ending.add(ending)
        ending.add_done_callback(self._ending.discard)

    async def close(self) -> None:
        self._may_start = False
        for worker in list(self.workers):
            self._end(worker)
        await asyncio.gather(*self._ending)
