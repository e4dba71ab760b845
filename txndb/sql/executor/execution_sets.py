"""Runs many executions of DML statements by key as a set, so that they share their requests (rule B7).

A set either has exactly the effects of its executions in order, or raises an error. The caller then undoes it and runs
the executions one by one, which finds the first error, and waits for locks in the client's order.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AbstractContextManager, nullcontext
from typing import Final, cast

from txndb.exceptions import SqlError
from txndb.primitives.datum import Datum
from txndb.sql.catalog.virtual import session_of
from txndb.sql.executor.by_key.access import NeedsExecutorError
from txndb.sql.executor.by_key.plans import KeyedPlan
from txndb.sql.executor.by_key.run import KeyedRun, KeyedView
from txndb.sql.executor.constraints.constraint_queue import run_after_checks
from txndb.sql.executor.constraints.foreign_keys import parents_to_prefetch
from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.executable import Executable
from txndb.sql.executor.modify.modify_table import WRITTEN_ROWS_MAX, ModifyTable
from txndb.sql.executor.operators.base import Rows
from txndb.sql.executor.read_committed import read_committed_view
from txndb.sql.executor.sequences.demand import CallSite, announced, demand_for, draws_of
from txndb.sql.executor.spill.sizes import BATCH_BYTES, rows_bytes
from txndb.sql.executor.spill.stores import as_list
from txndb.sql.executor.writes.absent_keys import lock_absent_keys
from txndb.sql.executor.writes.writer import txn_of
from txndb.sql.plan.expr import is_volatile
from txndb.sql.plan.physical import ConstantRows, InsertPlan
from txndb.txn.api import Lock
from txndb.txn.coordinator import Transaction
from txndb.txn.locked_values import READ_KEYS_MAX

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
    """Executions of plans for which `may_run_as_set` holds, each with its parameters."""

    def __init__(self, executions: Sequence[tuple[Executable, Sequence[Datum]]], x: ExecContext) -> None:
        self.failed_at = 0
        """After a failure, the position of the execution that has probably caused it, or 0."""
        self._executions = executions
        self._executables = list(dict.fromkeys(executable for executable, _ in executions))
        self._x = x
        self._held_bytes = 0

    async def run(self, *, may_run_by_key: bool) -> Outcomes:
        """Run the executions, or raise `NotASetError`."""
        first, *others = self._executables
        if not others and _are_rows_independent(first):
            return await self._insert_together(first)
        # Under snapshot isolation, a prefetch could lock rows that the snapshot does not have.
        if not may_run_by_key or txn_of(self._x).snapshot is not None:
            raise NotASetError
        try:
            return await self._run_in_order()
        except NeedsExecutorError:
            raise NotASetError from None

    async def _insert_together(self, executable: Executable) -> Outcomes:
        """Insert the rows of all executions as one INSERT of the general executor would."""
        x = self._x
        modify = _modify_of(executable)
        inputs: list[Rows] = []
        with self._announced_draws():
            for _, x.params in self._executions:
                self.failed_at = len(inputs)
                inputs.append(self._hold(await modify.input.collect(x)))
        self.failed_at = 0
        rows = [row for input_rows in inputs for row in input_rows]
        written: Rows = []
        try:
            for first in range(0, len(rows), WRITTEN_ROWS_MAX):
                written += await modify.target.insert(rows[first : first + WRITTEN_ROWS_MAX], x)
                await x.yield_to_loop(4 * len(rows))
        except SqlError as error:
            self.failed_at = (len(written) + (error.row or 0)) // len(inputs[0])
            raise
        await run_after_checks(x)
        if executable.output is None:
            return [(len(input_rows), []) for input_rows in inputs]
        outcomes = []
        position = 0
        for (_, x.params), input_rows in zip(self._executions, inputs, strict=True):
            result = modify.new_result(x)
            result.add(written[position : position + len(input_rows)])
            position += result.count
            outcomes.append((result.count, self._hold(as_list(result.rows))))
        return outcomes

    async def _run_in_order(self) -> Outcomes:
        """Prefetch the first keys of all executions, and then call each one's function."""
        x = self._x
        view = cast(KeyedView, x.view)
        txn = cast(Transaction, x.txn)
        runs = [
            KeyedRun(cast(KeyedPlan, executable.by_key), params, x.env, x.work.block, txn, view, x.work)
            for executable, params in self._executions
        ]
        # A value from a sequence or a clock must follow the locks of earlier statements, so it follows those of all.
        volatile = list(filter(_is_volatile, self._executables))
        if len(self._executables) > 1 and not all(executable.only_inserts for executable in volatile):
            raise NotASetError
        await self._lock_first_keys(runs, [one for one in self._executables if one not in volatile])
        await self._lock_first_keys(runs, volatile)
        if (read_committed := read_committed_view(x.view)) is not None:
            read_committed.restart()
        outcomes: Outcomes = []
        for run in runs:
            self.failed_at = len(outcomes)
            outcome = run.call() or await run.finish(run.call)
            if outcome is None:
                raise NotASetError(run.error)
            # At READ COMMITTED, an execution that finds no row would not have locked it.
            if read_committed is not None and run.new_rows is None and not outcome.count:
                raise NotASetError
            outcomes.append((outcome.count, self._hold(outcome.rows)))
            await x.yield_to_loop(EXECUTION_WORK)
        self.failed_at = 0
        return outcomes

    async def _lock_first_keys(self, runs: list[KeyedRun], executables: list[Executable]) -> None:
        """Compute and lock the first keys of the executions of some plans."""
        if not executables:
            return
        txn = txn_of(self._x)
        keys = []
        by_plan: dict[Executable, list[KeyedRun]] = {executable: [] for executable in executables}
        with self._announced_draws() if _is_volatile(executables[0]) else nullcontext():
            for at, (executable, _) in enumerate(self._executions):
                if executable in by_plan:
                    assert executable.by_key is not None and executable.by_key.first_keys is not None
                    self.failed_at = at
                    keys += executable.by_key.first_keys(runs[at])
                    self._hold(runs[at].new_rows or [])
                    by_plan[executable].append(runs[at])
        self.failed_at = 0
        conflicts = [_modify_of(executable).dml.conflict for executable in by_plan]
        if txn.no_wound and any(conflict is not None and not conflict.updates for conflict in conflicts):
            if len(self._executables) > 1:  # Another statement may remove a row that DO NOTHING has found.
                raise NotASetError
            (executable,) = executables
            existing = await lock_absent_keys(txn, _modify_of(executable).target.keys_by_row(_new_rows(runs)))
            for run in runs:
                run.existing_keys = existing
            return
        parents = [
            parent
            for executable, own_runs in by_plan.items()
            if executable.only_inserts
            for parent in parents_to_prefetch(
                _modify_of(executable).target.table, _new_rows(own_runs), self._x
            )
        ]
        if not await txn.prefetch(keys, list(dict.fromkeys(parents))):
            # A prefetch does not even wait for a transaction that has ended. A set waits for no other.
            distinct = list(dict.fromkeys(keys))
            for first in range(0, len(distinct), READ_KEYS_MAX):
                await txn.get(distinct[first : first + READ_KEYS_MAX], Lock.EXCLUSIVE)

    def _announced_draws(self) -> AbstractContextManager[None]:
        """Let the new rows of all executions share a request to the source of each ordered sequence."""
        env = self._x.env
        if session_of(env).sequences.ordered is None:
            return nullcontext()
        draws = {executable: _draws_of(executable) for executable in self._executables}
        calls = [(draws[executable], params) for executable, params in self._executions]
        return announced(env, demand_for(env, calls))

    def _hold(self, rows: Rows) -> Rows:
        """Count rows that stay in memory until the end of the set, and return them."""
        self._held_bytes += rows_bytes(rows)
        if self._held_bytes > BATCH_BYTES:
            raise NotASetError
        return rows


def _modify_of(executable: Executable) -> ModifyTable:
    return cast(ModifyTable, executable.operator)


def _is_volatile(executable: Executable) -> bool:
    return executable.plan.has_effects or executable.plan.calls_volatile


def _new_rows(runs: Sequence[KeyedRun]) -> Rows:
    return [row for run in runs for row in run.new_rows or ()]


def _are_rows_independent(executable: Executable) -> bool:
    """Whether no INSERT can succeed because of a later one, as it might if a row referred to its own table."""
    table = _modify_of(executable).target.table
    if table.ancestor_is_referenced or any(key.table_id == table.id for key in table.foreign_keys):
        return False
    return executable.only_inserts


def _draws_of(executable: Executable) -> list[CallSite]:
    root = executable.plan.root
    rows = root.source if isinstance(root, InsertPlan) else None
    if not isinstance(rows, ConstantRows) or rows.folded is not None:
        return []
    return draws_of(expr for row in rows.exprs for expr in row)
