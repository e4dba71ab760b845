"""Translates bound expressions. Those that read no column are evaluated by txndb, and become parameters."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from txndb.exceptions import ColumnarError
from txndb.primitives.datum import Datum
from txndb.sql.bridge import yield_point
from txndb.sql.catalog.columnar import duckdb_type
from txndb.sql.columnar import values as v
from txndb.sql.columnar.calls import CALLS, cast, comparable, refuse
from txndb.sql.columnar.values import Value
from txndb.sql.plan import expr as ex
from txndb.sql.plan.routine_call import RoutineCall
from txndb.sql.types.core import SqlType, element_of
from txndb.sql.types.numeric.decimals import scale_of
from txndb.sql.types.representations import ValueKind
from txndb.sql.types.zones import Zone


def is_constant(expr: ex.Expr) -> bool:
    """Whether an expression has one value in a whole statement, which can be computed in advance."""
    return not any(
        isinstance(node, ex.Col | ex.Operand)
        or (isinstance(node, ex.Param) and node.index >= ex.OUTER_PARAM)
        or (isinstance(node, ex.Call) and (node.volatility == "v" or isinstance(node.fn, RoutineCall)))
        for node in ex.walk(expr)
    )


def _duckdb_type(type_: SqlType) -> str:
    if (stored := duckdb_type(type_)) is None:
        raise ColumnarError(f"the type {type_} is not supported")
    return stored


class Parameters:
    """Collects the DuckDB parameters that stand for the constant expressions of one query.

    `known` maps the `id()` of each such expression to its value. At planning time it is None, and the translation
    serves to find the expressions whose values will be needed (`wanted`).
    """

    def __init__(self, known: Mapping[int, Datum] | None) -> None:
        self._known = known
        self.wanted: dict[int, ex.Expr] = {}
        self.values: dict[str, Any] = {}

    def constant(self, expr: ex.Expr) -> Datum:
        if isinstance(expr, ex.Const):
            return expr.value
        if not is_constant(expr):
            raise ColumnarError("an argument is not a constant, but columnar execution requires one")
        self.wanted[id(expr)] = expr
        if self._known is None:
            return None
        if id(expr) not in self._known:
            raise ColumnarError("a constant expression was not evaluated in advance")
        return self._known[id(expr)]

    def add(self, value: Datum, type_: SqlType) -> Value:
        yield_point(5)
        stored = _duckdb_type(type_)
        bound = 0
        scale = 0
        if value is None:
            return Value(f"CAST(NULL AS {'BIGINT' if stored == 'HUGEINT' else stored})", type_)
        if type_.kind == ValueKind.DECIMAL:
            if not value.is_finite() or max(value.adjusted(), 0) + (scale := scale_of(value)) > 36:
                raise ColumnarError("a numeric constant is not finite, or has too many digits")
            numerator, denominator = value.as_integer_ratio()
            value = numerator * 10**scale // denominator
        if type_.kind in (ValueKind.INT, ValueKind.DECIMAL):
            bound = abs(value)
            stored = v.integer_type(abs(value))
            value = str(value)
        elif type_.kind == ValueKind.FLOAT:
            if math.isfinite(value):
                bound = math.ceil(abs(value))
                scale = value.as_integer_ratio()[1].bit_length()
            value = repr(value)  # DuckDB would take the float NaN for NULL
        name = f"p{len(self.values)}"
        self.values[name] = value
        return Value(f"CAST(${name} AS {stored})", type_, bound, scale)


class Expressions:
    """Translates the expressions of one operator, given the values of its columns and of enclosing queries."""

    def __init__(
        self,
        parameters: Parameters,
        zone: Zone,
        columns: Mapping[int, Value],
        outer: Mapping[int, Value],
        sets: Mapping[int, tuple[Value, str]],
    ) -> None:
        self.zone = zone
        self.constant = parameters.constant
        self.parameter = parameters.add
        self._columns = columns
        self._outer = outer
        self._sets = sets

    def value(self, expr: ex.Expr) -> Value:
        if is_constant(expr):
            return self.parameter(self.constant(expr), expr.type)
        value = self._computed(expr)
        _duckdb_type(expr.type)
        if len(value.sql) + len(value.display_scale) > v.TEXT_CHARACTERS_MAX:
            raise ColumnarError("an expression is too large to translate for DuckDB")
        return value._replace(type=expr.type)

    def conditions(self, exprs: Sequence[ex.Expr]) -> tuple[str, ...]:
        return tuple(self.value(expr).sql for expr in exprs)

    def _computed(self, expr: ex.Expr) -> Value:
        found = None
        match expr:
            case ex.Col():
                found = self._columns.get(expr.id)
            case ex.Param():
                found = self._outer.get(expr.index)
            case ex.Call():
                translate = cast if expr.cast else CALLS.get(expr.name)
                if translate is None or expr.volatility == "v" or isinstance(expr.fn, RoutineCall):
                    refuse(expr)
                found = translate(self, expr)
            case ex.Case() | ex.Coalesce() | ex.MinMax():
                found = self._choice(expr)
            case _:
                found = v.boolean(f"({self._predicate(expr)})")
        if found is None:
            raise ColumnarError("an expression depends on a value that the row executor computes")
        return found

    def _predicate(self, expr: ex.Expr) -> str:
        match expr:
            case ex.And() | ex.Or():
                return f" {type(expr).__name__.upper()} ".join(self.conditions(expr.args))
            case ex.Not():
                return f"NOT {self.value(expr.arg).sql}"
            case ex.IsTest():
                test = {"NULL": "NULL", "UNKNOWN": "NULL", "TRUE": "TRUE", "FALSE": "FALSE"}[expr.test]
                return f"{self.value(expr.arg).sql} IS {'NOT ' * expr.negated}{test}"
            case ex.IsDistinct():
                left, right = comparable(self, list(map(self.value, expr.children())))
                return f"{left} IS {'NOT ' * expr.negated}DISTINCT FROM {right}"
            case ex.InList():
                return self._membership(self.value(expr.arg), list(map(self.value, expr.items)))
            case ex.Quantified() if (expr.name, expr.all) in (("=", False), ("<>", True)):
                value = self.value(expr.left)
                element = element_of(expr.array.type)
                items = self.constant(expr.array)
                if element is not None and not any(isinstance(item, list) for item in items or ()):
                    members = [self.parameter(item, element) for item in ([None] if items is None else items)]
                    return f"{'NOT ' * expr.all}({self._membership(value, members)})"
            case ex.InSet():
                column = next(iter(ex.columns_of(expr.members)), 0)
                if column in self._sets:
                    member, source = self._sets[column]
                    left, right = comparable(self, [self.value(expr.arg), member])
                    return f"{left} IN (SELECT {right} FROM {source})"
        raise ColumnarError(f"an expression of type {expr.type} is not supported")

    def _membership(self, value: Value, members: list[Value]) -> str:
        first, *others = comparable(self, [value, *members])
        return f"{first} IN ({', '.join(others)})" if others else "false"

    def _choice(self, expr: ex.Case | ex.Coalesce | ex.MinMax) -> Value:
        if isinstance(expr, ex.Case):
            tests = self.conditions([test for test, _ in expr.whens])
            values = [
                self.value(result) for result in (*(result for _, result in expr.whens), expr.otherwise)
            ]
            return v.one_of(values, expr.type, _case(tests))
        values = list(map(self.value, expr.args))
        if isinstance(expr, ex.Coalesce):
            return v.one_of(values, expr.type, _case([f"{value.sql} IS NOT NULL" for value in values[:-1]]))
        if any(value.sort_key != value.sql or value.display_scale for value in v.aligned(values)):
            raise ColumnarError(f"GREATEST and LEAST of {expr.type} are not supported")
        function = "greatest" if expr.greatest else "least"
        return v.one_of(values, expr.type, lambda parts: f"{function}({', '.join(parts)})")


def _case(tests: Sequence[str]) -> Callable[[list[str]], str]:
    def choose(results: list[str]) -> str:
        branches = "".join(
            f"WHEN {test} THEN {result} " for test, result in zip(tests, results, strict=False)
        )
        return f"(CASE {branches}ELSE {results[-1]} END)" if tests else results[-1]

    return choose
