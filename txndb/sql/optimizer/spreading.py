"""Prepares a query on columnar copies for running on many nodes.

DuckDB orders only the joins within one stage. So the order across stages is chosen here, to move the fewest bytes. The
exchanges themselves are chosen for each execution, when the nodes are known (`txndb.sql.columnar.exchanges`).
"""

from __future__ import annotations

import operator
from typing import Final, NamedTuple

from msgspec.structs import replace

from txndb.sql.columnar import exchanges, plan_shapes
from txndb.sql.optimizer.conditions import as_column, split
from txndb.sql.optimizer.context import ALL_ROWS, PlanContext
from txndb.sql.optimizer.joins.graph import JoinGraph, Step
from txndb.sql.optimizer.physical_planner import PhysicalPlanner
from txndb.sql.plan import logical as lo
from txndb.sql.plan.expr import Call, Expr, Param, columns_of, walk
from txndb.sql.plan.logical import JoinKind
from txndb.sql.types.core import BOOL

NODES: Final = 5
"""The number of nodes that joins are ordered for."""


class _Tree(NamedTuple):
    """The cheapest known way to join a set of relations."""

    cost: float
    group_keys: frozenset[tuple[int, int]]
    """If the rows stay in the buckets of a group, its id with the id of each column that holds the group key."""
    last_step: tuple[int, int, Step] | None = None


class SpreadPlanner:
    """Rewrites one query, and collects the estimated rows of each new operator."""

    def __init__(self, context: PlanContext, row_planner: PhysicalPlanner) -> None:
        self.rows: dict[lo.Logical, float] = {}
        self.distinct_rows: dict[lo.Logical, float] = {}
        self._context = context
        self._row_planner = row_planner
        self._rewritten: dict[lo.Logical, lo.Logical] = {}

    def rewritten(self, node: lo.Logical) -> lo.Logical:
        """Return an equivalent plan, whose columns are in the same order."""
        if node not in self._rewritten:
            rows = self._row_planner.choose(node, ALL_ROWS).rows
            new = self._rewritten[node] = self._rewrite(node)
            self.rows[new] = rows
        return self._rewritten[node]

    def _rewrite(self, node: lo.Logical) -> lo.Logical:
        if isinstance(node, lo.Join) and (ordered := self._ordered(node)) is not None:
            return replace(ordered, columns=node.columns)
        inputs = node.inputs()
        if isinstance(node, lo.Apply) and node.outer:
            subplan = _with_correlation_on_top(node.subplan, {index for _, index in node.outer})
            inputs = inputs if self._multiplies_rows(subplan) else (node.input, subplan)
        new = node.with_inputs(tuple(map(self.rewritten, inputs)))
        if isinstance(node, lo.Aggregation) and any(call.distinct for call in node.aggregates):
            read = {key: column for expr in lo.exprs_of(node) for key, column in columns_of(expr).items()}
            input_rows = self.rows[new.inputs()[0]]
            self.distinct_rows[new] = self._context.estimator.groups(read.values(), input_rows)
        return new

    def _multiplies_rows(self, plan: lo.Logical) -> bool:
        """Whether a tree of joins returns far more rows than it scans, as one without its correlation may."""
        if not isinstance(plan, lo.Join):
            return any(map(self._multiplies_rows, plan.inputs()))
        scans = [node for node in lo.walk_plan(plan) if isinstance(node, lo.Scan)]
        scanned = sum(self._row_planner.choose(scan, ALL_ROWS).rows for scan in scans)
        return self._row_planner.choose(plan, ALL_ROWS).rows > 2 * scanned

    def _ordered(self, node: lo.Join) -> lo.Logical | None:
        """Return a tree of joins in its best order, or None if it must not be reordered."""
        search = self._row_planner.join_search(node)
        graph = search.graph
        if graph.is_rigid:
            return None
        best = {bit: _Tree(0.0, _group_keys(relation.node)) for bit, relation in graph.relations.items()}
        for left, right, step in search.steps:
            moved, group_keys = _moved_bytes(graph, (left, right, step), best[left], best[right])
            cost = best[left].cost + best[right].cost + moved + step.rows * exchanges.ROW_BYTES
            if left | right not in best or cost < best[left | right].cost:
                best[left | right] = _Tree(cost, group_keys, (left, right, step))

        def build(relations: int) -> lo.Logical:
            last_step = best[relations].last_step
            if last_step is None:
                return self.rewritten(graph.relations[relations].node)
            left, right, step = last_step
            equalities = [Call(BOOL, "=", pair, operator.eq, operator=True) for pair in step.pairs]
            joined: lo.Logical = lo.make_join(step.kind, build(left), build(right), equalities + step.others)
            self.rows[joined] = step.rows
            if step.after:
                joined = lo.Filter(joined.columns, joined, tuple(step.after))
                self.rows[joined] = step.rows
            return joined

        return build(graph.all)


def _group_keys(node: lo.Logical) -> frozenset[tuple[int, int]]:
    if isinstance(node, lo.Scan) and node.child_scans is None and node.table.row_location.group_id:
        return frozenset([(node.table.row_location.group_id, plan_shapes.group_key_id(node))])
    return frozenset()


def _moved_bytes(
    graph: JoinGraph, join: tuple[int, int, Step], left: _Tree, right: _Tree
) -> tuple[float, frozenset[tuple[int, int]]]:
    """Estimate what the cheapest exchange for a join costs, and return that with the result's `group_keys`."""
    left_mask, right_mask, step = join
    for group_id, _ in left.group_keys:
        for pair in step.pairs:
            mine, theirs = ((group_id, column.id if (column := as_column(side)) else 0) for side in pair)
            if mine in left.group_keys and theirs in right.group_keys:
                return 0.0, left.group_keys | right.group_keys
    left_bytes = graph.rows(left_mask) * (graph.row_bytes(left_mask) + exchanges.ROW_BYTES)
    right_bytes = graph.rows(right_mask) * (graph.row_bytes(right_mask) + exchanges.ROW_BYTES)
    choices = [(right_bytes * NODES, left.group_keys)]
    if step.kind == JoinKind.INNER:
        choices.append((left_bytes * NODES, right.group_keys))
    elif step.pairs:
        choices.append(
            (left_bytes * NODES + exchanges.REDUCED_SHARE * exchanges.SHUFFLE_COST * right_bytes, frozenset())
        )
    if step.pairs:
        choices.append((exchanges.SHUFFLE_COST * (left_bytes + right_bytes), frozenset()))
    return min(choices, key=lambda choice: choice[0])


def _with_correlation_on_top(subplan: lo.Logical, params: set[int]) -> lo.Logical:
    """Move a subquery's conditions on the outer row up from its scans and inner joins into one filter, if possible.

    What is below that filter can then be computed once, by many tasks.
    """
    if isinstance(subplan, lo.Project | lo.Aggregation):
        return subplan.with_inputs((_with_correlation_on_top(subplan.input, params),))
    conditions: list[Expr] = []
    below = _without_correlation(subplan, params, conditions)
    if not lo.outer_params(below) & params:
        return lo.Filter(below.columns, below, tuple(conditions)) if conditions else subplan
    if isinstance(subplan, lo.Filter):
        return subplan.with_inputs((_with_correlation_on_top(subplan.input, params),))
    return subplan


def _without_correlation(node: lo.Logical, params: set[int], removed: list[Expr]) -> lo.Logical:
    """Remove the conditions that read `params` from scans, filters and inner joins, and add them to `removed`."""

    def is_correlated(condition: Expr) -> bool:
        return any(isinstance(part, Param) and part.index in params for part in walk(condition))

    if isinstance(node, lo.Scan):
        correlated, others = split(node.filters, is_correlated)
        removed += correlated
        needed = None if node.needed is None else node.needed.union(*map(columns_of, correlated))
        return replace(node, filters=tuple(others), needed=needed)
    if isinstance(node, lo.Filter) or (isinstance(node, lo.Join) and node.kind == JoinKind.INNER):
        inputs = tuple(_without_correlation(below, params, removed) for below in node.inputs())
        correlated, others = split(node.conditions, is_correlated)
        removed += correlated
        return replace(node, conditions=tuple(others)).with_inputs(inputs)
    return node
