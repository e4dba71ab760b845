"""Runs many executions of one DML statement by key as a set, so that they share their requests (rule B7).

A set either has exactly the effects of its executions in order, or raises an error. The caller then undoes it and runs
the executions one by one, which finds the first error, and waits for locks in the client's order.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from txndb.primitives.datum import Datum
from txndb.sql.executor.by_key import reads_table
from txndb.sql.executor.constraints.constraint_queue import run_after_checks
from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.executable import Executable
from txndb.sql.executor.modify.modify_table import WRITTEN_ROWS_MAX, ModifyTable
from txndb.sql.executor.operators.base import Rows
from txndb.sql.executor.operators.locked_point import LockedPoint
from txndb.sql.executor.read_committed import read_committed_view
from txndb.sql.executor.spill.sizes import BATCH_BYTES, rows_bytes
from txndb.sql.executor.spill.stores import as_list
from txndb.sql.executor.writes.writer import txn_of
from txndb.sql.plan.expr import is_volatile
from txndb.sql.plan.physical import InsertPlan
from txndb.txn.api import Lock
from txndb.txn.locks.locking import with_existence_keys

EXECUTION_WORK: Final = 32
"""The cost of one execution, counted in rows of an ordinary operator."""

Outcomes = list[tuple[int, Rows]]
"""The row count and the RETURNING rows of each execution."""


class NotASetError(Exception):
    """The executions have to run one by one."""


def may_run_as_set(executable: Executable) -> bool:
    """Return whether a plan inserts VALUES, or changes one row by its primary key, and has no other effects."""
    operator = executable.operator
    if not executable.is_by_key or not isinstance(operator, ModifyTable):
        return False
    root = executable.plan.root
    if not isinstance(root, InsertPlan):
        return isinstance(operator.input, LockedPoint)
    # A set computes all VALUES first, so a later clause would draw from a sequence out of turn.
    assignments = () if root.conflict is None else root.conflict.assignments
    later = [*(value for _, value in assignments), *(root.returning or ())]
    return not reads_table(root.source) and not (executable.plan.has_effects and any(map(is_volatile, later)))


class ExecutionSet:
    """The executions of a plan for which `may_run_as_set` holds."""

    def __init__(self, executable: Executable, x: ExecContext, parameters: Sequence[Sequence[Datum]]) -> None:
        assert isinstance(executable.operator, ModifyTable)
        self._executable = executable
        self._modify = executable.operator
        self._x = x
        self._parameters = parameters
        self._held_bytes = 0

    async def run(self) -> Outcomes:
        source = self._modify.input
        if isinstance(source, LockedPoint):
            return await self._change_rows(source)
        x = self._x
        inputs = []
        for x.params in self._parameters:
            inputs.append(self._hold(await source.collect(x)))
        rows = [row for input_rows in inputs for row in input_rows]
        if self._rows_are_independent() and len(rows) <= WRITTEN_ROWS_MAX:
            return await self._insert_together(inputs, rows)
        await txn_of(x).prefetch(self._modify.target.unique_keys(rows))
        outcomes = []
        for x.params, input_rows in zip(self._parameters, inputs, strict=True):
            result = self._modify.new_result(x)
            await self._modify.write(input_rows, x, result)
            outcomes.append(await self._finish(result.count, as_list(result.rows)))
        return outcomes

    def _rows_are_independent(self) -> bool:
        """Whether no execution can succeed because of a later one, as it might if a row referred to its own table."""
        table = self._modify.target.table
        if table.ancestor_is_referenced or any(key.table_id == table.id for key in table.foreign_keys):
            return False
        return self._executable.only_inserts

    async def _insert_together(self, inputs: list[Rows], rows: Rows) -> Outcomes:
        x = self._x
        written = await self._modify.target.insert(rows, x)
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

    async def _change_rows(self, source: LockedPoint) -> Outcomes:
        x = self._x
        keys = []
        for x.params in self._parameters:
            if (key := source.key(x)) is not None:
                keys.append(key)
        if not await txn_of(x).prefetch(
            with_existence_keys(keys) if source.scan.lock is Lock.UPDATE else keys
        ):
            raise NotASetError
        if (read_committed := read_committed_view(x.view)) is not None:
            read_committed.restart()
        outcomes = []
        for x.params in self._parameters:
            count, rows = await self._modify.run(x)
            if read_committed is not None and not count:
                raise NotASetError  # The execution would not have locked its row.
            outcomes.append(await self._finish(count, as_list(rows)))
        return outcomes

    async def _finish(self, count: int, returned: Rows) -> tuple[int, Rows]:
        await run_after_checks(self._x)
        await self._x.yield_to_loop(EXECUTION_WORK)
        return count, self._hold(returned)

    def _hold(self, rows: Rows) -> Rows:
        """Count rows that stay in memory until the end of the set, and return them."""
        self._held_bytes += rows_bytes(rows)
        if self._held_bytes > BATCH_BYTES:
            raise NotASetError
        return rows
