"""A session's side of statement batching: submits a statement to a batch, and runs it in its own transaction if the
batch hands it back.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from typing import Any, TypeVar

from txndb.errors import SessionTimeoutError, ShutdownError, TxndbError, drop_tracebacks
from txndb.primitives.datum import Datum
from txndb.sql.session.api import Outcome, Result, command_tag
from txndb.sql.session.guard import Guard
from txndb.sql.session.planning.planner import Planner
from txndb.sql.session.planning.source import Source
from txndb.sql.session.shared.abort_causes import abort_cause
from txndb.sql.session.shortcuts.batching.queues import BatchQueues, enqueue
from txndb.sql.session.shortcuts.batching.statement import BatchedStatement
from txndb.sql.session.transactions import Transactions

T = TypeVar("T")


class Submitter:
    """Submits the statements of one session to batches, one at a time."""

    def __init__(self, planner: Planner, transactions: Transactions, guard: Guard) -> None:
        self._planner = planner
        self._transactions = transactions
        self._guard = guard
        self._context = transactions.context
        self._services = self._context.services
        self._queues = self._services.shared(BatchQueues)
        self._statement: BatchedStatement | None = None
        self._on_done: Callable[[Outcome], None]
        self._ended: asyncio.Future[None] | None = None
        self.unbatched: BatchedStatement | None = None
        """The statement that a batch has handed back unfinished. It is kept here until `run_alone` runs it."""

    def submit(self, source: Source, params: Sequence[Datum], on_done: Callable[[Outcome], None]) -> bool:
        """Start a statement that has just been given the route BATCH, and pass its outcome to `on_done` later.

        If this returns False, or the outcome is None, the statement was not run. The caller's next request must then be
        to run it on the general route.
        """
        catalog = self._services.leases.current_catalog()
        assert catalog is not None and source.keyed_plan is not None
        stamp, _, executable = source.keyed_plan
        assert stamp is catalog.stamp
        scheduler = self._services.scheduler
        flow = self._context.flow
        may_run = scheduler.may_run(flow.tenant)
        if not may_run and scheduler.is_full(flow.tenant):
            return False  # the guard refuses it
        self._guard.begin_without_task(self._interrupt)
        self._on_done = on_done
        statement = self._statement = BatchedStatement(
            self._transactions, catalog, executable, source, params, self._on_end
        )
        if not may_run:
            scheduler.enqueue(flow, self._start_in_turn)
            return True
        began_us = scheduler.now_us()
        is_started = self._start(statement)
        scheduler.charge(flow.tenant, began_us)
        return is_started

    def _start(self, statement: BatchedStatement) -> bool:
        statement.start()
        if statement.error is not None:  # It will raise the error again when it runs alone.
            self._leave(statement)
            return False
        enqueue(self._services, self._queues, statement)
        return True

    def _start_in_turn(self) -> None:
        assert self._statement is not None
        if not self._start(self._statement):
            self._on_done(None)

    def _interrupt(self, error: TxndbError) -> None:
        statement = self._statement
        if statement is None or statement.interruption is not None:
            return
        if statement.holder is not None:
            statement.interruption = error
            statement.holder.interrupt(statement)
        elif self._context.flow.queue is not None:
            self._context.flow.withdraw()
            statement.interruption = error
            self._on_end(statement, is_final=False)

    def _leave(self, statement: BatchedStatement) -> None:
        statement.undo()
        drop_tracebacks(statement.error)
        self._statement = None
        self.unbatched = statement
        self._guard.end_without_task()

    def _on_end(self, statement: BatchedStatement, is_final: bool) -> None:
        statement.holder = None
        if self._ended is not None and not self._ended.done():
            self._ended.set_result(None)
        error = statement.error if is_final else statement.interruption
        if not is_final and (error is None or isinstance(error, SessionTimeoutError)):
            self._leave(statement)  # the guard refuses it, if the session is ending
            self._on_done(None)
            return
        if statement.wanted is not None:
            statement.undo()
        context = self._context
        source = statement.source
        executable = statement.executable
        self._statement = None
        self._guard.end_without_task()
        context.sequences.stop_recording()
        spent_us = self._guard.ended_us - self._guard.began_us
        counts = self._services.statements.transactions[context.info.database_id]
        if error is None:
            assert statement.result is not None
            counts.commits += 1
            assert executable.by_key is not None
            if executable.by_key.scan_target is not None:
                context.env.scans[executable.by_key.scan_target] += 1
            count = statement.result.count
            context.committed_range_count = statement.range_count
            context.end_statement(source.text, executable.plan, spent_us, failed=False).rows += count
            self._on_done(
                Result(
                    command_tag(executable.kind, count),
                    source.described_columns or executable.infos,
                    statement.result.rows,
                )
            )
            return
        self._services.statements.count_abort(counts, abort_cause(error))
        context.end_statement(source.text, executable.plan, spent_us, failed=True)
        if isinstance(error, TxndbError):
            self._planner.locate(source, error)
            context.identity.redact_error(error)
        self._on_done(error)

    async def run_alone(self, work: Coroutine[Any, Any, T]) -> T:
        """Await `work`, which runs the statement that a batch has handed back in a transaction of its own.

        The statement keeps its start time, its wound-wait priority and the sequence values that it has drawn.
        """
        statement = self.unbatched
        self.unbatched = None
        assert statement is not None
        self._transactions.inherited_age = statement.age
        try:
            return await self._guard.run(work, self._guard.taskless_since_s, is_continuation=True)
        finally:
            self.forget()

    def forget(self) -> None:
        """Discard the state that was kept for rerunning a statement that a batch handed back."""
        self.unbatched = None
        self._transactions.inherited_age = None
        self._context.sequences.stop_recording()

    async def run(self, source: Source, params: Sequence[Datum]) -> Result | None:
        """Submit a statement and await its result. Return None if it must run in its own transaction instead."""
        done: asyncio.Future[Outcome] = asyncio.get_running_loop().create_future()
        if not self.submit(source, params, lambda outcome: None if done.done() else done.set_result(outcome)):
            return None
        try:
            outcome = await done
        except asyncio.CancelledError:
            await self.close()
            raise
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    async def close(self) -> None:
        """Interrupt the session's batched statement, if any, and wait for it to end.

        If its commit was already sent, this waits until the outcome is known (rule M7).
        """
        self._interrupt(ShutdownError("terminating connection due to administrator command"))
        if self._statement is not None:
            self._ended = asyncio.get_running_loop().create_future()
            await self._ended
        self.forget()
