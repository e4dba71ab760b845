"""Ordered-set aggregates: percentiles and `mode`, as in `percentile_cont(0.5) WITHIN GROUP (ORDER BY x)`.

The step function receives the values of x already sorted. The requested fraction (0.5) is passed along with every
value, and is the same each time. The executor may replace a long state by a sequence on disk, which has no slices.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from itertools import groupby, islice
from typing import Final

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.bridge import yield_point
from txndb.sql.functions.definition import Aggregate, Builtin, Generic
from txndb.sql.large_values import PART_BYTES, paced
from txndb.sql.types.core import ANYARRAY, ANYELEMENT, FLOAT8, INTERVAL, SqlType, array_of
from txndb.sql.types.datetime import interval
from txndb.sql.types.ordering import group_key


def _gather(state: list[Datum] | None, value: Datum, fraction: Datum = None) -> list[Datum]:
    """Append a value to the aggregate's state, a list of the requested percentile followed by the input values."""
    if state is None:
        return [fraction, value]
    state.append(value)
    return state


def _checked(fraction: float) -> float:
    if not 0 <= fraction <= 1:
        text = f"{fraction:.15g}"
        raise sql_error(
            SqlState.NUMERIC_VALUE_OUT_OF_RANGE, f"percentile value {text} is not between 0 and 1"
        )
    return fraction


def _between(low: Datum, high: Datum, share: float) -> Datum:
    if not share:
        return low
    if isinstance(low, interval.Interval):
        difference = interval.subtract(high, low)
        return interval.add(low, interval.scale(difference, share))
    return low + (high - low) * share


def _continuous(state: list[Datum], fraction: float) -> Datum:
    place = _checked(fraction) * (len(state) - 2)
    low = int(place)
    return state[low + 1] if place == low else _between(state[low + 1], state[low + 2], place - low)


def _discrete(state: list[Datum], fraction: float) -> Datum:
    place = _checked(fraction) * (len(state) - 1)
    return state[1 + max(0, int(place) - (place == int(place)))]


def _percentile(pick: Callable[[list[Datum], float], Datum]) -> Callable[[list[Datum] | None], Datum]:
    def final(state: list[Datum] | None) -> Datum:
        if state is None:
            return None

        def at(fraction: Datum) -> Datum:
            if isinstance(fraction, list):
                return [at(one) for one in paced(fraction, PART_BYTES)]
            return None if fraction is None else pick(state, fraction)

        return at(state[0])

    return final


def _most_frequent(types: Sequence[SqlType]) -> Callable[[list[Datum] | None], Datum]:
    """Return the final function of `mode()`, which picks the most frequent value.

    Values are grouped by SQL equality, so in citext, 'a' and 'A' count as the same value.
    """
    key = group_key(types[0])

    def final(state: list[Datum] | None) -> Datum:
        mode = None
        longest = 0
        for _, run in groupby(islice(state or (), 1, None), key):
            yield_point()
            equal = iter(run)
            value = next(equal)
            length = 1 + sum(1 for _ in equal)
            if length > longest:
                mode = value
                longest = length
        return mode

    return final


_ordered_set = partial(Aggregate, step=_gather, ordered_set=True)
_percentile_cont = partial(_ordered_set, "percentile_cont", final=_percentile(_continuous))
_percentile_disc = partial(_ordered_set, "percentile_disc", final=_percentile(_discrete))
BUILTINS: Final[tuple[Builtin, ...]] = (
    *(_percentile_cont((t, FLOAT8), t) for t in (FLOAT8, INTERVAL)),
    *(_percentile_cont((t, array_of(FLOAT8)), array_of(t)) for t in (FLOAT8, INTERVAL)),
    _percentile_disc((ANYELEMENT, FLOAT8), ANYELEMENT),
    _percentile_disc((ANYELEMENT, array_of(FLOAT8)), ANYARRAY),
    _ordered_set("mode", (ANYELEMENT,), ANYELEMENT, final=Generic(_most_frequent)),
)
