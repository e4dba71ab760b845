"""Physical planning: chooses the cheapest operators for a logical plan.

`choose` plans a node for the sort order and the fraction of rows that its parent wants. It caches each result, because
a parent often asks for several variants of its input. Access paths, joins, sorts and subqueries are planned in modules
of their own.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

from msgspec.structs import replace

from txndb.exceptions import InternalError
from txndb.sql.bridge import yield_point
from txndb.sql.optimizer import costs
from txndb.sql.optimizer.access_paths import PathsByScan
from txndb.sql.optimizer.append import plan_append
from txndb.sql.optimizer.conditions import substitute
from txndb.sql.optimizer.context import ALL_ROWS, Order, PlanContext, Wanted, above, compact, layout_fields
from txndb.sql.optimizer.joins.search import JoinSearch
from txndb.sql.optimizer.properties import has_own_order
from txndb.sql.optimizer.sorting import as_order, plan_first_ranks, plan_limit, plan_sort, sort_rows
from txndb.sql.optimizer.subplans import plan_apply
from txndb.sql.optimizer.virtual_scans import plan_virtual_filter, plan_virtual_scan
from txndb.sql.plan import logical as lo
from txndb.sql.plan import physical as ph
from txndb.sql.plan.expr import Col, Expr, is_volatile
from txndb.sql.types.core import BPCHAR
from txndb.sql.types.representations import ValueKind

FUNCTION_ROWS: Final = 100.0
RECURSION_ROUNDS: Final = 10.0


class PhysicalPlanner:
    """Turns the logical plans of one statement into physical plans."""

    def __init__(self, context: PlanContext) -> None:
        self.context = context
        self._estimator = context.estimator
        self._chosen: dict[tuple[lo.Logical, Wanted], ph.Physical] = {}
        self._searches: dict[lo.Logical, JoinSearch] = {}
        self._paths = PathsByScan(context)
        self._working_rows: dict[int, float] = {}

    def plan(self, node: lo.Logical) -> ph.Physical:
        """Return the cheapest plan for a logical node, projected so that its rows hold exactly the node's columns."""
        return compact(self.choose(node, ALL_ROWS), node.columns)

    def choose(self, node: lo.Logical, wanted: Wanted) -> ph.Physical:
        """Return the cheapest plan that provides a prefix of the requested sort order, or else the cheapest plan
        overall.
        """
        yield_point(5)
        if self.context.is_draft:
            wanted = ALL_ROWS
        plan = self._chosen.get((node, wanted))
        if plan is None:
            plan_node = _PLANNERS.get(type(node), PhysicalPlanner._plan_leaf)
            plan = self._chosen[node, wanted] = plan_node(self, node, wanted)
        return plan

    def release(self) -> None:
        """Drop the candidate plans. They are in reference cycles, which are expensive to leave to the collector."""
        self._searches.clear()

    def _plan_scan(self, node: lo.Scan, wanted: Wanted) -> ph.Physical:
        if node.child_scans is not None:
            return plan_append(self.context, node, wanted)
        return self._paths[node].best(wanted)

    def join_search(self, node: lo.Join) -> JoinSearch:
        if node not in self._searches:
            self._searches[node] = JoinSearch(self.context, self.choose, self._paths, node)
        return self._searches[node]

    def _plan_join(self, node: lo.Join, wanted: Wanted) -> ph.Physical:
        return self.join_search(node).best(wanted)

    def _plan_filter(self, node: lo.Filter, wanted: Wanted) -> ph.Physical:
        below = self.choose(node.input, wanted)
        if not node.conditions:
            return below
        if isinstance(node.input, lo.VirtualScan):
            return plan_virtual_filter(self.context, node.input, node.conditions)
        rows = max(1.0, below.rows * self._estimator.of(node.conditions))
        return ph.FilterRows(
            conditions=node.conditions, **above(below, costs.of_exprs(node.conditions), rows=rows)
        )

    def _plan_project(self, node: lo.Project, wanted: Wanted) -> ph.Physical:
        definitions = node.definitions()
        if wanted.order:
            # Planning the input registers its index expressions with the estimator.
            self.choose(node.input, ALL_ROWS)
        below = self.choose(node.input, Wanted(self._order_below(wanted.order, definitions), wanted.fraction))
        for column, expr in zip(node.columns, node.exprs, strict=True):
            self._estimator.add_alias(column, expr)
        source_ids = {column_id: expr.id for column_id, expr in definitions.items() if isinstance(expr, Col)}
        fields = layout_fields(node.columns) | {
            "nonnull": frozenset(
                column_id for column_id, source in source_ids.items() if source in below.nonnull
            ),
            "fixed": frozenset(
                column_id for column_id, source in source_ids.items() if source in below.fixed
            ),
            "ordering": wanted.order[: len(below.ordering)],
        }
        exprs = node.exprs
        if exprs == node.columns and (below.layout, below.width) == (fields["layout"], len(exprs)):
            return replace(below, ordering=fields["ordering"])
        if isinstance(below, ph.ProjectRows) and _may_merge(exprs, below):
            input_exprs = {column: below.exprs[slot] for column, slot in below.layout.items()}
            exprs = tuple(substitute(expr, input_exprs) for expr in exprs)
            below = below.input
        return ph.ProjectRows(exprs=exprs, **above(below, costs.ROW + costs.of_exprs(exprs), **fields))

    def _order_below(self, order: Order, definitions: dict[int, Expr]) -> Order:
        """Map a sort order from output columns to input columns, stopping at the first key that is computed."""
        below = []
        for column_id, descending in order:
            source = self._estimator.column(definitions[column_id]) if column_id in definitions else None
            if source is None or source.type.oid == BPCHAR.oid:
                break
            below.append((source.id, descending))
        return tuple(below)

    def _plan_distinct(self, node: lo.Distinct, wanted: Wanted) -> ph.Physical:
        below = self.choose(node.input, wanted)
        keys = node.on or node.columns
        rows = self._estimator.groups(keys, below.rows)
        return ph.DistinctRows(keys=keys, **above(below, costs.HASH_BUILD, rows=rows))

    def _plan_aggregation(self, node: lo.Aggregation, wanted: Wanted) -> ph.Physical:
        """Choose between hash aggregation and streaming aggregation over sorted input."""
        below = self.choose(node.input, ALL_ROWS)
        keys = {column.id: key for column, key in zip(node.columns, node.keys, strict=False)}
        for column, key in zip(node.columns, node.keys, strict=False):
            self._estimator.add_alias(column, key)
        rows = self._estimator.groups([k for k in node.keys if not _is_fixed(k, below)], below.rows)
        hashed = _make_aggregate(
            node, below, rows, ordering=None, penalty=self.context.penalty("hashagg") if keys else 0.0
        )
        if not keys or has_own_order(node.input) or any(map(is_volatile, node.keys)):
            return hashed
        provided_order = wanted.order[
            : next((at for at, (c, _) in enumerate(wanted.order) if c not in keys), None)
        ]
        directions = dict(reversed(provided_order))
        ids = dict.fromkeys([*(column for column, _ in provided_order), *keys])
        items = [
            lo.SortItem(
                keys[column_id],
                descending=directions.get(column_id, False),
                nulls_first=directions.get(column_id, False),
            )
            for column_id in ids
        ]
        order = as_order(self.context, items, below)
        ordered = self.choose(node.input, Wanted(order, wanted.fraction)) if order else below
        if len(ordered.ordering) < len(items) and not self.context.penalty("hashagg"):
            return hashed
        if BPCHAR.oid in (key.type.oid for key in node.keys):
            return hashed
        self.context.has_choices = True
        streamed = _make_aggregate(
            node, sort_rows(self.context, ordered, items), rows, ordering=provided_order, penalty=0.0
        )
        return streamed if provided_order or wanted.cost_of(streamed) <= hashed.cost else hashed

    def _plan_window(self, node: lo.Window, wanted: Wanted) -> ph.Physical:
        partition = node.calls[0].partition
        order = node.calls[0].order
        items = (*(lo.SortItem(key) for key in partition), *(lo.SortItem(*key) for key in order))
        rows = lo.Sort(node.input.columns, node.input, items) if items else node.input
        if node.last_rank is None:
            below = self.choose(rows, Wanted(wanted.order if items else ()))
        else:
            below = plan_first_ranks(self.context, self.choose, rows, items, node.last_rank)
        window_columns = node.columns[len(node.input.columns) :]
        layout = below.layout | {column.id: below.width + at for at, column in enumerate(window_columns)}
        fields = above(
            below,
            costs.GROUP * (1 + len(window_columns)),
            layout=layout,
            width=below.width + len(window_columns),
        )
        return ph.WindowRows(calls=node.calls, **fields | {"startup_cost": fields["cost"]})

    def _plan_set_operation(self, node: lo.SetOp, wanted: Wanted) -> ph.Physical:
        streams = node.op == "UNION"
        inner = Wanted((), wanted.fraction if streams else 1.0)
        left, right = (compact(self.choose(side, inner), side.columns) for side in node.inputs())
        for column, source in zip(node.columns, node.left.columns, strict=True):
            self._estimator.add_alias(column, source)
        input_rows = left.rows + right.rows
        return ph.SetOperation(
            rows=input_rows if streams else left.rows,
            startup_cost=left.startup_cost + (0.0 if streams else right.cost),
            cost=left.cost + right.cost + (0.0 if streams and node.all else input_rows * costs.HASH_BUILD),
            op=node.op,
            all=node.all,
            left=left,
            right=right,
            types=tuple(column.type for column in node.columns),
            **layout_fields(node.columns),
        )

    def _plan_claim_rows(self, node: lo.ClaimRows, wanted: Wanted) -> ph.Physical:
        source = below = self.choose(node.input, wanted)
        while isinstance(source, ph.ProjectRows):
            source = source.input
        if node.targets[0].wait_policy == "BLOCK" and isinstance(source, ph.IndexScan):
            return below  # The scan returns only the rows to lock.
        return ph.ClaimedRows(targets=node.targets, **above(below, costs.KEY))

    def _plan_recursive(self, node: lo.Recursive, wanted: Wanted) -> ph.Physical:
        base = self.plan(node.base)
        self._working_rows[node.number] = base.rows * RECURSION_ROUNDS
        step = self.plan(node.step)
        return ph.RecursiveRows(
            rows=base.rows + RECURSION_ROUNDS * step.rows,
            startup_cost=base.startup_cost,
            cost=base.cost + RECURSION_ROUNDS * step.cost,
            base=base,
            step=step,
            number=node.number,
            all=node.all,
            types=tuple(column.type for column in node.columns),
            **layout_fields(node.columns),
        )

    def _plan_shared(self, node: lo.Shared, wanted: Wanted) -> ph.Physical:
        below = self.plan(node.input)
        for column, source in zip(node.columns, node.input.columns, strict=True):
            self._estimator.add_alias(column, source)
        estimates: dict[str, Any] = {
            "rows": below.rows,
            "startup_cost": below.cost,
            "cost": below.cost + below.rows * costs.ROW,
        }
        return ph.SharedRows(input=below, number=node.number, **estimates, **layout_fields(node.columns))

    def _plan_leaf(self, node: lo.Logical, wanted: Wanted) -> ph.Physical:
        def leaf(rows: float) -> dict[str, Any]:
            return layout_fields(node.columns) | {"rows": max(1.0, rows), "cost": rows * costs.ROW}

        match node:
            case lo.VirtualScan():
                return plan_virtual_scan(node)
            case lo.FunctionScan():
                call: dict[str, Any] = {
                    "name": node.name,
                    "args": node.args,
                    "ordinality": node.ordinality,
                    "lockstep": node.lockstep,
                }
                return ph.FunctionRows(**call, **leaf(self._function_rows(node)))
            case lo.ValuesRows():
                count = len(node.rows) if node.folded is None else max(2, node.folded.rows_max // 2)
                return ph.ConstantRows(exprs=node.rows, folded=node.folded, **leaf(count))
            case lo.WorkingRows():
                return ph.WorkingTable(
                    number=node.number, **leaf(self._working_rows.get(node.number, FUNCTION_ROWS))
                )
        raise InternalError(f"no physical operator for {type(node).__name__}")

    def _function_rows(self, node: lo.FunctionScan) -> float:
        if node.scalar is not None:
            return 1.0
        values = self._estimator.values
        kinds = [arg.type.kind for arg in node.args]
        if node.name == "generate_series" and kinds == [ValueKind.INT, ValueKind.INT]:
            return values.estimate(
                node.args, lambda low, high: max(0, (high or 0) - (low or 0) + 1), FUNCTION_ROWS, 1.0
            )
        if node.name == "unnest" and kinds[:1] == [ValueKind.ARRAY]:
            return values.estimate(node.args[:1], lambda array: len(array or ()), FUNCTION_ROWS, 1.0)
        return FUNCTION_ROWS


def _may_merge(exprs: Sequence[Expr], below: ph.ProjectRows) -> bool:
    """Whether one projection can do the work of two, without computing anything twice."""
    if all(isinstance(expr, Col) for expr in below.exprs):
        return True
    return all(isinstance(expr, Col) for expr in exprs) and not any(map(is_volatile, below.exprs))


def _is_fixed(key: Expr, below: ph.Physical) -> bool:
    return isinstance(key, Col) and key.id in below.fixed


def _make_aggregate(
    node: lo.Aggregation, below: ph.Physical, rows: float, ordering: Order | None, penalty: float
) -> ph.Physical:
    """Return an aggregation by hashing or, if `ordering` is given, over sorted input."""
    cost_per_row = costs.GROUP * (len(node.aggregates) + bool(node.keys)) + costs.of_exprs(
        (*node.keys, *node.aggregates)
    )
    cost = (
        below.cost
        + below.rows * cost_per_row
        + penalty
        + (costs.of_spilling(rows) if ordering is None else 0.0)
    )
    keys = [
        (column.id, key.id)
        for column, key in zip(node.columns, node.keys, strict=False)
        if isinstance(key, Col)
    ]
    return ph.HashAggregate(
        nonnull=frozenset(output_id for output_id, source in keys if source in below.nonnull),
        fixed=frozenset(output_id for output_id, source in keys if source in below.fixed),
        rows=rows,
        startup_cost=cost if ordering is None else below.startup_cost + (cost - below.startup_cost) / rows,
        cost=cost + rows * costs.ROW,
        ordering=ordering or (),
        input=below,
        keys=node.keys,
        aggregates=node.aggregates,
        ordered=ordering is not None,
        **layout_fields(node.columns),
    )


_PLANNERS: Final[dict[type, Callable[[PhysicalPlanner, Any, Wanted], ph.Physical]]] = {
    lo.Scan: PhysicalPlanner._plan_scan,
    lo.Join: PhysicalPlanner._plan_join,
    lo.Filter: PhysicalPlanner._plan_filter,
    lo.Barrier: lambda self, node, wanted: self.choose(node.input, wanted),
    lo.Project: PhysicalPlanner._plan_project,
    lo.Distinct: PhysicalPlanner._plan_distinct,
    lo.Aggregation: PhysicalPlanner._plan_aggregation,
    lo.Window: PhysicalPlanner._plan_window,
    lo.Sort: lambda self, node, wanted: plan_sort(self.context, self.choose, node, wanted),
    lo.Limit: lambda self, node, wanted: plan_limit(self.context, self.choose, node, wanted),
    lo.Apply: lambda self, node, wanted: plan_apply(self.context, self.choose, node, wanted),
    lo.SetOp: PhysicalPlanner._plan_set_operation,
    lo.ClaimRows: PhysicalPlanner._plan_claim_rows,
    lo.Recursive: PhysicalPlanner._plan_recursive,
    lo.Shared: PhysicalPlanner._plan_shared,
}
