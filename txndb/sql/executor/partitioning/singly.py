"""Changes of a family, row by row: with triggers or users' functions, ON CONFLICT, MERGE, and rows that may move.

The table that is named fires its statement triggers, and each member its row triggers. A row that leaves its partition
is deleted there and inserted elsewhere; for foreign keys to the table that is named it is updated.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from functools import partial
from itertools import takewhile
from typing import cast

from txndb.errors import FeatureNotSupportedError, SqlError, sql_error
from txndb.sql.catalog.descriptors import TableDesc
from txndb.sql.catalog.inheritance import ancestors_of
from txndb.sql.executor.build import Builder
from txndb.sql.executor.codegen import Codegen, Row, row_condition
from txndb.sql.executor.context import Changed, ExecContext
from txndb.sql.executor.dml import DmlResult, affected_twice
from txndb.sql.executor.operators.base import Rows
from txndb.sql.executor.partitioning.batches import FamilyInsert
from txndb.sql.executor.partitioning.routing import Member, TupleRouter, with_assigned
from txndb.sql.executor.rowbyrow import EVENTS, ROW_WORK, Changing, RowActions, as_action, lock_new_keys
from txndb.sql.executor.statement_snapshot import StatementSnapshot
from txndb.sql.executor.triggers import Triggers
from txndb.sql.executor.writer import txn_of
from txndb.sql.plan.expr import Const
from txndb.sql.plan.physical import ConflictClause, DeletePlan, InsertPlan, UpdatePlan
from txndb.sql.types.core import BOOL


class _Run:
    """One run of a statement."""

    def __init__(
        self,
        members: TupleRouter,
        x: ExecContext,
        events: Sequence[str],
        assigned: Collection[int],
        since: StatementSnapshot | None = None,
    ) -> None:
        since = since or cast(StatementSnapshot, x.view)  # see `Executable.enter`
        self.members, self.x, self._since, self._assigned = members, x, since, assigned
        self._triggers = {event: Triggers(x, members.table, event, assigned, rows=False) for event in events}
        self._parts: dict[Member, Changing] = {}
        self._rekeyed = Changed(members.table, [], [])
        self._gone = Changed(members.table, [], [])
        self._count = 0
        self._returned: Rows = []
        for triggers in self._triggers.values():
            triggers.begin()

    def of(self, member: Member) -> Changing:
        if member not in self._parts:
            assigned = [member.places[position] for position in self._assigned]
            self._parts[member] = Changing(member.target, self.x, self._since, EVENTS, assigned, named=False)
        return self._parts[member]

    async def proposed(self, wide: Row, event: str = "INSERT") -> tuple[Member, Row | None]:
        """Where a new row goes, and as what; None if a trigger says to leave it."""
        member = self.members.route(wide, self.x)
        part, (given,) = self.of(member), await self.x.call(member.new_rows, [wide])
        row = part.triggers["INSERT"].before(None, given)
        handed = any(trigger.parent_id for trigger in part.triggers["INSERT"].before_rows)
        if row is not None and handed and not member.takes(row, self.x):
            raise FeatureNotSupportedError("a BEFORE INSERT trigger cannot move a row to another partition")
        return member, None if row is None else await part.complete(row, event)

    async def insert(self, member: Member, row: Row | None) -> None:
        """One that was `proposed`."""
        if row is not None:
            await self.of(member).insert(row)
            await self._done("INSERT", None, member.wide(row))

    async def delete(self, read: Row) -> None:
        member, old = self.members.place(read)
        if await self.of(member).change(old, None):
            await self._done("DELETE", read, None)
            self._note(read, None)

    async def update(self, read: Row, wide: Row, *, may_move: bool = True) -> None:
        member, old = self.members.place(read)
        part = self.of(member)
        new = part.triggers["UPDATE"].before(old, member.changed(old, wide, self._assigned))
        if new is None:
            return
        if member.takes(new, self.x):
            new = await part.complete(new, "UPDATE")
            await part.write(old, new)
        elif may_move:
            member, new = await self._move(member, old, new)
        else:
            raise FeatureNotSupportedError("ON CONFLICT DO UPDATE cannot move a row to another partition")
        if new is not None:
            made = member.wide(new)
            await self._done("UPDATE", read, made + read[self.members.width :])
            self._note(read, made)

    async def _move(self, source: Member, old: Row, new: Row) -> tuple[Member, Row | None]:
        for between in self._between(source):
            if between.referenced_by:
                raise FeatureNotSupportedError(
                    f'a row cannot move out of a partition of "{between.name}", which a foreign key refers to'
                )
        if not await self.of(source).change(old, None):
            return source, None
        member, row = await self.proposed(source.wide(new), "UPDATE")
        if row is None:
            self._note(source.wide(old), None)
        else:
            await self.of(member).insert(row)
        return member, row

    def _between(self, member: Member) -> Iterator[TableDesc]:
        return takewhile(
            lambda one: one.id != self.members.table.id, ancestors_of(self.x.catalog, member.table)
        )

    def _note(self, old: Row, new: Row | None) -> None:
        """For foreign keys to the table that is named, or above it."""
        table = self.members.table
        if table.strategy and (table.referenced_by or table.ancestor_is_referenced):
            (self._gone if new is None else self._rekeyed).old.append(old)
            if new is not None:
                self._rekeyed.new.append(new)

    async def _done(self, event: str, old: Row | None, new: Row | None) -> None:
        x, make = self.x, self.members.returning.make
        for name, holds in self.members.views:
            if new is not None and not holds(new, x.params, x.env):
                raise sql_error("44000", f'new row violates check option for view "{name}"')
        self._triggers[event].after(old, new)
        self._count += 1
        if make is not None:
            self._returned += await x.call(make, [new or old])

    def end(self) -> DmlResult:
        assert self.x.changed is not None  # see `Triggers`
        self.x.changed += [changed for changed in (self._gone, self._rekeyed) if changed.old]
        for part in self._parts.values():
            part.end(below=self.members.table.id)
        for triggers in reversed(self._triggers.values()):
            triggers.end()
        return DmlResult(self._count, self._returned)


class FamilyInsertSingly(FamilyInsert):
    """INSERT and COPY."""

    def __init__(self, builder: Builder, plan: InsertPlan) -> None:
        super().__init__(builder, plan)
        clause, count = plan.conflict or ConflictClause((), False), builder.param_count
        self._assigned = [position for position, _ in clause.assignments]
        self._events = ("INSERT", "UPDATE") if self._assigned else ("INSERT",)
        self._make = with_assigned(Codegen(clause.layout, count), clause.assignments, self.members.width)
        self._applies = row_condition(Codegen(clause.layout, count), (clause.condition or Const(BOOL, True),))

    async def run(self, x: ExecContext) -> DmlResult:
        run = _Run(self.members, x, self._events, self._assigned)
        async for rows in self.source.batches(x):
            await self._take(run, rows)
        return run.end()

    async def insert(self, rows: Rows, x: ExecContext) -> DmlResult:
        run = _Run(self.members, x, self._events, self._assigned)
        await self._take(run, rows)
        return run.end()

    async def _take(self, run: _Run, rows: Rows) -> None:
        x = run.x
        for member, numbers in (await self.members.routed(rows, x))[0].items():
            await lock_new_keys(member.target, await x.map(member.new_rows, [rows[at] for at in numbers]), x)
        for at, wide in enumerate(rows):
            await x.give_way(ROW_WORK)
            try:
                await self._one(run, wide)
            except SqlError as error:
                error.row = at
                raise

    async def _one(self, run: _Run, wide: Row) -> None:
        member, row = await run.proposed(wide)
        conflict, x = member.insert.conflict, run.x
        if row is None or conflict is None or (existing := await conflict.existing(row, txn_of(x))) is None:
            await run.insert(member, row)
        elif self._assigned:
            if run.of(member).is_own(existing):
                raise affected_twice("ON CONFLICT DO UPDATE")
            read = member.wide(existing)
            both = read + member.wide(row)
            if self._applies(both, x.params, x.env):
                await run.update(read, (await x.call(self._make, [both]))[0], may_move=False)


class FamilyChangeSingly:
    """UPDATE, DELETE and MERGE."""

    def __init__(self, builder: Builder, plan: UpdatePlan | DeletePlan) -> None:
        self.members = TupleRouter(builder, plan)
        self._actions = RowActions(builder, plan)
        self.input = builder.root(plan.input, keys_of=None if self._actions.merges else self.members.keys)

    async def run(self, x: ExecContext) -> DmlResult:
        """All rows of the input."""
        run = _Run(self.members, x, self._actions.events, self._actions.assigned)
        return await self._take(run, await self.input.collect(x))

    async def change(self, rows: Rows, x: ExecContext) -> None:
        """Rows that a foreign key has just read."""
        begin = partial(_Run, self.members, x, self._actions.events, self._actions.assigned)
        await as_action(x, self.members.table.id, lambda since: self._take(begin(since), rows))

    async def _take(self, run: _Run, rows: Rows) -> DmlResult:
        x = run.x
        for row in rows:
            await x.give_way(ROW_WORK)
            action = self._actions.of(row, x)
            if action is None:
                continue
            if action.event == "INSERT":
                await run.insert(*await run.proposed(action.make(row, x.params, x.env)))
                continue
            member, stored = self.members.place(row)
            if run.of(member).is_own(stored):
                if self._actions.merges:
                    raise affected_twice("MERGE")
            elif action.event == "UPDATE":
                await run.update(row, action.make(row, x.params, x.env))
            else:
                await run.delete(row)
        return run.end()
