"""The executor of INSERT, UPDATE, DELETE and MERGE, which also writes the rows of COPY and of foreign key actions.

A statement writes while it reads its input, which does not show those writes (`statement_snapshot`). If no row can
depend on another, each batch of rows is checked and written together. Otherwise the statement runs one row at a time
(`state.ModifyState`). An error leaves the earlier writes in the buffer of a failed transaction, until that is rolled
back or returns to a savepoint.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Sequence

from txndb.sql.catalog.inheritance import table_of
from txndb.sql.catalog.virtual import session_of
from txndb.sql.executor.build import Builder
from txndb.sql.executor.codegen import Row
from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.modify.relation import ResultRelation
from txndb.sql.executor.modify.state import ModifyState
from txndb.sql.executor.modify.statement import CompiledDml, DmlResult
from txndb.sql.executor.operators.base import Rows, rebatched
from txndb.sql.executor.routine_runtime import routines_of, watching_writes, written_rows
from txndb.sql.executor.spill.sizes import rows_bytes
from txndb.sql.executor.spill.spool import Spool
from txndb.sql.executor.statement_snapshot import hiding_writes
from txndb.sql.plan.expr import And, Case, Const, is_volatile
from txndb.sql.plan.physical import FilterRows, InsertPlan, ModifyPlan, Physical, UpdatePlan
from txndb.sql.types.core import BOOL

WRITTEN_ROWS_MAX = 1024
"""The most rows that are checked and written together, between two turns of the event loop."""


def _rows_with_action(plan: UpdatePlan) -> Physical:
    """Return the input of MERGE without the rows that it leaves alone, so that they are not locked.

    The conditions are evaluated again to choose a row's action, so nothing is left out if one is volatile.
    """
    source = plan.input
    if any(is_volatile(condition) for action in plan.actions for condition in action.conditions):
        return source
    whens = tuple(
        (And(BOOL, (Const(BOOL, True), *action.conditions)), Const(BOOL, bool(action.event)))
        for action in plan.actions
    )
    has_action = Case(BOOL, whens, Const(BOOL, False))
    return FilterRows(input=source, layout=source.layout, width=source.width, conditions=(has_action,))


class ModifyTable:
    """A compiled DML statement. Running it returns the number of affected rows and the rows of RETURNING."""

    def __init__(self, builder: Builder, plan: ModifyPlan, row_at_a_time: bool) -> None:
        self.dml = dml = CompiledDml(builder, plan)
        self.target = dml.target
        self._published = dml.target.writer.published
        self.row_at_a_time = row_at_a_time
        self._is_insert = isinstance(plan, InsertPlan)
        source = plan.source if isinstance(plan, InsertPlan) else plan.input
        if self._is_insert or self.target.is_view:
            self.input = builder.root(source)
        elif isinstance(plan, UpdatePlan) and dml.is_merge:
            self.input = builder.root(_rows_with_action(plan), dml.matched_keys)
        else:
            keys_of = self.target.codec.primary.unique_keys if dml.router is None else dml.router.primary_keys
            self.input = builder.root(source, keys_of)
        self._may_restart = builder.claims_rows
        self._streams = self.input.streams
        self.is_joined = source.width > dml.width
        self.in_place = (
            isinstance(plan, UpdatePlan)
            and dml.router is None
            and not self.target.is_indexed(dml.assigned | {position for position, _ in plan.generated})
        )

    def new_result(self, x: ExecContext) -> DmlResult:
        return DmlResult(self.dml, x)

    async def run(self, x: ExecContext) -> tuple[int, Sequence[Row]]:
        """Run the statement over all rows of its input."""
        if self._published is not None:
            for event in self.dml.events:
                self._published.check_identity(event)
        if self.row_at_a_time:
            state = self._begin(x)
            if self._is_insert:
                async for rows in self.input.batches(x):
                    await state.insert_rows(rows)
            else:
                async for rows in self._input_batches(x):
                    await state.modify_rows(rows)
            return state.finish()
        result = DmlResult(self.dml, x)
        if self._streams:
            with hiding_writes(x):
                async for rows in self._input_batches(x):
                    await self.write(rows, x, result)
        else:
            await self.write(await self.input.collect(x), x, result)
        return result.count, result.rows

    async def _input_batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        """Yield the input in large batches, but none while SKIP LOCKED or NOWAIT can restart the statement (K11)."""
        held_back: Spool[Rows] = Spool(rows_bytes)
        async for rows in rebatched(self.input.batches(x)):
            if self._may_restart:
                held_back.append(rows, x.budget)
            else:
                yield rows
        for rows in held_back:
            yield rows

    async def write(self, rows: Rows, x: ExecContext, result: DmlResult) -> None:
        """Insert, update or delete the rows of a batch of the input."""
        dml = self.dml
        for first in range(0, len(rows), WRITTEN_ROWS_MAX):
            if first or result.count:
                await asyncio.sleep(0)
            piece = rows[first : first + WRITTEN_ROWS_MAX]
            if dml.conflict is not None:
                result.add(await self.target.upsert(piece, x, dml.conflict, result.handled_keys))
            elif self._is_insert:
                result.add(await self._insert_batch(piece, x))
            elif dml.router is not None or self.is_joined:
                await self._modify_matches(piece, x, result)
            else:
                await self._modify(self.target, piece, piece, x, result)

    async def insert(self, rows: Rows, x: ExecContext) -> int:
        """Run the INSERT of COPY over a batch of rows, and return how many it has inserted."""
        if self.row_at_a_time:
            state = self._begin(x)
            await state.insert_rows(rows)
            return state.finish()[0]
        return len(await self._insert_batch(rows, x))

    def _insert_batch(self, rows: Rows, x: ExecContext) -> Awaitable[Rows]:
        router = self.dml.router
        if router is None:
            return self.target.insert(rows, x)
        return router.insert(rows, x, is_returning=self.dml.returning is not None)

    async def run_referential_action(self, rows: Rows, x: ExecContext) -> None:
        """Run an UPDATE or DELETE over rows that a foreign key has just read. Triggers run as the table's owner."""
        if not self.row_at_a_time:
            await self._modify(self.target, rows, rows, x, DmlResult(self.dml, x))
            return

        async def work() -> None:
            with watching_writes(x):
                state = self._begin(x)
                await state.modify_rows(rows)
                state.finish()

        routines = routines_of(x.env)
        table = table_of(x.catalog, self.target.table.id)
        routines.trigger_depth += 1  # in PostgreSQL the action is itself a trigger
        try:
            with session_of(x.env).info.backend.identity.acting_as(x.catalog, table.owner_id):
                await routines.entered(x, work, (table.id,))
        finally:
            routines.trigger_depth -= 1

    def _begin(self, x: ExecContext) -> ModifyState:
        return ModifyState(self.dml, x, written_rows(x))  # See `Executable.enter`.

    async def _modify_matches(self, rows: Rows, x: ExecContext, result: DmlResult) -> None:
        """Update or delete rows that come from a join, or from several partitions or child tables, one table at a time.

        If a join matches a target row more than once, only the first match counts.
        """
        dml = self.dml
        groups: dict[ResultRelation, dict[bytes, tuple[Row, Row]]] = {}
        for row in rows:
            relation, old = dml.locate(row)
            groups.setdefault(relation, {}).setdefault(relation.codec.key_of(old), (row, old))
        for relation, matches in groups.items():
            for key in result.handled_keys.among(list(matches)):
                del matches[key]
            if matches:
                result.handled_keys.add_all(matches)
                read, stored = map(list, zip(*matches.values(), strict=True))
                await self._modify(relation, read, stored, x, result)

    async def _modify(
        self, relation: ResultRelation, read: Rows, old: Rows, x: ExecContext, result: DmlResult
    ) -> None:
        """Update or delete the stored rows `old`, which came from the input rows `read`."""
        dml = self.dml
        (action,) = dml.actions
        while read:
            if action.event == "DELETE":
                await relation.writer.delete(old, x)
                returned = old
            else:
                new, count = action.assign(
                    read, x.params, x.env
                )  # It stops early if the new values are wide.
                if dml.router is not None:
                    new = [relation.updated(o, n, dml.assigned) for o, n in zip(old, new, strict=False)]
                returned = await relation.update(old[:count], new, x, self.in_place)
            if dml.returning is not None and (self.is_joined or dml.router is not None):
                returned = [
                    relation.to_root(n) + r[dml.width :] for n, r in zip(returned, read, strict=False)
                ]
            result.add(returned)
            old = old[len(returned) :]
            if read := read[len(returned) :]:
                await asyncio.sleep(0)
