"""Evaluates long VALUES lists without generating code for each row."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from operator import itemgetter
from typing import Any, Final

from txndb.primitives.datum import Datum
from txndb.sql.bridge import yield_point
from txndb.sql.executor.codegen import Row
from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.operators.base import Operator
from txndb.sql.executor.sequences.demand import CallSite, announced, demand_for
from txndb.sql.plan.expr import OUTER_PARAM, Const, Expr, Param
from txndb.sql.types import EvalContext

PICKED_CELLS_MIN: Final = 32
FEW_ROWS: Final = 32
"""A VALUES list of at most this many rows needs no yield points, and may run by key."""

Rows = list[tuple[Datum, ...]]
Make = Callable[[Any, Sequence[Datum], EvalContext], Rows]
"""A function `(_, parameters, env) -> rows` that computes the rows of a VALUES list."""


class FoldedRows(Operator):
    """Emits the rows of a folded VALUES list (see `parse.lists`), one in each batch, as side effects require."""

    patterns: list[Callable[[Row, Sequence[Datum], EvalContext], Row]]
    slot: int
    """The parameter that lists the rows, each as (number of its pattern, the pattern's slots, their values)."""

    def _evaluate(self, parameters: Sequence[Datum], env: EvalContext) -> Iterator[Row]:
        filled = list(parameters)
        for pattern, slots, values in parameters[self.slot]:
            yield_point(1 + len(values))
            filled[slots] = values
            yield self.patterns[pattern]((), filled, env)

    def make_all(self, _: Row, parameters: Sequence[Datum], env: EvalContext) -> Rows:
        """Return all rows at once."""
        return list(self._evaluate(parameters, env))

    def make_announced(
        self, draws: list[list[CallSite]], _: Row, parameters: Sequence[Datum], env: EvalContext
    ) -> Rows:
        """Like `make_all`, for patterns that each make these `draws` from sequences."""

        def rows() -> Iterator[tuple[list[CallSite], Sequence[Datum]]]:
            filled = list(parameters)
            for pattern, slots, values in parameters[self.slot]:
                yield_point()
                filled[slots] = values
                yield draws[pattern], filled

        with announced(env, demand_for(env, rows())):
            return list(self._evaluate(parameters, env))

    async def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        for row in self._evaluate(x.params, x.env):
            yield [row]


def plain_rows(rows: Sequence[Sequence[Expr]], param_count: int) -> Make | None:
    """Compile rows whose cells are all parameters or constants. Return None for other rows, and for short lists."""
    width = len(rows[0]) if rows else 0
    if width * len(rows) < PICKED_CELLS_MIN:
        return None
    constants: list[Datum] = []
    places: list[int] = []
    for row in rows:
        yield_point()
        for cell in row:
            if type(cell) is Param:
                outer = cell.index >= OUTER_PARAM
                places.append(param_count + cell.index - OUTER_PARAM if outer else cell.index)
            elif type(cell) is Const:
                constants.append(cell.value)
                places.append(-len(constants))
            else:
                return None
    constants.reverse()  # Constants are addressed by negative indexes.
    pick = itemgetter(*places)

    def make(_: Any, parameters: Sequence[Datum], env: EvalContext) -> Rows:
        cells = iter(pick([*parameters, *constants]))
        return list(zip(*[cells] * width, strict=True))

    return make
