"""Changes of a family in which no row depends on another: each member takes all of its rows at once."""

from __future__ import annotations

from txndb.errors import SqlError
from txndb.sql.executor.build import Builder
from txndb.sql.executor.codegen import Row
from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.dml import DmlResult, Insert
from txndb.sql.executor.operators.base import Rows
from txndb.sql.executor.partitioning.routing import Member, TupleRouter, with_assigned
from txndb.sql.executor.writer import in_turns
from txndb.sql.plan.physical import DeletePlan, InsertPlan, UpdatePlan


class FamilyInsert(Insert):
    """INSERT and COPY into a partitioned table."""

    def __init__(self, builder: Builder, plan: InsertPlan) -> None:
        self.members = TupleRouter(builder, plan)
        super().__init__(builder, InsertPlan(table=self.members.table, source=plan.source, layout={}))

    async def insert(self, rows: Rows, x: ExecContext) -> DmlResult:
        groups, homeless = await self.members.routed(rows, x)
        shown, returning = list(rows), self.members.returning
        for member, numbers in groups.items():
            new = await _generated(member, await x.map(member.new_rows, [rows[at] for at in numbers]), x)
            try:
                await member.insert.insert_complete(new, x)
            except SqlError as error:
                error.row = None if error.row is None else numbers[error.row]
                raise
            if returning.make is not None:
                for at, row in zip(numbers, new, strict=True):
                    shown[at] = member.wide(row)
        if homeless is not None:
            raise homeless
        return await returning.result(len(rows), shown, x)


async def _generated(member: Member, rows: Rows, x: ExecContext) -> Rows:
    generate = member.insert.constraints.generate
    return rows if generate is None else await x.map(generate, rows)


class FamilyChange:
    """DELETE, and UPDATE of other columns than those of partition keys."""

    def __init__(self, builder: Builder, plan: UpdatePlan | DeletePlan) -> None:
        self.members = TupleRouter(builder, plan)
        self.input = builder.root(plan.input, keys_of=self.members.keys)
        self._assigned = dict(plan.assignments) if isinstance(plan, UpdatePlan) else {}
        self._make = with_assigned(builder.gen(plan.input), self._assigned.items(), self.members.width)

    async def run(self, x: ExecContext) -> DmlResult:
        """A row that a join gives several times is changed by its first match."""
        members, read = self.members, await self.input.collect(x)
        groups: dict[Member, dict[bytes, Row]] = {}
        async for piece in in_turns(len(read)):
            for at in piece:
                member, stored = members.place(read[at])
                groups.setdefault(member, {}).setdefault(member.target.codec.key_of(stored), read[at])
        shown: Rows = []
        for member, rows in groups.items():
            shown += await self._change(member, list(rows.values()), x)
        return await members.returning.result(len(shown), shown, x)

    async def _change(self, member: Member, rows: Rows, x: ExecContext) -> Rows:
        width = self.members.width
        old = [row[width - 1] for row in rows]
        if not self._assigned:
            await member.insert.writer.delete(old, x)
            return rows
        new = [member.changed(wide[-1], wide, self._assigned) for wide in await x.map(self._make, rows)]
        new = await _generated(member, new, x)
        await member.insert.constraints.test(new, x)
        await member.insert.writer.replace(old, new, x)
        if self.members.returning.make is None:
            return rows
        return [member.wide(made) + row[width:] for made, row in zip(new, rows, strict=True)]
