"""Extracts restrictions from conditions: tests of a single column that indexes and statistics can use.

For example, `a BETWEEN 1 AND 5` gives a lower and an upper bound on `a`, and `a = 1 OR a = 2` gives a list of values.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from operator import lt

import msgspec

from txndb.primitives.datum import Datum
from txndb.primitives.kinds import Kind
from txndb.sql.large_values import paced
from txndb.sql.optimizer.conditions import COMMUTED, sorts_alike, strip_widening
from txndb.sql.optimizer.leakproof import is_leakproof
from txndb.sql.optimizer.time_bounds import TIME_OIDS, time_bound
from txndb.sql.plan.canonical import is_same_canonically
from txndb.sql.plan.expr import (
    And,
    Call,
    Col,
    Const,
    Expr,
    InList,
    IsTest,
    MinMax,
    Not,
    Or,
    Quantified,
    columns_of,
    conjuncts,
    is_volatile,
)
from txndb.sql.plan.physical import OPEN_BOUND
from txndb.sql.plan.routine_call import RoutineCall
from txndb.sql.types import sort_key
from txndb.sql.types.core import BOOL, TEXT, TEXT_OIDS, element_of
from txndb.sql.types.representations import ValueKind
from txndb.sql.types.text.patterns import like_prefix


class RestrictionKind(Kind):
    """The test of a column: `=`, IS NULL, IN, `= ANY`, a lower bound or an upper bound."""

    EQUAL = "equal"
    NULL = "null"
    LIST = "list"
    ARRAY = "array"
    LOW = "low"
    HIGH = "high"


_BOUNDS: dict[str, RestrictionKind] = {
    "=": RestrictionKind.EQUAL,
    ">": RestrictionKind.LOW,
    ">=": RestrictionKind.LOW,
    "<": RestrictionKind.HIGH,
    "<=": RestrictionKind.HIGH,
}


class Restriction(msgspec.Struct, frozen=True, eq=False):
    """A test of one column that the condition `source` implies. With `exact`, the two are equivalent."""

    column: Col
    kind: RestrictionKind
    values: tuple[Expr, ...]
    source: Expr
    exact: bool = True
    inclusive: bool = True
    following: tuple[Col, ...] = ()
    """For a row comparison such as `(a, b) < (1, 2)`: the columns after the first. `values` has a value for every
    column.
    """


class RestrictionFinder:
    """Finds the restrictions that conditions place on the columns `column_ids`.

    Other columns, such as those of a join's outer row, are treated like constants. `indexed` pairs each hidden column
    of an expression index with its expression, so that a condition on `lower(name)` can restrict that column.
    """

    def __init__(self, column_ids: Collection[int], indexed: Sequence[tuple[Col, Expr]] = ()) -> None:
        self._column_ids = column_ids
        self._indexed = indexed

    def column(self, expr: Expr) -> Col | None:
        """Return the table column, or the first hidden index column, that an expression matches, ignoring widening
        casts.
        """
        stripped = strip_widening(expr)
        if isinstance(stripped, Col):
            return stripped if stripped.id in self._column_ids else None
        for column, index_expr in self._indexed:
            if index_expr in (expr, stripped):
                return column
        for column, index_expr in self._indexed:
            if index_expr.type.oid == stripped.type.oid and is_same_canonically(index_expr, stripped):
                return column
        return None

    def all(self, conditions: Iterable[Expr]) -> list[Restriction]:
        """Return the restrictions that follow from the conditions."""
        return [restriction for condition in conditions for restriction in self._from_condition(condition)]

    def of_branch(self, branch: Expr) -> list[Restriction]:
        """Return the restrictions of one branch of an OR.

        The values of a restriction are computed before the scan. So if the branch has a term that may guard a value, as
        in `$1 <> 0 AND a = 10 / $1`, restrictions whose values could fail are left out.
        """
        terms = conjuncts(branch)
        restrictions = self.all(terms)
        if any(map(self._is_value, terms)):
            return [restriction for restriction in restrictions if all(map(is_leakproof, restriction.values))]
        return restrictions

    def _is_value(self, expr: Expr) -> bool:
        return not any(column_id in self._column_ids for column_id in columns_of(expr)) and not is_volatile(
            expr
        )

    def _compared_column(self, side: Expr, values: Iterable[Expr]) -> Col | None:
        column = self.column(side)
        if column is None or not all(
            sorts_alike(column.type, value.type) and self._is_value(value) for value in values
        ):
            return None
        return column

    def _from_condition(self, condition: Expr) -> Iterator[Restriction]:
        match condition:
            case Call(operator=True, args=(left, right)) if condition.name in COMMUTED:
                yield from self._from_comparison(
                    left, condition.name, right, condition
                ) or self._from_comparison(right, COMMUTED[condition.name], left, condition)
            case Call(name="~~" | "^@" | "starts_with", args=(side, value)) if (
                side.type.oid in TEXT_OIDS and not side.type.ordering
            ):
                if (column := self._compared_column(side, (value,))) and not isinstance(
                    condition.fn, RoutineCall
                ):
                    yield from _prefix_range(column, value, condition)
            case InList() if column := self._compared_column(condition.arg, paced(condition.items)):
                yield Restriction(column, RestrictionKind.LIST, condition.items, condition)
            case Quantified(name="=", all=False, array=array) if self._is_value(array):
                if column := self._compared_column(
                    condition.left, (Const(element_of(array.type) or TEXT, None),)
                ):
                    yield Restriction(column, RestrictionKind.ARRAY, (array,), condition)
            case IsTest(test="NULL") if (
                column := self.column(condition.arg)
            ) and column.type.kind != ValueKind.RECORD:
                if condition.negated:
                    yield Restriction(
                        column, RestrictionKind.LOW, (Const(column.type, OPEN_BOUND),), condition
                    )
                else:
                    yield Restriction(column, RestrictionKind.NULL, (), condition)
            case Or():
                yield from self._from_or_list(condition)
                yield from self._from_row_comparison(condition)
            case _:
                yield from self._from_boolean(condition)

    def _from_comparison(self, side: Expr, operator: str, value: Expr, source: Expr) -> list[Restriction]:
        kind = _BOUNDS[operator]
        column = self.column(side)
        if column is None or not self._is_value(value):
            return []
        if sorts_alike(column.type, value.type):
            return [Restriction(column, kind, (value,), source, inclusive="=" in operator)]
        if not {column.type.oid, value.type.oid} <= TIME_OIDS:
            return []
        ends: tuple[RestrictionKind, ...] = (
            (RestrictionKind.LOW, RestrictionKind.HIGH) if kind == RestrictionKind.EQUAL else (kind,)
        )
        return [
            Restriction(
                column,
                end,
                (time_bound(value, column.type, is_low=end == RestrictionKind.LOW),),
                source,
                exact=False,
            )
            for end in ends
        ]

    def _from_boolean(self, condition: Expr) -> Iterator[Restriction]:
        tested = condition
        value = True
        if isinstance(condition, Not):
            tested = condition.arg
            value = False
        elif isinstance(condition, IsTest) and condition.test in ("TRUE", "FALSE") and not condition.negated:
            tested = condition.arg
            value = condition.test == "TRUE"
        if column := self.column(tested):
            yield Restriction(column, RestrictionKind.EQUAL, (Const(BOOL, value),), condition)

    def _from_or_list(self, condition: Or) -> Iterator[Restriction]:
        """Yield a list restriction for each column that every branch of an OR equates with values.

        For example, `a = 1 OR (a = 2 AND …)` implies `a IN (1, 2)`.
        """
        lists: dict[Col, list[Restriction]] | None = None
        exact = True
        for arg in condition.args:
            terms = conjuncts(arg)
            by_column = {
                restriction.column: restriction
                for restriction in self.of_branch(arg)
                if restriction.kind in (RestrictionKind.EQUAL, RestrictionKind.LIST)
            }
            exact = exact and len(terms) == 1 and all(restriction.exact for restriction in by_column.values())
            lists = {column: [] for column in by_column} if lists is None else lists
            lists = {column: alternatives for column, alternatives in lists.items() if column in by_column}
            if not lists:
                return
            for column, alternatives in lists.items():
                alternatives.append(by_column[column])
        for column, alternatives in (lists or {}).items():
            yield Restriction(
                column,
                RestrictionKind.LIST,
                tuple(value for restriction in alternatives for value in restriction.values),
                condition,
                exact=exact,
            )

    def _from_row_comparison(self, condition: Or) -> Iterator[Restriction]:
        """Yield an index bound for `a < x OR (a = x AND b < y)`, which is also how the binder expands `(a, b) < (x,
        y)`.
        """
        if len(condition.args) != 2 or not isinstance(condition.args[1], And):
            return
        first = self.all(condition.args[:1])
        terms = conjuncts(condition.args[1])
        equalities = self.all(terms[:1])
        if (
            len(first) != 1
            or len(equalities) != 1
            or not (first[0].exact and first[0].kind in (RestrictionKind.LOW, RestrictionKind.HIGH))
        ):
            return
        (bound,) = first
        (equal,) = equalities
        if equal.kind != RestrictionKind.EQUAL or equal.column != bound.column or is_open(bound):
            return
        values = bound.values
        following = tuple[Col, ...]()
        if equal.values != bound.values:  # two literals that are written alike are two parameters
            key = sort_key(bound.column.type)
            less = lt if key is None else lambda a, b: key(a) < key(b)
            values = (
                MinMax(values[0].type, (*values, *equal.values), bound.kind == RestrictionKind.HIGH, less),
            )
        elif not bound.inclusive:
            rest = (
                restriction
                for restriction in self.all(terms[1:])
                if restriction.kind == bound.kind and _extends_row_bound(restriction)
            )
            if (next_bound := next(rest, None)) is not None:
                values = (*values, *next_bound.values)
                following = (next_bound.column, *next_bound.following)
        yield Restriction(bound.column, bound.kind, values, condition, exact=False, following=following)


def is_open(bound: Restriction) -> bool:
    """Whether the bound stands for IS NOT NULL, and so admits every other value."""
    return isinstance(bound.values[0], Const) and bound.values[0].value is OPEN_BOUND


def _extends_row_bound(bound: Restriction) -> bool:
    return not is_open(bound) and (bound.exact or isinstance(bound.source, Or))


def _prefix_range(column: Col, pattern: Expr, condition: Call) -> Iterator[Restriction]:
    prefix = Call(TEXT, "like_prefix", (pattern,), like_prefix) if condition.name == "~~" else pattern
    yield Restriction(column, RestrictionKind.LOW, (prefix,), condition, exact=False)
    end = Call(TEXT, "prefix_end", (prefix,), _prefix_end)
    yield Restriction(column, RestrictionKind.HIGH, (end,), condition, exact=False, inclusive=False)


def _prefix_end(prefix: str) -> Datum:
    """Return the least text that is greater than all that begin with the prefix."""
    prefix = prefix.rstrip("\U0010ffff")
    if not prefix:
        return OPEN_BOUND
    last = ord(prefix[-1]) + 1
    return prefix[:-1] + chr(0xE000 if last == 0xD800 else last)
