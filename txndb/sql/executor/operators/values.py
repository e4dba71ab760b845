"""A fast way to compile long VALUES lists.

If every value is a parameter or a constant, no code is generated: the values are picked from a list by position.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from operator import itemgetter
from typing import Any, Final

from txndb.datum import Datum
from txndb.sql.bridge import yield_point
from txndb.sql.plan.expr import OUTER_PARAM, Const, Expr, Param
from txndb.sql.types import EvalContext

PICKED_CELLS_MIN: Final = 32

Rows = list[tuple[Datum, ...]]
Make = Callable[[Any, Sequence[Datum], EvalContext], Rows]
"""A function `(_, parameters, env) -> rows` that computes the rows of a VALUES list."""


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
