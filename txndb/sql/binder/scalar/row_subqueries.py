"""Compares a row with a multi-column subquery: `(a, b) IN (…)`, `(a, b) < ALL (…)`, `(a, b) = (SELECT …)`.

The subquery returns its rows as tuples in one column. IN hashes them, and the other comparisons scan them all.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from operator import itemgetter

from txndb.exceptions import FeatureNotSupportedError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.binder.scalar import functions as fns
from txndb.sql.binder.scalar.coerce import unify
from txndb.sql.binder.scope import BindContext, BindsExprs
from txndb.sql.parse import ast
from txndb.sql.plan.expr import Call, Col, Expr, MakeArray, MemberSet, Not
from txndb.sql.plan.logical import ApplyKind, Project
from txndb.sql.plan.routine_call import RoutineCall
from txndb.sql.types.core import BOOL, row_type
from txndb.sql.types.ordering import group_key

Compare = Callable[[Datum, Datum], Datum]


class RowQuery:
    """Binds the comparison of a row of values with a subquery that has one column for each value."""

    def __init__(self, exprs: BindsExprs, values: Sequence[Expr], query: ast.Query, position: int) -> None:
        self._exprs = exprs
        self._plan, self._inner = exprs.inner_query(query)
        if len(values) != len(self._plan.columns):
            how = "many" if len(values) < len(self._plan.columns) else "few"
            raise sql_error(SqlState.SYNTAX_ERROR, f"subquery has too {how} columns", position=position)
        self._pairs = list(zip(values, self._plan.columns, strict=True))

    def _rows(self, kind: ApplyKind, fields: Sequence[Expr]) -> Col:
        row = _row(fields)
        plan = Project((self._exprs.st.new_col(row.type, "row"),), self._plan, (row,))
        return self._exprs.apply(plan, self._inner, kind, row.type)

    def single(self) -> list[tuple[Expr, Expr]]:
        """Pair each value with the matching column of the subquery's only row, which is NULL if there is no row."""
        row = self._rows(ApplyKind.SCALAR, self._plan.columns)
        return [
            (value, Call(column.type, f"column {at}", (row,), itemgetter(at)))
            for at, (value, column) in enumerate(self._pairs)
        ]

    def quantified(self, op: str, *, every: bool) -> Expr:
        """Bind `op ANY`, or `op ALL` if `every` is set."""
        st = self._exprs.st
        if op in ("=", "<>"):
            pairs = [
                unify(st, list(fns.make_operator(st, "=", *pair).children()), "IN") for pair in self._pairs
            ]
            if every == (op == "<>"):
                values, fields = zip(*([equality_key(side) for side in pair] for pair in pairs), strict=True)
                found = Call(
                    BOOL, "has row", (self._rows(ApplyKind.SET, fields), _row(values)), MemberSet.test_row
                )
                return Not(BOOL, found) if every else found
        elif op not in ("<", "<=", ">", ">="):
            raise FeatureNotSupportedError(
                f"could not determine interpretation of row comparison operator {op}"
            )
        calls = [_operator(st, op, pair) for pair in self._pairs]
        tests = [
            (fns.plain_callable(_operator(st, "=", call.args)), fns.plain_callable(call)) for call in calls
        ]
        args = (
            _row([call.args[0] for call in calls]),
            self._rows(ApplyKind.LIST, [call.args[1] for call in calls]),
        )
        return Call(BOOL, f"{op} {'ALL' if every else 'ANY'}", args, partial(_quantify, op, tests, every))


def _operator(st: BindContext, op: str, pair: Sequence[Expr]) -> Call:
    call = fns.without_time_zone(st, fns.make_operator(st, op, *pair))
    assert isinstance(call, Call)
    return call


def _row(fields: Sequence[Expr]) -> Expr:
    return MakeArray(row_type((field.type, f"f{at}") for at, field in enumerate(fields, 1)), tuple(fields))


def equality_key(value: Expr) -> Expr:
    """Return an expression that maps a value to a hash key, such that values equal in SQL have equal keys.

    The key is not a valid value of the SQL type, so the call is marked stable to keep it from being folded to a
    constant.
    """
    key = group_key(value.type)
    return value if key is None else Call(value.type, "key", (value,), key, volatility="s")


def without_equality_key(expr: Expr) -> Expr:
    """Undo `equality_key`."""
    is_key = isinstance(expr, Call) and expr.name == "key" and not isinstance(expr.fn, RoutineCall)
    return expr.children()[0] if is_key else expr


def _quantify(
    op: str, tests: list[tuple[Compare, Compare]], every: bool, row: Datum, rows: Datum
) -> bool | None:
    outcome: bool | None = every
    for other in rows:
        found = _compare(op, tests, row, other)
        if found is None:
            outcome = None
        elif found != every:
            return found
    return outcome


def _compare(op: str, tests: list[tuple[Compare, Compare]], left: Datum, right: Datum) -> bool | None:
    """Compare two rows under `op`. The first pair of unequal fields decides the result.

    A NULL in an earlier field makes <, <=, > and >= unknown (None), but not = and <>.
    """
    unknown = False
    for (equal, test), a, b in zip(tests, left, right, strict=True):
        if a is None or b is None:
            unknown = True
        elif not equal(a, b):
            return None if unknown and op not in ("=", "<>") else bool(test(a, b))
    return None if unknown else "=" in op
