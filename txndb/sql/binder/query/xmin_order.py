"""Refuses queries that order rows by `xmin`, as tools do to find the rows that have changed since their last run.

Here `xmin` is a checksum of the row, so such a query would return an arbitrary share of those rows.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from txndb.exceptions import FeatureNotSupportedError
from txndb.sql.plan.expr import Aggregate, Call, Col, Expr, MinMax, Quantified, WindowCall, walk
from txndb.sql.plan.logical import Aggregation, Logical, Project, SetOp, Shared, Sort, exprs_of, walk_plan
from txndb.sql.types.core import BOOL

_ORDERING: Final = ("<", "<=", ">", ">=", "min", "max")


def refuse_order_by_xmin(plan: Logical) -> None:
    """Raise 0A000 if a plan sorts by a number that is derived from a table's `xmin`, or compares one for order."""
    nodes = list(walk_plan(plan))
    definitions = [pair for node in nodes for pair in _definitions(node)]
    derived_ids: set[int] = set()

    def is_derived(expr: Expr) -> bool:
        if isinstance(expr, Col):
            return expr.id in derived_ids
        is_xmin = isinstance(expr, Call) and expr.name == "xmin"
        return is_xmin or (expr.type.oid != BOOL.oid and any(map(is_derived, expr.children())))

    while more := {column.id for column, value in definitions if is_derived(value)} - derived_ids:
        derived_ids |= more
    if any(key.type.category == "N" and is_derived(key) for node in nodes for key in _ordered_values(node)):
        raise FeatureNotSupportedError(
            "xmin has no order, and can only be compared for equality",
            hint="To find changed rows, use logical replication, or a column that a trigger sets.",
        )


def _definitions(node: Logical) -> Iterator[tuple[Col, Expr]]:
    if isinstance(node, Project):
        yield from zip(node.columns, node.exprs, strict=True)
    elif isinstance(node, Aggregation):
        yield from zip(node.columns, node.keys, strict=False)
    elif isinstance(node, SetOp | Shared):
        for below in node.inputs():
            yield from zip(node.columns, below.columns, strict=False)


def _ordered_values(node: Logical) -> Iterator[Expr]:
    if isinstance(node, Sort):
        yield from (item.expr for item in node.items)
    for expr in exprs_of(node):
        for part in walk(expr):
            name = part.name if isinstance(part, Call | Quantified | Aggregate | WindowCall) else ""
            if isinstance(part, MinMax) or name in _ORDERING:
                yield from part.children()
            if isinstance(part, Aggregate | WindowCall):
                order = part.order_by if isinstance(part, Aggregate) else part.order
                yield from (key for key, _, _ in order)
