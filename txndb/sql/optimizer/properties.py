"""Facts about the rows of a logical plan that hold whatever its physical plan is."""

from __future__ import annotations

from collections.abc import Collection, Iterable

from txndb.sql.catalog.key_versions import has_outdated_keys
from txndb.sql.optimizer.conditions import as_column, equal_sides, join_pair
from txndb.sql.plan import logical as lo
from txndb.sql.plan.expr import Col, Expr, columns_of, conjuncts
from txndb.sql.plan.logical import JoinKind


def ids_of(node: lo.Logical) -> set[int]:
    """Return the ids of the operator's columns."""
    return {column.id for column in node.columns}


def by_position(scan: lo.Scan) -> dict[int, Col]:
    """Return the scan's column for each position of its table."""
    return {column.position: col for column, col in zip(scan.table.columns, scan.columns, strict=True)}


def constant_columns(conditions: Iterable[Expr]) -> dict[int, Expr]:
    """Return the columns that the conditions equate with a value that is the same for all rows, and that value."""
    constants = {}
    for sides in filter(None, map(equal_sides, conjuncts(*conditions))):
        for side, value in (sides, sides[::-1]):
            if (column := as_column(side)) is not None and not columns_of(value):
                constants[column.id] = value
    return constants


def unique_keys(scan: lo.Scan) -> list[set[int]]:
    """Return the sets of columns, by id, whose values other than NULL identify a row of a plain table."""
    if scan.child_scans is not None:
        return []
    columns = by_position(scan)
    indexes = (index for index in scan.table.all_indexes if index.unique and index.valid and index.where < 0)
    return [
        {columns[position].id for position in index.columns}
        for index in indexes
        if not has_outdated_keys(scan.table, index)
    ]


def is_unique(node: lo.Logical, ids: Collection[int]) -> bool:
    """Whether these columns form a unique key of the plan's rows, ignoring rows with NULL in them."""
    match node:
        case lo.Scan():
            fixed_ids = {*ids, *constant_columns(node.filters)}
            return any(key <= fixed_ids for key in unique_keys(node))
        case lo.Project():
            definitions = node.definitions()
            below = (as_column(definitions[column_id]) for column_id in ids if column_id in definitions)
            return is_unique(node.input, {column.id for column in below if column is not None})
        case lo.Aggregation():
            return all(column.id in ids for column in node.columns[: len(node.keys)])
        case lo.Distinct():
            return all(isinstance(key, Col) and key.id in ids for key in node.on or node.columns)
        case lo.SetOp(all=False):
            return all(column.id in ids for column in node.columns)
        case (
            lo.Filter()
            | lo.Barrier()
            | lo.Sort()
            | lo.Limit()
            | lo.Window()
            | lo.Join(kind=JoinKind.SEMI | JoinKind.ANTI)
        ):
            return is_unique(node.inputs()[0], ids)
        case lo.Join(kind=JoinKind.INNER | JoinKind.LEFT):
            return matches_once(node.right, node.conditions) and is_unique(node.left, ids)
    return False


def matches_once(right: lo.Logical, conditions: Iterable[Expr]) -> bool:
    """Whether the conditions of a join let a left row match at most one right row."""
    ids = ids_of(right)
    pairs = filter(None, (join_pair(condition, ids) for condition in conjuncts(*conditions)))
    return is_unique(right, {column.id for _, side in pairs if (column := as_column(side)) is not None})


def has_own_order(node: lo.Logical) -> bool:
    """Whether users may rely on the order of the rows, as they do for ORDER BY, VALUES and functions."""
    match node:
        case lo.Scan() | lo.VirtualScan() | lo.Aggregation():
            return False
        case lo.Join():
            return node.keeps_order
        case lo.Filter() | lo.Project() | lo.Barrier() | lo.Limit() | lo.Distinct() | lo.ClaimRows():
            return has_own_order(node.input)
        case lo.Apply():
            return has_own_order(node.input) or (node.kind.is_lateral and has_own_order(node.subplan))
    return True


def has_locks(node: lo.Logical) -> bool:
    """Whether the plan locks rows, as a locking clause and the target of DML do."""
    return any(
        isinstance(operator, lo.Scan) and bool(operator.lock or operator.wait_policy)
        for operator in lo.walk_plan(node)
    )
