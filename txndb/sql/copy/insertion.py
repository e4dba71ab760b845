"""The INSERT through which parsed rows are written, by COPY FROM and by subscriptions."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from operator import add
from typing import NoReturn

from txndb.exceptions import SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.catalog.descriptors import column_type, is_rowid
from txndb.sql.catalog.virtual import session_of
from txndb.sql.executor.codegen import Batch, Codegen, batch_project, row_condition
from txndb.sql.executor.executable import Executable
from txndb.sql.executor.operators.base import Rows
from txndb.sql.executor.sequences.demand import announcing
from txndb.sql.large_values import paced
from txndb.sql.parse import ast
from txndb.sql.plan.expr import Call, Case, Col, Const, Expr, Let, Param, columns_of, transform
from txndb.sql.plan.physical import ConstantRows, InsertPlan
from txndb.sql.types.context import EvalContext
from txndb.sql.types.core import BOOL


def insert_statement(
    table: ast.Name, columns: tuple[str, ...], position: int = 0, *, with_defaults: bool = False
) -> ast.Insert:
    """Return an INSERT of one row of parameters. `with_defaults` adds a second row, of DEFAULT."""
    row = tuple(ast.Param(index=i) for i in range(1, len(columns) + 1))
    return ast.Insert(
        table=table,
        alias=None,
        columns=columns,
        column_positions=(0,) * len(columns),
        overriding="SYSTEM",
        source=ast.Query(
            body=ast.Values(rows=(row, (ast.Default(),) * len(row)) if with_defaults else (row,))
        ),
        pos=position,
    )


def stored_cells(plan: InsertPlan) -> list[Expr]:
    """Return an expression over a parsed row for each position of the stored row."""
    assert isinstance(plan.source, ConstantRows)
    cells: list[Expr] = []
    for cell in plan.source.exprs[0]:
        inner = cell
        while isinstance(inner, Call) and inner.cast:
            inner = inner.args[0]
        plain = Col(inner.type, inner.index) if isinstance(inner, Param) else None
        cells.append(
            plain or transform(cell, lambda e: Col(e.type, e.index) if isinstance(e, Param) else None)
        )
    return cells


def _without_default(column: str) -> NoReturn:
    detail = f'Column "{column}" has no default value.'
    raise sql_error(SqlState.BAD_COPY_FILE_FORMAT, "unexpected default marker in COPY data", detail=detail)


def copied_cells(plan: InsertPlan, count: int) -> list[Expr]:
    """Return `stored_cells` for `count` columns. If the plan has defaults, flags after those columns select them."""
    cells = stored_cells(plan)
    assert isinstance(plan.source, ConstantRows)
    for defaults in plan.source.exprs[1:]:
        for position, default in enumerate(defaults):
            for at in columns_of(cells[position]):
                unchecked = default
                while isinstance(unchecked, Let):
                    unchecked = unchecked.value
                chosen = default
                if isinstance(unchecked, Const) and unchecked.value is None:
                    fail = partial(_without_default, plan.table.column_at(position).name)
                    chosen = Call(default.type, "no default", (), fail, volatility="v")
                cells[position] = Case(default.type, ((Col(BOOL, count + at), chosen),), cells[position])
    return cells


def stored_rows(found: Executable) -> Batch:
    """Return a function that turns parsed COPY rows into stored rows, with defaults for the omitted columns.

    The plan is an INSERT of one row of parameters. Each parameter becomes a column of the parsed rows, whose values
    already have the table's types.
    """
    plan = found.plan.root
    assert isinstance(plan, InsertPlan)
    count = len(found.param_types)
    cells = copied_cells(plan, count)
    assert isinstance(plan.source, ConstantRows)
    count *= len(plan.source.exprs)
    gen = Codegen({at: at for at in range(count + 1)}, 0)
    rowid = next(filter(is_rowid, plan.table.columns), None)
    if rowid is None:
        return announcing(batch_project(gen, cells), cells)
    cells[rowid.position] = Col(column_type(rowid), count)
    project = announcing(batch_project(gen, cells), cells)
    floor = rowid.min_rowid

    def with_rowids(rows: Sequence[tuple[Datum, ...]], params: Sequence[Datum], context: EvalContext) -> Rows:
        """Allocate the hidden row ids of a whole batch, append them as a column, and build the stored rows."""
        rowids = session_of(context).sequences.next_rowids(len(rows), floor)
        return project(list(map(add, rows, zip(rowids))), params, context)

    return with_rowids


def row_filter(found: Executable) -> Callable[[Rows, Sequence[Datum], EvalContext], list[int]] | None:
    """Return a function that lists the indexes of the stored rows that pass COPY's WHERE, if it has one."""
    plan = found.plan.root
    assert isinstance(plan, InsertPlan)
    if plan.copy_filter is None:
        return None
    holds = row_condition(Codegen({at: at for at in range(plan.table.next_position)}, 0), (plan.copy_filter,))

    def passing(rows: Rows, params: Sequence[Datum], context: EvalContext) -> list[int]:
        indexes = []
        for at, row in enumerate(paced(rows)):
            try:
                if holds(row, params, context):
                    indexes.append(at)
            except SqlError as error:
                error.row = at
                raise
        return indexes

    return passing
