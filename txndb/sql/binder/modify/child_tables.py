"""Binds the constraints, generated columns and keys that DML needs for each partition or inheritance child.

INSERT INTO p VALUES (1), where p has the partitions p1 and p2
=> one InsertPlan for p1 and one for p2, each with its own CHECKs and partition constraint
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence

from txndb.sql.binder.modify.dml import BoundDml, DmlBinder, default_of
from txndb.sql.binder.modify.fk_relations import use_children, use_parents
from txndb.sql.binder.query.from_clause import make_scan, over_columns
from txndb.sql.binder.query.inheritance import levels_of, partition_condition, stored_row
from txndb.sql.binder.scope import BindContext
from txndb.sql.catalog.descriptors import IndexDesc, TableDesc, is_rowid
from txndb.sql.catalog.inheritance import parent_index, parents_of, storage_tables_of, table_of
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.plan.expr import Col, Const, Expr, columns_of, transform
from txndb.sql.plan.logical import StatementKind
from txndb.sql.plan.physical import POLICY_CHECK, ConflictClause, ConstantRows, InheritancePlan, InsertPlan
from txndb.sql.types.core import TEXT


def bind_child_tables(st: BindContext, bound: BoundDml) -> InheritancePlan:
    """Bind a separate plan for each table that stores the rows of a partitioned or inherited DML target.

    `bound` was bound against the append relation, which presents the parent and all its descendants as one table.
    """
    table = table_of(st.catalog, bound.table.id)
    exprs = over_columns(st, bound.table, bound.columns)
    levels = levels_of(exprs, table)
    assigned = [position for position, _ in bound.assignments]
    keyed = {col.name for level in levels.values() for part in level.key for col in columns_of(part).values()}
    may_move = any(table.column_at(position).name in keyed for position in assigned)
    children = storage_tables_of(st.catalog, table)
    st.calls |= may_move or bound.conflict is not None or any(child.triggers for child in children)
    plans = {child.id: _bind_child(st, bound, child) for child in children}
    return InheritancePlan(table, levels, partition_condition(exprs, table), plans)


def _bind_child(st: BindContext, bound: BoundDml, table: TableDesc) -> InsertPlan:
    st.relations[table.id] = None
    if bound.kind != StatementKind.DELETE:
        use_parents(st.catalog, table)
    if bound.kind != StatementKind.INSERT or bound.conflict is not None:
        use_children(st.catalog, table)
    binder = DmlBinder(st)
    cols = make_scan(st, table, table.name).columns
    given = {c.name: col for c, col in zip(bound.table.columns, bound.columns, strict=True) if not c.hidden}
    cells: list[Expr] = [Const(TEXT, None)] * table.next_position
    for column in table.columns:
        if is_rowid(column):
            cells[column.position] = default_of(st, column)
        elif not column.hidden and column.name in given:
            cells[column.position] = given[column.name]
    conflict = None
    if bound.conflict is not None:
        wanted = bound.conflict.arbiters
        arbiters = [i.id for i in (table.primary, *table.indexes) if _is_part(st.catalog, table, i, wanted)]
        conflict = ConflictClause(tuple(arbiters), False)
    return InsertPlan(
        table=table,
        source=ConstantRows(layout={}, width=len(cells), exprs=()),
        layout={col.id: c.position for c, col in zip(table.columns, cols, strict=True)},
        checks=(*_policy_checks(bound, table, cols), *binder.checks(table, cols)),
        generated=binder.generated(table, cols),
        conflict=conflict,
        from_root=tuple(cells),
    )


def _policy_checks(bound: BoundDml, table: TableDesc, cols: Sequence[Col]) -> Iterator[tuple[str, Expr]]:
    """Yield the row-level security checks of the statement's target, rewritten to read the child table's columns.

    They are evaluated on the child's row because the child's triggers may have changed it.
    """
    own = {c.name: col for c, col in zip(table.columns, cols, strict=True) if not c.hidden}
    same: dict[int, Expr] = {col.id: own[col.name] for col in bound.columns[:-2]}
    same[bound.columns[-2].id] = Const(bound.columns[-2].type, table.id)
    same[bound.columns[-1].id] = stored_row(table, cols)
    for name, test in bound.checks:
        if name.startswith(POLICY_CHECK):
            yield name, transform(test, lambda part: same.get(part.id) if isinstance(part, Col) else None)


def _is_part(catalog: Catalog, table: TableDesc, index: IndexDesc, wanted: Collection[int]) -> bool:
    """Whether the index is a partition, at any depth, of one of the `wanted` indexes."""
    above = parent_index(catalog, table, index)
    return above is not None and (
        above.id in wanted or _is_part(catalog, parents_of(catalog, table)[0], above, wanted)
    )
