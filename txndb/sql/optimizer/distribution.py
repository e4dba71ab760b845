"""The distribution of one column's values, from its statistics or from defaults."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable
from decimal import Decimal
from functools import cached_property
from itertools import accumulate
from typing import Any, Final

from txndb.primitives.datum import Datum
from txndb.sql.catalog.statistics import ColumnStatistics
from txndb.sql.plan.physical import OPEN_BOUND
from txndb.sql.types import group_key, sort_key
from txndb.sql.types.core import SqlType
from txndb.sql.types.ordering import compares
from txndb.sql.types.representations import ValueKind

DISTINCT_DEFAULT: Final = 200.0
ROWS_PER_VALUE_MAX: Final = 50.0
NULL_FRACTION_DEFAULT: Final = 0.005
SAMPLE_MAX: Final = 24
"""To estimate an arbitrary condition, it is evaluated on this many most common values, and on as many other values."""


class Distribution:
    """Selectivity estimates for one column. Each estimate is a fraction of the table's rows."""

    def __init__(
        self,
        type_: SqlType,
        rows: float,
        statistics: ColumnStatistics | None,
        *,
        unique: bool,
        not_null: bool,
    ) -> None:
        self.rows = max(1.0, rows)
        self.statistics = statistics
        self._type = type_
        if not_null:
            self.null_fraction = 0.0
        elif statistics:
            self.null_fraction = statistics.null_fraction
        else:
            self.null_fraction = NULL_FRACTION_DEFAULT
        if unique:
            distinct = self.rows
        elif statistics is not None and statistics.distinct:
            distinct = statistics.distinct if statistics.distinct > 0 else -statistics.distinct * self.rows
        else:
            distinct = (
                2.0 if type_.kind == ValueKind.BOOL else max(DISTINCT_DEFAULT, self.rows / ROWS_PER_VALUE_MAX)
            )
        self.distinct = max(1.0, min(distinct, self.rows))
        self.typical = (1.0 - self.null_fraction) / self.distinct
        """The expected fraction of rows that equal an unknown value."""
        self._frequencies = statistics.common_frequencies if statistics and not unique else ()
        self._uncommon_fraction = max(0.0, 1.0 - self.null_fraction - sum(self._frequencies))
        self._rare_value_fraction = self._uncommon_fraction / max(1.0, self.distinct - len(self._frequencies))

    @property
    def is_skewed(self) -> bool:
        """Whether the number of rows that equal a value depends enough on that value to change a plan."""
        top_frequency = max(self._frequencies, default=0.0)
        return top_frequency * self.rows >= 16 and top_frequency > 3 * self._rare_value_fraction

    @property
    def is_ordered(self) -> bool:
        """Whether the statistics have ordered values, which `between` needs."""
        statistics = self.statistics
        return (
            statistics is not None
            and bool(statistics.histogram or statistics.common_values)
            and compares(self._type)
        )

    def _keys(self, values: Iterable[Datum], key: Callable[[Datum], Any] | None) -> list[Any]:
        return list(values if key is None else map(key, values))

    @cached_property
    def _common(self) -> tuple[Callable[[Datum], Any] | None, dict[Any, float]]:
        assert self.statistics is not None
        key = group_key(self._type)
        return key, dict(zip(self._keys(self.statistics.common_values, key), self._frequencies, strict=False))

    def equal(self, value: Datum) -> float:
        """Return the fraction that equals a value."""
        if value is None:
            return 0.0
        key, common = self._common
        return common.get(value if key is None else key(value), self._rare_value_fraction)

    @cached_property
    def _sorted(self) -> tuple[Callable[[Datum], Any] | None, list[Any], list[Any], list[float]]:
        """The sort key, the histogram, the common values in order, and the sum of the frequencies before each."""
        assert self.statistics is not None
        key = sort_key(self._type)
        keys = self._keys(self.statistics.common_values, key)
        common = sorted(zip(keys, self._frequencies, strict=False), key=lambda pair: pair[0])
        sums = list(accumulate((frequency for _, frequency in common), initial=0.0))
        return key, self._keys(self.statistics.histogram, key), [value for value, _ in common], sums

    def between(self, low: Datum, high: Datum, low_inclusive: bool, high_inclusive: bool) -> float:
        """Return the fraction within bounds, either of which may be `OPEN_BOUND`."""
        if low is None or high is None:
            return 0.0
        below = 0.0 if low is OPEN_BOUND else self._fraction_below(low, inclusive=not low_inclusive)
        up_to = (
            1.0 - self.null_fraction
            if high is OPEN_BOUND
            else self._fraction_below(high, inclusive=high_inclusive)
        )
        return max(up_to - below, min(self.typical, 1.0 / self.rows))

    def _fraction_below(self, value: Datum, inclusive: bool) -> float:
        key, histogram, common, sums = self._sorted
        sought = value if key is None else key(value)
        index = bisect_left(common, sought)
        if inclusive and index < len(common) and common[index] == sought:
            index += 1
        share = 0.5
        if len(histogram) > 1:
            end = bisect_left(histogram, sought)
            share = float(end > 0)
            if 0 < end < len(histogram):
                assert self.statistics is not None
                low, high = self.statistics.histogram[end - 1 : end + 1]
                share = (end - 1 + _interpolate(low, value, high)) / (len(histogram) - 1)
        return sums[index] + share * self._uncommon_fraction

    def passing(self, test: Callable[[Datum], Datum], default: float) -> float:
        """Estimate the fraction of rows whose value passes `test`, by calling it on common values and
        histogram bounds.
        """
        assert self.statistics is not None
        common = list(zip(self.statistics.common_values, self._frequencies, strict=False))[:SAMPLE_MAX]
        others = self.statistics.histogram or self.statistics.common_values[SAMPLE_MAX:]
        others = others[:: 1 + len(others) // SAMPLE_MAX]
        rest = 1.0 - self.null_fraction - sum(frequency for _, frequency in common)
        hits = sum(bool(test(value)) for value in others)
        share = hits / len(others) if hits else min(default, 1.0 / (1 + len(others)))
        return sum(frequency for value, frequency in common if test(value)) + max(0.0, rest) * share


def _interpolate(low: Datum, value: Datum, high: Datum) -> float:
    """Return where a value lies between two bounds of a histogram, from 0 to 1."""
    if isinstance(value, str) and isinstance(low, str) and isinstance(high, str):
        prefix_length = next(
            (index for index, (a, b) in enumerate(zip(low, high, strict=False)) if a != b), len(low)
        )
        low, value, high = (
            _as_number(text[prefix_length : prefix_length + 6]) for text in (low, value, high)
        )
    if not all(isinstance(point, int | float | Decimal) for point in (low, value, high)):
        return 0.5
    width = float(high) - float(low)
    share = (float(value) - float(low)) / width if width > 0 else 0.5
    return share if 0.0 <= share <= 1.0 else 0.5


def _as_number(text: str) -> float:
    return sum(min(ord(character), 127) / 128.0**index for index, character in enumerate(text))
