"""Translates the conditions of filters and joins into forms that DuckDB can interrupt (rule V7).

DuckDB notices an interrupt only between batches of rows, which has two consequences.

- A join finds candidate pairs by its equalities, or else by two inequalities. It tests any further comparisons in a
  loop that ends only when a pair passes. DuckDB 2 does so with any further condition. An inner join therefore leaves
  them to a filter behind OFFSET 0. Other joins hide their comparisons in a CASE, which is tested batch by batch.
- Planning is not interrupted. To push a condition into a subquery, DuckDB replaces each name by its definition, so the
  condition can grow exponentially. Its final size is therefore limited.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence
from typing import Final

from txndb.exceptions import ColumnarError
from txndb.sql.columnar.expressions import Expressions, is_constant
from txndb.sql.plan import expr as ex

REFERENCES_MAX: Final = 500
"""The most column references that a condition may have once DuckDB has expanded the subquery columns in it.

DuckDB's planning time is quadratic in this number.
"""
RANGE_COMPARISONS_MAX: Final = 2
"""The most inequalities (<, <=, >, >=) that DuckDB may use as join conditions. Further ones are wrapped in CASE.

The limit applies to the whole query, because DuckDB may combine the conditions of several joins.
"""
_RANGE_OPERATORS: Final = ("<", "<=", ">", ">=")
_NAME: Final = re.compile(r"(?<!AS )\bn\d+\b")


class Conditions:
    """Translates the conditions of one query."""

    def __init__(self) -> None:
        self._references: dict[str, int] = {}
        self._range_comparisons = 0

    def note_definition(self, name: str, sql: str) -> None:
        """Record how many column references the subquery column `name`, defined as `sql`, expands to when it is
        inlined.
        """
        self._references[name] = self._count_references(sql)

    def _count_references(self, sql: str) -> int:
        return sum(self._references.get(name) or 1 for name in _NAME.findall(sql))

    def translate(
        self,
        given: Expressions,
        exprs: Sequence[ex.Expr],
        *,
        left: Collection[int] = (),
        is_inner: bool = True,
    ) -> tuple[str, ...]:
        """Translate the conditions of a filter, or of a join whose left input has the columns `left`."""
        texts = given.conditions(exprs)
        if any(self._count_references(text) > REFERENCES_MAX for text in texts):
            raise ColumnarError("a filter or join condition is too large for columnar execution")
        operators = [_linking_operator(expr, left) for expr in exprs]
        has_key = "=" in operators
        if has_key and not is_inner:
            return texts  # with a CASE, DuckDB would compare all pairs, and not only those of one key
        link_count = sum(len(_inputs_of(expr, left)) > 1 for expr in exprs)
        range_count = sum(operator in _RANGE_OPERATORS for operator in operators)
        has_only_ranges = link_count == range_count <= RANGE_COMPARISONS_MAX - self._range_comparisons
        translated = []
        for expr, text, operator in zip(exprs, texts, operators, strict=True):
            if operator in _RANGE_OPERATORS and has_only_ranges:
                self._range_comparisons += 1
            elif _may_be_residual(expr):
                text = f"(CASE WHEN {text} THEN true ELSE false END)"
            translated.append(text)
        return tuple(translated)


def further_conditions(exprs: Sequence[ex.Expr], left: Collection[int]) -> list[ex.Expr]:
    """Return the conditions on both inputs of an inner join, other than those by which DuckDB finds candidate pairs."""
    links = [expr for expr in exprs if _inputs_of(expr, left) >= {"left", "right"}]
    keys = [expr for expr in links if _linking_operator(expr, left) == "="]
    ranges = [expr for expr in links if _linking_operator(expr, left) in _RANGE_OPERATORS]
    finding = keys or ranges[:RANGE_COMPARISONS_MAX]
    return [expr for expr in links if expr not in finding] if finding else []


def reads_outer(expr: ex.Expr) -> bool:
    """Return whether an expression reads a column of an enclosing query, or the result of an init plan."""
    return any(isinstance(node, ex.Param) and node.index >= ex.OUTER_PARAM for node in ex.walk(expr))


def _operator(expr: ex.Expr) -> str:
    """Return the operator of a comparison of two variable operands, or else an empty string."""
    if isinstance(expr, ex.IsDistinct):
        operator = "=" if expr.negated else "<>"
    elif isinstance(expr, ex.Call) and expr.name in ("=", "<>", *_RANGE_OPERATORS):
        operator = expr.name
    else:
        return ""
    return "" if any(map(is_constant, expr.children())) else operator


def _linking_operator(expr: ex.Expr, left: Collection[int]) -> str:
    """Return the operator of a comparison whose operands come from different inputs, or else an empty string."""
    operator = _operator(expr)
    if not operator:
        return ""
    first, second = (_inputs_of(operand, left) for operand in expr.children())
    return operator if first.isdisjoint(second) else ""


def _inputs_of(expr: ex.Expr, left: Collection[int]) -> set[str]:
    inputs = {"left" if column in left else "right" for column in ex.columns_of(expr)}
    return inputs | {"outer"} if reads_outer(expr) else inputs


def _may_be_residual(expr: ex.Expr) -> bool:
    """Whether DuckDB could turn a condition into a join comparison other than an equality."""
    if isinstance(expr, ex.Not | ex.And):
        return any(map(_operator, ex.walk(expr)))
    return _operator(expr) not in ("", "=")
