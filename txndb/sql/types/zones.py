"""Time zones: UTC, fixed offsets, IANA names (zoneinfo) and the usual abbreviations.

A `Zone` gives the offset, in seconds east of UTC, for an instant or for a local wall-clock time. Both are in
microseconds since 2000-01-01. zoneinfo covers only the years 1 to 9999. Earlier years use the rules of year 1, and
later ones use those of the corresponding year in the 400-year Gregorian cycle.

As in PostgreSQL, a local time that occurs twice when clocks go back is read as standard time. One that is skipped when
clocks go forward is read with the offset from before the change.

The sign of an offset depends on where it appears. In a value (`12:00+02`), positive means east of UTC. In a zone name
(`AT TIME ZONE '+02'`), it means west, as in POSIX.
"""

from __future__ import annotations

import re
import struct
from datetime import datetime, timedelta, timezone, tzinfo
from functools import lru_cache
from io import BytesIO
from typing import Final
from zoneinfo import ZoneInfo, available_timezones

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.types.zonenames import ABBREVIATIONS, CHANGING
from txndb.text.deferred_pattern import DeferredPattern

_EPOCH: Final = datetime(2000, 1, 1)
_EPOCH_UTC: Final = datetime(2000, 1, 1, tzinfo=timezone.utc)  # noqa: UP017
_CYCLE_US: Final = 146_097 * 86_400_000_000
_DATETIME_MIN_US: Final = (datetime(1, 1, 3) - _EPOCH) // timedelta(microseconds=1)
_DATETIME_MAX_US: Final = (datetime(9999, 12, 29) - _EPOCH) // timedelta(microseconds=1)


_ABBREVIATION: Final = DeferredPattern(r"<([^>]*)>|([A-Za-z]+)")
"""Matches the abbreviation in a zone that is written with its offset: UTC+3, <+03>-3."""


class Zone:
    """A time zone by name; `fixed` is its constant offset in seconds east, None when it has rules."""

    __slots__ = ("_info", "fixed", "name")

    def __init__(self, name: str, fixed: int | None, info: tzinfo | None = None) -> None:
        self.name = name
        self.fixed = fixed
        self._info = info

    def offset_at(self, instant_us: int) -> int:
        """Seconds east of UTC at an instant."""
        if self.fixed is not None:
            return self.fixed
        instant = _EPOCH_UTC + timedelta(microseconds=_into_range(instant_us))
        return _offset_seconds(instant.astimezone(self._info))

    def offset_of_local(self, local_us: int) -> int:
        """Return the offset, in seconds east of UTC, that applies to a wall-clock time in this zone."""
        if self.fixed is not None:
            return self.fixed
        wall = (_EPOCH + timedelta(microseconds=_into_range(local_us))).replace(tzinfo=self._info)
        first = _offset_seconds(wall)
        second = _offset_seconds(wall.replace(fold=1))
        # The smaller offset is right in both cases. For a repeated hour it is standard time, and for a skipped hour
        # it is the offset before the transition.
        return min(first, second)

    def as_tzinfo(self) -> tzinfo:
        """Return the zone for Python's `datetime`. Raise `ValueError` for an offset of a day or more."""
        return self._info or timezone(timedelta(seconds=self.fixed or 0))

    def abbreviation_at(self, instant_us: int) -> str:
        """Return the zone's abbreviation at an instant, as to_char prints it for TZ."""
        if self._info is None:
            found = _ABBREVIATION.match(self.name)
            return self.name if found is None else found[1] or found[2]
        instant = _EPOCH_UTC + timedelta(microseconds=_into_range(instant_us))
        return instant.astimezone(self._info).tzname() or ""


UTC: Final = Zone("UTC", 0)


def _into_range(value_us: int) -> int:
    if _DATETIME_MIN_US <= value_us <= _DATETIME_MAX_US:
        return value_us
    return value_us % _CYCLE_US if value_us > 0 else _DATETIME_MIN_US


def _offset_seconds(moment: datetime) -> int:
    delta = moment.utcoffset()
    return 0 if delta is None else delta.days * 86_400 + delta.seconds


class _WinterTime(Zone):
    """A zone's standard time without its daylight saving time, such as MSK as opposed to MSD."""

    __slots__ = ()

    def offset_at(self, instant_us: int) -> int:
        instant = _EPOCH_UTC + timedelta(microseconds=_into_range(instant_us))
        summer = instant.astimezone(self._info).dst() or timedelta()
        return super().offset_at(instant_us) - summer.seconds

    def offset_of_local(self, local_us: int) -> int:
        return self.offset_at(local_us - super().offset_of_local(local_us) * 1_000_000)


class _OwnAbbreviation(Zone):
    """An abbreviation of a zone. At each instant it has the offset with which that zone has last used it."""

    __slots__ = ("_uses", "_zone")

    def __init__(self, name: str, zone: Zone, uses: list[tuple[int, int]]) -> None:
        super().__init__(name, uses[0][1] if len(uses) == 1 else None)
        self._zone = zone
        self._uses = uses

    def offset_at(self, instant_us: int) -> int:
        if self._zone.abbreviation_at(instant_us).upper() == self.name:
            return self._zone.offset_at(instant_us)
        earlier = (offset for since_us, offset in reversed(self._uses) if since_us <= instant_us)
        return next(earlier, self._uses[0][1])

    def offset_of_local(self, local_us: int) -> int:
        return self.offset_at(local_us - self._zone.offset_of_local(local_us) * 1_000_000)


_SAMPLED_DAYS: Final = range(-170 * 365, 40 * 365, 28)
"""The days since 2000 on which a zone's abbreviations are collected, because zoneinfo does not list them."""


@lru_cache(maxsize=256)
def own_abbreviations(zone: Zone) -> dict[str, Zone]:
    """Return the meanings of the abbreviations that a zone has ever used, by their names in lower case."""
    uses: dict[str, list[tuple[int, int]]] = {}
    for days in _SAMPLED_DAYS if zone.fixed is None else (0,):
        instant_us = days * 86_400_000_000
        offset = zone.offset_at(instant_us)
        known = uses.setdefault(zone.abbreviation_at(instant_us).upper(), [])
        if not known or known[-1][1] != offset:
            known.append((instant_us, offset))
    return {
        name.lower(): _OwnAbbreviation(name, zone, uses[name])
        for name in uses
        if may_be_own_abbreviation(name)
    }


def may_be_own_abbreviation(name: str) -> bool:
    """Whether a name's meaning may depend on the session's zone. UTC and GMT always mean the offset 0."""
    return name.isalpha() and name.lower() not in ("utc", "gmt")


def zone_in(session: Zone, name: str) -> Zone:
    """Return the zone of a name like `zone_by_name`, but prefer the abbreviations of the zone `session`."""
    return own_abbreviations(session).get(name.lower()) or zone_by_name(name)


_NAME_CHARACTERS_MAX: Final = 255
"""The length limit of a zone name, as in PostgreSQL. It matters because `ZoneInfo` parses a POSIX rule in quadratic
time.
"""
_WITH_SUMMER: Final = DeferredPattern(
    r"[A-Z]{3,}[+-]?[0-9:]+[A-Z]{3,}[+-]?[0-9:]*(,[MJ0-9./:+-]+,[MJ0-9./:+-]+)?"
)
_POSIX: Final = DeferredPattern(
    r"(?:<[A-Za-z0-9:+-]+>|[A-Za-z]{3,})?([+-]?)(\d{1,3})(?::(\d\d))?(?::(\d\d))?\Z"
)


@lru_cache(maxsize=256)
def zone_by_name(name: str) -> Zone:
    """Return the zone a name means: IANA name, abbreviation, or POSIX form (positive = west). Raise 22023 when
    unknown.
    """
    found = find_zone(name)
    if found is None:
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, f'time zone "{name}" not recognized')
    return found


@lru_cache(maxsize=256)
def find_zone(name: str) -> Zone | None:
    """As `zone_by_name`, None when unknown."""
    if len(name) > _NAME_CHARACTERS_MAX:
        return None
    folded = name.strip().lower()
    if folded in ("utc", "gmt", "z", "zulu"):
        return Zone(name if folded in ("utc", "gmt") else "UTC", 0)
    if folded in ABBREVIATIONS:
        return Zone(folded.upper(), ABBREVIATIONS[folded])
    if folded in CHANGING:
        return (_WinterTime if folded == "msk" else Zone)(folded.upper(), None, ZoneInfo(CHANGING[folded]))
    match = _POSIX.match(name.strip())
    if match is not None:
        sign = 1 if match[1] == "-" else -1
        seconds = int(match[2]) * 3600 + int(match[3] or 0) * 60 + int(match[4] or 0)
        return Zone(name, sign * seconds) if seconds <= 168 * 3600 else None
    return _iana(name.strip()) or _by_rule(folded.upper())


@lru_cache(maxsize=256)
def session_zone(name: str) -> Zone:
    """Return the zone for a value of the TimeZone setting.

    Here CET, EET, MET and WET mean the IANA zones, which have daylight saving time. In `zone_by_name` they are
    abbreviations with a fixed offset.
    """
    found = _iana(name.upper()) if name.lower() in ("cet", "eet", "met", "wet") else None
    return found or zone_by_name(name)


@lru_cache(maxsize=1)
def named_zones() -> list[ZoneInfo]:
    """Return the zones of the host's time zone database, sorted by name."""
    return [ZoneInfo(name) for name in sorted(available_timezones())]


def _by_rule(name: str) -> Zone | None:
    """Return the zone for a POSIX rule with daylight saving time, such as CST6CDT,M3.2.0,M11.1.0, or None if it is
    invalid.

    `ZoneInfo` reads such rules only from the footer of a zone file (RFC 8536), so this builds an otherwise empty file
    in memory.
    """
    found = _WITH_SUMMER.fullmatch(name)
    if found is None:
        return None
    block = b"TZif2" + bytes(15) + struct.pack("!6l", 0, 0, 0, 0, 1, 1) + bytes(7)
    rule = name if found[1] else name + ",M3.2.0,M11.1.0"
    try:
        zone = Zone(name, None, ZoneInfo.from_file(BytesIO(block * 2 + f"\n{rule}\n".encode())))
        for days in range(0, 366, 7):
            zone.offset_at(days * 86_400_000_000)  # an offset of a day or more fails only when it is used
    except ValueError:
        return None
    return zone


def _iana(name: str) -> Zone | None:
    if not re.fullmatch(r"[A-Za-z][A-Za-z0-9_+-]*(?:/[A-Za-z0-9_+-]+)*", name):
        return None
    area, slash, place = name.partition("/")
    spellings = (a + slash + p for a in (_title(area), area.upper()) for p in (_title(place), place.upper()))
    for spelling in (name, *spellings):
        try:
            return Zone(spelling, None, ZoneInfo(spelling))
        except (KeyError, ValueError, OSError):
            continue  # not a zone under this spelling (a directory of zones raises OSError)
    return None


def _title(part: str) -> str:
    return re.sub(r"(?<=[_-])(Of|Es|Au)(?=[_-])", lambda small: small[0].lower(), part.title())


def fixed_zone(seconds_east: int) -> Zone:
    """Return a zone with a constant offset. It is named like `<+02>-02`, as after PostgreSQL's `SET TIME ZONE 2`."""
    sign = "+" if seconds_east >= 0 else "-"
    hours, rest = divmod(abs(seconds_east), 3600)
    digits = f"{hours:02d}" + (f":{rest // 60:02d}" if rest else "")
    opposite = "-" if sign == "+" else "+"
    return Zone(f"<{sign}{digits}>{opposite}{digits}", seconds_east)
