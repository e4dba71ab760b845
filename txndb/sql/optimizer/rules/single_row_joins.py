"""An inner join with one computed row becomes a filter, for which an index of any kind can be searched.

The row is a scalar function in FROM, or a SELECT without FROM. Its expressions then stand where its columns did, and
are computed once for each batch. So they must be built-in, and nothing in the statement may change their values.

    SELECT e.id FROM emp e, lower('Ann') q WHERE e.name = q
"""

from __future__ import annotations

from txndb.sql.optimizer.conditions import may_fail, substitute
from txndb.sql.optimizer.rules.fold_constants import fold
from txndb.sql.optimizer.rules.push_filters import push
from txndb.sql.plan import logical as lo
from txndb.sql.plan.expr import Call, Const, Expr, Param, columns_of, walk
from txndb.sql.plan.logical import JoinKind


def single_row_joins(plan: lo.Logical) -> lo.Logical:
    """Remove the joins whose conditions read a single computed row."""
    rewritten = lo.transform_up(plan, _visit)
    return plan if rewritten is plan or lo.is_volatile_plan(plan) else rewritten


def _visit(node: lo.Logical) -> lo.Logical:
    if not isinstance(node, lo.Join) or node.kind != JoinKind.INNER:
        return node
    for row, other in ((node.right, node.left), (node.left, node.right)):
        values = _values_of(row)
        if values and any(not values.keys().isdisjoint(columns_of(test)) for test in node.conditions):
            conditions = [fold(substitute(condition, values)) for condition in node.conditions]
            return lo.project(push(other, conditions), node.columns, values)
    return node


def _values_of(node: lo.Logical) -> dict[int, Expr]:
    """Return the expression of each column if the node is a single row whose expressions can be moved."""
    values: dict[int, Expr] = {}
    match node:
        case lo.FunctionScan(scalar=Expr() as value):
            values = {node.columns[0].id: value}
        case lo.Project(input=lo.ValuesRows(columns=(), rows=((),), folded=None)):
            values = dict(node.definitions())
        case lo.Project() if below := _values_of(node.input):
            values = {column: substitute(expr, below) for column, expr in node.definitions().items()}
    parts = [part for value in values.values() for part in walk(value)]
    return (
        values if all(isinstance(part, Call | Const | Param) and not may_fail(part) for part in parts) else {}
    )
