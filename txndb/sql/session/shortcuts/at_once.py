"""Runs a statement of a transaction block in the call that delivers it, if it needs no request and no wait.

That holds for a statement by key whose leases are on this node and whose locks are free, for BEGIN, and for setting and
releasing a savepoint. Such a statement needs no task and no timer, because nothing could interrupt it. A statement by
key that does have to wait is continued by `Session.resume`, under the session's `Guard`.

On a saturated node, a statement by key first waits in the admission queue, and then runs in the scheduler's call.

A statement's plan is found and admitted once for as long as its transaction runs only such statements by key, since
they change no setting, role, cursor or transaction mode. What other sessions can change is checked every time: the
catalog lease, metadata locks and wounds.
"""

from __future__ import annotations

from typing import Final, cast

from txndb.exceptions import TxndbError
from txndb.resources.scheduler import IS_ROUTED
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.executor.by_key.access import Outcome
from txndb.sql.executor.by_key.run import KeyedRun, KeyedView
from txndb.sql.executor.executable import Executable
from txndb.sql.parse import ast
from txndb.sql.session import modes
from txndb.sql.session.api import Result, command_tag
from txndb.sql.session.blocks.block import Block
from txndb.sql.session.blocks.block_state import ReadMode
from txndb.sql.session.ending import end_statement, leave_shortcut
from txndb.sql.session.guard import Guard
from txndb.sql.session.planning.planner import Planner, columns_of, may_run
from txndb.sql.session.planning.source import AdmittedPlan, Source
from txndb.sql.session.running.execution import begin_locking
from txndb.sql.session.running.keyed import KeyedExecution, may_run_by_key, without_pauses
from txndb.sql.session.shared.shortcut_exits import Shortcut
from txndb.sql.session.shortcuts.pending import Pending, Stage
from txndb.sql.session.shortcuts.routing import STEPS_OF_BLOCK
from txndb.sql.session.transactions import Transactions
from txndb.sql.session.undo import StatementMark
from txndb.sql.types.datetime.calendar import UNIX_EPOCH_US

ADMITTED_PLANS_MAX: Final = 64


class AtOnce:
    """Tries the statements of one session whose route is IN_BLOCK."""

    def __init__(self, planner: Planner, transactions: Transactions, guard: Guard) -> None:
        self._planner = planner
        self._transactions = transactions
        self._guard = guard
        self._context = transactions.context
        self._services = self._context.services

    def run(self, pending: Pending, *, is_charged: bool) -> Result | Pending:
        """Run and end a statement, or return it for `Session.resume`, which also raises any error."""
        context = self._context
        scheduler = self._services.scheduler
        guard = self._guard
        block = self._transactions.current
        queries = self._transactions.queries
        source = pending.source
        began_us = scheduler.now_us()
        try:
            if pending.prepared is not None and (queries.portals or queries.cursors):
                queries.close_portal("")
            if block is None or type(source.node) in STEPS_OF_BLOCK:
                guard.admitted_plans.clear()
                result = self._run_step(source, block)
            else:
                result = self._run_by_key(pending, block)
            spent_us = scheduler.charge(context.flow.tenant, began_us) if is_charged else 0
            if result is None:
                return pending
            end_statement(context, source, spent_us, (result,), pending.params, pending.mark)
            if block is not None and block.txn is not None and block.txn.waits.no_wound:
                self._transactions.release_lookups()
        except Exception as error:  # noqa: BLE001 - see the docstring
            pending.error = error
            pending.stage = Stage.ADMITTED
            return pending
        guard.ended_us = (guard.began_us if pending.stage is Stage.NEW else guard.ended_us) + spent_us
        if pending.prepared is not None:
            queries.finished = pending.prepared, result
        return result

    def plan_by_key(self, source: Source, block: Block) -> tuple[Catalog, Executable] | None:
        """Return the catalog and the cached plan of a statement, if it may run by key in `block`."""
        catalog_use = block.catalog_use
        catalog = (
            self._services.leases.current_catalog() if catalog_use.catalog is None else catalog_use.bound()
        )
        if catalog is None:
            return None
        executable = self._planner.keyed_plan(catalog, source)
        if executable is None or not may_run_by_key(self._context, block, executable):
            return None
        return catalog, executable

    def _admit(self, source: Source, block: Block) -> AdmittedPlan | None:
        """Find the plan of a statement, and add its look-ups to `block`. Return None if it needs a task."""
        planned = self.plan_by_key(source, block)
        if planned is None:
            return None
        catalog, executable = planned
        catalog_use = block.catalog_use
        if catalog_use.catalog is None and catalog_use.start_at_once() is not catalog:
            return None
        if not may_run(executable, block):
            return None
        info = self._context.info
        statement_id = self._services.statements.id_of(info.role_id, info.database_id, source.text)
        return AdmittedPlan(catalog, executable, statement_id)

    def _run_by_key(self, pending: Pending, block: Block) -> Result | None:
        source = pending.source
        context = self._context
        catalog_use = block.catalog_use
        admitted_plans = self._guard.admitted_plans
        # Each simple query has a new source, which its text and the types of its literals describe unless it is folded.
        name = source if pending.prepared or source.folded else (source.text, source.kinds)
        known = admitted_plans.get(name)
        if known is not None and not (
            known.catalog is catalog_use.catalog
            and catalog_use.may_use(known.executable.uses, known.executable.plan)
        ):
            return None
        admitted = known or self._admit(source, block)
        if admitted is None:
            return None
        executable = admitted.executable
        queries = self._transactions.queries
        if not executable.read_only and (queries.cursors or queries.portals):
            return None
        if admitted_plans and context.functions.catalog.stamp is admitted.catalog.stamp:
            # An earlier statement has given SQL functions this transaction and its catalog.
            context.env.statement_time_us = self._guard.began_us - UNIX_EPOCH_US
            admitted.catalog.name_types()
        else:
            context.begin_statement(block, admitted.catalog, self._guard.began_us)
        if block.txn is not None:
            block.txn.waits.statement_id = admitted.statement_id
        view: KeyedView | None = None
        chosen: Executable | None = executable
        try:
            if block.state.read_mode is ReadMode.SERIALIZABLE:
                view = block.txn or block.snapshot
            elif block.state.read_mode is ReadMode.ONE_SNAPSHOT:
                view = cast(KeyedView, block.statement_view())
            values = source.values(executable, pending.params, context.env)
            if executable.has_variants:
                locks_reads = view is not None and view is block.txn
                chosen = executable.keyed_variant(values, context.env, locks_reads=locks_reads)
            if known is None and not executable.read_only:
                begin_locking(block, executable)
        except TxndbError as error:
            leave_shortcut(context, Shortcut.BY_KEY, error)
            return None
        if chosen is None:
            return None
        if IS_ROUTED.get() is not context.flow.is_routed:
            IS_ROUTED.set(context.flow.is_routed)
        source.plan = executable.plan
        if executable.plan.audited:
            context.info.audited |= executable.plan.audited
        run = KeyedRun(chosen.by_key, values, context.env, block, block.txn, view)  # type: ignore[arg-type]
        notice_position = context.notices.position
        if chosen.plan.has_effects or chosen.plan.calls_volatile:
            pending.mark = StatementMark(context, chosen.plan)
        outcome = without_pauses(context, run.call) if chosen.handles_large_values else run.call()
        if outcome is None:
            if pending.mark is None:  # A statement that draws no values needs a mark only if it goes on.
                pending.mark = StatementMark(context, chosen.plan)
                pending.mark.notice_position = notice_position
            pending.keyed = KeyedExecution(context, chosen, run, pending.mark)
            pending.stage = Stage.ADMITTED
            return None
        catalog_use.check_lease()
        if known is None and len(admitted_plans) < ADMITTED_PLANS_MAX and not executable.reads_catalog:
            admitted_plans[name] = admitted
        return keyed_result(source, chosen, outcome)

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
                    or (context.on_standby and context.may_be_promoted)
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
        except TxndbError as error:
            leave_shortcut(context, Shortcut.TRANSACTION_CONTROL, error)
        return None


def keyed_result(source: Source, executable: Executable, outcome: Outcome) -> Result:
    return Result(
        command_tag(executable.kind, outcome.count),
        source.described_columns
        or executable.infos
        or (None if executable.output is None else columns_of(executable)),
        outcome.rows,
    )
