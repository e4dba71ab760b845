"""Runs a statement of a transaction block in the call that delivers it, if it needs no request and no wait.

That holds for a statement by key whose leases are on this node and whose locks are free, for BEGIN, and for setting and
releasing a savepoint. Such a statement needs no task and no timer, because nothing could interrupt it. A statement by
key that does have to wait is continued by `Session.run`, under the session's `Guard`.

On a saturated node, a statement by key first waits in the admission queue, and then runs in the scheduler's call.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Final, cast

from txndb.errors import TxndbError
from txndb.primitives.datum import Datum
from txndb.resources.scheduler import IS_ROUTED
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.executor.by_key.access import Outcome
from txndb.sql.executor.by_key.run import KeyedView
from txndb.sql.executor.executable import Executable
from txndb.sql.parse import ast
from txndb.sql.session import modes
from txndb.sql.session.api import Result, command_tag
from txndb.sql.session.blocks.block import Block
from txndb.sql.session.guard import Guard
from txndb.sql.session.planning.planner import Planner, columns_of, may_run
from txndb.sql.session.planning.source import Source
from txndb.sql.session.running.keyed import KeyedExecution, may_run_by_key
from txndb.sql.session.shortcuts.routing import STEPS_OF_BLOCK
from txndb.sql.session.transactions import Transactions

_MAY_WAIT: Final = (ast.Commit, ast.SetParameter)


class AtOnce:
    """Tries the statements of one session whose route is IN_BLOCK."""

    def __init__(self, planner: Planner, transactions: Transactions, guard: Guard) -> None:
        self._planner = planner
        self._transactions = transactions
        self._guard = guard
        self._context = transactions.context
        self._services = self._context.services
        self.unfinished: KeyedExecution | None = None
        """The statement that `run` has begun. The session's next request must be to `finish` it."""
        self._error: Exception | None = None
        """The error with which that statement has failed after it may have had an effect."""
        self.has_left_queue = False
        """Whether the current statement has been in the admission queue. Its timeout has then begun."""
        self._on_turn: Callable[[bool], None] | None = None

    def enqueue(self, source: Source, on_turn: Callable[[bool], None]) -> bool:
        """Queue a statement by key that `run` has declined for lack of time. Return False if it is not queued.

        `on_turn` is later called with True if `run` may follow, and with False if the statement was interrupted.
        """
        scheduler = self._services.scheduler
        flow = self._context.flow
        block = self._transactions.current
        if self.unfinished is not None or block is None or scheduler.may_run(flow.tenant):
            return False
        if not block.started and scheduler.is_full(flow.tenant):
            return False  # The guard may refuse it.
        if self._plan_by_key(source, block) is None or not self._guard.begin_at_once():
            return False
        self._guard.begin_without_task(self._interrupt)
        self._on_turn = on_turn
        scheduler.enqueue(flow, self._leave_queue)
        return True

    def _interrupt(self, error: TxndbError) -> None:
        self._context.flow.withdraw()
        self._guard.fail_continuation(error)
        self._leave_queue(may_run=False)

    def _leave_queue(self, *, may_run: bool = True) -> None:
        on_turn = self._on_turn
        assert on_turn is not None
        self._on_turn = None
        self._guard.end_without_task()
        self.has_left_queue = True
        on_turn(may_run)

    def run(self, source: Source, params: Sequence[Datum]) -> Result | None:
        """Run a statement and record it in the statistics. Return None if `Session.run` has to run or continue it."""
        context = self._context
        scheduler = self._services.scheduler
        guard = self._guard
        kind = type(source.node)
        block = self._transactions.current
        if kind in _MAY_WAIT:
            return None
        is_admitted = self.has_left_queue or scheduler.may_run(context.flow.tenant)
        if not (is_admitted or block is None) or not (self.has_left_queue or guard.begin_at_once()):
            return None
        began_us = scheduler.now_us()
        if block is None or kind in STEPS_OF_BLOCK:
            result = self._run_step(source, block)
            row_count = 0
        else:
            result, row_count = self._run_by_key(source, params, block)
        # BEGIN never waits. If it were charged around each refusal, retries would starve their tenant.
        spent_us = scheduler.charge(context.flow.tenant, began_us) if is_admitted else 0
        if result is not None:
            guard.ended_us = (guard.ended_us if self.has_left_queue else guard.began_us) + spent_us
            self.has_left_queue = False
            context.end_statement(source.text, source.plan, spent_us, failed=False).rows += row_count
        return result

    def _plan_by_key(self, source: Source, block: Block) -> tuple[Catalog, Executable] | None:
        catalog = self._services.leases.current_catalog() if block.catalog is None else block.bound()
        if catalog is None:
            return None
        executable = self._planner.keyed_plan(catalog, source)
        if executable is None or not may_run_by_key(self._context, block, executable):
            return None
        return catalog, executable

    def _run_by_key(self, source: Source, params: Sequence[Datum], block: Block) -> tuple[Result | None, int]:
        context = self._context
        planned = self._plan_by_key(source, block)
        if planned is None:
            return None, 0
        catalog, executable = planned
        if block.catalog is None and block.start_at_once() is not catalog:
            return None, 0
        queries = self._transactions.queries
        if not executable.read_only and (block.read_only or queries.cursors or queries.portals):
            return None, 0
        if not may_run(executable, block):
            return None, 0
        context.begin_statement(block, catalog, self._guard.began_us)
        context.label_locks(block, source.text)
        view: KeyedView | None = None if block.reads_snapshots else block.txn or block.snapshot
        chosen: Executable | None = executable
        try:
            if block.has_one_snapshot:
                view = cast(KeyedView, block.statement_view())
            values = source.values(executable, params, context.env)
            if executable.has_variants:
                locks_reads = view is not None and view is block.txn
                chosen = executable.keyed_variant(values, context.env, locks_reads=locks_reads)
            if block.state.has_only_read and not executable.read_only:
                block.forbid_yield()
        except TxndbError:
            return None, 0
        if chosen is None:
            return None, 0
        if IS_ROUTED.get() is not context.flow.is_routed:
            IS_ROUTED.set(context.flow.is_routed)
        source.plan = executable.plan
        keyed = KeyedExecution(context, block, chosen, values, view)
        try:
            if (outcome := keyed.call()) is not None:
                block.check_lease()
                keyed.close()
                return _result(source, keyed, outcome), outcome.count
        except Exception as error:  # noqa: BLE001 - `finish` raises it
            self._error = error
        self.unfinished = keyed
        return None, 0

    async def finish(self, source: Source, block: Block, run_anew: Callable[[], Awaitable[Result]]) -> Result:
        """Continue the unfinished statement. If it needs the general executor, `run_anew` runs it from the start."""
        keyed = self.unfinished
        assert keyed is not None and block.catalog is not None
        try:
            if self._error is not None:
                raise self._error
            block.catalog.name_types()
            if (outcome := await keyed.finish()) is not None:
                block.check_lease()
                return _result(source, keyed, outcome)
            self._context.has_left_by_key = True
            return await run_anew()
        finally:
            self.forget()

    def forget(self) -> None:
        """Drop the unfinished or queued statement, if there is one."""
        if self._on_turn is not None:
            self._on_turn = None
            self._context.flow.withdraw()
            self._guard.end_without_task()
        self.has_left_queue = False
        if self.unfinished is not None:
            self.unfinished.close()
        self.unfinished = self._error = None
        self._context.has_left_by_key = False

    def _run_step(self, source: Source, block: Block | None) -> Result | None:
        """Run BEGIN, SAVEPOINT or RELEASE. One that fails has had no effect, and fails again on the general route."""
        node = source.node
        context = self._context
        try:
            if block is None:
                if (
                    type(node) is not ast.Begin
                    or node.modes.as_of is not None
                    or context.locks.advisory_lease
                ):
                    return None
                modes.open_current_block(self._transactions, node.modes)
                return Result("START TRANSACTION" if node.start else "BEGIN")
            if type(node) is ast.Savepoint:
                block.savepoint(node.name, context.settings, context.holdings)
                return Result("SAVEPOINT")
            if type(node) is ast.Release:
                self._transactions.release_savepoint(block, node.name)
                return Result("RELEASE")
        except TxndbError:
            return None
        return None


def _result(source: Source, keyed: KeyedExecution, outcome: Outcome) -> Result:
    executable = keyed.executable
    return Result(
        command_tag(executable.kind, outcome.count),
        source.described_columns or executable.infos or columns_of(executable),
        outcome.rows,
    )
