"""A FROM item whose rows were computed before its statement runs, such as rows that were read from the past."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable

from txndb.primitives.datum import Datum
from txndb.sql.binder.scope import BindContext, Scope
from txndb.sql.catalog.virtual import INTERNAL, VirtualColumn, VirtualTable
from txndb.sql.parse import ast
from txndb.sql.plan.logical import VirtualScan
from txndb.sql.plan.physical import OutputColumn


class ComputedRows(ast.FromItem, frozen=True, eq=False):
    """The parser never makes this node. A plan that scans it holds the rows, and must not be cached."""

    name: str
    columns: tuple[OutputColumn, ...]
    batches: Callable[[], AsyncIterator[list[tuple[Datum, ...]]]]

    def target(self, number: int, position: int = 0) -> ast.Target:
        """Return the item of a select list that yields one of the columns."""
        reference = ast.ColumnRef((_column_name(number),), pos=position)
        return ast.Target(reference, self.columns[number].name, pos=position)


def _column_name(number: int) -> str:
    return f"column{number + 1}"


def bind_computed_rows(st: BindContext, item: ComputedRows, scope: Scope) -> VirtualScan:
    cols = tuple(st.new_col(column.type, _column_name(at)) for at, column in enumerate(item.columns))
    st.domains.update((col.id, column.domain_id) for col, column in zip(cols, item.columns, strict=True))
    scope.add_table(item.name, [col.name for col in cols], cols)
    table = VirtualTable(
        item.name,
        INTERNAL,
        tuple(VirtualColumn(col.name, col.type.oid) for col in cols),
        rows=lambda *_: (),
        stored_rows=lambda *_: item.batches(),
    )
    return VirtualScan(cols, table, item.name)
