"""Rows of expressions without columns (VALUES lists), made fast to compile because they are long.

A cell that is a parameter or a constant needs no code: it is picked by position.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from operator import itemgetter
from typing import Any, Final

from txndb.sql.bridge import yield_point
from txndb.sql.plan.expr import OUTER_PARAM, Const, Expr, Param

PICKED_CELLS_MIN: Final = 32

Rows = list[Any]
Make = Callable[[Any, Sequence[Any], Any], Rows]
"""`(_, parameters, env) -> rows`."""


def plain_rows(rows: Sequence[Sequence[Expr]], param_count: int) -> Make | None:
    """Compile rows whose cells are all parameters or constants. Return None for other rows, and for short lists."""
    width = len(rows[0]) if rows else 0
    if width * len(rows) < PICKED_CELLS_MIN:
        return None
    constants: list[Any] = []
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
    constants.reverse()  # the i-th is the i-th from the end
    pick = itemgetter(*places)

    def make(_: Any, parameters: Sequence[Any], env: Any) -> Rows:
        cells = iter(pick([*parameters, *constants]))
        return list(zip(*[cells] * width, strict=True))

    return make
