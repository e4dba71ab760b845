"""Selectivity: the fraction of rows that conditions let through. Different columns count as independent."""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from math import prod
from typing import Final

from txndb.primitives.datum import Datum
from txndb.sql.catalog.statistics import TableStatistics
from txndb.sql.optimizer.conditions import COMMUTED, strip_widening
from txndb.sql.optimizer.distribution import NULL_FRACTION_DEFAULT, Distribution
from txndb.sql.optimizer.properties import by_position, unique_keys
from txndb.sql.optimizer.restrictions import Restriction, RestrictionFinder, RestrictionKind, is_open
from txndb.sql.optimizer.values import Values, call, is_cheap
from txndb.sql.plan.expr import (
    And,
    Call,
    Col,
    Const,
    Expr,
    InList,
    IsTest,
    Not,
    Or,
    Param,
    columns_of,
    conjuncts,
)
from txndb.sql.plan.logical import Scan
from txndb.sql.plan.physical import OPEN_BOUND
from txndb.sql.types import DEFAULT_CONTEXT
from txndb.sql.types.ordering import elements
from txndb.sql.types.representations import ValueKind

EQUAL: Final = 0.005
INEQUALITY: Final = 1 / 3
RANGE: Final = 0.02
MATCH: Final = 0.005
OTHER: Final = 0.5
WIDTH_DEFAULT: Final = 8.0
ARRAY_ITEMS: Final = 10.0
ITEMS_EXAMINED_MAX: Final = 20
RECENT_VALUES_MAX: Final = 256
_MATCHES: Final = frozenset({"~~", "~~*", "~", "~*", "@>", "<@", "&&", "?", "?|", "?&", "@@", "%", "^@"})


class Estimator:
    """Estimates selectivities for one run of the planner. Columns are registered as their scans are planned."""

    def __init__(self, values: Values) -> None:
        self.values = values
        self.array_sizes: dict[Expr, float] = {}
        """The expected lengths of the arrays that batched joins pass."""
        self._distribution_factories: dict[int, partial[Distribution]] = {}
        self._distributions: dict[int, Distribution] = {}
        self.widths: dict[int, float] = {}
        """The average bytes of the values of table columns, by id."""
        self._indexed: list[tuple[Col, Expr]] = []
        self._cache: dict[tuple[object, ...], tuple[float, object]] = {}

    # --- columns

    def add_scan(self, scan: Scan, statistics: TableStatistics) -> None:
        """Register the distributions of a scan's columns. The tables of a hierarchy share column ids, so the table
        that was registered last wins.
        """
        unique_ids = {i for key in unique_keys(scan) if len(key) == 1 for i in key}
        columns = by_position(scan)
        variable_width_count = sum(column.type.length <= 0 for column in scan.columns)
        for descriptor in scan.table.columns:
            column = columns[descriptor.position]
            column_statistics = statistics.columns.get(descriptor.position)
            self._distribution_factories[column.id] = partial(
                Distribution,
                column.type,
                statistics.rows,
                column_statistics,
                unique=column.id in unique_ids,
                not_null=descriptor.not_null,
            )
            self._distributions.pop(column.id, None)
            length = column.type.length
            if column_statistics:
                self.widths[column.id] = column_statistics.width
            elif length > 0:
                self.widths[column.id] = length
            else:
                self.widths[column.id] = statistics.row_bytes / variable_width_count
        self._indexed += [pair for pair in scan.expressions if pair not in self._indexed]

    def add_alias(self, column: Col, expr: Expr) -> None:
        """Record that `column` is computed by `expr`. If that is just another column, it inherits that column's
        statistics.
        """
        if (source := self.column(expr)) is not None and source.id in self._distribution_factories:
            self._distribution_factories.setdefault(column.id, self._distribution_factories[source.id])
            self.widths.setdefault(column.id, self.widths[source.id])

    def column(self, expr: Expr) -> Col | None:
        """Return the column that an expression amounts to, ignoring widening casts, or None.

        For an expression that an index stores, such as `lower(name)`, that is the index's hidden column.
        """
        stripped = strip_widening(expr)
        if isinstance(stripped, Col):
            return stripped
        return next((column for column, index_expr in self._indexed if index_expr in (expr, stripped)), None)

    def distribution(self, column_id: int) -> Distribution | None:
        """Return the distribution of a table's column, or None for a computed one."""
        if column_id not in self._distributions and column_id in self._distribution_factories:
            self._distributions[column_id] = self._distribution_factories[column_id]()
        return self._distributions.get(column_id)

    def distinct(self, expr: Expr, default: float) -> float:
        """Estimate the number of distinct values of an expression before any filter."""
        column = self.column(expr)
        if column is None:
            return min(
                default,
                prod(self.distinct(input_column, default) for input_column in columns_of(expr).values()),
            )
        distribution = self.distribution(column.id)
        return default if distribution is None else distribution.distinct

    def width(self, column_ids: Iterable[int]) -> float:
        """Return the average bytes of these columns together."""
        return sum(self.widths.get(column_id, WIDTH_DEFAULT) for column_id in column_ids)

    def groups(self, keys: Iterable[Expr], rows: float) -> float:
        """Estimate the number of groups that `rows` rows form when grouped by `keys`."""
        possible = prod(self.distinct(key, max(1.0, rows / 10)) for key in keys)
        return max(1.0, min(possible, rows))

    # --- conditions

    def of(self, conditions: Iterable[Expr], finder: RestrictionFinder | None = None) -> float:
        """Estimate the fraction of rows that satisfy all conditions.

        Only a scan passes its `finder`, and only then are operators evaluated on values from the column statistics.
        Other conditions may be above a security barrier, and must not see those values.
        """
        parts = conjuncts(*conditions)
        restrictions = (finder or RestrictionFinder({i for part in parts for i in columns_of(part)})).all(
            parts
        )
        exact = [
            restriction
            for restriction in restrictions
            if restriction.exact
            or (isinstance(restriction.source, Call) and restriction.source.name in COMMUTED)
        ]
        covered = {id(restriction.source) for restriction in exact}
        selectivity = self.of_restrictions(exact)
        for part in parts:
            if id(part) not in covered:
                implied = [
                    restriction
                    for restriction in restrictions
                    if restriction.source is part and isinstance(part, Call)
                ]
                selectivity *= min(self._general_selectivity(part, finder), self.of_restrictions(implied))
        return selectivity

    def of_restrictions(self, restrictions: Iterable[Restriction]) -> float:
        """Return the selectivity of restrictions. A lower and an upper bound of one column form a range."""
        ranges: dict[int, dict[str, Restriction]] = {}
        selectivity = 1.0
        for restriction in restrictions:
            if restriction.kind not in (RestrictionKind.LOW, RestrictionKind.HIGH):
                selectivity *= self._cached_selectivity(restriction, None)
                continue
            ends = ranges.setdefault(restriction.column.id, {})
            other_bound = ends.get(restriction.kind)
            ends[restriction.kind] = (
                restriction
                if other_bound is None
                else min(other_bound, restriction, key=lambda end: self._cached_selectivity(end, None))
            )
        for ends in ranges.values():
            first, *rest = ends.values()
            selectivity *= self._cached_selectivity(first, rest[0] if rest else None)
        return selectivity

    def count(self, restriction: Restriction) -> float:
        """Return the number of values that a restriction names."""
        if restriction.kind != RestrictionKind.ARRAY:
            return float(max(1, len(restriction.values)))
        key = (id(restriction.source), "count")
        if key not in self._cache:
            size = (
                self.array_sizes.get(restriction.values[0])
                if isinstance(restriction.values[0], Param)
                else None
            )
            size = size or self.values.estimate(
                restriction.values, lambda array: len(array or ()), ARRAY_ITEMS, 1.0
            )
            self._cache[key] = max(1.0, size), restriction
        return self._cache[key][0]

    def _cached_selectivity(self, restriction: Restriction, other_bound: Restriction | None) -> float:
        """Return the selectivity of a restriction or range, cached so that it is recorded only once."""
        distribution = self.distribution(restriction.column.id)
        key = (
            id(restriction.source),
            restriction.column.id,
            restriction.kind,
            other_bound and id(other_bound.source),
            distribution and distribution.statistics,
        )
        if key not in self._cache:
            is_range = restriction.kind in (RestrictionKind.LOW, RestrictionKind.HIGH)
            selectivity = (
                self._range_selectivity(restriction, other_bound, distribution)
                if is_range
                else self._equality_selectivity(restriction, distribution)
            )
            # The entry keeps the restrictions alive, so that the ids in its key are not reused.
            self._cache[key] = min(1.0, selectivity), (restriction, other_bound)
        return self._cache[key][0]

    def _equality_selectivity(self, restriction: Restriction, distribution: Distribution | None) -> float:
        if restriction.kind == RestrictionKind.NULL:
            return NULL_FRACTION_DEFAULT if distribution is None else distribution.null_fraction
        if distribution:
            typical = distribution.typical
        else:
            typical = OTHER if restriction.column.type.kind == ValueKind.BOOL else EQUAL
        default = typical * self.count(restriction)
        if distribution is None or not distribution.is_skewed or len(restriction.values) > ITEMS_EXAMINED_MAX:
            return default
        if restriction.kind != RestrictionKind.ARRAY:
            return self.values.estimate(
                restriction.values,
                lambda *values: sum(map(distribution.equal, values)),
                default,
                distribution.rows,
            )

        def of_array(array: list[Datum] | None) -> float:
            if array is None or len(array) > ITEMS_EXAMINED_MAX:
                return typical * len(array or ())
            return sum(map(distribution.equal, elements(array)))

        return self.values.estimate(restriction.values, of_array, default, distribution.rows)

    def _range_selectivity(
        self, restriction: Restriction, other_bound: Restriction | None, distribution: Distribution | None
    ) -> float:
        ends = {end.kind: end for end in (restriction, other_bound) if end is not None and not is_open(end)}
        non_null_fraction = 1.0 - (
            NULL_FRACTION_DEFAULT if distribution is None else distribution.null_fraction
        )
        if not ends:
            return non_null_fraction
        default = RANGE if len(ends) == 2 else INEQUALITY
        if distribution is None:
            return default
        low = ends.get(RestrictionKind.LOW)
        high = ends.get(RestrictionKind.HIGH)
        bounds = [end.values[0] if end else Const(restriction.column.type, OPEN_BOUND) for end in (low, high)]
        if distribution.is_ordered:
            inclusive = {
                "low_inclusive": not low or low.inclusive,
                "high_inclusive": not high or high.inclusive,
            }
            return self.values.estimate(
                bounds, partial(distribution.between, **inclusive), default, distribution.rows
            )
        if high is not None and not high.exact and high.column.type.kind == ValueKind.STR:
            # A LIKE pattern without a fixed prefix has no upper bound.
            return self.values.estimate(
                bounds[1:],
                lambda end: non_null_fraction if end is OPEN_BOUND else MATCH,
                MATCH,
                distribution.rows,
            )
        return default

    def _general_selectivity(self, condition: Expr, finder: RestrictionFinder | None) -> float:
        match condition:
            case Const():
                return float(condition.value is True)
            case And():
                return self.of(condition.args, finder)
            case Or() if len(condition.args) > ITEMS_EXAMINED_MAX:
                return min(1.0, len(condition.args) * self.of(condition.args[:1], finder))
            case Or():
                return 1.0 - prod(1.0 - self.of((arg,), finder) for arg in condition.args)
            case Not():
                return 1.0 - self.of((condition.arg,), finder)
            case IsTest(test="NULL"):
                return 1.0 - NULL_FRACTION_DEFAULT if condition.negated else NULL_FRACTION_DEFAULT
            case InList():
                return min(OTHER, EQUAL * len(condition.items))
            case Call(operator=True, args=(_, _)) if columns_of(condition):
                return self._operator_selectivity(condition, finder)
        return OTHER if columns_of(condition) else 1.0

    def _operator_selectivity(self, condition: Call, finder: RestrictionFinder | None) -> float:
        name = condition.name.rpartition(" ")[2]  # A collation's variant of an operator has a prefix.
        if name in _MATCHES:
            default = MATCH
        elif name[1:] in _MATCHES and name[0] == "!":
            default = 1.0 - MATCH
        else:
            default = INEQUALITY
        if name in ("=", "<>"):
            sides = [self.distinct(side, 1 / EQUAL) for side in condition.args if self.column(side)]
            default = 1.0 / max(sides, default=1 / EQUAL)
            default = default if name == "=" else max(OTHER, 1.0 - default)
        for arg_index, side in enumerate(condition.args):
            if (
                finder is not None
                and is_cheap(condition)
                and not condition.needs
                and (column := finder.column(side))
            ):
                return self._sampled_selectivity(condition, arg_index, column, default)
        return default

    def _sampled_selectivity(self, condition: Call, arg_index: int, column: Col, default: float) -> float:
        """Estimate an operator's selectivity by evaluating it on the column's sampled values."""
        distribution = self.distribution(column.id)
        if distribution is None or distribution.statistics is None:
            return default
        key = (id(condition), distribution.statistics)
        if key not in self._cache:
            passing = _SampledOperator(condition, arg_index, distribution, default)
            self._cache[key] = (
                self.values.estimate([condition.args[1 - arg_index]], passing, default, distribution.rows),
                condition,
            )
        return self._cache[key][0]


class _SampledOperator:
    """The selectivity of an operator as a function of one operand. The other one, at `arg_index`, is a column."""

    def __init__(self, condition: Call, arg_index: int, distribution: Distribution, default: float) -> None:
        self._condition = condition
        self._arg_index = arg_index
        self._distribution = distribution
        self._default = default
        self._recent: dict[int, float] = {}

    def __call__(self, value: Datum) -> float:
        key = hash(repr(value))
        if key not in self._recent:
            if len(self._recent) >= RECENT_VALUES_MAX:
                self._recent.clear()
            self._recent[key] = self._distribution.passing(partial(self._test, value), self._default)
        return self._recent[key]

    def _test(self, value: Datum, sample: Datum) -> Datum:
        return call(self._condition, [value, sample] if self._arg_index else [sample, value], DEFAULT_CONTEXT)
