"""Aggregates over pairs (Y, X): covariance, correlation and the least-squares line, by Youngs and Cramer's update.

The state is [N, sum of X, Sxx, sum of Y, Syy, Sxy], as float8_regr_accum's.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any, Final

from txndb.errors import sql_error

State = list[Any]


def start() -> State:
    return [0, 0.0, 0.0, 0.0, 0.0, 0.0]


def step(state: State, y: float, x: float) -> State:
    """Add a pair."""
    count = state[0] + 1
    sum_x, sum_y = state[1] + x, state[3] + y
    if count > 1:
        dx, dy = x * count - sum_x, y * count - sum_y
        scale = 1.0 / (count * state[0])
        state[2] += dx * dx * scale
        state[4] += dy * dy * scale
        state[5] += dx * dy * scale
        if math.isinf(sum_x) or math.isinf(state[2]) or math.isinf(sum_y) or math.isinf(state[4]):
            if not any(math.isinf(value) for value in (x, y, state[1], state[3])):
                raise sql_error("22003", "value out of range: overflow")
            state[2], state[4], state[5] = (
                math.nan if math.isinf(value) else value for value in (state[2], state[4], state[5])
            )
    else:
        if not math.isfinite(x):
            state[2] = state[5] = math.nan
        if not math.isfinite(y):
            state[4] = state[5] = math.nan
    state[0], state[1], state[3] = count, sum_x, sum_y
    return state


def _of(least: int, value: Callable[[int, float, float, float, float, float], float | None]) -> Any:
    return lambda state: value(*state) if state[0] >= least else None


def _correlation(n: int, sx: float, sxx: float, sy: float, syy: float, sxy: float) -> float | None:
    return None if sxx == 0 or syy == 0 else sxy / math.sqrt(sxx * syy)


def _r2(n: int, sx: float, sxx: float, sy: float, syy: float, sxy: float) -> float | None:
    if sxx == 0:
        return None
    return 1.0 if syy == 0 else (sxy * sxy) / (sxx * syy)


def _slope(n: int, sx: float, sxx: float, sy: float, syy: float, sxy: float) -> float | None:
    return None if sxx == 0 else sxy / sxx


def _intercept(n: int, sx: float, sxx: float, sy: float, syy: float, sxy: float) -> float | None:
    return None if sxx == 0 else (sy - sx * sxy / sxx) / n


FINALS: Final[dict[str, Callable[[State], Any]]] = {
    "regr_count": lambda state: state[0],
    "regr_sxx": _of(1, lambda n, sx, sxx, sy, syy, sxy: sxx),
    "regr_syy": _of(1, lambda n, sx, sxx, sy, syy, sxy: syy),
    "regr_sxy": _of(1, lambda n, sx, sxx, sy, syy, sxy: sxy),
    "regr_avgx": _of(1, lambda n, sx, sxx, sy, syy, sxy: sx / n),
    "regr_avgy": _of(1, lambda n, sx, sxx, sy, syy, sxy: sy / n),
    "regr_r2": _of(1, _r2),
    "regr_slope": _of(1, _slope),
    "regr_intercept": _of(1, _intercept),
    "corr": _of(1, _correlation),
    "covar_pop": _of(1, lambda n, sx, sxx, sy, syy, sxy: sxy / n),
    "covar_samp": _of(2, lambda n, sx, sxx, sy, syy, sxy: sxy / (n - 1)),
}
