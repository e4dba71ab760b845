"""The search for a join order, by dynamic programming over sets of relations.

The search first lists the pairs of sets to try. Up to `EXHAUSTIVE_RELATIONS` those are all connected pairs. Beyond
that, they are the steps of greedy sequences, each of which begins at another relation and always adds the one that
leaves the fewest rows. Sets are joined without a condition only where the graph has no other way.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import reduce
from itertools import takewhile
from operator import or_
from typing import Final

from msgspec.structs import replace

from txndb.sql.bridge import yield_point
from txndb.sql.optimizer import costs
from txndb.sql.optimizer.access_paths import PathsByScan
from txndb.sql.optimizer.context import Chooser, PlanContext, Wanted
from txndb.sql.optimizer.joins.graph import JoinGraph, Relation, Step, bits
from txndb.sql.optimizer.joins.methods import JoinMethods, Path, leaf
from txndb.sql.optimizer.sorting import sort_costs
from txndb.sql.plan.logical import Join, JoinKind
from txndb.sql.plan.physical import Physical

EXHAUSTIVE_RELATIONS: Final = 10
EXHAUSTIVE_PAIRS: Final = 2500
"""The most pairs of sets that the exhaustive search tries. It suffices for a star join of ten relations.

Only a densely connected graph has more, and is searched greedily.
"""
GREEDY_STEPS: Final = 300
"""The greedy sequences together have about this many steps."""
GAIN_MIN: Final = 10.0
"""The cost that a path must save to replace one found earlier. So tiny inputs are joined in the written order."""


class JoinSearch:
    """Finds the cheapest join order and join algorithms for a tree of adjacent joins."""

    def __init__(self, context: PlanContext, choose: Chooser, paths: PathsByScan, join: Join) -> None:
        self._context = context
        self._choose = choose
        self.graph = graph = JoinGraph(context, choose, join)
        self._methods = JoinMethods(context, choose, paths, graph)
        self._neighbors = self._find_neighbors()
        self.steps: list[tuple[int, int, Step]] = []
        """The joins that were tried, each after those that make its two sets."""
        self._cheapest = {bit: leaf(bit, relation.plan) for bit, relation in graph.relations.items()}
        context.has_choices |= bool(context.tables)
        for left, right in self._exhaustive_pairs() or self._greedy_pairs():
            yield_point(50)
            self._consider_join(left, right)

    def _consider_join(self, left: int, right: int) -> None:
        step = self.graph.step(left, right)
        both = left | right
        self.steps.append((left, right, step))
        first = self._cheapest[left]
        second = self._cheapest[right]
        best = self._cheapest.get(both)
        paths = list(self._methods.order_preserving_paths(step, first, second, Wanted()))
        if not (self.graph.is_rigid or self._context.is_draft):
            paths += self._methods.reordering_paths(step, first, second)
        for path in paths:
            if best is None or path.cost + GAIN_MIN < best.cost:
                best = self._cheapest[both] = path

    def best(self, wanted: Wanted) -> Physical:
        """Return the cheapest plan that provides a prefix of the requested sort order, or else the cheapest plan
        overall.
        """
        best = self._cheapest[self.graph.all]
        if wanted.order or wanted.fraction < 1.0:
            streaming = self._best_streaming_path(wanted)
            if streaming is not None and (
                streaming.ordered or self._cost_for(streaming, wanted) < self._cost_for(best, wanted)
            ):
                best = streaming
        return replace(best.build(), ordering=wanted.order[: best.ordered])

    def _best_streaming_path(self, wanted: Wanted) -> Path | None:
        """Search again, for a join order whose first relation provides the wanted sort order or can stop early for a
        LIMIT.
        """
        graph = self.graph
        drivers = [graph.relations[1]] if graph.is_rigid else graph.relations.values()
        best = {
            relation.bit: path
            for relation in drivers
            if relation.kind == JoinKind.INNER and (path := self._driver_path(relation, wanted))
        }
        for left, right, step in self.steps:
            yield_point(20)
            options = [(left, right, step)] if left in best else []
            if right in best and not graph.is_rigid:
                options.append((right, left, graph.step(right, left)))
            for outer, inner, join_step in options:
                paths = [
                    *self._methods.order_preserving_paths(
                        join_step, best[outer], self._cheapest[inner], wanted
                    )
                ]
                paths += filter(None, [best.get(left | right)])
                best[left | right] = min(reversed(paths), key=lambda path: self._cost_for(path, wanted))
        return best.get(graph.all)

    def _driver_path(self, relation: Relation, wanted: Wanted) -> Path | None:
        equivalent_keys = (
            (self.graph.equivalent(column, relation), descending) for column, descending in wanted.order
        )
        order = tuple(
            (column_id, is_descending)
            for column_id, is_descending in takewhile(lambda key: key[0] is not None, equivalent_keys)
            if column_id is not None
        )
        if wanted.order and not order:
            return None
        plan = self._choose(relation.node, Wanted(order, wanted.fraction))
        return leaf(relation.bit, plan) if plan.ordering or not wanted.order else None

    def _cost_for(self, path: Path, wanted: Wanted) -> float:
        startup = path.startup
        cost = path.cost
        if path.ordered < len(wanted.order):
            presorted = wanted.order[: path.ordered]
            startup, cost = sort_costs(self._context, path.rows, startup, cost, presorted, wanted.fraction)
        return costs.for_fraction(startup, cost, wanted.fraction)

    # --- the pairs to try

    def _find_neighbors(self) -> dict[int, int]:
        """Return the relations that share a condition with each relation."""
        neighbors = dict.fromkeys(self.graph.relations, 0)
        for edge in self.graph.edges():
            for bit in bits(edge):
                neighbors[bit] |= edge ^ bit
        return neighbors

    def _neighbors_of(self, mask: int) -> int:
        """Return the other relations that share a condition with a set."""
        return reduce(or_, (self._neighbors[bit] for bit in bits(mask))) & ~mask

    def _valid_order(self, a: int, b: int) -> tuple[int, int] | None:
        """Return two sets in an order in which they can be joined, if there is one."""
        return next((pair for pair in ((a, b), (b, a)) if self.graph.may_join(*pair)), None)

    def _exhaustive_pairs(self) -> list[tuple[int, int]]:
        """Return all connected pairs of sets, with subsets before their supersets, or [] if there are too many."""
        graph = self.graph
        if len(graph.relations) > EXHAUSTIVE_RELATIONS or self._context.is_draft:
            return []
        neighbors = {bit: self._neighbors_of(bit) for bit in graph.relations}
        pairs: list[tuple[int, int]] = []
        for mask in range(3, graph.all + 1):
            yield_point()
            lowest = mask & -mask
            pair_count = len(pairs)
            right = rest = mask ^ lowest
            while right:
                left = mask ^ right
                if right in neighbors and left in neighbors:
                    # Only sets that have nothing left to join with form a cross product.
                    if (neighbors[left] & right or not (neighbors[left] or neighbors[right])) and (
                        pair := self._valid_order(left, right)
                    ):
                        pairs.append(pair)
                right = (right - 1) & rest
            if len(pairs) > EXHAUSTIVE_PAIRS:
                return []
            if len(pairs) > pair_count:
                neighbors[mask] = self._neighbors_of(mask)
        return pairs if graph.all in neighbors else []

    def _greedy_pairs(self) -> list[tuple[int, int]]:
        graph = self.graph
        starts = sorted((bit for bit in graph.relations if not bit & graph.special), key=graph.rows)
        count = 1 if self._context.is_draft else max(1, GREEDY_STEPS // len(graph.relations))
        pairs = {pair: None for start in starts[:count] for pair in self._greedy_sequence(start)}
        return sorted(pairs, key=lambda pair: (pair[0] | pair[1]).bit_count())

    def _greedy_sequence(self, joined: int) -> Iterator[tuple[int, int]]:
        graph = self.graph
        neighbors = self._neighbors[joined]
        while joined != graph.all:
            yield_point(len(graph.relations))
            valid = [bit for bit in bits(neighbors & ~joined) if graph.may_join(joined, bit)]
            valid = valid or [bit for bit in bits(graph.all ^ joined) if graph.may_join(joined, bit)]
            best = min((graph.rows(joined | bit), bit) for bit in valid)[1]
            yield joined, best
            joined = joined | best
            neighbors = neighbors | self._neighbors[best]
