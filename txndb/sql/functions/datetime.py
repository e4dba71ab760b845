"""The operators and functions of dates, times and intervals, and the `to_char`, `to_date` and `to_number` family."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from itertools import product
from typing import Final

from txndb.sql.functions.definition import (
    Builtin,
    Function,
    Implementation,
    Operator,
    Revision,
    RevisionScope,
    added,
    swapped,
)
from txndb.sql.types import arithmetic, casts
from txndb.sql.types.core import (
    BOOL,
    DATE,
    FLOAT4,
    FLOAT8,
    INT4,
    INT8,
    INTERVAL,
    NUMERIC,
    TEXT,
    TIME,
    TIMESTAMP,
    TIMESTAMPTZ,
    TIMETZ,
    SqlType,
)
from txndb.sql.types.datetime import clock, fromtemplate, interval, templates
from txndb.sql.types.datetime import functions as fns
from txndb.sql.types.numeric import templates as number_templates
from txndb.sql.types.zones import may_be_own_abbreviation

_now = partial(Function, needs="txn_time")
_zoned = partial(Function, needs="session")
_zoned_operator = partial(Operator, needs="session")
_FIELDS: Final = (INT4, INT4, INT4, INT4, INT4, FLOAT8)
"""The argument types of `make_timestamp`: year, month, day, hour, minute and second."""


def _with_infinity(fn: Implementation) -> Revision:
    """Declare that `fn` replaces a function which raises an error where the result is an infinite interval."""
    return Revision(lambda postgres: postgres.has_infinite_intervals, fn, scope=RevisionScope.ERRORS)


def _difference(function: Function) -> Function:
    """Add the revision of a function that subtracts timestamps."""
    return replace(function, revision=_with_infinity(partial(function.fn, may_be_infinite=True)))


def with_zone_name(argument: int, function: Function) -> Function:
    """Add the revision of a function that takes a zone's name, which may be an abbreviation of the session's zone."""
    revision = Revision(
        lambda postgres: postgres.prefers_session_zone_abbreviations,
        lambda ctx, *args: function.fn(*args, session=ctx.zone),
        scope=RevisionScope.SESSION,
        argument=argument,
        concerns=may_be_own_abbreviation,
    )
    return replace(function, revision=revision)


def _interval_field(name: str, result: SqlType, fn: Implementation) -> Function:
    revision = Revision(
        lambda postgres: postgres.negates_interval_quarters,
        partial(fn, negates_quarters=True),
        concerns=fns.is_quarter,
    )
    return Function(name, (TEXT, INTERVAL), result, fn, revision=revision)


def _operators() -> Iterator[Function]:
    for symbol, left, right, result, fn in (
        ("+", DATE, INTERVAL, TIMESTAMP, arithmetic.date_add_interval),
        ("+", DATE, TIME, TIMESTAMP, clock.date_and_time),
        ("+", DATE, TIMETZ, TIMESTAMPTZ, clock.date_and_timetz),
        ("+", TIME, INTERVAL, TIME, clock.add_interval),
        ("+", TIMETZ, INTERVAL, TIMETZ, clock.tz_add_interval),
        ("+", TIMESTAMP, INTERVAL, TIMESTAMP, interval.add_to_timestamp),
    ):
        yield Operator(symbol, (left, right), result, fn)
        yield Operator(symbol, (right, left), result, swapped(fn))
    scale = partial(interval.scale, may_be_infinite=True)
    yield Operator("*", (INTERVAL, FLOAT8), INTERVAL, interval.scale, revision=_with_infinity(scale))
    yield Operator(
        "*", (FLOAT8, INTERVAL), INTERVAL, swapped(interval.scale), revision=_with_infinity(swapped(scale))
    )
    add = arithmetic.timestamptz_add_interval
    yield _zoned_operator("+", (TIMESTAMPTZ, INTERVAL), TIMESTAMPTZ, add)
    yield _zoned_operator("+", (INTERVAL, TIMESTAMPTZ), TIMESTAMPTZ, lambda ctx, a, b: add(ctx, b, a))
    yield _zoned_operator("-", (TIMESTAMPTZ, INTERVAL), TIMESTAMPTZ, arithmetic.timestamptz_sub_interval)
    yield Operator("+", (DATE, INT4), DATE, arithmetic.date_add, source="date_add({0}, {1})")
    yield Operator("+", (INT4, DATE), DATE, swapped(arithmetic.date_add))
    yield Operator("-", (DATE, INT4), DATE, arithmetic.date_sub, source="date_sub({0}, {1})")
    yield Operator("-", (DATE, DATE), INT4, arithmetic.date_diff, source="date_diff({0}, {1})")
    yield Operator("-", (DATE, INTERVAL), TIMESTAMP, arithmetic.date_sub_interval)
    yield Operator("-", (TIMESTAMP, INTERVAL), TIMESTAMP, arithmetic.timestamp_sub_interval)
    yield _difference(Operator("-", (TIMESTAMP, TIMESTAMP), INTERVAL, interval.between))
    yield _difference(Operator("-", (TIMESTAMPTZ, TIMESTAMPTZ), INTERVAL, interval.between))
    yield Operator("-", (TIME, TIME), INTERVAL, clock.between)
    yield Operator("-", (TIME, INTERVAL), TIME, clock.subtract_interval)
    yield Operator("-", (TIMETZ, INTERVAL), TIMETZ, clock.tz_subtract_interval)
    yield Operator("+", (INTERVAL, INTERVAL), INTERVAL, interval.add)
    yield Operator("-", (INTERVAL, INTERVAL), INTERVAL, interval.subtract)
    yield Operator("-", (INTERVAL,), INTERVAL, interval.negate)
    yield Operator("/", (INTERVAL, FLOAT8), INTERVAL, interval.divide)


def _field_functions() -> Iterator[Function]:
    for t, part, extract in (
        (DATE, fns.part_date, fns.extract_date),
        (TIME, *fns.of_clock(clock.extract, False)),
        (TIMETZ, *fns.of_clock(clock.extract_tz, True)),
        (TIMESTAMP, fns.part_timestamp, fns.extract_timestamp),
    ):
        yield Function("date_part", (TEXT, t), FLOAT8, part)
        yield Function("extract", (TEXT, t), NUMERIC, extract)
    yield _interval_field("date_part", FLOAT8, fns.part_interval)
    yield _interval_field("extract", NUMERIC, fns.extract_interval)
    yield _zoned("date_part", (TEXT, TIMESTAMPTZ), FLOAT8, fns.part_timestamptz)
    yield _zoned("extract", (TEXT, TIMESTAMPTZ), NUMERIC, fns.extract_timestamptz)


def _overlaps() -> Iterator[Function]:
    """Yield the overloads of OVERLAPS. It takes two periods, each given as a start and either an end or a length."""
    for t in (TIMESTAMP, TIMESTAMPTZ, TIME, TIMETZ):
        for first, second in product((t,) if t == TIMETZ else (t, INTERVAL), repeat=2):
            fn = fns.overlapper(t.name, first == INTERVAL, second == INTERVAL)
            needs = "session" if t == TIMESTAMPTZ and INTERVAL in (first, second) else None
            yield Function("overlaps", (t, first, t, second), BOOL, fn, strict=False, needs=needs)


BUILTINS: Final[tuple[Builtin, ...]] = (
    *_operators(),
    *_field_functions(),
    *_overlaps(),
    _now("now", (), TIMESTAMPTZ, fns.transaction_now, aliases=("transaction_timestamp", "current_timestamp")),
    _now("current_timestamp", (INT4,), TIMESTAMPTZ, fns.rounded_now),
    _now("statement_timestamp", (), TIMESTAMPTZ, fns.statement_now),
    _now("localtimestamp", (), TIMESTAMP, fns.local_now),
    _now("localtimestamp", (INT4,), TIMESTAMP, fns.rounded_local_now),
    _now("current_date", (), DATE, fns.current_date),
    _now("current_time", (INT4,), TIMETZ, clock.current_time, optional=1),
    _now("localtime", (INT4,), TIME, clock.local_time, optional=1),
    Function("clock_timestamp", (), TIMESTAMPTZ, fns.clock_now, needs="clock"),
    Function("timeofday", (), TEXT, templates.time_of_day, needs="clock"),
    Function("date_trunc", (TEXT, TIMESTAMP), TIMESTAMP, fns.date_trunc),
    _zoned("date_trunc", (TEXT, TIMESTAMPTZ), TIMESTAMPTZ, fns.date_trunc_tz),
    with_zone_name(2, Function("date_trunc", (TEXT, TIMESTAMPTZ, TEXT), TIMESTAMPTZ, fns.date_trunc_in_zone)),
    Function("date_trunc", (TEXT, INTERVAL), INTERVAL, fns.date_trunc_interval),
    *(Function("date_bin", (INTERVAL, t, t), t, fns.date_bin) for t in (TIMESTAMP, TIMESTAMPTZ)),
    _difference(Function("age", (TIMESTAMP, TIMESTAMP), INTERVAL, interval.age)),
    _difference(_zoned("age", (TIMESTAMPTZ, TIMESTAMPTZ), INTERVAL, fns.age_timestamptz)),
    _difference(_now("age", (TIMESTAMP,), INTERVAL, fns.age_until_today)),
    _difference(_now("age", (TIMESTAMPTZ,), INTERVAL, fns.age_tz_until_today)),
    with_zone_name(0, Function("timezone", (TEXT, TIMESTAMPTZ), TIMESTAMP, fns.timestamptz_at_zone)),
    with_zone_name(0, Function("timezone", (TEXT, TIMESTAMP), TIMESTAMPTZ, fns.timestamp_at_zone)),
    _now("timezone", (TEXT, TIMETZ), TIMETZ, clock.at_zone, reads_semantics=True),
    Function("timezone", (INTERVAL, TIMESTAMPTZ), TIMESTAMP, fns.timestamptz_at_offset),
    Function("timezone", (INTERVAL, TIMESTAMP), TIMESTAMPTZ, fns.timestamp_at_offset),
    Function("timezone", (INTERVAL, TIMETZ), TIMETZ, clock.at_offset),
    *added(
        17,
        _zoned("timezone", (TIMESTAMPTZ,), TIMESTAMP, casts.timestamptz_to_timestamp),
        _zoned("timezone", (TIMESTAMP,), TIMESTAMPTZ, casts.timestamp_to_timestamptz),
        _now("timezone", (TIMETZ,), TIMETZ, clock.at_local),
    ),
    *added(
        16,
        _zoned("date_add", (TIMESTAMPTZ, INTERVAL), TIMESTAMPTZ, arithmetic.timestamptz_add_interval),
        _zoned("date_subtract", (TIMESTAMPTZ, INTERVAL), TIMESTAMPTZ, arithmetic.timestamptz_sub_interval),
        with_zone_name(2, Function("date_add", (TIMESTAMPTZ, INTERVAL, TEXT), TIMESTAMPTZ, fns.add_in_zone)),
        with_zone_name(
            2, Function("date_subtract", (TIMESTAMPTZ, INTERVAL, TEXT), TIMESTAMPTZ, fns.subtract_in_zone)
        ),
    ),
    *(Function("isfinite", (t,), BOOL, fns.is_finite_stamp) for t in (TIMESTAMP, TIMESTAMPTZ)),
    Function("isfinite", (DATE,), BOOL, fns.is_finite_date),
    Function("isfinite", (INTERVAL,), BOOL, lambda span: not interval.infinite_sign(span)),
    Function("justify_hours", (INTERVAL,), INTERVAL, interval.justify_hours),
    Function("justify_days", (INTERVAL,), INTERVAL, interval.justify_days),
    Function("justify_interval", (INTERVAL,), INTERVAL, interval.justify_interval),
    Function("timestamp", (DATE, TIME), TIMESTAMP, clock.date_and_time),
    _zoned("timestamptz", (DATE, TIME), TIMESTAMPTZ, clock.date_and_time_in_zone),
    Function("timestamptz", (DATE, TIMETZ), TIMESTAMPTZ, clock.date_and_timetz),
    Function("make_date", _FIELDS[:3], DATE, fns.make_date, parameters="year month day"),
    Function("make_time", _FIELDS[3:], TIME, clock.make_time, parameters="hour min sec"),
    Function(
        "make_timestamp", _FIELDS, TIMESTAMP, fns.make_timestamp, parameters="year month mday hour min sec"
    ),
    _zoned("make_timestamptz", _FIELDS, TIMESTAMPTZ, fns.make_timestamptz),
    with_zone_name(
        6,
        Function(
            "make_timestamptz",
            (*_FIELDS, TEXT),
            TIMESTAMPTZ,
            fns.make_timestamptz_in,
            parameters="year month mday hour min sec timezone",
        ),
    ),
    Function(
        "make_interval",
        (INT4, *_FIELDS),
        INTERVAL,
        fns.make_interval,
        optional=7,
        parameters="years=0 months=0 weeks=0 days=0 hours=0 mins=0 secs=0",
    ),
    Function("to_timestamp", (FLOAT8,), TIMESTAMPTZ, fns.from_unix_seconds),
    _zoned("to_timestamp", (TEXT, TEXT), TIMESTAMPTZ, fromtemplate.to_timestamp, reads_semantics=True),
    Function("to_date", (TEXT, TEXT), DATE, fromtemplate.to_date),
    Function("to_number", (TEXT, TEXT), NUMERIC, number_templates.to_number),
    Function("to_char", (TIMESTAMP, TEXT), TEXT, templates.timestamp_to_char),
    _zoned("to_char", (TIMESTAMPTZ, TEXT), TEXT, templates.timestamptz_to_char),
    Function("to_char", (INTERVAL, TEXT), TEXT, templates.interval_to_char),
    Function("to_char", (FLOAT4, TEXT), TEXT, number_templates.real_to_char),
    *(
        Function("to_char", (t, TEXT), TEXT, number_templates.number_to_char)
        for t in (INT4, INT8, NUMERIC, FLOAT8)
    ),
)
