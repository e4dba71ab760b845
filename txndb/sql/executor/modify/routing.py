"""Tuple routing: finds the child table that stores a row of a partitioned table or of an inheritance hierarchy.

The statement's expressions use the *root layout*, which is that of the append relation (`binder.query.inheritance`):
the columns of the named table, then the id of the child, then the row as the child stores it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Final

from txndb.exceptions import SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.catalog.descriptors import TableDesc, table_fields
from txndb.sql.catalog.inheritance import positions_in, reshaper, visible_columns
from txndb.sql.catalog.partition_bounds import key_types
from txndb.sql.catalog.plan_cache import shapes_bytes
from txndb.sql.executor.build import Builder
from txndb.sql.executor.child_scans import COMPILE_ROWS
from txndb.sql.executor.codegen import Codegen, Row, batch_project, row_condition, row_tuple
from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.modify.relation import ResultRelation
from txndb.sql.executor.operators.base import Rows
from txndb.sql.executor.writes.writer import in_turns
from txndb.sql.plan.physical import PARTITION_CHECK, InsertPlan, ModifyPlan
from txndb.sql.types import format_text

CHILD_BYTES: Final = 8 * 1024
CHILD_COLUMN_BYTES: Final = 256
"""The estimated size of a `ChildRelation`."""


class ChildRelation(ResultRelation):
    """A table of the hierarchy that stores rows. It converts them to and from the root layout."""

    def __init__(self, builder: Builder, plan: InsertPlan, root: TableDesc, layout: dict[int, int]) -> None:
        super().__init__(builder, plan)
        self._from_root = batch_project(Codegen(layout, builder.param_count), plan.from_root)
        self._to_root = reshaper(plan.table, root)
        self._out_of_bounds = dict(self.constraints.checks).get(PARTITION_CHECK)
        visible = [column.position for column in visible_columns(root).values()]
        self._positions = dict(zip(visible, positions_in(plan.table, root, visible), strict=True))

    async def from_root(self, rows: Rows, x: ExecContext) -> Rows:
        return await x.map(self._from_root, rows)

    def to_root(self, row: Row) -> Row:
        return (*self._to_root(row), self.table.id, row)

    def positions(self, root_positions: Collection[int]) -> Collection[int]:
        return [self._positions[position] for position in root_positions]

    def updated(self, old: Row, new: Row, assigned: Iterable[int]) -> Row:
        cells = list(old)
        for position in assigned:
            cells[self._positions[position]] = new[position]
        return tuple(cells)

    def accepts(self, row: Row, x: ExecContext) -> bool:
        return self._out_of_bounds is None or not self._out_of_bounds([row], x.params, x.env)


class TupleRouter:
    """Finds the partition or child table that stores each row of a DML statement. Each is compiled at first use."""

    def __init__(self, builder: Builder, plan: ModifyPlan) -> None:
        assert plan.inheritance is not None
        self._builder = builder
        self._plan = plan.inheritance
        self._conflict = plan.conflict if isinstance(plan, InsertPlan) else None
        self._layout = plan.layout
        self._width = plan.table.next_position
        self.table = self._plan.table
        builder.footprint.add(shapes_bytes(2 * len(self._plan.levels.hierarchy.examples), self._width))
        self._children: dict[int, ChildRelation] = {}
        self._in_bounds = row_condition(Codegen(plan.layout, builder.param_count), (self._plan.condition,))
        self._keys = {
            shape: row_tuple(Codegen(plan.layout, builder.param_count), key.exprs)
            for shape, key in self._plan.levels.keys.items()
        }

    def child(self, table_id: int) -> ChildRelation:
        if table_id not in self._children:
            plan = self._plan.children.plan(table_id, self._conflict)
            self._children[table_id] = ChildRelation(self._builder, plan, self.table, self._layout)
            self._builder.footprint.add(CHILD_BYTES + CHILD_COLUMN_BYTES * len(plan.table.columns))
        return self._children[table_id]

    def locate(self, row: Row) -> tuple[ResultRelation, Row]:
        """Return the child that a row was read from, and the row as it is stored there."""
        return self.child(row[self._width - 2]), row[self._width - 1]

    def primary_keys(self, rows: Rows) -> list[bytes]:
        """Return the primary keys of rows that were read."""
        return [child.codec.key_of(stored) for child, stored in map(self.locate, rows)]

    def route(self, row: Row, x: ExecContext) -> ResultRelation:
        """Return the partition for a new row; raise 23514 if there is none."""
        at = self.table.id
        tables = self._plan.levels.hierarchy
        if not self._in_bounds(row, x.params, x.env):
            name = self.table.name
            raise sql_error(
                SqlState.CHECK_VIOLATION,
                f'new row for relation "{name}" violates partition constraint',
                **table_fields(self.table),
            )
        while (bounds := tables.bounds.get(at)) is not None:
            key = self._keys[tables.shapes[at]](row, x.params, x.env)
            if not (found := bounds.find(key)):
                raise _no_partition(tables.tables[at], key, x)
            at = found
        return self.child(at)

    async def insert(self, rows: Rows, x: ExecContext, *, is_returning: bool) -> Rows:
        """Insert rows into a partitioned table, as one batch per partition. Return them in their original order, for
        RETURNING.
        """
        groups, unrouted = await self.route_batch(rows, x)
        results = list(rows)
        for child, numbers in groups.items():
            new = await child.from_root([rows[at] for at in numbers], x)
            try:
                new = await child.insert(new, x)
            except SqlError as error:
                error.row = None if error.row is None else numbers[error.row]
                raise
            if is_returning:
                for at, row in zip(numbers, new, strict=True):
                    results[at] = child.to_root(row)
        if unrouted is not None:
            raise unrouted
        return results

    async def route_batch(
        self, rows: Rows, x: ExecContext
    ) -> tuple[dict[ResultRelation, list[int]], SqlError | None]:
        """Group new rows by partition, as lists of indexes into `rows`.

        Stop at the first row that fits no partition. Return the groups so far, and that row's error or None.
        """
        groups: dict[ResultRelation, list[int]] = {}
        async for piece in in_turns(len(rows)):
            for at in piece:
                try:
                    child = self.route(rows[at], x)
                except SqlError as error:
                    error.row = at
                    return groups, error
                if child not in groups:
                    groups[child] = []
                    await x.yield_to_loop(COMPILE_ROWS)
                groups[child].append(at)
        return groups, None


def _no_partition(table: TableDesc, key: Row, x: ExecContext) -> SqlError:
    pairs = zip(key_types(table), key, strict=True)
    names = ", ".join(part.label for part in table.partition_key)
    values = ", ".join(
        "null" if value is None else format_text(type_, value, x.env) for type_, value in pairs
    )
    detail = f"Partition key of the failing row contains ({names}) = ({values})."
    return sql_error(
        SqlState.CHECK_VIOLATION,
        f'no partition of relation "{table.name}" found for row',
        detail=detail,
        **table_fields(table),
    ).restrict_detail_to(table, [column.position for column in table.columns if not column.hidden])
