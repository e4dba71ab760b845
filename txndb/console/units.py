"""Formats quantities with their units. Sizes use PostgreSQL's units, in which a kB is 1,024 bytes."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Final

Units = tuple[tuple[str, float], ...]
"""The names and sizes of a quantity's units, in ascending order."""

BYTES: Final[Units] = (("B", 1), ("kB", 2**10), ("MB", 2**20), ("GB", 2**30), ("TB", 2**40))
MICROSECONDS: Final[Units] = (("ms", 1e3), ("s", 1e6))


def unit_for(value: float, units: Units) -> tuple[str, float]:
    """Return the largest unit that does not exceed the value, or the smallest unit if all of them do."""
    return next((unit for unit in reversed(units) if abs(value) >= unit[1]), units[0])


def figure(value: float) -> str:
    """Format a number with about three significant digits, but with all digits before the point."""
    return f"{value:,.0f}" if abs(value) >= 100 else f"{round(value, 3):.3g}"


def quantity(value: float, units: Units) -> str:
    name, scale = unit_for(value, units)
    return f"{figure(value / scale)} {name}".rstrip()


def size(byte_count: float) -> str:
    return quantity(byte_count, BYTES)


def duration(us: float) -> str:
    return quantity(us, MICROSECONDS) if us < 120e6 else age(us)


def age(us: float) -> str:
    """Format a duration in microseconds with at most two units, such as "3 h 20 min" or "45 s"."""
    minutes, seconds = divmod(max(0, int(us // 1e6)), 60)
    hours, minutes = divmod(minutes, 60)
    days, hours = divmod(hours, 24)
    if days:
        return f"{days} d {hours} h"
    return (
        f"{hours} h {minutes} min" if hours else f"{minutes} min {seconds} s" if minutes else f"{seconds} s"
    )


def utc(wall_us: int, pattern: str = "%Y-%m-%d %H:%M:%S") -> str:
    return datetime.fromtimestamp(wall_us / 1e6, UTC).strftime(pattern)


def counted(number: int, noun: str) -> str:
    """Format a count with its noun, adding "s" for the plural: "1 node", "1,200 statements"."""
    return f"{number:,} {noun}{'s' * (number != 1)}"
