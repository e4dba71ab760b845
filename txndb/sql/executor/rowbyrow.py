"""Data changes that take one row after the other: with triggers or users' functions, through views with conditions or
INSTEAD OF triggers, and MERGE.

Each row is computed, shown to the BEFORE triggers, tested and written before the next, which may depend on it. The
statement reads its tables as they were (`frozen`).

Invariant: a row is changed only if it is what was read, so that its index entries are those that are deleted. One that
the statement has changed itself is left alone; one that its triggers or functions have is an error (27000).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Sequence
from typing import Any, Final

from txndb.errors import SqlError, sql_error
from txndb.limits import KEY_BYTES_MAX
from txndb.sql.catalog.descriptors import ViewDesc
from txndb.sql.catalog.inheritance import table_of
from txndb.sql.executor.build import Builder
from txndb.sql.executor.codegen import Codegen, Row, row_condition, row_tuple
from txndb.sql.executor.context import Changed, ExecContext
from txndb.sql.executor.dml import DmlResult, Insert, affected_twice
from txndb.sql.executor.operators.base import Rows
from txndb.sql.executor.statement_snapshot import StatementSnapshot, watching
from txndb.sql.executor.table import table_codec
from txndb.sql.executor.triggers import Triggers
from txndb.sql.executor.writer import Constraints, RowWriter, has_after_checks, in_turns, txn_of
from txndb.sql.plan.physical import DeletePlan, InsertPlan, MergeAction, Physical, UpdatePlan
from txndb.txn.api import Lock

ChangePlan = InsertPlan | UpdatePlan | DeletePlan


class ChangedTable:
    """What is compiled once for the table or view that a statement changes."""

    def __init__(self, builder: Builder, plan: ChangePlan) -> None:
        self.codec = table_codec(builder.catalog, plan.table)
        self.is_view = isinstance(builder.catalog.descriptors.get(plan.table.id), ViewDesc)
        self.writer = RowWriter(self.codec)
        self.writer.tells = False  # foreign keys are checked for all rows together
        count = builder.param_count
        checks, generated, views = (
            ((), (), ()) if isinstance(plan, DeletePlan) else (plan.checks, plan.generated, plan.views)
        )
        self.constraints = Constraints(self.codec, plan.layout, checks, count, generated)
        self.views = [(name, row_condition(Codegen(plan.layout, count), (test,))) for name, test in views]
        layout = plan.layout if isinstance(plan, InsertPlan) else plan.input.layout
        self.returning = None if plan.returning is None else row_tuple(Codegen(layout, count), plan.returning)


class Changing:
    """One run. `events`: what it may do, in the order in which BEFORE STATEMENT triggers fire."""

    def __init__(
        self,
        target: ChangedTable,
        x: ExecContext,
        since: StatementSnapshot,
        events: Sequence[str],
        assigned: Collection[int],
        *,
        named: bool = True,
    ) -> None:
        self.target, self.x, self.since = target, x, since
        self.triggers = {
            event: Triggers(x, target.codec.table, event, assigned, named=named) for event in events
        }
        self._changed = {event: Changed(target.codec.table, [], []) for event in events}
        self._count = 0
        self._returned: Rows = []
        for triggers in self.triggers.values() if named else ():
            triggers.begin()

    async def complete(self, row: Row, event: str) -> Row:
        """With what is generated, and tested."""
        constraints = self.target.constraints
        if constraints.generate is not None:
            (row,) = await self.x.call(constraints.generate, [row])
        await constraints.test([row], self.x, event)
        return row

    async def proposed(self, row: Row) -> Row | None:
        """A new row as it would be stored; None if a trigger says to leave it."""
        made = self.triggers["INSERT"].before(None, row)
        return None if made is None else await self.complete(made, "INSERT")

    async def insert(self, row: Row) -> None:
        """One that was `proposed`."""
        if not self.target.is_view:
            await self.target.writer.insert([row], self.x)
        self._done("INSERT", None, row, row)

    def is_own(self, row: Row) -> bool:
        """Whether the statement has written the row of this key."""
        return not self.target.is_view and self.since.is_own(self.target.codec.key_of(row))

    async def _must_be_current(self, old: Row, event: str) -> None:
        codec = self.target.codec
        if not self.target.is_view and self.since.was_written(key := codec.key_of(old)):
            (now,) = await txn_of(self.x).get([key], Lock.EXCLUSIVE)
            if now is None or codec.encode(codec.decode(now)) != codec.encode(old):
                raise sql_error(
                    "27000",
                    f"tuple to be {event.lower()}d was already modified "
                    "by an operation triggered by the current command",
                    hint="Change other rows in an AFTER trigger.",
                )

    async def change(self, read: Row, new: Row | None) -> bool:
        """Update the row that `read` begins with, or delete it; False if a trigger says to leave it."""
        target, event = self.target, "DELETE" if new is None else "UPDATE"
        old, beside = read[: target.codec.width], read[target.codec.width :]
        row = self.triggers[event].before(old, new)
        if row is None:
            return False
        await self.write(old, None if new is None else await self.complete(row, event), beside)
        return True

    async def write(self, old: Row, new: Row | None, beside: Row = ()) -> None:
        """What is left of `change` after the BEFORE triggers and `complete`."""
        target, event = self.target, "DELETE" if new is None else "UPDATE"
        await self._must_be_current(old, event)
        if not target.is_view:
            writer = target.writer
            await (writer.delete([old], self.x) if new is None else writer.replace([old], [new], self.x))
        self._done(event, old, new, (new or old) + beside)

    def _done(self, event: str, old: Row | None, new: Row | None, shown: Row) -> None:
        x, target = self.x, self.target
        if old is not None:
            self._changed[event].old.append(old)
        if new is not None:
            self._changed[event].new.append(new)
            for name, holds in target.views:
                if not holds(new, x.params, x.env):
                    raise sql_error("44000", f'new row violates check option for view "{name}"')
        self.triggers[event].after(old, new)
        self._count += 1
        if target.returning is not None:
            self._returned.append(target.returning(shown, x.params, x.env))

    def end(self, below: int = 0) -> DmlResult:
        """All rows have had their turn. `below`: see `Changed`."""
        for triggers in reversed(self.triggers.values()):
            triggers.end()
        if has_after_checks(self.target.codec.table):
            assert self.x.changed is not None  # see `Triggers`
            self.x.changed += [
                changed._replace(below=below)
                for changed in self._changed.values()
                if changed.old or changed.new
            ]
        return DmlResult(self._count, self._returned)


ROW_WORK: Final = 32
"""A row here takes as long as so many of an operator's."""


class InsertRowByRow(Insert):
    """INSERT and COPY."""

    def __init__(self, builder: Builder, plan: InsertPlan) -> None:
        super().__init__(builder, plan)
        self.target = ChangedTable(builder, plan)
        self._assigned = [p for p, _ in plan.conflict.assignments] if plan.conflict is not None else []

    def _begin(self, x: ExecContext) -> Changing:
        assert isinstance(x.view, StatementSnapshot)  # see `Executable.enter`
        return Changing(
            self.target, x, x.view, ("INSERT", "UPDATE") if self._assigned else ("INSERT",), self._assigned
        )

    async def run(self, x: ExecContext) -> DmlResult:
        run = self._begin(x)
        async for rows in self.source.batches(x):
            await self._take(run, rows)
        return run.end()

    async def insert(self, rows: Rows, x: ExecContext) -> DmlResult:
        run = self._begin(x)
        await self._take(run, rows)
        return run.end()

    async def _take(self, run: Changing, rows: Rows) -> None:
        await lock_new_keys(self.target, rows, run.x)
        for at, given in enumerate(rows):
            await run.x.give_way(ROW_WORK)
            try:
                row = await run.proposed(given)
                if row is not None and not await self._conflicts(run, row):
                    await run.insert(row)
            except SqlError as error:
                error.row = at
                raise

    async def _conflicts(self, run: Changing, row: Row) -> bool:
        """ON CONFLICT: whether there is one, which is then dealt with."""
        conflict, x = self.conflict, run.x
        existing = None if conflict is None else await conflict.existing(row, txn_of(x))
        if conflict is not None and existing is not None and conflict.make is not None:
            if run.is_own(existing):
                raise affected_twice("ON CONFLICT DO UPDATE")
            both = [existing + row]
            if conflict.keep is None or await x.call(conflict.keep, both):
                await run.change(existing, (await x.call(conflict.make, both))[0])
        return existing is not None


async def lock_new_keys(target: ChangedTable, rows: Rows, x: ExecContext) -> None:
    """Read the keys that rows will most likely have in one request; each row's own look is then answered at once."""
    codec = target.codec
    indexes = [*target.writer.unique, *([codec.primary] if codec.table.has_primary_key else [])]
    if len(rows) > 1 and indexes:
        async for piece in in_turns(len(rows)):
            keys = [
                index.unique_key(rows[at]) for at in piece for index in indexes if index.is_alone(rows[at])
            ]
            await txn_of(x).get(
                [key for key in dict.fromkeys(keys) if len(key) <= KEY_BYTES_MAX], Lock.EXCLUSIVE
            )


class _Action:
    """What is done with a row of the input, and when."""

    def __init__(self, builder: Builder, below: Physical, action: MergeAction, width: int) -> None:
        self.event = action.event
        self.applies = row_condition(builder.gen(below), action.conditions)
        gen, given = builder.gen(below), dict(action.values)
        cells = [gen.value(given[p]) if p in given else f"r[{p}]" for p in range(width)]
        self.make: Callable[[Row, Sequence[Any], Any], Row] = gen.function(
            "r, p, ctx", f"({', '.join(cells)},)"
        )


EVENTS: Final = ("INSERT", "UPDATE", "DELETE")


class RowActions:
    """All of one UPDATE, DELETE or MERGE."""

    def __init__(self, builder: Builder, plan: UpdatePlan | DeletePlan) -> None:
        self.merges = isinstance(plan, UpdatePlan) and bool(plan.actions)
        actions = (
            (MergeAction("DELETE"),)
            if isinstance(plan, DeletePlan)
            else plan.actions or (MergeAction("UPDATE", (), plan.assignments),)
        )
        self._actions = [_Action(builder, plan.input, action, plan.table.next_position) for action in actions]
        self.events = [e for e in EVENTS if any(a.event == e for a in actions)]
        self.assigned = {p for action in actions if action.event == "UPDATE" for p, _ in action.values}

    def of(self, row: Row, x: ExecContext) -> _Action | None:
        """What is done with a row, if anything."""
        found = next((a for a in self._actions if a.applies(row, x.params, x.env)), None)
        return found if found is not None and found.event else None


class ChangeRowByRow:
    """UPDATE, DELETE and MERGE; and the actions of foreign keys."""

    def __init__(self, builder: Builder, plan: UpdatePlan | DeletePlan) -> None:
        self.target = ChangedTable(builder, plan)
        codec = self.target.codec
        self._actions = RowActions(builder, plan)
        self.input = builder.root(plan.input, None if self._actions.merges or self.target.is_view else codec)
        self._events, self._assigned = self._actions.events, self._actions.assigned

    async def run(self, x: ExecContext) -> DmlResult:
        """All rows of the input."""
        assert isinstance(x.view, StatementSnapshot)  # see `Executable.enter`
        run = Changing(self.target, x, x.view, self._events, self._assigned)
        return await self._take(run, await self.input.collect(x))

    async def change(self, rows: Rows, x: ExecContext) -> None:
        """Rows that a foreign key has just read."""
        await as_action(
            x,
            self.target.codec.table.id,
            lambda since: self._take(Changing(self.target, x, since, self._events, self._assigned), rows),
        )

    async def _take(self, run: Changing, rows: Rows) -> DmlResult:
        x = run.x
        for row in rows:
            await x.give_way(ROW_WORK)
            action = self._actions.of(row, x)
            if action is None:
                continue
            if action.event == "INSERT":
                if (new := await run.proposed(action.make(row, x.params, x.env))) is not None:
                    await run.insert(new)
            elif not run.is_own(row):
                await run.change(row, action.make(row, x.params, x.env) if action.event == "UPDATE" else None)
            elif self._actions.merges:
                raise affected_twice("MERGE")
        return run.end()


async def as_action(
    x: ExecContext, table_id: int, change: Callable[[StatementSnapshot], Awaitable[object]]
) -> None:
    """Run a change that a foreign key makes, as the owner of its table."""

    async def work() -> None:
        with watching(x) as since:
            await change(since)

    routines = x.env.routines
    routines.trigger_depth += 1  # in PostgreSQL the action is a trigger itself
    try:
        with routines.nesting.context.identity.acting_as(x.catalog, table_of(x.catalog, table_id).owner_id):
            await routines.entered(x, work, (table_id,))
    finally:
        routines.trigger_depth -= 1
