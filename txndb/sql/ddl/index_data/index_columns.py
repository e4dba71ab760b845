"""The hidden generated columns that represent the expressions of expression indexes and the predicates of partial ones.

With these columns in a row, keys and uniqueness work as for any other index. As in CockroachDB, such a column is
virtual: it belongs to one index, and its values are stored with that index (`executor.indexes.index_values`), not in
the table's rows. It is renumbered as needed to stay after the stored columns. An index from before cluster version 5
uses stored columns instead, which it may share with other indexes.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import nullcontext

from msgspec.structs import replace

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.binder.modify.dml import guarded_by_predicates
from txndb.sql.binder.printing import definition_sql
from txndb.sql.catalog.definitions import Definition
from txndb.sql.catalog.descriptors import ColumnDesc, IndexDesc, TableDesc, holds_index_expression
from txndb.sql.catalog.rowtypes import stored_fields
from txndb.sql.catalog.virtual import CatalogContext
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.expressions.definitions import bind_index_expression, define_over, syntax_of
from txndb.sql.ddl.objects.collations import column_for
from txndb.sql.executor.codegen import Codegen, Row, batch_assign
from txndb.sql.executor.sequences.demand import announcing
from txndb.sql.parse import ast
from txndb.sql.plan.expr import Expr
from txndb.sql.types.core import BOOL, UNKNOWN, element_of

Values = dict[int, Expr]
"""A map from a column's position to the expression that computes its value from the row's other columns."""
Transform = Callable[[list[Row]], Awaitable[list[Row]]]


def add_index_column(
    c: DdlContext, table: TableDesc, expr: ast.Expr, bound: Expr, clause: str
) -> tuple[TableDesc, int]:
    """Return the table with a hidden column for an expression, and the column's position."""
    type_ = BOOL if bound.type.oid == UNKNOWN.oid else bound.type
    if (element_of(type_) or type_).category == "P":
        raise sql_error(SqlState.INVALID_TABLE_DEFINITION, f"an index expression has pseudo-type {type_}")
    definition = define_over(c.statement(), table, expr, clause)
    made = replace(
        column_for(c, table.next_position, expression_name(c, table, definition), type_),
        hidden=True,
        generated=definition,
        fields=stored_fields(c.catalog, type_.oid),
        virtual=True,
        has_routine_collations=True,
    )
    return replace(table, columns=(*table.columns, made), next_position=made.position + 1), made.position


def expression_name(c: DdlContext, table: TableDesc, expression: Definition | None) -> str:
    """Return the name of the hidden column of an index expression. Messages and EXPLAIN show it."""
    assert expression is not None
    return f"({definition_sql(CatalogContext(c.catalog, c.info, virtual=c.virtual), expression, table)})"


def drop_unused_columns(table: TableDesc) -> TableDesc:
    """Return the table without the hidden columns that no index uses any more."""
    used = {position for index in table.indexes for position in index.inputs}
    columns = tuple(one for one in table.columns if not holds_index_expression(one) or one.position in used)
    return move_index_columns(replace(table, columns=columns), table.stored_width, table.stored_width)


def reserve_position(table: TableDesc) -> tuple[TableDesc, int]:
    """Return the table with a free position after its stored columns, and that position."""
    position = table.stored_width
    return move_index_columns(table, position, position + 1), position


def move_index_columns(table: TableDesc, start: int, to: int) -> TableDesc:
    """Renumber the columns at or after position `start` consecutively from `to`, and update the indexes to match.

    These must be hidden index columns, whose values no stored row contains.
    """
    moving = [column.position for column in table.columns if column.position >= start]
    moves = {position: to + n for n, position in enumerate(moving)}

    def moved(position: int) -> int:
        return moves.get(position, position)

    return replace(
        table,
        columns=tuple(replace(column, position=moved(column.position)) for column in table.columns),
        indexes=tuple(
            replace(index, columns=tuple(map(moved, index.columns)), where=moved(index.where))
            for index in table.indexes
        ),
        next_position=to + len(moving),
    )


def with_new_column(table: TableDesc, column: ColumnDesc) -> TableDesc:
    """Return the table with a column at the position that `reserve_position` has freed."""
    return replace(table, columns=tuple(sorted((*table.columns, column), key=lambda one: one.position)))


def bind_index_columns(c: DdlContext, table: TableDesc, indexes: Sequence[IndexDesc]) -> Values:
    """Bind the expressions of the hidden columns that these indexes use."""
    if not any(holds_index_expression(table.column_at(at)) for index in indexes for at in index.inputs):
        return {}
    st = c.statement()
    bound = {
        column.position: bind_index_expression(
            st, table, syntax_of(c.catalog, column.generated, table), "index expressions"
        )
        for column in filter(holds_index_expression, table.columns)
    }
    bound = guarded_by_predicates(table, bound)
    return {at: bound[at] for index in indexes for at in index.inputs if at in bound}


def row_codegen(table: TableDesc) -> Codegen:
    """Return a code generator for expressions over stored rows, in which a column's id is its position."""
    return Codegen({column.position: column.position for column in table.columns}, 0)


def computing(c: DdlContext, table: TableDesc, values: Values) -> Transform:
    """Return an async function that takes a batch of the table's rows, and returns them with the columns in `values`
    computed.
    """
    assign = batch_assign(row_codegen(table), list(values.items()), table.next_position) if values else None
    if assign is not None:
        assign = announcing(assign, values.values())
    is_for_indexes = all(
        holds_index_expression(column) for column in table.columns if column.position in values
    )

    async def compute(rows: list[Row]) -> list[Row]:
        if assign is None:
            return rows
        with c.maintaining(table), c.with_maintenance_path() if is_for_indexes else nullcontext():
            return await c.x.map(assign, rows)

    return compute


def computing_virtual(c: DdlContext, table: TableDesc, indexes: Sequence[IndexDesc]) -> Transform:
    """Return an async function that adds the values of these indexes' expressions and predicates to a batch of decoded
    rows.
    """
    values = bind_index_columns(c, table, indexes)
    return computing(c, table, {at: value for at, value in values.items() if table.column_at(at).virtual})
