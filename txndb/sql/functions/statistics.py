"""The statistical aggregates: variance, standard deviation, covariance, correlation and linear regression.

Integers and numerics are summed exactly. Floats use the update formula of Youngs and Cramer, as in PostgreSQL.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from decimal import Decimal
from functools import partial
from typing import Final

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.functions.definition import Aggregate, Builtin
from txndb.sql.types.core import FLOAT4, FLOAT8, INT2, INT4, INT8, NUMERIC, SqlType
from txndb.sql.types.numeric import decimals

State = list[Datum]


def _moments_step(state: State, value: Datum) -> State:
    number = Decimal(value) if isinstance(value, int) else value
    state[0] += 1
    state[1] = decimals.wide_add(state[1], number)
    state[2] = decimals.wide_add(state[2], decimals.wide_multiply(number, number))
    return state


def _join_moments(a: State, b: State) -> State:
    return [a[0] + b[0], decimals.wide_add(a[1], b[1]), decimals.wide_add(a[2], b[2])]


def _deviation(sample: bool, root: bool) -> Callable[[State], Decimal | None]:
    """Return the final function of a variance or (with `root`) standard deviation over integers or NUMERIC.

    `sample` selects the sample formula instead of the population one. The result's scale is chosen as in PostgreSQL's
    `numeric_stddev_internal`.
    """

    def final(state: State) -> Decimal | None:
        count, total, squares = state
        if count <= (1 if sample else 0):
            return None
        if not total.is_finite():
            return decimals.NAN
        number = Decimal(count)
        multiply = decimals.wide_multiply
        numerator = decimals.wide_subtract(multiply(number, squares), multiply(total, total))
        if numerator <= 0:
            return decimals.ZERO
        divisor = decimals.multiply(number, Decimal(count - 1 if sample else count))
        scale = decimals.division_scale(numerator, divisor)
        variance = decimals.wide_quotient(numerator, divisor, scale)
        return decimals.square_root(variance, scale) if root else decimals.normalize(variance)

    return final


def _float_moments_step(state: State, value: float) -> State:
    count = state[0] + 1
    total = state[1] + value
    if count > 1:
        difference = value * count - total
        state[2] += difference * difference / (count * (count - 1))
        if math.isinf(total) or math.isinf(state[2]):
            if not (math.isinf(state[1]) or math.isinf(value)):
                raise sql_error(SqlState.NUMERIC_VALUE_OUT_OF_RANGE, "value out of range: overflow")
            state[2] = math.nan
    elif not math.isfinite(value):
        state[2] = math.nan
    state[0] = count
    state[1] = total
    return state


def _join_float_moments(a: State, b: State) -> State:
    if not a[0] or not b[0]:
        return b if not a[0] else a
    count = a[0] + b[0]
    difference = a[1] / a[0] - b[1] / b[0]
    return [count, a[1] + b[1], a[2] + b[2] + a[0] * b[0] * difference * difference / count]


def _float_deviation(sample: bool, root: bool) -> Callable[[State], float | None]:
    def final(state: State) -> float | None:
        count, _, squares = state
        if count <= (1 if sample else 0):
            return None
        variance: float = squares / (count - 1 if sample else count)
        return math.sqrt(variance) if root else variance

    return final


def _dispersion(name: str, *aliases: str, sample: bool, root: bool) -> Iterator[Aggregate]:
    """Yield the overloads of one variance or (with `root`) standard deviation aggregate.

    The state is [count, sum, sum of squares]. For floats, the last item is the sum of squared deviations from the mean.
    """
    exact = partial(Aggregate, init=lambda: [0, decimals.ZERO, decimals.ZERO], combine=_join_moments)
    for t in (INT2, INT4, INT8, NUMERIC):
        yield exact(name, (t,), NUMERIC, _moments_step, final=_deviation(sample, root), aliases=aliases)
    inexact = partial(Aggregate, init=lambda: [0, 0.0, 0.0], combine=_join_float_moments, aliases=aliases)
    for t in (FLOAT4, FLOAT8):
        yield inexact(name, (t,), FLOAT8, _float_moments_step, final=_float_deviation(sample, root))


def _regression_step(state: State, y: float, x: float) -> State:
    """Add one (y, x) pair to the state of a regression aggregate, as PostgreSQL's `float8_regr_accum` does.

    The state is [count, sum of x, Sxx, sum of y, Syy, Sxy]. Sxx and Syy are the sums of squared deviations from the
    mean, and Sxy is the sum of the products of both deviations.
    """
    count = state[0] + 1
    sum_x = state[1] + x
    sum_y = state[3] + y
    if count > 1:
        dx = x * count - sum_x
        dy = y * count - sum_y
        scale = 1.0 / (count * state[0])
        state[2] += dx * dx * scale
        state[4] += dy * dy * scale
        state[5] += dx * dy * scale
        if math.isinf(sum_x) or math.isinf(state[2]) or math.isinf(sum_y) or math.isinf(state[4]):
            if not any(math.isinf(value) for value in (x, y, state[1], state[3])):
                raise sql_error(SqlState.NUMERIC_VALUE_OUT_OF_RANGE, "value out of range: overflow")
            state[2], state[4], state[5] = (
                math.nan if math.isinf(value) else value for value in (state[2], state[4], state[5])
            )
    else:
        if not math.isfinite(x):
            state[2] = state[5] = math.nan
        if not math.isfinite(y):
            state[4] = state[5] = math.nan
    state[0] = count
    state[1] = sum_x
    state[3] = sum_y
    return state


def _regression(
    name: str, value: Callable[..., Datum], min_rows: int = 1, result: SqlType = FLOAT8
) -> Aggregate:
    return Aggregate(
        name,
        (FLOAT8, FLOAT8),
        result,
        _regression_step,
        init=lambda: [0, 0.0, 0.0, 0.0, 0.0, 0.0],
        final=lambda state: value(*state) if state[0] >= min_rows else None,
    )


def _r2(n: int, sx: float, sxx: float, sy: float, syy: float, sxy: float) -> float | None:
    return None if sxx == 0 else 1.0 if syy == 0 else (sxy * sxy) / (sxx * syy)


BUILTINS: Final[tuple[Builtin, ...]] = (
    *_dispersion("var_samp", "variance", sample=True, root=False),
    *_dispersion("var_pop", sample=False, root=False),
    *_dispersion("stddev_samp", "stddev", sample=True, root=True),
    *_dispersion("stddev_pop", sample=False, root=True),
    _regression("regr_count", lambda n, *_: n, min_rows=0, result=INT8),
    _regression("regr_sxx", lambda n, sx, sxx, sy, syy, sxy: sxx),
    _regression("regr_syy", lambda n, sx, sxx, sy, syy, sxy: syy),
    _regression("regr_sxy", lambda n, sx, sxx, sy, syy, sxy: sxy),
    _regression("regr_avgx", lambda n, sx, sxx, sy, syy, sxy: sx / n),
    _regression("regr_avgy", lambda n, sx, sxx, sy, syy, sxy: sy / n),
    _regression("regr_r2", _r2),
    _regression("regr_slope", lambda n, sx, sxx, sy, syy, sxy: sxy / sxx if sxx else None),
    _regression(
        "regr_intercept", lambda n, sx, sxx, sy, syy, sxy: (sy - sx * sxy / sxx) / n if sxx else None
    ),
    _regression("corr", lambda n, sx, sxx, sy, syy, sxy: sxy / math.sqrt(sxx * syy) if sxx and syy else None),
    _regression("covar_pop", lambda n, sx, sxx, sy, syy, sxy: sxy / n),
    _regression("covar_samp", lambda n, sx, sxx, sy, syy, sxy: sxy / (n - 1), min_rows=2),
)
