"""Makes side effects happen once for each row, and only for rows that are consumed.

Operators evaluate an expression for a whole batch. That is wrong for `WHERE pg_try_advisory_lock(id) LIMIT 1`, which
must stop at the first lock, and for `SELECT currval('s') FROM (SELECT nextval('s') FROM t) q`, which must alternate.
Such an operator gets its input one row at a time. Batches stay whole where every row is consumed and the order of the
effects cannot be observed, as for the serial column of an INSERT.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterable

from msgspec.structs import replace

from txndb.sql.binder.scalar.calls import has_side_effects
from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.operators.base import OneRowPerBatch, Operator, Rows
from txndb.sql.executor.spill.stores import RowStore
from txndb.sql.plan.expr import Expr
from txndb.sql.plan.logical import JoinKind, StatementKind
from txndb.sql.plan.physical import FilterRows, HashJoin, LookupJoin, LoopJoin, MergeJoin, Physical, Plan


class Effects:
    """Tracks side effects while the operators of one plan are built, inputs first."""

    def __init__(self, plan: Plan | None = None) -> None:
        self.possible = plan is not None and (plan.has_effects or plan.may_write)
        self.count = 0
        """The number of operators with side effects that were built so far."""
        self._always = plan is not None and plan.may_write
        self._on_demand = plan is not None and (plan.kind == StatementKind.SELECT or plan.may_write)
        """Whether the consumer of the operator that is being built may stop early, or observe its effects."""

    @property
    def demands(self) -> tuple[bool, bool, bool]:
        """All that decides how the next operator is built."""
        return self.possible, self._always, self._on_demand

    def below(self, build: Callable[[], Operator], *, on_demand: bool) -> Operator:
        """Call `build` to build an operator's input, and return the result.

        `on_demand` says whether the operator may stop reading that input early, as LIMIT may and a sort never does.
        """
        before = self._on_demand
        self._on_demand = on_demand or self._always
        built = build()
        self._on_demand = before
        return built

    def note(self, exprs: Iterable[Expr]) -> bool:
        """Record that an operator evaluates `exprs`. Return whether their side effects force it to work one row at a
        time.
        """
        found = self.possible and has_side_effects(exprs)
        self.count += found
        return found and self._on_demand

    def input_of(self, exprs: Iterable[Expr], build: Callable[[], Operator]) -> Operator:
        """Build the input of an operator that evaluates `exprs` for each row."""
        outside = self.count
        row_by_row = self.note(exprs)
        inside = self.count
        observed = self._on_demand or inside > outside
        built = self.below(build, on_demand=observed)
        return OneRowPerBatch([built]) if row_by_row or (observed and self.count > inside) else built


def with_effects_above(node: Physical) -> Physical:
    """Move an inner join's conditions with side effects to a filter above it, which can stop between two matches."""
    if not isinstance(node, HashJoin | LookupJoin | LoopJoin | MergeJoin) or node.kind != JoinKind.INNER:
        return node
    moved = tuple(one for one in node.conditions if has_side_effects([one]))
    if not moved:
        return node
    join = replace(node, conditions=tuple(one for one in node.conditions if not has_side_effects([one])))
    return FilterRows(layout=node.layout, width=node.width, input=join, conditions=moved)


class _PartialRows(RowStore):
    """The rows of a CTE that were computed so far, and the source of the others."""

    source: AsyncIterator[Rows]


class SharedOnDemand(Operator):
    """A CTE with side effects. Each row is computed only when the first of the CTE's readers asks for it."""

    input: Operator
    number: int

    async def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        store = x.shared.get(self.number)
        if store is None:
            store = x.shared[self.number] = _PartialRows(x.lasting_account())
            store.source = self.input.batches(x)
        position = 0
        while True:
            for rows in store.pieces(1, position):
                position += 1
                yield rows
                await x.yield_to_loop(1)
            if (batch := await anext(store.source, None)) is None:
                return
            store.extend(batch)
