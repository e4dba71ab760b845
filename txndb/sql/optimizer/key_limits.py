"""Turns comparisons of `txndb_key` into limits on the keys that a scan of the primary index reads (rule U7).

SELECT * FROM t WHERE txndb_key >= $1 AND txndb_key < $2
=> a scan of the part of the table that lies between these two keys
"""

from __future__ import annotations

from collections.abc import Sequence

from txndb.sql.binder.scalar.row_keys import ChildRowKey, RowKey, is_row_key, row_key_of
from txndb.sql.optimizer.conditions import COMMUTED
from txndb.sql.plan.expr import Call, Expr, columns_of, is_volatile, transform
from txndb.sql.plan.logical import Scan
from txndb.sql.plan.physical import KeyLimit
from txndb.sql.types.core import BYTEA


def find_key_limits(scan: Scan, conditions: Sequence[Expr]) -> dict[int, KeyLimit]:
    """Return the limit that is equivalent to each comparison of the scan's own `txndb_key`, by the comparison's id."""
    limits = {}
    for condition in conditions:
        if isinstance(condition, Call) and condition.operator and condition.name in COMMUTED:
            left, right = condition.args
            if is_row_key(left) and _is_limit(scan, left, right):
                limits[id(condition)] = KeyLimit(condition.name, right)
            elif is_row_key(right) and _is_limit(scan, right, left):
                limits[id(condition)] = KeyLimit(COMMUTED[condition.name], left)
    return limits


def _is_limit(scan: Scan, key: Expr, value: Expr) -> bool:
    is_own = isinstance(key, Call) and isinstance(key.fn, RowKey) and key.fn.table.id == scan.table.id
    is_constant = value.type.oid == BYTEA.oid and not columns_of(value) and not is_volatile(value)
    return is_own and is_constant and key == row_key_of(scan)


def with_child_key(condition: Expr, parent: Scan, child: Scan) -> Expr:
    """Replace the `txndb_key` of a parent table by that of a child, so that it can limit the child's scan."""

    def of_child(expr: Expr) -> Expr | None:
        if isinstance(expr, Call) and isinstance(expr.fn, ChildRowKey) and expr.args == parent.columns[-2:]:
            return row_key_of(child)
        return None

    return transform(condition, of_child)
