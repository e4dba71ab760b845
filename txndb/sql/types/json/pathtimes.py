"""Parses and compares the date and time values that the JSON path method `.datetime()` produces from strings."""

from __future__ import annotations

from contextlib import suppress
from typing import Final, NamedTuple

from txndb.errors import SqlError, sql_error
from txndb.errors.sqlstate import SqlState
from txndb.sql.types.context import EvalContext
from txndb.sql.types.datetime import calendar
from txndb.sql.types.datetime.calendar import DAY_US, SECOND_US
from txndb.sql.types.datetime.fromtemplate import TemplateFields

_CLOCK: Final = frozenset(("HH", "MI", "SS", "MS", "US", "SSSS", "half"))
_ISO: Final = (
    "YYYY-MM-DD",
    *(
        f"{date}HH24:MI:SS{fraction}{zone}"
        for date in ('YYYY-MM-DD"T"', "YYYY-MM-DD ", "")
        for fraction in ("", ".US")
        for zone in ("", "TZH", "TZH:TZM")
    ),
)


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

    def __str__(self) -> str:
        date, _, era = ("" if self.days is None else calendar.format_date(self.days)).partition(" ")
        time = "" if self.time_us is None else calendar.format_time(self.time_us)
        zone = "" if self.east is None else (calendar.format_offset(self.east) + ":00")[:6]
        return f"{date}{date and time and 'T'}{time}{zone} {era}".rstrip()


def read(text: str, template: str | None) -> PathDateTime:
    """Parse a string by the template, or as ISO 8601 without one."""
    if template is None:
        for usual in _ISO:
            with suppress(SqlError):
                return read(text, usual)
        hint = "Use a datetime template argument to specify the input data format."
        raise sql_error(
            SqlState.INVALID_ARGUMENT_FOR_SQL_JSON_DATETIME_FUNCTION,
            f'datetime format is not recognized: "{text}"',
            hint=hint,
        )
    found = TemplateFields(text, template, exact=True)
    dated = found.fields.keys() - _CLOCK - {"TZH", "TZM"}
    timed = found.fields.keys() & _CLOCK
    if not timed and (not dated or found.offset() is not None):
        raise sql_error(SqlState.INVALID_DATETIME_FORMAT, "datetime format is not timed")
    days = calendar.checked_date(found.days()) if dated else None
    return PathDateTime(days, found.time_us() if timed else None, found.offset())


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
            if ctx is None:
                message = f"cannot convert value from {one.kind} to {other.kind} without time zone usage"
                raise sql_error(
                    SqlState.FEATURE_NOT_SUPPORTED, message, hint="Use *_tz() function for time zone support."
                )
            east = ctx.zone.offset_at(ctx.now_us()) if one.days is None else ctx.zone.offset_of_local(local)
        keys.append((local - east * SECOND_US, -east if one.days is None else 0))
    return keys
