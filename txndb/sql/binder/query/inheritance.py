"""Treats a table and all its partitions or inheritance children as one table, called the append relation.

Statements are bound against a synthetic descriptor (see `expand_inheritance`). It has the parent's columns, plus two
hidden ones: the id of the table that stores a row, and the row as that table stores it. The scan stays one node through
all rewrite rules, and physical planning turns it into one scan per table.

    SELECT a FROM p, where p has the partitions p1 and p2
    => Scan(p) with the child scans Scan(p1) and Scan(p2)
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Final

from msgspec.structs import replace

from txndb.primitives.datum import Datum
from txndb.sql.binder.definitions.restorer import restore
from txndb.sql.binder.scalar.expressions import ExprBinder
from txndb.sql.catalog.descriptors import ALWAYS_NULL, ColumnDesc, TableDesc
from txndb.sql.catalog.inheritance import ancestors_of, hierarchy_of, visible_columns
from txndb.sql.catalog.partition_bounds import PartitionBounds, bounds_of
from txndb.sql.plan.expr import And, Call, Col, Const, Expr
from txndb.sql.plan.logical import PartitionLevel
from txndb.sql.types.core import BOOL, OID, RECORD, TEXT

TABLEOID: Final = "tableoid"


def has_descendants(table: TableDesc, *, only: bool) -> bool:
    """Whether the table's name also covers the rows of partitions or inheritance children."""
    return bool(table.strategy or (table.child_ids and not only))


def expand_inheritance(table: TableDesc) -> TableDesc:
    """Return a synthetic descriptor that presents a table and all its descendants as one table.

    Two hidden columns follow the table's own: the id of the table that stores a row, and the row as that table stores
    it.
    """
    at = table.next_position
    place = (
        ColumnDesc(at, TABLEOID, OID.oid, hidden=True, generated=ALWAYS_NULL),
        ColumnDesc(at + 1, "", RECORD.oid, hidden=True, generated=ALWAYS_NULL),
    )
    columns = [
        replace(column, not_null=False, not_null_constraint=None)
        for column in visible_columns(table).values()
    ]
    return replace(
        table,
        columns=(*columns, *place),
        next_position=at + 2,
        primary=table.primary if table.has_primary_key else replace(table.primary, columns=(at, at + 1)),
        indexes=(),
    )


def is_append_rel(table: TableDesc) -> bool:
    return table.columns[-1].type_oid == RECORD.oid


def key_of(table: TableDesc, cols: Sequence[Col]) -> tuple[Col, ...]:
    """Return the columns of a scan that identify a row."""
    if is_append_rel(table):
        return tuple(cols[-2:])
    positions = [column.position for column in table.columns]
    return tuple([cols[positions.index(position)] for position in table.primary.columns])


def stored_row(table: TableDesc, cols: Sequence[Col]) -> Expr:
    """Return an expression that packs a child table's columns into one tuple, indexed by column position.

    This is the value of the last hidden column that `expand_inheritance` adds.
    """
    known = {column.position: col for column, col in zip(table.columns, cols, strict=True)}
    cells = tuple(known.get(position, Const(TEXT, None)) for position in range(table.next_position))
    return Call(RECORD, "stored", cells, lambda *row: row, strict=False)


def partition_key(exprs: ExprBinder, table: TableDesc) -> tuple[Expr, ...]:
    """Bind a table's partition key over the columns of any table in its hierarchy."""
    return tuple(
        exprs.bind_known(restore(exprs.st.catalog, part.expression, table)) for part in table.partition_key
    )


def levels_of(exprs: ExprBinder, table: TableDesc) -> dict[int, PartitionLevel]:
    """Return the `PartitionLevel` of this table and of each partitioned table below it, by table id."""
    return {one.id: _level_of(exprs, one) for one in hierarchy_of(exprs.st.catalog, table) if one.strategy}


def _level_of(exprs: ExprBinder, table: TableDesc) -> PartitionLevel:
    catalog = exprs.st.catalog
    count_before = exprs.st.session_value_count
    key = partition_key(exprs, table)
    may_prune = exprs.st.session_value_count == count_before
    level = PartitionLevel(table, bounds_of(catalog, table), key, may_prune=may_prune)
    newer = catalog.newer_facts_of(table.id)
    if newer is None or not newer.moved_child_ids:
        return level
    former_bounds = PartitionBounds(table, newer.former_children)
    return replace(level, moved_ids=newer.moved_child_ids, former_bounds=former_bounds)


def partition_condition(exprs: ExprBinder, table: TableDesc) -> Expr:
    """Bind the partition constraint: whether a row routes to this table at every level. It is never NULL."""
    catalog = exprs.st.catalog
    tests = []
    for parent in ancestors_of(catalog, table):
        takes = partial(_takes, bounds_of(catalog, parent), table.id)
        tests.append(Call(BOOL, f"is in {table.id}", partition_key(exprs, parent), takes, strict=False))
        table = parent
    return And(BOOL, tuple(tests)) if len(tests) > 1 else tests[0] if tests else Const(BOOL, True)


def _takes(partition_bounds: PartitionBounds, table_id: int, *key: Datum) -> bool:
    return partition_bounds.find(key) == table_id
