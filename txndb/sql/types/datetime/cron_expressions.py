"""Cron expressions, for backup schedules and pg_cron. Times are microseconds since the Unix epoch.

Where clocks change, the library does as the cron daemon does. A schedule whose minute and hour are fixed runs once on
such a day: at the first of two equal times, or at the end of the skipped hour. Any other follows the time that passes.
"""

from __future__ import annotations

import re
from datetime import UTC, datetime, tzinfo
from typing import Final

from cronsim import CronSim, CronSimError

from txndb.exceptions import FeatureNotSupportedError, SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState

LATEST_US: Final = 7000 * 365 * 24 * 3600 * 1_000_000
"""The latest time from which a search may start, so that it stays within the years that Python has."""
_NICKNAMES: Final = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}
_RANGE_TO_SUNDAY: Final = re.compile(r"\b(MON|TUE|WED|THU|FRI|SAT|[1-6])-(?:SUN|0)\b", re.IGNORECASE)
_INTERVAL: Final = re.compile(r"\s*0*([1-5][0-9]|[1-9])\s*seconds?\s*", re.IGNORECASE)
_ITEM: Final = r"(?:\*|(?:[0-9]+|[a-z]{3})(?:-(?:[0-9]+|[a-z]{3}))?)(?:/[0-9]+)?"
_FIELD: Final = re.compile(rf"(?:{_ITEM}|\$)(?:,(?:{_ITEM}|\$))*", re.IGNORECASE | re.ASCII)
"""A field as pg_cron accepts it. The library has further forms, such as `5L` and `1#2`."""
_SCHEDULE_CHARS_MAX: Final = 1000


def next_time(expression: str, after_us: int, zone: tzinfo = UTC) -> int:
    """Return the first later time that a cron expression names. Raise 22023 for an invalid expression."""
    fields = _NICKNAMES.get(expression.strip().lower(), expression).split()
    try:
        if len(fields) != 5:
            raise CronSimError("Wrong number of fields")
        fields[-1] = _RANGE_TO_SUNDAY.sub(r"\1-7", fields[-1])
        after_s = after_us // 1_000_000
        times = CronSim(" ".join(fields), datetime.fromtimestamp(after_s, zone))
        # During the second of two equal hours, the library would return a time in the first.
        found = next((time for time in times if time.timestamp() > after_s), None)
        if found is None:
            raise CronSimError("The expression matches no future time")
    except (CronSimError, ValueError) as error:
        hint = f"Give minute, hour, day of month, month and day of week, or one of {', '.join(_NICKNAMES)}."
        message = f'invalid cron expression "{expression}"'
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, message, detail=f"{error}.", hint=hint) from None
    return int(found.timestamp()) * 1_000_000


def is_interval(schedule: str) -> bool:
    return _INTERVAL.fullmatch(schedule) is not None


def next_job_time(schedule: str, after_us: int, zone: tzinfo = UTC) -> int | None:
    """Return the first later time of a schedule of pg_cron, or None if it names a date that does not exist.

    Raise 22023 for an invalid schedule.
    """
    if len(schedule) > _SCHEDULE_CHARS_MAX:
        raise _invalid_schedule(f"{schedule[:_SCHEDULE_CHARS_MAX]}...")
    if interval := _INTERVAL.fullmatch(schedule):
        return after_us + int(interval[1]) * 1_000_000
    nickname = schedule.strip().lower()
    if nickname in ("@reboot", "@restart"):
        raise FeatureNotSupportedError(
            f"the schedule {nickname} is not supported", detail="The nodes of a cluster start one by one."
        )
    fields = _NICKNAMES.get(nickname, schedule).split()
    if len(fields) != 5 or not all(map(_FIELD.fullmatch, fields)):
        raise _invalid_schedule(schedule)
    minute, hour, day, month, weekday = fields
    day = day.replace("$", "L")
    try:
        next_time(f"{minute} {hour} {day} * {weekday}", after_us)
        by_weekday_us = next_time(f"{minute} {hour} * {month} {weekday}", after_us, zone)
    except SqlError:
        raise _invalid_schedule(schedule) from None
    try:
        return next_time(f"{minute} {hour} {day} {month} {weekday}", after_us, zone)
    except SqlError:  # None of the months has the day. If both kinds of day are restricted, either suffices.
        return None if weekday.startswith("*") else by_weekday_us


def _invalid_schedule(schedule: str) -> SqlError:
    hint = "Give minute, hour, day of month, month and day of week, or an interval from '1 second' to '59 seconds'."
    return sql_error(SqlState.INVALID_PARAMETER_VALUE, f"invalid schedule: {schedule}", hint=hint)
