"""Ordered-set aggregates: percentiles and the most frequent value, called with WITHIN GROUP (ORDER BY …).

The values come in order; the direct argument, a fraction, comes beside each of them, and is the same for all.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import groupby
from typing import Any, Final

from txndb.errors import sql_error
from txndb.sql.types.datetime import interval

ORDERED_SETS: Final = {"percentile_cont": 1, "percentile_disc": 1, "mode": 0}
"""By name, how many direct arguments they have."""

Rows = Iterator[tuple[str, tuple[int, ...], int, Callable[..., Any], Callable[[Any], Any]]]


def _gather(state: list[Any] | None, value: Any, fraction: Any = None) -> list[Any]:
    """The fraction, then the values."""
    if state is None:
        return [fraction, value]
    state.append(value)
    return state


def _checked(fraction: float) -> float:
    if not 0 <= fraction <= 1:
        text = f"{fraction:.15g}"
        raise sql_error("22003", f"percentile value {text} is not between 0 and 1")
    return fraction


def _between(low: Any, high: Any, share: float) -> Any:
    if not share:
        return low
    if isinstance(low, interval.Interval):
        difference = interval.subtract(high, low)
        return interval.add(low, interval.scale(difference, share))
    return low + (high - low) * share


def _continuous(values: list[Any], fraction: float) -> Any:
    place = _checked(fraction) * (len(values) - 1)
    low = int(place)
    return values[low] if place == low else _between(values[low], values[low + 1], place - low)


def _discrete(values: list[Any], fraction: float) -> Any:
    place = _checked(fraction) * len(values)
    return values[max(0, int(place) - (place == int(place)))]


def _percentile(pick: Callable[[list[Any], float], Any]) -> Callable[[list[Any] | None], Any]:
    def final(state: list[Any] | None) -> Any:
        if state is None:
            return None
        values = state[1:]

        def at(fraction: Any) -> Any:
            if isinstance(fraction, list):
                return [at(one) for one in fraction]
            return None if fraction is None else pick(values, fraction)

        return at(state[0])

    return final


def _most_frequent(state: list[Any] | None) -> Any:
    if state is None:
        return None
    best, most = None, 0
    for value, run in groupby(state[1:]):
        count = sum(1 for _ in run)
        if count > most:
            best, most = value, count
    return best


def ordered_sets() -> Rows:
    """(name, argument types, result type, step, final) of each; arguments are the value, then the fraction."""
    for value in (701, 1186):
        array = {701: 1022, 1186: 1187}[value]
        yield "percentile_cont", (value, 701), value, _gather, _percentile(_continuous)
        yield "percentile_cont", (value, 1022), array, _gather, _percentile(_continuous)
    yield "percentile_disc", (2283, 701), 2283, _gather, _percentile(_discrete)
    yield "percentile_disc", (2283, 1022), 2277, _gather, _percentile(_discrete)
    yield "mode", (2283,), 2283, _gather, _most_frequent
