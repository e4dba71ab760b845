"""Computes the distribution of one column from a sample, as `compute_scalar_stats` in PostgreSQL's analyze.c does.

The number of distinct values is the estimator Duj1 of Haas and Stokes, "Estimating the number of classes in a finite
population" (IBM Research Report RJ 10025).

Neighboring rows are often alike, so a value counts only once for each window of the sample (`sampling.py`) in which it
occurs. That is COLLAPSE from Chaudhuri, Das and Srivastava, "Effective use of block-level sampling in statistics
estimation" (SIGMOD 2004).
"""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter
from collections.abc import Sequence
from itertools import accumulate, compress, groupby
from math import sqrt
from operator import itemgetter, mul
from typing import Any, Final, NamedTuple, TypeVar

from msgspec.structs import replace

from txndb.primitives.datum import Datum
from txndb.sql.bridge import yield_point
from txndb.sql.catalog.descriptors import ColumnDesc, column_type
from txndb.sql.catalog.statistics import has_histogram
from txndb.sql.statistics.columns import ColumnKey, ColumnRecord, value_codec
from txndb.sql.types.core import SqlType
from txndb.sql.types.ordering import compares, sort_key

T = TypeVar("T")
WIDTH_MAX: Final = 1024
"""Values wider than this are assumed to be distinct, and are left out of the common values and the histogram."""
EXAMPLES_MAX: Final = 100
"""The most example values to store for a type that cannot have a histogram."""
NESTED_VALUES_MAX: Final = 3000
"""Arrays, records and documents are slow to compare, so only this many of them are looked at."""
PIECE_VALUES: Final = 1000
"""The number of values that are processed between two yield points."""


class Sampled(NamedTuple):
    """A column's values in a sample, in primary key order, and the number of each one's window."""

    values: list[Datum]
    windows: list[int]

    def where(self, selectors: Sequence[bool]) -> Sampled:
        return Sampled(list(compress(self.values, selectors)), list(compress(self.windows, selectors)))


class _Counts(NamedTuple):
    """In how many rows, and in how many windows, each sort key occurs."""

    rows: Counter[Any]
    windows: Counter[Any]


def distribution(
    key: ColumnKey, column: ColumnDesc, sample: Sampled, rows: int, target: int, bytes_max: int
) -> ColumnRecord:
    """Compute a column's statistics from a sample of a table of `rows` rows.

    The list of common values and the histogram have at most about `target` entries each, and take at most about
    `bytes_max` together.
    """
    type_ = column_type(column)
    (encode, _) = value_codec(column)
    if not has_histogram(type_):
        sample = Sampled(
            _evenly(sample.values, NESTED_VALUES_MAX), _evenly(sample.windows, NESTED_VALUES_MAX)
        )
    sampled = len(sample.values)
    present = sample.where([value is not None for value in sample.values])
    null_fraction = 1 - len(present.values) / sampled
    if not present.values:
        return ColumnRecord(key, column.type_oid, 1.0, 0.0, max(type_.length, 0))
    (narrow, windows), width, widest = _narrow_values(column, present)
    target = max(2, min(target, bytes_max // (2 * (widest + 16))))
    if not compares(type_):
        examples = list(map(encode, _evenly(narrow, min(target, EXAMPLES_MAX))))
        return ColumnRecord(key, column.type_oid, null_fraction, 0.0, width, histogram=examples)
    keys = _sort_keys(type_, narrow)
    counts, new_share = _count(keys, windows)
    value_of = dict(zip(keys, narrow, strict=True))
    yield_point(len(keys))
    wide = len(present.values) - len(keys)
    collapsed_rows = rows * (wide + new_share * len(keys)) / sampled
    distinct = _distinct(list(counts.windows.values()), wide, collapsed_rows)
    common = _common(counts, len(present.values), sampled, rows, distinct, target)
    record = ColumnRecord(
        key,
        column.type_oid,
        null_fraction,
        -distinct / rows if distinct > 0.1 * rows else distinct,
        width,
        [encode(value_of[one]) for one in common],
        [counts.rows[one] / sampled for one in common],
    )
    if not has_histogram(type_):
        others = [value for one, value in zip(keys, narrow, strict=True) if one not in common]
        return replace(record, histogram=list(map(encode, _evenly(others, min(target, EXAMPLES_MAX)))))
    order = _sorted_places(keys)
    bounds = _bounds(
        [one for one in dict.fromkeys(keys[at] for at in order) if one not in common], counts.rows, target
    )
    return replace(
        record, histogram=[encode(value_of[one]) for one in bounds], correlation=_correlation(order)
    )


def _evenly(values: list[T], count: int) -> list[T]:
    """Return at most `count` of the values, at equal distances."""
    return values if len(values) <= count else [values[n * len(values) // count] for n in range(count)]


def _narrow_values(column: ColumnDesc, sample: Sampled) -> tuple[Sampled, int, int]:
    """Return the values that are at most `WIDTH_MAX` bytes wide, the average width of all values, and the greatest
    width, capped at `WIDTH_MAX`.
    """
    length = column_type(column).length
    if length > 0:
        return sample, length, length
    values = sample.values
    encode, _ = value_codec(column)
    widths: list[int] = []
    for first in range(0, len(values), PIECE_VALUES):
        widths += [len(encode(value)) - 1 for value in values[first : first + PIECE_VALUES]]
        yield_point(PIECE_VALUES // 4)
    narrow = sample.where([width <= WIDTH_MAX for width in widths])
    return narrow, sum(widths) // len(widths), min(max(widths), WIDTH_MAX)


def _sort_keys(type_: SqlType, values: list[Datum]) -> list[Any]:
    """Return keys that order, compare and hash as the values do in SQL."""
    key = sort_key(type_)
    if key is None:
        return values
    keys = []
    for value in values:
        keys.append(key(value))
        yield_point()
    return keys


def _sorted_places(keys: list[Any]) -> list[int]:
    """Return the indexes that sort the keys. Short runs are sorted first, so that no step blocks the event loop for
    long.
    """
    places: list[int] = []
    for first in range(0, len(keys), 8 * PIECE_VALUES):
        places += sorted(range(first, min(first + 8 * PIECE_VALUES, len(keys))), key=keys.__getitem__)
        yield_point(8 * PIECE_VALUES)
    places.sort(key=keys.__getitem__)
    yield_point(len(keys))
    return places


def _count(keys: list[Any], windows: list[int]) -> tuple[_Counts, float]:
    """Count the keys. Also return the share of the table's rows whose key is not that of a row shortly before.

    The second half of each window shows that share.
    """
    rows = Counter(keys)
    if len(set(windows)) == len(windows):
        return _Counts(rows, rows), 1.0
    counts = _Counts(rows, Counter())
    later_count = new_count = 0
    for _, pairs in groupby(zip(windows, keys, strict=True), key=itemgetter(0)):
        window = [key for _, key in pairs]
        different = set(window)
        counts.windows.update(different)
        middle = (len(window) + 1) // 2
        later_count += len(window) - middle
        new_count += len(different) - len(set(window[:middle]))
        yield_point(len(window))
    return counts, new_count / later_count


def _distinct(counts: list[int], wide: int, total: float) -> float:
    """Estimate the number of distinct values among `total` values.

    `counts` says how often each distinct value occurs in the sample. The sample also has `wide` values that are assumed
    to be unique.
    """
    sampled = sum(counts) + wide
    total = max(total, sampled)
    seen = len(counts) + wide
    once = counts.count(1) + wide
    if once == seen:
        return float(round(total))
    estimate = sampled * seen / (sampled - once + once * sampled / total)
    return float(round(max(seen, min(estimate, total))))


def _common(
    counts: _Counts, values: int, sampled: int, rows: int, distinct: float, target: int
) -> dict[Any, None]:
    """Choose the most common values: all if they fit, and otherwise those that are significantly more common than the
    rest. The test is that of PostgreSQL's `analyze_mcv_list`."""
    is_whole = sampled >= rows
    occurrences = counts.rows if is_whole else counts.windows
    common = [(key, count) for key, count in counts.rows.most_common(target) if occurrences[key] > 1]
    if len(common) == len(counts.rows) == distinct or is_whole:
        return dict.fromkeys(key for key, _ in common)
    covered = sum(count for _, count in common)
    while common:
        key, count = common[-1]
        covered -= count
        other_share = (values - covered) / sampled / max(1.0, distinct - (len(common) - 1))
        in_table = rows * count / sampled
        variance = sampled * in_table * (rows - in_table) * (rows - sampled) / (rows * rows * (rows - 1))
        variance *= count / counts.windows[key]  # The rows of one window are a single observation.
        if count > other_share * sampled + 2 * sqrt(variance) + 0.5:
            break
        common.pop()
    return dict.fromkeys(key for key, _ in common)


def _bounds(ascending: list[Any], counts: Counter[Any], target: int) -> list[Any]:
    """Return the bounds of an equal-depth histogram with at most `target` buckets. `ascending` holds the distinct
    values in order, and `counts` their frequencies.
    """
    groups = min(target, len(ascending) - 1)
    if groups < 1:
        return []
    ends = list(accumulate(map(counts.__getitem__, ascending)))
    return [ascending[bisect_right(ends, n * (ends[-1] - 1) // groups)] for n in range(groups + 1)]


def _correlation(order: list[int]) -> float | None:
    """Return the correlation between the values' order in the table and their sorted order, as in
    `pg_stats.correlation`. `order` lists their positions in sorted order.
    """
    count = len(order)
    if count < 2:
        return None
    total = (count - 1) * count // 2
    squares = (count - 1) * count * (2 * count - 1) // 6
    products: int = sum(map(mul, order, range(count)))
    return (count * products - total * total) / (count * squares - total * total)
