"""generate_series. Its rows are made on demand, because there may be millions."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from decimal import Decimal
from functools import partial
from typing import Final

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.functions.datetime import with_zone_name
from txndb.sql.functions.definition import Builtin, SetFunction, added
from txndb.sql.types.arithmetic import timestamptz_add_interval
from txndb.sql.types.context import EvalContext
from txndb.sql.types.core import INT4, INT8, INTERVAL, NUMERIC, TEXT, TIMESTAMP, TIMESTAMPTZ
from txndb.sql.types.datetime.interval import (
    Interval,
    add_to_timestamp,
    add_to_timestamptz,
    infinite_sign,
)
from txndb.sql.types.numeric import decimals
from txndb.sql.types.zones import UTC, Zone, zone_in


def _ascends(step: int | Decimal) -> bool:
    if step == 0:
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, "step size cannot equal zero")
    return step > 0


def _integers(start: int, stop: int, step: int = 1) -> Iterator[tuple[int]]:
    return zip(range(start, stop + (1 if _ascends(step) else -1), step))


def _numerics(value: Decimal, stop: Decimal, step: Decimal = Decimal(1)) -> Iterator[tuple[Decimal]]:
    for name, given in (("start value", value), ("stop value", stop), ("step size", step)):
        if not given.is_finite():
            raise sql_error(
                SqlState.INVALID_PARAMETER_VALUE,
                f"{name} cannot be {'NaN' if given.is_nan() else 'infinity'}",
            )
    ascends = _ascends(step)
    while value <= stop if ascends else value >= stop:
        yield (value,)
        value = decimals.add(value, step)


def _timestamps(
    value: int, stop: int, step: Interval, add: Callable[[int, Interval], int] = add_to_timestamp
) -> Iterator[tuple[int]]:
    if infinite_sign(step):
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, "step size cannot be infinite")
    ascends = _ascends(add_to_timestamp(0, step))
    while value <= stop if ascends else value >= stop:
        yield (value,)
        value = add(value, step)


def _in_zone(ctx: EvalContext, start: int, stop: int, step: Interval) -> Iterator[tuple[int]]:
    return _timestamps(start, stop, step, partial(timestamptz_add_interval, ctx))


def _in_named_zone(
    start: int, stop: int, step: Interval, zone_name: str, *, session: Zone = UTC
) -> Iterator[tuple[int]]:
    zone = zone_in(session, zone_name)
    return _timestamps(start, stop, step, lambda value, span: add_to_timestamptz(value, span, zone))


_series = partial(SetFunction, "generate_series")
BUILTINS: Final[tuple[Builtin, ...]] = (
    _series((INT4, INT4, INT4), INT4, _integers, optional=1),
    _series((INT8, INT8, INT8), INT8, _integers, optional=1),
    _series((NUMERIC, NUMERIC, NUMERIC), NUMERIC, _numerics, optional=1),
    _series((TIMESTAMP, TIMESTAMP, INTERVAL), TIMESTAMP, _timestamps),
    _series((TIMESTAMPTZ, TIMESTAMPTZ, INTERVAL), TIMESTAMPTZ, _in_zone, needs="session"),
    *added(
        16,
        with_zone_name(3, _series((TIMESTAMPTZ, TIMESTAMPTZ, INTERVAL, TEXT), TIMESTAMPTZ, _in_named_zone)),
    ),
)
