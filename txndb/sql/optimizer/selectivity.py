"""Selectivity: the fraction of rows that conditions let through. Different columns count as independent."""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from math import prod
from typing import Any, Final

from txndb.sql.catalog.statistics import TableStatistics
from txndb.sql.optimizer.conditions import COMMUTED, strip_widening
from txndb.sql.optimizer.distribution import NULL_FRACTION_DEFAULT, Distribution
from txndb.sql.optimizer.properties import by_position, unique_keys
from txndb.sql.optimizer.restrictions import Restriction, RestrictionFinder, is_open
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
    """Estimates for one planning. It learns of columns as their scans are planned."""

    def __init__(self, values: Values) -> None:
        self.values = values
        self.array_sizes: dict[Expr, float] = {}
        """The expected lengths of the arrays that batched joins pass."""
        self._sources: dict[int, partial[Distribution]] = {}
        self._distributions: dict[int, Distribution] = {}
        self.widths: dict[int, float] = {}
        """The average bytes of the values of table columns, by id."""
        self._indexed: list[tuple[Col, Expr]] = []
        self._known: dict[tuple[object, ...], tuple[float, object]] = {}

    # --- columns

    def add_scan(self, scan: Scan, statistics: TableStatistics) -> None:
        """Learn the distributions of a scan's columns. The tables of a hierarchy share ids, and replace each
        other's."""
        single = {i for key in unique_keys(scan) if len(key) == 1 for i in key}
        columns = by_position(scan)
        variable = sum(column.type.length <= 0 for column in scan.columns)
        for one in scan.table.columns:
            column = columns[one.position]
            found = statistics.columns.get(one.position)
            self._sources[column.id] = partial(
                Distribution,
                column.type,
                statistics.rows,
                found,
                unique=column.id in single,
                not_null=one.not_null,
            )
            self._distributions.pop(column.id, None)
            length = column.type.length
            self.widths[column.id] = (
                found.width if found else length if length > 0 else statistics.row_bytes / variable
            )
        self._indexed += [pair for pair in scan.expressions if pair not in self._indexed]

    def add_alias(self, column: Col, expr: Expr) -> None:
        """Learn that a column has the values of an expression."""
        if (source := self.column(expr)) is not None and source.id in self._sources:
            self._sources.setdefault(column.id, self._sources[source.id])
            self.widths.setdefault(column.id, self.widths[source.id])

    def column(self, expr: Expr) -> Col | None:
        """Return the column, which may be the hidden one of an index, that has the values of an expression."""
        stripped = strip_widening(expr)
        if isinstance(stripped, Col):
            return stripped
        return next((column for column, known in self._indexed if known in (expr, stripped)), None)

    def distribution(self, column_id: int) -> Distribution | None:
        """Return the distribution of a table's column, or None for a computed one."""
        if column_id not in self._distributions and column_id in self._sources:
            self._distributions[column_id] = self._sources[column_id]()
        return self._distributions.get(column_id)

    def distinct(self, expr: Expr, default: float) -> float:
        """Return the number of values that an expression takes before any filter."""
        column = self.column(expr)
        if column is None:
            return min(default, prod(self.distinct(one, default) for one in columns_of(expr).values()))
        found = self.distribution(column.id)
        return default if found is None else found.distinct

    def width(self, column_ids: Iterable[int]) -> float:
        """Return the average bytes of these columns together."""
        return sum(self.widths.get(column_id, WIDTH_DEFAULT) for column_id in column_ids)

    def groups(self, keys: Iterable[Expr], rows: float) -> float:
        """Return the number of different keys among this many rows."""
        possible = prod(self.distinct(key, max(1.0, rows / 10)) for key in keys)
        return max(1.0, min(possible, rows))

    # --- conditions

    def of(self, conditions: Iterable[Expr], finder: RestrictionFinder | None = None) -> float:
        """Return the selectivity of conditions. Only those of a scan, which has a `finder`, are tried on sampled
        values: any other may stand above a security barrier."""
        parts = conjuncts(*conditions)
        found = (finder or RestrictionFinder({i for part in parts for i in columns_of(part)})).all(parts)
        exact = [
            one
            for one in found
            if one.exact or (isinstance(one.source, Call) and one.source.name in COMMUTED)
        ]
        covered = {id(one.source) for one in exact}
        share = self.of_restrictions(exact)
        for part in parts:
            if id(part) not in covered:
                implied = [one for one in found if one.source is part and isinstance(part, Call)]
                share *= min(self._other(part, finder), self.of_restrictions(implied))
        return share

    def of_restrictions(self, restrictions: Iterable[Restriction]) -> float:
        """Return the selectivity of restrictions. A lower and an upper bound of one column form a range."""
        ranges: dict[int, dict[str, Restriction]] = {}
        share = 1.0
        for one in restrictions:
            if one.kind not in ("low", "high"):
                share *= self._remembered(one, None)
                continue
            ends = ranges.setdefault(one.column.id, {})
            other = ends.get(one.kind)
            ends[one.kind] = (
                one if other is None else min(other, one, key=lambda end: self._remembered(end, None))
            )
        for ends in ranges.values():
            first, *rest = ends.values()
            share *= self._remembered(first, rest[0] if rest else None)
        return share

    def count(self, restriction: Restriction) -> float:
        """Return the number of values that a restriction names."""
        if restriction.kind != "array":
            return float(max(1, len(restriction.values)))
        key = (id(restriction.source), "count")
        if key not in self._known:
            size = (
                self.array_sizes.get(restriction.values[0])
                if isinstance(restriction.values[0], Param)
                else None
            )
            size = size or self.values.estimate(
                restriction.values, lambda array: len(array or ()), ARRAY_ITEMS, 1.0
            )
            self._known[key] = max(1.0, size), restriction
        return self._known[key][0]

    def _remembered(self, one: Restriction, other: Restriction | None) -> float:
        """Estimate a restriction or a range only once, so that it has one probe."""
        found = self.distribution(one.column.id)
        key = (
            id(one.source),
            one.column.id,
            one.kind,
            other and id(other.source),
            found and found.statistics,
        )
        if key not in self._known:
            is_range = one.kind in ("low", "high")
            share = self._range(one, other, found) if is_range else self._listed(one, found)
            self._known[key] = (
                min(1.0, share),
                (one, other),
            )  # this keeps the ids of the sources from being reused
        return self._known[key][0]

    def _listed(self, one: Restriction, found: Distribution | None) -> float:
        if one.kind == "null":
            return NULL_FRACTION_DEFAULT if found is None else found.null_fraction
        typical = found.typical if found else OTHER if one.column.type.kind == "bool" else EQUAL
        default = typical * self.count(one)
        if found is None or not found.is_skewed or len(one.values) > ITEMS_EXAMINED_MAX:
            return default
        if one.kind != "array":
            return self.values.estimate(
                one.values, lambda *all_: sum(map(found.equal, all_)), default, found.rows
            )

        def of_array(array: list[Any] | None) -> float:
            if array is None or len(array) > ITEMS_EXAMINED_MAX:
                return typical * len(array or ())
            return sum(map(found.equal, elements(array)))

        return self.values.estimate(one.values, of_array, default, found.rows)

    def _range(self, one: Restriction, other: Restriction | None, found: Distribution | None) -> float:
        ends = {end.kind: end for end in (one, other) if end is not None and not is_open(end)}
        present = 1.0 - (NULL_FRACTION_DEFAULT if found is None else found.null_fraction)
        if not ends:
            return present
        default = RANGE if len(ends) == 2 else INEQUALITY
        if found is None:
            return default
        low = ends.get("low")
        high = ends.get("high")
        bounds = [end.values[0] if end else Const(one.column.type, OPEN_BOUND) for end in (low, high)]
        if found.is_ordered:
            inclusive = {
                "low_inclusive": not low or low.inclusive,
                "high_inclusive": not high or high.inclusive,
            }
            return self.values.estimate(bounds, partial(found.between, **inclusive), default, found.rows)
        if (
            high is not None and not high.exact and high.column.type.kind == "str"
        ):  # a pattern may have no prefix
            return self.values.estimate(
                bounds[1:], lambda end: present if end is OPEN_BOUND else MATCH, MATCH, found.rows
            )
        return default

    def _other(self, condition: Expr, finder: RestrictionFinder | None) -> float:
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
                return self._operator(condition, finder)
        return OTHER if columns_of(condition) else 1.0

    def _operator(self, condition: Call, finder: RestrictionFinder | None) -> float:
        name = condition.name
        default = (
            MATCH
            if name in _MATCHES
            else 1.0 - MATCH
            if name[1:] in _MATCHES and name[0] == "!"
            else INEQUALITY
        )
        if name in ("=", "<>"):
            sides = [self.distinct(side, 1 / EQUAL) for side in condition.args if self.column(side)]
            default = 1.0 / max(sides, default=1 / EQUAL)
            default = default if name == "=" else max(OTHER, 1.0 - default)
        for at, side in enumerate(condition.args):
            if (
                finder is not None
                and is_cheap(condition)
                and not condition.needs
                and (column := finder.column(side))
            ):
                return self._sampled(condition, at, column, default)
        return default

    def _sampled(self, condition: Call, at: int, column: Col, default: float) -> float:
        """Try an operator on the column's sampled values."""
        found = self.distribution(column.id)
        if found is None or found.statistics is None:
            return default
        key = (id(condition), found.statistics)
        if key not in self._known:
            passing = _SampledOperator(condition, at, found, default)
            self._known[key] = (
                self.values.estimate([condition.args[1 - at]], passing, default, found.rows),
                condition,
            )
        return self._known[key][0]


class _SampledOperator:
    """The selectivity of an operator as a function of its other operand. The column is its argument number `at`."""

    def __init__(self, condition: Call, at: int, column: Distribution, default: float) -> None:
        self._condition = condition
        self._at = at
        self._column = column
        self._default = default
        self._recent: dict[int, float] = {}

    def __call__(self, value: Any) -> float:
        key = hash(repr(value))
        if key not in self._recent:
            if len(self._recent) >= RECENT_VALUES_MAX:
                self._recent.clear()
            self._recent[key] = self._column.passing(partial(self._test, value), self._default)
        return self._recent[key]

    def _test(self, value: Any, own: Any) -> Any:
        return call(self._condition, [value, own] if self._at else [own, value], DEFAULT_CONTEXT)
