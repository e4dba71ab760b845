"""Row-at-a-time DML, for triggers, user-defined functions, check options, MERGE and rows that change partition.

Each row is computed, passed to the BEFORE triggers, checked and written before the next, which may depend on it. The
statement reads its tables as they were when it began (`statement_snapshot`).

In a hierarchy, the named table fires its statement triggers and each child its row triggers. A row that leaves its
partition is deleted there and inserted elsewhere, but for foreign keys to the named table it counts as updated.

Invariant: a row is modified only if it is still what was read, so that the right index entries are deleted. A row that
the statement has itself modified is skipped; one that its triggers or functions have modified is an error (27000).
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import takewhile
from typing import Final

from txndb.exceptions import FeatureNotSupportedError, SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.catalog.inheritance import ancestors_of
from txndb.sql.executor.codegen import Row
from txndb.sql.executor.context import ExecContext, RowChanges
from txndb.sql.executor.modify.relation import ResultRelation, affected_twice
from txndb.sql.executor.modify.statement import EVENTS, CompiledDml, DmlResult
from txndb.sql.executor.operators.base import Rows
from txndb.sql.executor.statement_snapshot import WrittenRows
from txndb.sql.executor.triggers import Triggers
from txndb.sql.executor.writes.writer import is_referenced, txn_of

ROW_WORK: Final = 32
"""The cost of modifying one row, counted in rows of an ordinary operator. It determines how often to yield."""


class RelationState:
    """The triggers of one target table or partition during one execution, and the rows that were written to it."""

    def __init__(self, relation: ResultRelation, triggers: dict[str, Triggers], written: WrittenRows) -> None:
        self.relation = relation
        self.triggers = triggers
        self._written = written

    def is_own(self, row: Row) -> bool:
        """Return whether this statement has already written a row with the same primary key as `row`."""
        return not self.relation.is_view and self._written.is_own(self.relation.codec.key_of(row))

    async def was_changed_by_routine(self, row: Row, x: ExecContext) -> bool:
        """Return whether a trigger or function of this statement has inserted or changed a stored row."""
        codec = self.relation.codec
        if codec.table.id not in self._written.tables:
            return False
        written = txn_of(x).buffered([codec.key_of(row)])
        return bool(written) and await x.view.get(list(written)) != list(written.values())

    async def insert(self, row: Row, x: ExecContext) -> None:
        self.triggers["INSERT"].early_after(None, row)
        if not self.relation.is_view:
            await self.relation.writer.insert([row], x)
        self.triggers["INSERT"].after(None, row)

    async def update(self, old: Row, new: Row, x: ExecContext) -> None:
        self.triggers["UPDATE"].early_after(old, new)
        if not self.relation.is_view:
            self._check_unmodified(old, "updated", x)
            await self.relation.writer.replace([old], [new], x)
        self.triggers["UPDATE"].after(old, new)

    async def delete(self, old: Row, x: ExecContext, *, below: int = 0) -> bool:
        """Delete a row, unless a BEFORE trigger skips it; return whether it was deleted."""
        if self.triggers["DELETE"].before(old, None) is None:
            return False
        self.triggers["DELETE"].early_after(old, None)
        if not self.relation.is_view:
            self._check_unmodified(old, "deleted", x)
            await self.relation.writer.delete([old], x, below=below)
        self.triggers["DELETE"].after(old, None)
        return True

    def _check_unmodified(self, old: Row, verb: str, x: ExecContext) -> None:
        codec = self.relation.codec
        if codec.table.id not in self._written.tables:
            return
        for now in txn_of(x).buffered([codec.key_of(old)]).values():
            if now is None or codec.encode(codec.decode(now)) != codec.encode(old):
                raise modified_by_trigger(verb)


def modified_by_trigger(verb: str) -> SqlError:
    """Return the error for a row that has changed since the statement read it."""
    return sql_error(
        SqlState.TRIGGERED_DATA_CHANGE_VIOLATION,
        f"tuple to be {verb} was already modified by an operation triggered by the current command",
        hint="Change other rows in an AFTER trigger.",
    )


class ModifyState:
    """The state of a DML statement that runs one row at a time. Creating it fires the BEFORE STATEMENT triggers."""

    def __init__(self, dml: CompiledDml, x: ExecContext, written: WrittenRows) -> None:
        self._dml = dml
        self._x = x
        self._written = written
        table = dml.target.table
        is_plain = dml.router is None
        self._triggers = {
            event: Triggers(x, table, event, dml.assigned, rows=is_plain) for event in dml.events
        }
        self._states = {dml.target: RelationState(dml.target, self._triggers, written)} if is_plain else {}
        self._result = DmlResult(dml, x)
        for triggers in self._triggers.values():
            triggers.begin()

    def _state(self, relation: ResultRelation) -> RelationState:
        if relation not in self._states:
            assigned = relation.positions(self._dml.assigned)
            triggers = {
                event: Triggers(self._x, relation.table, event, assigned, named=False) for event in EVENTS
            }
            self._states[relation] = RelationState(relation, triggers, self._written)
        return self._states[relation]

    async def insert_rows(self, rows: Rows) -> None:
        """Insert a batch of the input rows of an INSERT or COPY, one row at a time."""
        x = self._x
        router = self._dml.router
        if router is None:
            await self._dml.target.lock_new_keys(rows, x, self._dml.conflict)
        else:
            for child, numbers in (await router.route_batch(rows, x))[0].items():
                child_rows = await child.from_root([rows[at] for at in numbers], x)
                await child.lock_new_keys(child_rows, x, self._dml.conflict)
        for at, row in enumerate(rows):
            await x.yield_to_loop(ROW_WORK)
            try:
                await self._insert(row)
            except SqlError as error:
                error.row = at
                raise

    async def modify_rows(self, rows: Rows) -> None:
        """Process a batch of the input of an UPDATE, DELETE or MERGE."""
        x = self._x
        dml = self._dml
        for row in rows:
            await x.yield_to_loop(ROW_WORK)
            action = next(
                (a for a in dml.actions if a.applies is None or a.applies(row, x.params, x.env)), None
            )
            if action is None or not action.event:
                continue
            if action.event == "INSERT":
                await self._insert(action.new_row(row, x), joined=row[dml.width :])
                continue
            relation, old = dml.locate(row)
            state = self._state(relation)
            if state.is_own(old):
                if dml.is_merge:
                    raise affected_twice("MERGE")
            elif action.event == "UPDATE":
                await self._update(state, old, row, action.new_row(row, x))
            elif await state.delete(old, x):
                self._finish_row("DELETE", row, None)

    async def _prepare_insert(self, row: Row, event: str) -> tuple[RelationState, Row | None]:
        """Route a new row, fire its BEFORE triggers and check it. The row is None if a trigger skips it."""
        x = self._x
        router = self._dml.router
        relation = self._dml.target if router is None else router.route(row, x)
        state = self._state(relation)
        (stored,) = await relation.from_root([row], x)
        triggers = state.triggers["INSERT"]
        new = triggers.before(None, stored)
        if new is None:
            return state, None
        if any(trigger.parent_id for trigger in triggers.before_rows) and not relation.accepts(new, x):
            raise FeatureNotSupportedError("a BEFORE INSERT trigger cannot move a row to another partition")
        return state, await relation.complete(new, x, event)

    async def _insert(self, row: Row, joined: Row = (False,)) -> None:
        """Insert a row. RETURNING reads `joined` after it: MERGE's source row, or ON CONFLICT's flag for an update."""
        x = self._x
        conflict = self._dml.conflict
        state, new = await self._prepare_insert(row, "INSERT")
        if new is None:
            return
        relation = state.relation
        if conflict is None or (existing := await relation.find_conflict(new, x, conflict)) is None:
            await state.insert(new, x)
            self._finish_row("INSERT", None, relation.to_root(new) + joined)
        elif conflict.assigned:
            read = relation.to_root(existing)
            is_affected = state.is_own(existing) or await state.was_changed_by_routine(existing, x)
            if (resolved := conflict.resolve(read, relation.to_root(new), is_affected, x)) is not None:
                await self._update(state, existing, (*read, True), resolved)

    async def _update(self, state: RelationState, old: Row, read: Row, values: Row) -> None:
        """Update the stored row `old`, firing its triggers and moving it to another partition if necessary.

        `read` is the input row that `old` came from. `values` is the new row, in the column layout of the table that
        the statement names.
        """
        x = self._x
        dml = self._dml
        relation = state.relation
        new = state.triggers["UPDATE"].before(old, relation.updated(old, values, dml.assigned))
        if new is None:
            return
        if relation.accepts(new, x):
            new = await relation.complete(new, x, "UPDATE")
            await state.update(old, new, x)
        else:
            state, new = await self._move(state, old, new)
        if new is not None:
            self._finish_row("UPDATE", read, state.relation.to_root(new) + read[dml.width :])

    async def _move(self, source: RelationState, old: Row, new: Row) -> tuple[RelationState, Row | None]:
        """Delete a row from its partition, and insert its new version into another."""
        x = self._x
        relation = source.relation
        root_id = self._dml.target.table.id
        if self._dml.conflict is not None:
            raise FeatureNotSupportedError("ON CONFLICT DO UPDATE cannot move a row to another partition")
        for parent in takewhile(lambda table: table.id != root_id, ancestors_of(x.catalog, relation.table)):
            if x.catalog.is_referenced(parent.id):
                raise FeatureNotSupportedError(
                    f'a row cannot move out of a partition of "{parent.name}", which a foreign key refers to'
                )
        if not await source.delete(old, x, below=root_id):
            return source, None
        state, row = await self._prepare_insert(relation.to_root(new), "UPDATE")
        if row is not None:
            await state.insert(row, x)
        root = self._dml.target.table
        if is_referenced(x.catalog, root):
            new_rows = [] if row is None else [state.relation.to_root(row)]
            x.check_queue().append(
                RowChanges(root, [relation.to_root(old)], new_rows, x.env.is_replica), x.budget
            )
        return state, row

    def _finish_row(self, event: str, old: Row | None, new: Row | None) -> None:
        """Finish a written row: enforce WITH CHECK OPTION, add it to transition tables, count it and evaluate
        RETURNING.

        `old` and `new` have the column layout of the table that the statement names.
        """
        x = self._x
        dml = self._dml
        for name, holds in dml.check_options:
            if new is not None and not holds(new, x.params, x.env):
                raise sql_error(
                    SqlState.WITH_CHECK_OPTION_VIOLATION, f'new row violates check option for view "{name}"'
                )
        if dml.router is not None:
            self._triggers[event].after(old, new)
        returned = new or old or ()
        if dml.returns_changes:
            absent = (None,) * (1 + dml.width)
            before, after = ((True, *row[: dml.width]) if row else absent for row in (old, new))
            returned = (event, *before, *after, *returned)
        self._result.add([returned])

    def finish(self) -> tuple[int, Sequence[Row]]:
        """Queue the AFTER STATEMENT triggers; return the count and RETURNING's rows."""
        for triggers in reversed(self._triggers.values()):
            triggers.end()
        return self._result.count, self._result.rows
