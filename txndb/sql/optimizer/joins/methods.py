"""The join algorithms (hash, merge, lookup, batched and nested loop) that can join two inputs, with their costs.

The search compares lightweight `Path` values, and builds a physical plan only for the best.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator, Sequence
from math import log2
from typing import Any, Final

import msgspec

from txndb.sql.optimizer import costs
from txndb.sql.optimizer.access_paths import PathsByScan
from txndb.sql.optimizer.conditions import Pair, as_column, equality
from txndb.sql.optimizer.context import ALL_ROWS, Chooser, PlanContext, Wanted, above
from txndb.sql.optimizer.joins.graph import JoinGraph, Relation, Step, equalities
from txndb.sql.optimizer.rules.push_filters import push
from txndb.sql.optimizer.sorting import sort_costs, sort_rows
from txndb.sql.plan import logical as lo
from txndb.sql.plan import physical as ph
from txndb.sql.plan.expr import Expr, Or, Param, Quantified, columns_of, is_volatile, walk
from txndb.sql.plan.logical import JoinKind
from txndb.sql.types import sort_key
from txndb.sql.types.core import BOOL, array_of
from txndb.sql.types.representations import ValueKind

MERGED_ROWS_MIN: Final = 100
"""For fewer input rows, a merge join could not save the time that planning it takes."""
BATCHED_PLANS_MAX: Final = 40
"""The most join inputs per statement that are planned a second time, as the right side of a batched join."""
_REVERSED: Final[dict[JoinKind, JoinKind]] = {
    JoinKind.INNER: JoinKind.INNER,
    JoinKind.LEFT: JoinKind.RIGHT,
    JoinKind.SEMI: JoinKind.RIGHT_SEMI,
    JoinKind.ANTI: JoinKind.RIGHT_ANTI,
}
_BatchPlan = tuple[ph.Physical, tuple[int, ...]]
"""The right input of a batched join, and the parameters that receive the keys of a batch."""


class Path(msgspec.Struct, eq=False):
    """A candidate plan for joining a set of relations, with its estimates. `make(*args)` builds the physical plan.

    Its rows are sorted by the first `ordered` keys of the requested sort order.
    """

    mask: int
    rows: float
    startup: float
    cost: float
    ordered: int
    make: Callable[..., ph.Physical]
    args: tuple[Any, ...]

    def build(self) -> ph.Physical:
        """Return the plan, with the estimates that the search has used."""
        plan = self.make(*[arg.build() if isinstance(arg, Path) else arg for arg in self.args])
        if self.make is _existing_plan:
            return plan
        return msgspec.structs.replace(plan, rows=self.rows, startup_cost=self.startup, cost=self.cost)


def _existing_plan(plan: ph.Physical) -> ph.Physical:
    return plan


def leaf(mask: int, plan: ph.Physical) -> Path:
    """Return the path of a relation's plan."""
    return Path(
        mask=mask,
        rows=plan.rows,
        startup=plan.startup_cost,
        cost=plan.cost,
        ordered=len(plan.ordering),
        make=_existing_plan,
        args=(plan,),
    )


class JoinMethods:
    """Makes the paths that join two sets of relations of one graph."""

    def __init__(self, context: PlanContext, choose: Chooser, paths: PathsByScan, graph: JoinGraph) -> None:
        self._context = context
        self._choose = choose
        self._graph = graph
        self._paths = paths
        self._plain_tables: set[int] = set()
        self._lookup_scans: dict[Hashable, tuple[ph.IndexScan, Sequence[Expr]] | None] = {}
        self._batch_plans: dict[Hashable, _BatchPlan | None] = {}

    def order_preserving_paths(self, step: Step, left: Path, right: Path, wanted: Wanted) -> Iterator[Path]:
        """Yield the joins that read the left input as a stream, and keep its order."""
        hashed = self._graph.with_converted_keys(step, right.mask)
        if hashed.pairs:
            yield self._hash_path(hashed, step.kind, left, right)
        elif arms := self._graph.hashable_arms(step, right.mask):
            yield from self._or_paths(step, left, right, arms)
        if not hashed.pairs or self._context.penalty("hashjoin"):
            yield self._loop_path(step, left, right)
        if self._context.is_draft:
            return
        if step.kind != JoinKind.FULL and (relation := self._graph.relations.get(right.mask)) is not None:
            yield from filter(
                None,
                (self._lookup_path(step, left, relation), self._batched_path(step, left, relation, wanted)),
            )

    def reordering_paths(self, step: Step, left: Path, right: Path) -> Iterator[Path]:
        """Yield the joins that do not keep the left input's order: the merge join, and those with the
        inputs swapped.
        """
        if step.kind == JoinKind.FULL:
            return
        if merge := self._merge_path(step, left, right):
            yield merge
        swapped = Step(JoinKind.INNER, [(b, a) for a, b in step.pairs], step.others, step.after, step.rows)
        if step.kind == JoinKind.INNER:
            yield from self.order_preserving_paths(swapped, right, left, ALL_ROWS)
        elif (hashed := self._graph.with_converted_keys(swapped, left.mask)).pairs:
            yield self._hash_path(hashed, _REVERSED[step.kind], right, left)
        if (
            step.kind == JoinKind.SEMI
            and step.pairs
            and not step.others
            and left.mask in self._graph.relations
        ):
            relation = self._graph.relations[left.mask]
            keys = self._distinct_path(right, swapped.pairs)
            joins = (
                self._lookup_path(swapped, keys, relation),
                self._batched_path(swapped, keys, relation, ALL_ROWS),
            )
            yield from filter(None, joins)

    def _distinct_path(self, path: Path, pairs: list[Pair]) -> Path:
        keys = tuple(key for key, _ in pairs)
        rows = self._context.estimator.groups(keys, path.rows)
        cost = path.cost + path.rows * costs.HASH_BUILD
        return Path(
            mask=path.mask,
            rows=rows,
            startup=path.startup,
            cost=cost,
            ordered=0,
            make=_distinct_rows,
            args=(path, keys),
        )

    def _join_path(
        self,
        step: Step,
        left: Path,
        mask: int,
        *,
        startup: float,
        run: float,
        make: Callable[..., ph.Physical],
        args: tuple[Any, ...],
    ) -> Path:
        """Return the `Path` of a join that streams `left`, adding `startup` and `run` to its costs.

        `make(*args)` builds the join's physical plan.
        """
        cost = left.cost + startup + run + step.rows * costs.ROW
        path = Path(
            mask=left.mask | mask,
            rows=step.rows,
            startup=left.startup + startup,
            cost=cost,
            ordered=left.ordered,
            make=make,
            args=args,
        )
        if step.kind == JoinKind.FULL:
            path.ordered = 0
        if not step.after:
            return path
        return Path(
            mask=path.mask,
            rows=path.rows,
            startup=path.startup,
            cost=cost,
            ordered=path.ordered,
            make=_filter_rows,
            args=(path, step.after),
        )

    def _hash_path(self, step: Step, kind: JoinKind, probe: Path, build: Path) -> Path:
        startup = build.cost + build.rows * costs.HASH_BUILD + self._context.penalty("hashjoin")
        run = probe.rows * costs.HASH_PROBE
        if spilling := costs.of_spilling(build.rows, self._graph.row_bytes(build.mask)):
            startup += spilling + probe.rows * costs.SPILL + probe.cost - probe.startup
            run -= probe.cost - probe.startup
        path = self._join_path(
            step,
            probe,
            build.mask,
            startup=startup,
            run=run,
            make=_keyed_join,
            args=(ph.HashJoin, kind, probe, build, step),
        )
        if kind.startswith("RIGHT"):
            path.startup = path.cost
            path.ordered = 0
        return path

    def _loop_path(self, step: Step, left: Path, right: Path) -> Path:
        startup = right.cost + right.rows * costs.HASH_BUILD + self._context.penalty("nestloop")
        run = left.rows * (costs.SUBPLAN / 10 + right.rows * costs.ROW)
        return self._join_path(
            step, left, right.mask, startup=startup, run=run, make=_loop_join, args=(left, right, step)
        )

    def _merge_path(self, step: Step, left: Path, right: Path) -> Path | None:
        """Return a merge join on one of the equalities. It sorts its inputs only if hash joins are switched off."""
        relations = self._graph.relations
        may_sort = self._context.penalty("hashjoin")
        if not (may_sort or (left.mask in relations and right.mask in relations)):
            return None
        if left.rows + right.rows < MERGED_ROWS_MIN and not self._context.settings.disabled_methods:
            return None
        pair = next((pair for pair in step.pairs if all(map(_is_plain_key, pair))), None)
        if pair is None:
            return None
        first = self._sorted_path(left, pair[0])
        second = self._sorted_path(right, pair[1])
        others = [*equalities([other for other in step.pairs if other is not pair]), *step.others]
        step = Step(step.kind, [pair], others, step.after, step.rows)
        startup = second.cost + self._context.penalty("mergejoin")
        # Equalities besides the first are checked for each pair of rows.
        pairs = left.rows * right.rows / max(map(self._graph.distinct, pair)) if others else 0.0
        run = (left.rows + right.rows) * costs.MERGE + pairs * costs.ROW
        return self._join_path(
            step,
            first,
            right.mask,
            startup=startup,
            run=run,
            make=_keyed_join,
            args=(ph.MergeJoin, step.kind, first, second, step),
        )

    def _sorted_path(self, path: Path, key: Expr) -> Path:
        column = as_column(key)
        relation = self._graph.relations.get(path.mask)
        _, cost = sort_costs(self._context, path.rows, path.startup, path.cost, (), 1.0)
        if column is not None and relation is not None:
            plan = self._choose(relation.node, Wanted(((column.id, False),)))
            if plan.ordering and plan.cost <= cost:
                return msgspec.structs.replace(leaf(path.mask, plan), ordered=0)
        return Path(
            mask=path.mask,
            rows=path.rows,
            startup=cost,
            cost=cost,
            ordered=0,
            make=self._sort_rows,
            args=(path, key),
        )

    def _sort_rows(self, below: ph.Physical, key: Expr) -> ph.Physical:
        return sort_rows(self._context, msgspec.structs.replace(below, ordering=()), [lo.SortItem(key)])

    def _lookup_path(self, step: Step, left: Path, relation: Relation) -> Path | None:
        key = (relation.bit, *(id(side) for pair in step.pairs for side in pair), *map(id, step.others))
        if key not in self._lookup_scans:
            self._lookup_scans[key] = self._lookup_scan(relation, [*equalities(step.pairs), *step.others])
        if (lookup := self._lookup_scans[key]) is None:
            return None
        inner, conditions = lookup
        lookup_cost = inner.cost - inner.startup_cost
        if step.kind in (JoinKind.SEMI, JoinKind.ANTI) and not conditions:
            lookup_cost = min(lookup_cost, costs.SPAN + (lookup_cost - costs.SPAN) / max(1.0, inner.rows))
        run = left.rows * lookup_cost + left.rows // costs.BATCH_ROWS * costs.REQUEST
        startup = inner.startup_cost + self._context.penalty("nestloop")
        return self._join_path(
            step,
            left,
            relation.bit,
            startup=startup,
            run=run,
            make=lookup_join,
            args=(step.kind, left, inner, conditions),
        )

    def _lookup_scan(
        self, relation: Relation, conditions: list[Expr]
    ) -> tuple[ph.IndexScan, Sequence[Expr]] | None:
        """Return the index scan that finds the relation's rows for one outer row, and the conditions left for the join.

        Return None unless the relation is a table with a suitable index. The table may be behind a security barrier,
        because a lookup join checks the scan's filters before its own conditions.
        """
        node = relation.node
        guarded = tuple[Expr, ...]()
        if isinstance(node, lo.Filter) and all(
            columns_of(condition) and not is_volatile(condition) for condition in node.conditions
        ):
            guarded = node.conditions
            node = node.input
        while isinstance(node, lo.Barrier):
            node = node.input
        if not isinstance(node, lo.Scan) or node.child_scans is not None:
            return None
        self._plain_tables.add(relation.bit)
        lookup = self._paths[node].lookup(conditions)
        if lookup is None:
            return None
        scan, residual = lookup
        return scan, (*guarded, *residual)

    def _batched_path(self, step: Step, left: Path, relation: Relation, wanted: Wanted) -> Path | None:
        """Return a batched join, or None if none applies.

        It reruns the right input for each batch of left rows. That input is planned again with an added filter `key =
        ANY (the batch's keys)`, so that it can use an index.
        """
        node = relation.node
        rows = max(1.0, left.rows * min(1.0, wanted.fraction * costs.EARLY_STOP_RISK))
        if relation.bit in self._plain_tables or isinstance(node, lo.FunctionScan | lo.ValuesRows):
            return None
        if isinstance(node, lo.VirtualScan) and not node.table.rows_per_key:
            return None
        if rows * costs.KEY > relation.plan.cost + self._context.penalty("hashjoin"):
            return None
        size = _batch_size(rows)
        for index, pair in enumerate(step.pairs):
            if batch_plan := self._batch_plan(relation, [pair], size):
                plan, (param,) = batch_plan
                startup = plan.startup_cost + self._context.penalty("nestloop")
                run = (plan.cost + plan.rows * costs.HASH_BUILD) * left.rows / size
                step = msgspec.structs.replace(
                    step, pairs=[step.pairs[index], *step.pairs[:index], *step.pairs[index + 1 :]]
                )
                stops_early = wanted.fraction < 0.5
                return self._join_path(
                    step,
                    left,
                    relation.bit,
                    startup=startup,
                    run=max(run, plan.cost - plan.startup_cost),
                    make=_batched_join,
                    args=(left, plan, step, param, stops_early),
                )
        return None

    def _batch_plan(self, relation: Relation, pairs: list[Pair], size: float) -> _BatchPlan | None:
        key = (relation.bit, size, *((id(inner), outer.type) for outer, inner in pairs))
        if key not in self._batch_plans:
            self._batch_plans[key] = self._new_batch_plan(relation.node, pairs, size)
        return self._batch_plans[key]

    def _new_batch_plan(self, node: lo.Logical, pairs: list[Pair], size: float) -> _BatchPlan | None:
        """Plan the search for the rows that match a batch of `size` left rows in any of the equalities."""
        context = self._context
        if (
            not all(_is_plain_key(outer) for outer, _ in pairs)
            or len(context.estimator.array_sizes) >= BATCHED_PLANS_MAX
            or lo.is_volatile_plan(node)
        ):
            return None
        params = tuple(context.new_param() for _ in pairs)
        tests: list[Expr] = []
        for param, (outer, inner) in zip(params, pairs, strict=True):
            array = Param(array_of(outer.type.base), param)
            context.estimator.array_sizes[array] = size
            tests.append(Quantified(BOOL, inner, array, equality(outer, inner).fn, "=", all=False))
        plan = self._choose(push(node, tests if len(tests) == 1 else [Or(BOOL, tuple(tests))]), ALL_ROWS)
        return (plan, params) if seeks(plan, set(params)) else None

    def _or_paths(self, step: Step, left: Path, right: Path, arms: list[list[Pair]]) -> Iterator[Path]:
        """Yield the joins on an OR: one hashes all right rows, and one searches indexes for each batch of left rows."""
        build = len(arms) * costs.HASH_BUILD
        probes = left.rows * len(arms) * costs.HASH_PROBE
        startup = right.cost + right.rows * build + self._context.penalty("hashjoin")
        yield self._join_path(
            step,
            left,
            right.mask,
            startup=startup,
            run=probes,
            make=_or_join,
            args=(left, right, step, arms, ()),
        )
        relation = self._graph.relations.get(right.mask)
        if relation is None or self._context.is_draft or left.rows * costs.KEY > startup:
            return
        size = _batch_size(left.rows)
        if batch_plan := self._batch_plan(relation, [arm[0] for arm in arms], size):
            plan, params = batch_plan
            yield self._join_path(
                step,
                left,
                right.mask,
                startup=plan.startup_cost + self._context.penalty("nestloop"),
                run=probes + (plan.cost + plan.rows * build) * max(1.0, left.rows / size),
                make=_or_join,
                args=(left, plan, step, arms, params),
            )


def _batch_size(rows: float) -> float:
    """Round the size of a batch, so that similar joins share a plan."""
    return min(costs.BATCH_ROWS, 4.0 ** round(log2(max(1.0, rows)) / 2))


def seeks(node: ph.Physical, params: set[int]) -> bool:
    """Whether any of the parameters bounds an index scan in the plan, prunes partitions, or is a virtual key."""
    exprs: Sequence[Expr] = ()
    if isinstance(node, ph.IndexScan):
        exprs = node.bounds.exprs() if node.combination is None else node.combination.exprs()
    elif isinstance(node, ph.AppendRows) and node.pruning is not None:
        exprs = node.pruning.values
    elif isinstance(node, ph.VirtualRows):
        exprs = [value for key in node.keys if key.column in node.table.rows_per_key for value in key.values]
    uses_param = any(
        isinstance(part, Param) and part.index in params for expr in exprs for part in walk(expr)
    )
    return uses_param or any(seeks(below, params) for below in node.inputs())


def _is_plain_key(key: Expr) -> bool:
    """Whether the values compare, hash and sort as Python's do, and can be computed twice."""
    return (
        key.type.kind in (ValueKind.INT, ValueKind.STR, ValueKind.BYTES, ValueKind.UUID)
        and sort_key(key.type) is None
        and not is_volatile(key)
    )


# --- building the chosen joins


def _join_fields(kind: JoinKind, left: ph.Physical, right: ph.Physical) -> dict[str, Any]:
    """Return the fields of a join operator that describe its kind and its row layout."""
    if kind.is_semi_or_anti:
        side = right if kind.startswith("RIGHT") else left
        return {"kind": kind, "layout": side.layout, "width": side.width, "nonnull": side.nonnull}
    nonnull = [
        side.nonnull
        for side, preserving_kind in ((left, JoinKind.LEFT), (right, JoinKind.RIGHT))
        if kind in (JoinKind.INNER, preserving_kind)
    ]
    return {
        "kind": kind,
        "layout": left.layout | {column: left.width + slot for column, slot in right.layout.items()},
        "width": left.width + right.width,
        "nonnull": frozenset().union(*nonnull),
    }


def _keyed_join(
    method: Callable[..., ph.Physical],
    kind: JoinKind,
    left: ph.Physical,
    right: ph.Physical,
    step: Step,
    **fields: Any,
) -> ph.Physical:
    left_keys, right_keys = zip(*step.pairs, strict=True)
    keys = {"left_keys": left_keys, "right_keys": right_keys}
    return method(
        left=left,
        right=right,
        conditions=tuple(step.others),
        **keys,
        **_join_fields(kind, left, right),
        **fields,
    )


def _batched_join(
    left: ph.Physical, right: ph.Physical, step: Step, param: int, stops_early: bool
) -> ph.Physical:
    return _keyed_join(ph.BatchedJoin, step.kind, left, right, step, param=param, stops_early=stops_early)


def _loop_join(left: ph.Physical, right: ph.Physical, step: Step) -> ph.Physical:
    conditions = (*equalities(step.pairs), *step.others)
    return ph.LoopJoin(left=left, right=right, conditions=conditions, **_join_fields(step.kind, left, right))


def _or_join(
    left: ph.Physical, right: ph.Physical, step: Step, arms: list[list[Pair]], params: tuple[int, ...]
) -> ph.Physical:
    return ph.OrJoin(
        left=left,
        right=right,
        conditions=tuple(step.others),
        left_keys=tuple(tuple(key for key, _ in arm) for arm in arms),
        right_keys=tuple(tuple(key for _, key in arm) for arm in arms),
        params=params,
        **_join_fields(step.kind, left, right),
    )


def lookup_join(
    kind: JoinKind, left: ph.Physical, inner: ph.IndexScan, conditions: Sequence[Expr]
) -> ph.LookupJoin:
    """Return a lookup join without estimates."""
    return ph.LookupJoin(
        left=left, inner=inner, conditions=tuple(conditions), **_join_fields(kind, left, inner)
    )


def _filter_rows(below: ph.Physical, conditions: Sequence[Expr]) -> ph.Physical:
    return ph.FilterRows(conditions=tuple(conditions), **above(below))


def _distinct_rows(below: ph.Physical, keys: tuple[Expr, ...]) -> ph.Physical:
    return ph.DistinctRows(keys=keys, **above(below))
