"""Binds calls of user-defined aggregates.

A built-in aggregate collects the arguments of all rows of a group or window frame, and an ordinary expression then
folds them. The transition and final functions therefore run like any other user-defined function, and the aggregation
operators need no special support.

    total(x), with SFUNC = add and INITCOND = '0'
    => add(add(0, x1), x2) … over the collected values of x
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from msgspec.structs import replace

from txndb.exceptions import FeatureNotSupportedError
from txndb.primitives.datum import Datum
from txndb.sql.binder.scalar.collations import input_collation, under_collation
from txndb.sql.binder.scalar.functions import GATHER
from txndb.sql.binder.scalar.overloads import concrete_types
from txndb.sql.binder.scope import BindsExprs
from txndb.sql.catalog.descriptors import AggregateDesc, Callee, FunctionDesc
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.parse import ast
from txndb.sql.plan.expr import Aggregate, Call, Col, Const, Expr, WindowCall, columns_of, walk
from txndb.sql.plan.routine_call import RoutineCall
from txndb.sql.types import EvalContext, parse_text
from txndb.sql.types.core import SqlType

Applier = Callable[[tuple[str, ...], Sequence[Expr]], Expr]
"""Binds a call of a function by its name."""


class UserAggregate:
    """A callable that computes a user-defined aggregate from the collected arguments of all its rows.

    `step` and `final` are the bound calls of the transition and final functions. In them, the column id 0 stands for
    the state, and -1, -2, … for the aggregate's arguments.
    """

    def __init__(
        self, catalog: Catalog, desc: AggregateDesc, state: SqlType, given: Sequence[SqlType], apply: Applier
    ) -> None:
        cols = [Col(type_, -at) for at, type_ in enumerate((state, *given))]
        self.step = plain_call(apply(callee_name(catalog, desc.step), cols))
        self.final: Expr = cols[0]
        if desc.final is not None:
            self.final = plain_call(apply(callee_name(catalog, desc.final), cols if desc.extra else cols[:1]))
        for callee, call in ((desc.step, self.step), (desc.final, self.final)):
            if callee is not None and callee.function_id != called_id(call):
                raise FeatureNotSupportedError(
                    "a support function of the aggregate is shadowed by a function with the same name"
                )
        self._state = state
        self._start = desc.start
        self._nulls = (None,) * len(given)

    def __call__(self, ctx: EvalContext, rows: Sequence[tuple[Datum, ...]]) -> Datum:
        state = None if self._start is None else parse_text(self._state, self._start, ctx)
        if self.step.strict:
            rows = [row for row in rows if None not in row]
            if state is None and rows:
                state = rows[0][0]
                rows = rows[1:]
        for row in rows:
            state = _value(self.step, (state, *row), ctx)
        return _value(self.final, (state, *self._nulls), ctx)


def callee_name(catalog: Catalog, callee: Callee) -> tuple[str, ...]:
    found = catalog.by_id(callee.function_id)
    if isinstance(found, FunctionDesc):
        return catalog.descriptors[found.schema_id].name, found.name
    return "pg_catalog", callee.name


def called_id(call: Expr) -> int:
    """Return the id of the user-defined function that an expression calls, or 0."""
    return call.fn.function_id if isinstance(call, Call) and isinstance(call.fn, RoutineCall) else 0


def plain_call(call: Expr) -> Call:
    """Return the bound call of an aggregate's transition or final function, after checking that it is simple.

    Raise 0A000 if it has anything but calls, columns and constants, since `_value` can evaluate only those.
    """
    if not isinstance(call, Call) or not all(isinstance(node, Call | Col | Const) for node in walk(call)):
        raise FeatureNotSupportedError(
            "functions of aggregates cannot take domains or VARIADIC, or return sets"
        )
    return call


def _value(expr: Any, row: Sequence[Datum], ctx: EvalContext) -> Datum:
    if not isinstance(expr, Call):
        return row[-expr.id] if isinstance(expr, Col) else expr.value
    args = [_value(arg, row, ctx) for arg in expr.args]
    if expr.strict and None in args:
        return None
    return expr.fn(*args) if expr.needs is None else expr.fn(ctx, *args)


def as_aggregate(binder: BindsExprs, node: ast.FunctionCall, call: Expr, apply: Applier) -> Expr:
    """Turn a bound function call into an aggregate if the function is one. Otherwise return it unchanged."""
    function = binder.st.catalog.by_id(called_id(call))
    if not isinstance(call, Call) or not isinstance(function, FunctionDesc) or function.aggregate is None:
        return call
    args = tuple(arg.value if isinstance(arg, ast.NamedArg) else arg for arg in node.args)
    known = len(binder.applies)
    gathered = binder.bind(replace(node, name=(GATHER,), oid=ast.BUILT_IN, args=args, variadic=False))
    if not isinstance(gathered, Aggregate | WindowCall):
        raise FeatureNotSupportedError(
            "a user-defined aggregate that uses only columns of an outer query is not supported",
            position=node.pos,
        )
    # The arguments were bound twice. Keep those of `call`, and drop the subqueries of the duplicates.
    gathered = replace(gathered, args=call.args)
    binder.applies[known:] = [one for one in binder.applies[known:] if one[0].id in columns_of(gathered)]
    given = [arg.type.with_typmod(-1) for arg in call.args]
    state = concrete_types([one.type_oid for one in function.inputs], given)(function.aggregate.state_oid)
    state = under_collation(state, input_collation(binder.st, call.args))
    folding = UserAggregate(binder.st.catalog, function.aggregate, state, given, apply)
    return Call(folding.final.type, call.name, (gathered,), folding, None, False, "s", "session")
