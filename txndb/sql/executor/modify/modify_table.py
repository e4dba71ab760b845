"""The executor of INSERT, UPDATE, DELETE and MERGE, which also writes the rows of COPY and of foreign key actions.

If no row can depend on another, the statement runs as a batch: it reads all rows, checks their constraints, and then
writes them. Otherwise it runs one row at a time (`state.ModifyState`). A check that fails at the end of the statement
leaves the writes in the buffer of a failed transaction, until that is rolled back or returns to a savepoint.
"""

from __future__ import annotations

from txndb.errors import SqlError
from txndb.sql.catalog.inheritance import table_of
from txndb.sql.catalog.virtual import session_of
from txndb.sql.executor.build import Builder
from txndb.sql.executor.codegen import Row
from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.modify.bounds import PIECE_ROWS, assign_bounded, bounded
from txndb.sql.executor.modify.relation import ResultRelation
from txndb.sql.executor.modify.routing import TupleRouter
from txndb.sql.executor.modify.state import ModifyState
from txndb.sql.executor.modify.statement import CompiledDml
from txndb.sql.executor.operators.base import Rows
from txndb.sql.executor.routine_runtime import routines_of, statement_snapshot
from txndb.sql.executor.statement_snapshot import StatementSnapshot
from txndb.sql.executor.writer import in_turns
from txndb.sql.plan.physical import InsertPlan, ModifyPlan, UpdatePlan


class ModifyTable:
    """A compiled DML statement. Running it returns the number of affected rows and the rows of RETURNING."""

    def __init__(self, builder: Builder, plan: ModifyPlan, row_at_a_time: bool) -> None:
        self._dml = dml = CompiledDml(builder, plan, row_at_a_time)
        self.target = dml.target
        self.row_at_a_time = row_at_a_time
        self._is_insert = isinstance(plan, InsertPlan)
        source = plan.source if isinstance(plan, InsertPlan) else plan.input
        if self._is_insert or dml.is_merge or self.target.is_view:
            self._input = builder.root(source, wrap=bounded)
        else:
            keys_of = self.target.codec.primary.unique_keys if dml.router is None else dml.router.primary_keys
            self._input = builder.root(source, keys_of, wrap=bounded)
        self._joined = source.width > dml.width
        self._in_place = (
            isinstance(plan, UpdatePlan)
            and dml.router is None
            and not self.target.is_indexed(dml.assigned | {position for position, _ in plan.generated})
        )

    async def run(self, x: ExecContext) -> tuple[int, Rows]:
        """Run the statement over all rows of its input."""
        if self.row_at_a_time:
            state = self._begin(x)
            if self._is_insert:
                async for rows in self._input.batches(x):
                    await state.insert_rows(rows)
            else:
                await state.modify_rows(await self._input.collect(x))
            return state.finish()
        rows = await self._input.collect(x)
        dml = self._dml
        if self._is_insert:
            return await self.insert(rows, x)
        if dml.router is not None or self._joined:
            rows = await self._modify_matches(rows, x)
        elif rows:
            rows = await self._modify(self.target, rows, rows, x)
        return len(rows), [] if dml.returning is None else await x.call(dml.returning, rows)

    async def insert(self, rows: Rows, x: ExecContext) -> tuple[int, Rows]:
        """Run an INSERT over these rows instead of its input."""
        dml = self._dml
        if self.row_at_a_time:
            state = self._begin(x)
            await state.insert_rows(rows)
            return state.finish()
        if dml.router is None:
            rows = await self.target.insert(rows, x, dml.conflict)
        else:
            rows = await self._insert_routed(dml.router, rows, x)
        return len(rows), [] if dml.returning is None else await x.call(dml.returning, rows)

    async def run_referential_action(self, rows: Rows, x: ExecContext) -> None:
        """Run an UPDATE or DELETE over rows that a foreign key has just read. Triggers run as the table's owner."""
        if not self.row_at_a_time:
            await self._modify(self.target, rows, rows, x)
            return

        async def work() -> None:
            with statement_snapshot(x) as snapshot:
                state = ModifyState(self._dml, x, snapshot)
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
        assert isinstance(x.view, StatementSnapshot)  # see `Executable.enter`
        return ModifyState(self._dml, x, x.view)

    async def _insert_routed(self, router: TupleRouter, rows: Rows, x: ExecContext) -> Rows:
        """Insert rows into a partitioned table, as one batch per partition. Return them in their original order, for
        RETURNING.
        """
        groups, unrouted = await router.route_batch(rows, x)
        results = list(rows)
        for child, numbers in groups.items():
            new = await child.from_root([rows[at] for at in numbers], x)
            try:
                new = await child.insert(new, x)
            except SqlError as error:
                error.row = None if error.row is None else numbers[error.row]
                raise
            if self._dml.returning is not None:
                for at, row in zip(numbers, new, strict=True):
                    results[at] = child.to_root(row)
        if unrouted is not None:
            raise unrouted
        return results

    async def _modify_matches(self, rows: Rows, x: ExecContext) -> Rows:
        """Update or delete rows that come from a join, or from several partitions or child tables, one table at a time.

        If a join matches a target row more than once, only the first match counts.
        """
        dml = self._dml
        groups: dict[ResultRelation, dict[bytes, tuple[Row, Row]]] = {}
        async for piece in in_turns(len(rows)):
            for row in rows[piece.start : piece.stop]:
                relation, old = dml.locate(row)
                groups.setdefault(relation, {}).setdefault(relation.codec.key_of(old), (row, old))
        results: Rows = []
        for relation, matches in groups.items():
            read, stored = map(list, zip(*matches.values(), strict=True))
            new = await self._modify(relation, read, stored, x)
            if dml.returning is not None:
                new = [relation.to_root(n) + r[dml.width :] for n, r in zip(new, read, strict=True)]
            results += new
        return results

    async def _modify(self, relation: ResultRelation, read: Rows, old: Rows, x: ExecContext) -> Rows:
        """Update or delete the stored rows `old`, which came from the input rows `read`.

        Return the rows for RETURNING: the new versions for an UPDATE, and the old ones for a DELETE.
        """
        dml = self._dml
        (action,) = dml.actions
        if action.event == "DELETE":
            await relation.writer.delete(old, x)
            return old
        if len(read) <= PIECE_ROWS:
            new = await x.call(action.assign, read)
        else:
            new = await assign_bounded(action.assign, read, x)
        if dml.router is not None:
            new = [relation.updated(o, n, dml.assigned) for o, n in zip(old, new, strict=True)]
        return await relation.update(old, new, x, self._in_place)
