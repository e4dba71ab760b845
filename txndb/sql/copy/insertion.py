"""The INSERT through which parsed rows are written, by COPY FROM and by subscriptions."""

from __future__ import annotations

from collections.abc import Sequence
from operator import add

from txndb.primitives.datum import Datum
from txndb.sql.catalog.descriptors import column_type, is_rowid
from txndb.sql.catalog.virtual import session_of
from txndb.sql.executor.codegen import Batch, Codegen, batch_project
from txndb.sql.executor.executable import Executable
from txndb.sql.executor.operators.base import Rows
from txndb.sql.parse import ast
from txndb.sql.plan.expr import Call, Col, Expr, Param, transform
from txndb.sql.plan.physical import ConstantRows, InsertPlan
from txndb.sql.types.context import EvalContext


def insert_statement(table: ast.Name, columns: tuple[str, ...], position: int = 0) -> ast.Insert:
    """Return an INSERT of one row of parameters."""
    row = tuple(ast.Param(index=i) for i in range(1, len(columns) + 1))
    return ast.Insert(
        table=table,
        alias=None,
        columns=columns,
        column_positions=(0,) * len(columns),
        overriding="SYSTEM",
        source=ast.Query(body=ast.Values(rows=(row,))),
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


def stored_rows(found: Executable) -> Batch:
    """Return a function that turns parsed COPY rows into stored rows, with defaults for the omitted columns.

    The plan is an INSERT of one row of parameters. Each parameter becomes a column of the parsed rows, whose values
    already have the table's types.
    """
    plan = found.plan.root
    assert isinstance(plan, InsertPlan)
    count = len(found.param_types)
    cells = stored_cells(plan)
    gen = Codegen({at: at for at in range(count + 1)}, 0)
    rowid = next(filter(is_rowid, plan.table.columns), None)
    if rowid is None:
        return batch_project(gen, cells)
    cells[rowid.position] = Col(column_type(rowid), count)
    project = batch_project(gen, cells)
    floor = rowid.min_rowid

    def with_rowids(rows: Sequence[tuple[Datum, ...]], params: Sequence[Datum], context: EvalContext) -> Rows:
        """Allocate the hidden row ids of a whole batch, append them as a column, and build the stored rows."""
        rowids = session_of(context).sequences.next_rowids(len(rows), floor)
        return project(list(map(add, rows, zip(rowids))), params, context)

    return with_rowids
