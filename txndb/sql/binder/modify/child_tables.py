"""Binds the constraints, generated columns and keys that DML needs for each partition or inheritance child.

INSERT INTO p VALUES (1), where p has the partitions p1 and p2
=> an InsertPlan for p1 or p2 when a row first goes there, with its own CHECKs and partition constraint
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from txndb.sql.binder.modify.dml import BoundDml, DmlBinder, default_of
from txndb.sql.binder.modify.fk_relations import ForeignKeyLookups
from txndb.sql.binder.query.from_clause import make_scan, over_columns
from txndb.sql.binder.query.inheritance import (
    AncestorKey,
    ancestor_keys,
    levels_of,
    partition_condition,
    routes_to,
    stored_row,
)
from txndb.sql.binder.scope import BindContext
from txndb.sql.bridge import with_yield_points, yield_point
from txndb.sql.catalog.descriptors import IndexDesc, TableDesc, is_rowid
from txndb.sql.catalog.hierarchy import Hierarchy, hierarchy, is_plain
from txndb.sql.catalog.publications import use_publications
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.plan.expr import Col, Const, Expr, columns_of, transform
from txndb.sql.plan.logical import StatementKind
from txndb.sql.plan.physical import (
    NO_INDEX,
    PARTITION_CHECK,
    POLICY_CHECK,
    ConflictClause,
    ConstantRows,
    InheritancePlan,
    InsertPlan,
)
from txndb.sql.types.core import TEXT


def bind_child_tables(st: BindContext, bound: BoundDml) -> InheritancePlan:
    """Bind what is needed to write to the tables that store the rows of a partitioned or inherited DML target.

    `bound` was bound against the append relation, which presents the parent and all its descendants as one table.
    """
    tables = hierarchy(st.catalog, bound.table)
    table = tables.root
    st.hierarchies.add(tables)
    exprs = over_columns(st, bound.table, bound.columns)
    levels = levels_of(exprs, tables)
    assigned = [position for position, _ in bound.assignments]
    keyed = {
        col.name for key in levels.keys.values() for part in key.exprs for col in columns_of(part).values()
    }
    may_move = any(table.column_at(position).name in keyed for position in assigned)
    has_triggers = any(child.triggers for child in tables.examples.values())
    st.calls |= may_move or bound.conflict is not None or has_triggers
    st.relations.update(dict.fromkeys(tables.stored_ids))
    look_ups = [_use_publications]
    if bound.kind != StatementKind.DELETE:
        look_ups.append(_use_parents)
    if bound.kind != StatementKind.INSERT or bound.conflict is not None:
        look_ups.append(_use_children)
    for look_up in look_ups:
        st.catalog.cached((look_up, table.id), partial(look_up, table))
    return InheritancePlan(table, levels, partition_condition(exprs, table), _ChildTargets(st, bound, tables))


def _stored_tables(table: TableDesc, catalog: Catalog) -> Iterator[TableDesc]:
    return with_yield_points(hierarchy(catalog, table).stored.values(), 1)


def _use_publications(table: TableDesc, catalog: Catalog) -> None:
    for child in _stored_tables(table, catalog):
        use_publications(catalog, child.id)


def _use_parents(table: TableDesc, catalog: Catalog) -> None:
    lookups = ForeignKeyLookups(catalog)
    for child in _stored_tables(table, catalog):
        lookups.use_parents(child)


def _use_children(table: TableDesc, catalog: Catalog) -> None:
    lookups = ForeignKeyLookups(catalog)
    for child in _stored_tables(table, catalog):
        lookups.use_children(child)


class _BoundShape(NamedTuple):
    """The plan for the tables of one shape, without the checks and arbiters in which they differ."""

    plan: InsertPlan
    columns: tuple[Col, ...]
    ancestors: list[AncestorKey]


class _ChildTargets:
    """Makes the plan of any table from that of its shape, in whichever session first writes to the table."""

    def __init__(self, st: BindContext, bound: BoundDml, tables: Hierarchy) -> None:
        self.table_ids = tables.stored_ids
        self._bound = bound
        self._tables = tables
        self._shapes = {shape: _bind_shape(st, bound, table) for shape, table in tables.examples.items()}
        self._new_context = st.without_session()

    def plan(self, table_id: int, conflict: ConflictClause | None) -> InsertPlan:
        st = self._new_context()
        table = self._tables.stored[table_id]
        plan, columns, ancestors = self._shapes[self._tables.shapes[table_id]]
        checks = [*_policy_checks(self._bound, table, columns), *_own_checks(st, table, columns, plan.checks)]
        if ancestors:
            checks.append((PARTITION_CHECK, routes_to(table_id, list(self._own(table, ancestors)))))
        if conflict is not None:
            own = [index.id for index in table.all_indexes if self._is_part(table, index, conflict.arbiters)]
            conflict = ConflictClause(NO_INDEX if conflict.arbiters == NO_INDEX else tuple(own), False)
        cells = list(plan.from_root)
        for column in filter(is_rowid, table.columns):
            cells[column.position] = default_of(st, column)
        return replace(plan, table=table, checks=tuple(checks), conflict=conflict, from_root=tuple(cells))

    def _own(self, table: TableDesc, ancestors: list[AncestorKey]) -> Iterator[AncestorKey]:
        """Yield the keys of a table's ancestors, given those of another table of its shape."""
        tables = self._tables
        for ancestor in ancestors:
            if table is tables.root:
                yield ancestor
            else:
                table = tables.tables[table.parent_ids[0]]
                yield AncestorKey(table.id, tables.bounds[table.id], ancestor.key)

    def _is_part(self, table: TableDesc, index: IndexDesc, wanted_ids: tuple[int, ...]) -> bool:
        """Whether the index is a partition, at any depth, of one of the wanted indexes of the statement's target."""
        if not index.parent_id or table is self._tables.root:
            return False
        parent = self._tables.tables[table.parent_ids[0]]
        above = next((one for one in parent.all_indexes if one.stable_id == index.parent_id), None)
        return above is not None and (above.id in wanted_ids or self._is_part(parent, above, wanted_ids))


def _own_checks(
    st: BindContext, table: TableDesc, cols: tuple[Col, ...], of_shape: Sequence[tuple[str, Expr]]
) -> Sequence[tuple[str, Expr]]:
    """Return the checks of a table's shape together with its plain ones, in the order of their names."""
    plain = tuple(check for check in table.checks if is_plain(table, check))
    if not plain:
        return of_shape
    own = DmlBinder(st).checks(replace(table, checks=plain, bound=None), cols)
    return sorted((*of_shape, *own), key=lambda check: check[0])


def _bind_shape(st: BindContext, bound: BoundDml, table: TableDesc) -> _BoundShape:
    yield_point(len(table.columns))
    binder = DmlBinder(st)
    cols = make_scan(st, table, table.name).columns
    given = {c.name: col for c, col in zip(bound.table.columns, bound.columns, strict=True) if not c.hidden}
    cells: list[Expr] = [Const(TEXT, None)] * table.next_position
    for column in table.columns:
        if is_rowid(column):
            cells[column.position] = default_of(st, column)
        elif not column.hidden and column.name in given:
            cells[column.position] = given[column.name]
    checks = tuple(check for check in table.checks if not is_plain(table, check))
    plan = InsertPlan(
        table=table,
        source=ConstantRows(layout={}, width=len(cells), exprs=()),
        layout={col.id: c.position for c, col in zip(table.columns, cols, strict=True)},
        checks=binder.checks(replace(table, checks=checks, bound=None), cols),
        generated=binder.generated(table, cols),
        from_root=tuple(cells),
    )
    return _BoundShape(plan, cols, ancestor_keys(over_columns(st, table, cols, "check constraints"), table))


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
