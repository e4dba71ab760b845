"""The tables that a statement on a family writes to, and the way of a new row to one of them.

The statement's expressions are over *wide* rows, those of the append relation (`binder.inheritance`): they end
with the id of the leaf, and the row as that stores it.
"""

from __future__ import annotations

from collections.abc import Iterable

from txndb.errors import SqlError, sql_error
from txndb.sql.catalog.descriptors import TableDesc
from txndb.sql.catalog.inheritance import positions_in, reshaper, shown_columns
from txndb.sql.executor.build import Builder
from txndb.sql.executor.codegen import Batch, Codegen, Row, batch_project, row_condition, row_tuple
from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.dml import Insert, Returning
from txndb.sql.executor.operators.base import Rows
from txndb.sql.executor.rowbyrow import ChangedTable, ChangePlan
from txndb.sql.executor.writer import in_turns
from txndb.sql.plan.expr import Expr
from txndb.sql.plan.logical import PartitionLevel
from txndb.sql.plan.physical import PARTITION_CHECK, DeletePlan, InsertPlan
from txndb.sql.types import format_text


class Member:
    """One table; compiled when a row first concerns it."""

    def __init__(self, builder: Builder, plan: InsertPlan, top: TableDesc, layout: dict[int, int]) -> None:
        self.table = plan.table
        self.insert = Insert(builder, plan)
        self.target = ChangedTable(builder, plan)
        self.new_rows = batch_project(Codegen(layout, builder.param_count), plan.from_family)
        """From wide rows."""
        self._outside = dict(self.insert.constraints.checks).get(PARTITION_CHECK)
        self._of_top = reshaper(plan.table, top)
        shown = [column.position for column in shown_columns(top).values()]
        self.places = dict(zip(shown, positions_in(plan.table, top, shown), strict=True))
        """Its positions, by those of wide rows."""

    def wide(self, row: Row) -> Row:
        return (*self._of_top(row), self.table.id, row)

    def changed(self, old: Row, wide: Row, assigned: Iterable[int]) -> Row:
        """A stored row with some values of a wide one."""
        cells = list(old)
        for position in assigned:
            cells[self.places[position]] = wide[position]
        return tuple(cells)

    def takes(self, row: Row, x: ExecContext) -> bool:
        """Whether a row is within its bounds."""
        return self._outside is None or not self._outside([row], x.params, x.env)


class TupleRouter:
    """Those of one plan."""

    def __init__(self, builder: Builder, plan: ChangePlan) -> None:
        assert plan.family is not None
        self._builder, self._family, self._layout = builder, plan.family, plan.layout
        self.table, self.width = plan.family.table, plan.table.next_position
        count = builder.param_count
        self._made: dict[int, Member] = {}
        self._belongs = row_condition(Codegen(plan.layout, count), (plan.family.condition,))
        self._keys = {
            one: row_tuple(Codegen(plan.layout, count), level.key)
            for one, level in plan.family.levels.items()
        }
        self.returning = Returning(
            plan.returning, plan.layout if isinstance(plan, InsertPlan) else plan.input.layout, count
        )
        views = () if isinstance(plan, DeletePlan) else plan.views
        self.views = [(name, row_condition(Codegen(plan.layout, count), (test,))) for name, test in views]

    def _member(self, table_id: int) -> Member:
        if table_id not in self._made:
            self._made[table_id] = Member(
                self._builder, self._family.members[table_id], self.table, self._layout
            )
        return self._made[table_id]

    def place(self, wide: Row) -> tuple[Member, Row]:
        """Where a row was read, and what is stored there."""
        return self._member(wide[self.width - 2]), wide[self.width - 1]

    def keys(self, rows: Rows) -> list[bytes]:
        """Of rows that were read."""
        return [member.target.codec.key_of(stored) for member, stored in map(self.place, rows)]

    def route(self, wide: Row, x: ExecContext) -> Member:
        """Where a new row goes; 23514 if nowhere."""
        at, levels = self.table.id, self._family.levels
        if not self._belongs(wide, x.params, x.env):
            name = self.table.name
            raise sql_error(
                "23514", f'new row for relation "{name}" violates partition constraint', table=name
            )
        while at in levels:
            level, key = levels[at], self._keys[at](wide, x.params, x.env)
            at = level.division.find(key)
            if not at:
                raise _no_partition(level, key, x)
        return self._member(at)

    async def routed(self, rows: Rows, x: ExecContext) -> tuple[dict[Member, list[int]], SqlError | None]:
        """The numbers of each member's rows, up to the first that has no place; and the error of that."""
        groups: dict[Member, list[int]] = {}
        async for piece in in_turns(len(rows)):
            for at in piece:
                try:
                    groups.setdefault(self.route(rows[at], x), []).append(at)
                except SqlError as error:
                    error.row = at
                    return groups, error
        return groups, None


def _no_partition(level: PartitionLevel, key: Row, x: ExecContext) -> SqlError:
    table, pairs = level.table, zip(level.division.types, key, strict=True)
    names = ", ".join(part.expression for part in table.partition_key)
    values = ", ".join(
        "null" if value is None else format_text(type_, value, x.env) for type_, value in pairs
    )
    detail = f"Partition key of the failing row contains ({names}) = ({values})."
    return sql_error(
        "23514", f'no partition of relation "{table.name}" found for row', detail=detail, table=table.name
    ).showing(table, [column.position for column in table.columns if not column.hidden])


def with_assigned(gen: Codegen, values: Iterable[tuple[int, Expr]], width: int) -> Batch:
    """What makes wide rows with these values."""
    given = dict(values)
    cells = [gen.value(given[p]) if p in given else f"r[{p}]" for p in range(width)]
    made: Batch = gen.function("rows, p, ctx", f"[({', '.join(cells)},) for r in rows]")
    return made
