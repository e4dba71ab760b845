"""Runs many executions of one DML statement by key as a set, so that they share their requests (rule B7).

A set either has exactly the effects of its executions in order, or raises an error. The caller then undoes it and runs
the executions one by one, which finds the first error, and waits for locks in the client's order.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AbstractContextManager, nullcontext
from typing import Final, cast

from txndb.primitives.datum import Datum
from txndb.sql.catalog.virtual import session_of
from txndb.sql.executor.by_key.access import NeedsExecutorError
from txndb.sql.executor.by_key.plans import KeyedPlan
from txndb.sql.executor.by_key.run import KeyedRun, KeyedView
from txndb.sql.executor.constraints.constraint_queue import run_after_checks
from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.executable import Executable
from txndb.sql.executor.modify.modify_table import WRITTEN_ROWS_MAX, ModifyTable
from txndb.sql.executor.operators.base import Rows
from txndb.sql.executor.read_committed import read_committed_view
from txndb.sql.executor.sequences.demand import announced, demand_for, draws_of
from txndb.sql.executor.spill.sizes import BATCH_BYTES, rows_bytes
from txndb.sql.executor.spill.stores import as_list
from txndb.sql.executor.writes.absent_keys import lock_absent_keys
from txndb.sql.executor.writes.writer import txn_of
from txndb.sql.plan.expr import is_volatile
from txndb.sql.plan.physical import ConstantRows, InsertPlan
from txndb.txn.coordinator import Transaction

EXECUTION_WORK: Final = 32
"""The cost of one execution, counted in rows of an ordinary operator."""

Outcomes = list[tuple[int, Rows]]
"""The row count and the RETURNING rows of each execution."""


class NotASetError(Exception):
    """The executions have to run one by one."""

    def __init__(self, error: Exception | None = None) -> None:
        self.error = error
        """The exception of the execution that has stopped the set, if any."""


def may_run_as_set(executable: Executable) -> bool:
    """Return whether a plan inserts VALUES, or changes one row by its primary key, and has no other effects."""
    if executable.by_key is None or executable.by_key.first_keys is None or executable.has_variants:
        return False
    root = executable.plan.root
    # A set computes all VALUES first, so RETURNING would draw from a sequence out of turn.
    returning = root.returning or () if isinstance(root, InsertPlan) else ()
    return not (executable.plan.has_effects and any(map(is_volatile, returning)))


class ExecutionSet:
    """The executions of a plan for which `may_run_as_set` holds."""

    def __init__(self, executable: Executable, x: ExecContext, parameters: Sequence[Sequence[Datum]]) -> None:
        assert isinstance(executable.operator, ModifyTable)
        self._executable = executable
        self._modify = executable.operator
        self._x = x
        self._parameters = parameters
        self._held_bytes = 0

    async def run(self, *, may_run_by_key: bool) -> Outcomes:
        """Run the executions, or raise `NotASetError`."""
        if self._rows_are_independent():
            return await self._insert_together()
        plan = self._executable.by_key
        # Under snapshot isolation, a prefetch could lock rows that the snapshot does not have.
        if plan is None or not may_run_by_key or txn_of(self._x).snapshot is not None:
            raise NotASetError
        try:
            return await self._run_in_order(plan)
        except NeedsExecutorError:
            raise NotASetError from None

    def _rows_are_independent(self) -> bool:
        """Whether no execution can succeed because of a later one, as it might if a row referred to its own table."""
        table = self._modify.target.table
        if table.ancestor_is_referenced or any(key.table_id == table.id for key in table.foreign_keys):
            return False
        return self._executable.only_inserts

    async def _insert_together(self) -> Outcomes:
        """Insert the rows of all executions as one INSERT of the general executor would."""
        x = self._x
        inputs = []
        with self._announced_draws():
            for x.params in self._parameters:
                inputs.append(self._hold(await self._modify.input.collect(x)))
        rows = [row for input_rows in inputs for row in input_rows]
        written: Rows = []
        for first in range(0, len(rows), WRITTEN_ROWS_MAX):
            written += await self._modify.target.insert(rows[first : first + WRITTEN_ROWS_MAX], x)
            await x.yield_to_loop(4 * len(rows))
        await run_after_checks(x)
        if self._executable.output is None:
            return [(len(input_rows), []) for input_rows in inputs]
        outcomes = []
        position = 0
        for x.params, input_rows in zip(self._parameters, inputs, strict=True):
            result = self._modify.new_result(x)
            result.add(written[position : position + len(input_rows)])
            position += result.count
            outcomes.append((result.count, self._hold(as_list(result.rows))))
        return outcomes

    async def _run_in_order(self, plan: KeyedPlan) -> Outcomes:
        """Prefetch the first keys of all executions, and then call the plan's function for each."""
        x = self._x
        assert plan.first_keys is not None
        view = cast(KeyedView, x.view)
        txn = cast(Transaction, x.txn)
        runs = [KeyedRun(plan, params, x.env, x.work.block, txn, view, x.work) for params in self._parameters]
        keys = []
        with self._announced_draws():
            for run in runs:
                keys += plan.first_keys(run)
                self._hold(run.new_rows or [])
        changes_rows = plan.scan_target is not None
        conflict = self._modify.dml.conflict
        if conflict is not None and not conflict.updates and txn_of(x).no_wound:
            await self._lock_absent_keys(runs)
        elif not await txn_of(x).prefetch(keys) and changes_rows:
            raise NotASetError
        if (read_committed := read_committed_view(x.view)) is not None:
            read_committed.restart()
        outcomes = []
        for run in runs:
            outcome = run.call() or await run.finish(run.call)
            if outcome is None:
                raise NotASetError(run.error)
            # At READ COMMITTED, an execution that finds no row would not have locked it.
            if read_committed is not None and changes_rows and not outcome.count:
                raise NotASetError
            outcomes.append((outcome.count, self._hold(outcome.rows)))
            await x.yield_to_loop(EXECUTION_WORK)
        return outcomes

    def _announced_draws(self) -> AbstractContextManager[None]:
        """Let the new rows of all executions share a request to the source of each ordered sequence."""
        root = self._executable.plan.root
        env = self._x.env
        rows = root.source if isinstance(root, InsertPlan) else None
        if (
            not isinstance(rows, ConstantRows)
            or rows.folded is not None
            or session_of(env).sequences.ordered is None
        ):
            return nullcontext()
        draws = draws_of(expr for row in rows.exprs for expr in row)
        return announced(env, demand_for(env, [(draws, params) for params in self._parameters]))

    async def _lock_absent_keys(self, runs: list[KeyedRun]) -> None:
        rows = [row for run in runs for row in run.new_rows or ()]
        existing = await lock_absent_keys(txn_of(self._x), self._modify.target.keys_by_row(rows))
        for run in runs:
            run.existing_keys = existing

    def _hold(self, rows: Rows) -> Rows:
        """Count rows that stay in memory until the end of the set, and return them."""
        self._held_bytes += rows_bytes(rows)
        if self._held_bytes > BATCH_BYTES:
            raise NotASetError
        return rows
