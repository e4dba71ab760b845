"""Parses and formats the values of cluster settings and zone options."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

from txndb.cluster.policy import LocalityConstraints
from txndb.cluster.quantities import SIZE_UNITS, TIME_UNITS, read_duration, read_size
from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState

REPLICAS_MAX: Final = 9
TEXT_MAX: Final = 4096
_DEMAND: Final = re.compile(r"[+-][^=,\[\]{}\"]+=[^,\[\]{}\"]+")


class SettingType(NamedTuple):
    """The type of a setting. `read` raises `ValueError` for text that does not match `expected`."""

    read: Callable[[str], Any]
    show: Callable[[Any], str]
    expected: str


def _number_type(
    read: Callable[[str], int], units: Mapping[str, int], low: int, high: int, *, off: bool = False
) -> SettingType:
    def read_in_bounds(text: str) -> int:
        value = 0 if text.lower() == "off" else read(text)
        if not (low <= value <= high or (off and not value)):
            raise ValueError(text)
        return value

    def show(value: int) -> str:
        whole = (f"{value // size}{unit}" for unit, size in units.items() if value and not value % size)
        return next(whole, str(value))

    expected = f"a value from {show(low)} to {show(high)}"
    if off:
        expected += ", or 0 for never"
    return SettingType(read_in_bounds, show, expected)


def _read_switch(text: str) -> bool:
    return bool(("off", "on", "false", "true", "no", "yes", "0", "1").index(text.lower()) % 2)


def _read_locality_constraints(text: str) -> LocalityConstraints:
    constraints = tuple(part.strip().strip('"') for part in text.split(",")) if text.strip() else ()
    if not all(map(_DEMAND.fullmatch, constraints)):
        raise ValueError(text)
    return constraints


def _strip_brackets(text: str) -> str:
    return text[1:-1].strip() if text[:1] + text[-1:] == "[]" else text


def _read_constraints(text: str) -> tuple[tuple[LocalityConstraints, int], ...]:
    if text[:1] + text[-1:] != "{}":
        demands = _read_locality_constraints(_strip_brackets(text))
        return ((demands, 0),) if demands else ()
    *parts, rest = re.split(r":\s*([1-9])\s*(?:,|$)", text[1:-1])
    if rest.strip():
        raise ValueError(text)
    return tuple(
        (_read_locality_constraints(demands_text), int(count))
        for demands_text, count in zip(parts[::2], parts[1::2], strict=True)
    )


def _show_constraints(constraints: tuple[tuple[LocalityConstraints, int], ...]) -> str:
    if any(count for _, count in constraints):
        return json.dumps({",".join(demands): count for demands, count in constraints}, ensure_ascii=False)
    return _show_list(constraints[0][0] if constraints else ())


def _read_preferences(text: str) -> tuple[LocalityConstraints, ...]:
    return tuple(
        filter(
            None,
            map(_read_locality_constraints, re.split(r"\]\s*,\s*\[", _strip_brackets(_strip_brackets(text)))),
        )
    )


def _show_list(parts: tuple[str, ...]) -> str:
    return f"[{', '.join(parts)}]"


_YEAR: Final = 365 * TIME_UNITS["d"]
_SWITCH: Final = SettingType(_read_switch, lambda value: "on" if value else "off", "on or off")
SETTINGS: Final = {
    "node_dead_after": _number_type(read_duration, TIME_UNITS, 2_000_000, _YEAR),
    "snapshot_rate": _number_type(read_size, SIZE_UNITS, 1 << 20, 1 << 40),
    "rebalance": _SWITCH,
    "range_split_load": _number_type(int, {}, 10, 1_000_000, off=True),
    "range_merge_after": _number_type(read_duration, TIME_UNITS, 1_000_000, _YEAR, off=True),
    "consistency_check_interval": _number_type(read_duration, TIME_UNITS, 1_000_000, _YEAR, off=True),
    "cron.enabled": _SWITCH,
}
ZONE_OPTIONS: Final = {
    "num_replicas": _number_type(int, {}, 1, REPLICAS_MAX),
    "constraints": SettingType(
        _read_constraints, _show_constraints, """'[+region=eu, -zone=b]' or '{"+region=eu": 2}'"""
    ),
    "lease_preferences": SettingType(
        _read_preferences,
        lambda value: _show_list(tuple(map(_show_list, value))),
        "'[[+region=eu], [+region=us]]'",
    ),
    "range_max_bytes": _number_type(read_size, SIZE_UNITS, 1 << 20, 1 << 40),
}


def kind_of(kinds: Mapping[str, SettingType], name: str) -> SettingType:
    """Return the type of a setting or zone option. Raises 42704 for an unknown name."""
    if name not in kinds:
        category = "cluster setting" if kinds is SETTINGS else "zone option"
        raise sql_error(
            SqlState.UNDEFINED_OBJECT,
            f'unrecognized {category} "{name}"',
            hint=f"There are: {', '.join(kinds)}.",
        )
    return kinds[name]


def read_value(kinds: Mapping[str, SettingType], name: str, text: str) -> Any:
    """Parse the value of a setting or zone option. Raises 22023 if it is invalid."""
    kind = kind_of(kinds, name)
    if len(text) > TEXT_MAX:
        raise sql_error(
            SqlState.PROGRAM_LIMIT_EXCEEDED, f'the value for "{name}" has more than {TEXT_MAX} characters'
        )
    try:
        return kind.read(text.strip())
    except ValueError:
        raise sql_error(
            SqlState.INVALID_PARAMETER_VALUE,
            f'invalid value for "{name}": "{text}"',
            hint=f"Expected {kind.expected}.",
        ) from None
