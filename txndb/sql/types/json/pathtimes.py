"""Parses and compares the date and time values that JSON path methods such as `.datetime()` produce from strings."""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Final, NamedTuple

from txndb.exceptions import SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.types.context import EvalContext
from txndb.sql.types.datetime import calendar, clock
from txndb.sql.types.datetime.calendar import DAY_US, SECOND_US
from txndb.sql.types.datetime.fromtemplate import TemplateFields
from txndb.sql.types.zones import UTC, Zone

_CLOCK: Final = frozenset(("HH", "MI", "SS", "MS", "US", "SSSS", "half"))
_TIMES: Final = tuple(
    f"{date}HH24:MI:SS{fraction}" for date in ('YYYY-MM-DD"T"', "YYYY-MM-DD ", "") for fraction in ("", ".US")
)
_ISO: Final = ("YYYY-MM-DD", *(time + zone for time in _TIMES for zone in ("", "TZH", "TZH:TZM")))
_ISO_WITH_ZONE_NAME: Final = tuple(f"{time}TZ" for time in _TIMES)


class PathDateTime(NamedTuple):
    """A date, a time of day and an offset in seconds east, each of which may be missing."""

    days: int | None
    time_us: int | None
    east: int | None

    @property
    def kind(self) -> str:
        if self.time_us is None:
            return "date"
        return (
            f"time{'' if self.days is None else 'stamp'} with{'out' if self.east is None else ''} time zone"
        )

    def as_value(self) -> tuple[str, int]:
        """Return the name of the SQL type, and the value, that this stands for."""
        if self.time_us is None:
            return "date", self.days or 0
        if self.days is None:
            return (
                ("time", self.time_us)
                if self.east is None
                else ("timetz", clock.timetz_of(self.time_us, -self.east))
            )
        local_us = self.days * DAY_US + self.time_us
        return (
            ("timestamp", local_us)
            if self.east is None
            else ("timestamptz", local_us - self.east * SECOND_US)
        )

    def __str__(self) -> str:
        date, _, era = ("" if self.days is None else calendar.format_date(self.days)).partition(" ")
        time = "" if self.time_us is None else calendar.format_time(self.time_us)
        zone = "" if self.east is None else (calendar.format_offset(self.east) + ":00")[:6]
        return f"{date}{date and time and 'T'}{time}{zone} {era}".rstrip()


def read(
    text: str, template: str | None, *, reads_zone_names: bool = False, session: Zone = UTC
) -> PathDateTime:
    """Parse a string by the template, or as ISO 8601 without one. The abbreviations of `session` take precedence."""
    if template is None:
        for usual in _ISO_WITH_ZONE_NAME if reads_zone_names and text.rstrip()[-1:].isalpha() else _ISO:
            with suppress(SqlError):
                return read(text, usual, session=session)
        hint = "Use a datetime template argument to specify the input data format."
        raise sql_error(
            SqlState.INVALID_ARGUMENT_FOR_SQL_JSON_DATETIME_FUNCTION,
            f'datetime format is not recognized: "{text}"',
            hint=hint,
        )
    found = TemplateFields(text, template, exact=True, session=session)
    dated = found.fields.keys() - _CLOCK - {"TZH", "TZM"}
    timed = found.fields.keys() & _CLOCK
    if not timed and (not dated or found.offset() is not None):
        raise sql_error(SqlState.INVALID_DATETIME_FORMAT, "datetime format is not timed")
    days = calendar.checked_date(found.days()) if dated else None
    return PathDateTime(days, found.time_us() if timed else None, found.offset())


def of_value(type_name: str, value: int, ctx: EvalContext) -> PathDateTime:
    """Convert a SQL date, time or timestamp. An instant gets the offset of the session's time zone."""
    if type_name == "time":
        return PathDateTime(None, value, None)
    if type_name == "timetz":
        time_us, west = clock.timetz_parts(value)
        return PathDateTime(None, time_us, -west)
    if type_name == "date":
        return PathDateTime(value, None, None)
    if calendar.is_infinite(value):
        raise sql_error(
            SqlState.FEATURE_NOT_SUPPORTED, "an infinite timestamp cannot be passed to a JSON path"
        )
    east = ctx.zone.offset_at(value) if type_name == "timestamptz" else None
    days, time_us = divmod(value + (east or 0) * SECOND_US, DAY_US)
    return PathDateTime(days, time_us, east)


def _session_zone(ctx: EvalContext | None, source: str, target: str) -> Zone:
    if ctx is None:
        message = f"cannot convert value from {source} to {target} without time zone usage"
        raise sql_error(
            SqlState.FEATURE_NOT_SUPPORTED, message, hint="Use *_tz() function for time zone support."
        )
    return ctx.zone


def apply_method(
    method: str,
    text: str,
    arguments: tuple[Any, ...],
    ctx: EvalContext | None,
    *,
    reads_zone_names: bool = False,
) -> PathDateTime:
    """Implement `.datetime()`, `.date()`, `.time()`, `.time_tz()`, `.timestamp()` and `.timestamp_tz()`."""
    template = arguments[0] if arguments and method == "datetime" else None
    session = ctx.zone if ctx and reads_zone_names and not ctx.semantics.is_stored else UTC
    given = read(text, template, reads_zone_names=reads_zone_names, session=session)
    if method == "datetime":
        return given
    days, time_us, east = given
    is_time = method in ("time", "time_tz")
    is_zoned = method.endswith("_tz")
    lacks_part = time_us is None if is_time else days is None
    if lacks_part or (method == "time_tz" and days is not None and east is None):
        message = f'{method} format is not recognized: "{text}"'
        raise sql_error(SqlState.INVALID_ARGUMENT_FOR_SQL_JSON_DATETIME_FUNCTION, message)
    local_us = (days or 0) * DAY_US + (time_us or 0)
    if is_zoned != (east is not None) or (method == "time_tz" and days is not None):
        zone = _session_zone(ctx, given.kind, method)
        if east is None:
            east = zone.offset_at(ctx.now_us()) if ctx and days is None else zone.offset_of_local(local_us)
        elif days is not None:
            instant_us = local_us - east * SECOND_US
            east = zone.offset_at(instant_us)
            local_us = instant_us + east * SECOND_US
    if is_time:
        local_us %= DAY_US
    if arguments:
        local_us = calendar.round_timestamp(local_us, min(arguments[0], 6))
    if is_time:
        return PathDateTime(None, local_us, east if is_zoned else None)
    days, time_us = divmod(local_us, DAY_US)
    return PathDateTime(days, None if method == "date" else time_us, east if is_zoned else None)


def order_keys(a: PathDateTime, b: PathDateTime, ctx: EvalContext | None) -> list[tuple[int, int]] | None:
    """Return a comparison key for each of two values, or None if they are incomparable because only one has a date.

    If only one has a zone offset, the other is taken to be in the session's zone. That requires `ctx`, which only the
    `_tz` path functions pass. Without it, 0A000 is raised.
    """
    if (a.days is None) != (b.days is None):
        return None
    keys = []
    for one, other in ((a, b), (b, a)):
        local = (one.days or 0) * DAY_US + (one.time_us or 0)
        east = one.east or 0
        if one.east is None and other.east is not None:
            zone = _session_zone(ctx, one.kind, other.kind)
            east = zone.offset_at(ctx.now_us()) if ctx and one.days is None else zone.offset_of_local(local)
        keys.append((local - east * SECOND_US, -east if one.days is None else 0))
    return keys
