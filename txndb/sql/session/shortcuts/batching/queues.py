"""The queues in which autocommit statements wait to be grouped into batches.

Each tenant (the role or database that admission control charges) has a read queue and a write queue per range, and one
more queue for each row whose lock is contended.

A queue has one batch in flight, and the statements that arrive meanwhile form the next. So batches grow with the load,
and a lone client never waits. If commit wait is long, a batch spends most of its time waiting for the clock, so the
next one starts without waiting for it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Hashable
from typing import Final

from txndb.resources.scheduler import Flow, Tenant
from txndb.sql.session.shared.services import SqlServices
from txndb.sql.session.shortcuts.batching.batch import ReadBatch, WriteBatch
from txndb.sql.session.shortcuts.batching.statement import BatchedStatement

STATEMENTS_MAX: Final = 128
SHARED_STATEMENTS_MAX: Final = 16
"""The maximum batch size while several tenants are active. It is smaller because other tenants cannot run while a batch
computes.
"""
GATHER_S: Final = 0.001
"""After a write batch of several clients, the longest that the next batch waits for those clients' next statements."""
SLOW_S: Final = 0.02
"""If a batch has run for this long, the next one starts without waiting for it."""
LONG_COMMIT_WAIT_S: Final = 0.004
"""A shorter commit wait overlaps with replication, so it does not make batches last longer."""
BATCHES_PER_COMMIT_WAIT: Final = 8
"""How many batches of a queue may start during one long commit wait."""
PATIENCE_S: Final = 0.5
"""A batch that has not sent its commit after this long is aborted. Each of its statements then runs in its own
transaction, under its own timeouts.
"""


class BatchQueues(dict[Hashable, "BatchQueue"]):
    """The queues of one node that are in use, by name."""


def enqueue(services: SqlServices, queues: BatchQueues, statement: BatchedStatement) -> None:
    """Queue a statement for batching, after `BatchedStatement.start` has run it up to its first read. The first key
    that it needs selects the queue.
    """
    key = (
        statement.wanted[0]
        if statement.wanted
        else next(iter(statement.result.writes if statement.result else ()), b"")
    )
    tenant = statement.context.flow.tenant
    writes = not statement.executable.read_only
    if not writes:
        name: Hashable = tenant, services.kv.range_id_of(key)
    else:
        name = tenant, key, statement.no_wound
        if name not in queues or statement.context.timeouts.lock_us:
            name = tenant, services.kv.range_id_of(key), statement.no_wound
    (queues.get(name) or BatchQueue(tenant, services, name, writes=writes)).add(statement)


class BatchQueue:
    """The statements that wait for the next batch. A queue is registered under its name while it is in use."""

    def __init__(
        self, tenant: Tenant, services: SqlServices, name: Hashable, *, writes: bool, busy_key: bytes = b""
    ) -> None:
        self._tenant = tenant
        self.services = services
        self.busy_key = busy_key
        self._queues = services.shared(BatchQueues)
        self._name = name
        self._writes = writes
        self._loop = asyncio.get_running_loop()
        self._waiting: list[BatchedStatement] = []
        self._is_busy = False
        """Whether new statements must wait: a batch is about to start, or is running and has not yet been
        found slow.
        """
        self._expected_statements = 0
        """The number of statements that the next batch waits for, until `_gather_timer` fires."""
        self._gather_timer: asyncio.TimerHandle | None = None

    def add(self, statement: BatchedStatement) -> None:
        queue = self._queues.setdefault(self._name, self)
        statement.holder = queue
        queue._waiting.append(statement)
        if not queue._is_busy and len(queue._waiting) >= queue._expected_statements:
            queue._start_next()

    def add_first(self, statements: list[BatchedStatement]) -> None:
        queue = self._queues.setdefault(self._name, self)
        later_statements = queue._waiting
        queue._waiting = []
        for statement in (*statements, *later_statements):
            queue.add(statement)

    def wait_for_lock(self, statement: BatchedStatement, key: bytes) -> None:
        if statement.interruption is not None or statement.context.timeouts.lock_us:
            statement.on_end(statement, is_final=False)
        else:
            name = self._tenant, key, statement.no_wound
            BatchQueue(self._tenant, self.services, name, writes=True, busy_key=key).add(statement)

    def interrupt(self, statement: BatchedStatement) -> None:
        self._waiting.remove(statement)
        statement.on_end(statement, is_final=False)

    def _start_next(self) -> None:
        if self._gather_timer is not None:
            self._gather_timer.cancel()
        self._gather_timer = None
        self._expected_statements = 0
        self._is_busy = bool(self._waiting)
        if self._is_busy:
            self.services.host.spawn(self._run_batch(), "batch")
        else:
            del self._queues[self._name]

    def _blocking_time_s(self) -> float:
        """Return the longest that a batch holds up the next one. Reads count too, as they wait for committing rows."""
        commit_wait_s = 2 * self.services.kv.clock.own_error_us() / 1e6
        if commit_wait_s <= LONG_COMMIT_WAIT_S:
            return SLOW_S
        return min(SLOW_S, max(GATHER_S, commit_wait_s / BATCHES_PER_COMMIT_WAIT))

    async def _run_batch(self) -> None:
        scheduler = self.services.scheduler
        size = SHARED_STATEMENTS_MAX if scheduler.is_shared and not self.busy_key else STATEMENTS_MAX
        statements = self._waiting[:size]
        self._waiting = self._waiting[size:]
        if not statements:
            self._start_next()
            return
        batch = WriteBatch(self, statements) if self._writes else ReadBatch(self, statements)
        blocks_queue = True
        overdue_at = self._loop.time() + PATIENCE_S
        timer: asyncio.TimerHandle

        def check() -> None:
            nonlocal timer, blocks_queue
            timer = self._loop.call_later(SLOW_S, check)  # noqa: F821 - it is deleted after the last call
            is_overdue = self._loop.time() >= overdue_at
            if is_overdue or batch.is_interrupted:
                batch.stop(dissolve=is_overdue)
            if blocks_queue and (is_overdue or not self.busy_key):
                blocks_queue = False
                self._start_next()

        timer = self._loop.call_later(self._blocking_time_s(), check)
        is_routed = any(statement.context.flow.is_routed for statement in statements)
        flow = Flow(self._tenant, lambda: True, is_routed=is_routed)
        try:
            answered = await scheduler.run(flow, batch.run(), waits=False)
        finally:
            timer.cancel()
            # The closure refers to itself, and collecting such cycles would pause a busy node every second.
            del check
        if not blocks_queue:
            return
        expected = min(answered + len(self._waiting), size)
        if self._writes and expected > max(1, len(self._waiting)):
            self._is_busy = False
            self._expected_statements = expected
            self._gather_timer = self._loop.call_later(GATHER_S, self._start_next)
        else:
            self._start_next()
