"""Hypothetical-set aggregates such as `rank(v) WITHIN GROUP (ORDER BY k)`, which are computed by counting rows.

rank(5) WITHIN GROUP (ORDER BY k)
=> count(ROW(k)) FILTER (WHERE k < 5) + 1
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.parse import ast

HYPOTHETICAL: Final = ("rank", "dense_rank", "percent_rank", "cume_dist")
_ONE: Final = ast.Literal("integer", 1)


def as_counts(call: ast.FunctionCall) -> ast.Expr:
    """Rewrite the call as an expression over `count`."""
    name = call.name[-1]
    if len(call.args) != len(call.within):
        message = f"function {name} needs as many direct arguments as ordering columns"
        raise sql_error(SqlState.UNDEFINED_FUNCTION, message, position=call.pos)
    keys = ast.RowExpr(tuple(key.expr for key in call.within))

    def count(condition: ast.Expr) -> ast.Expr:
        condition = condition if call.filter is None else ast.BoolOp("AND", (call.filter, condition))
        return ast.FunctionCall(
            ("count",), (keys,), name == "dense_rank", filter=condition, oid=ast.BUILT_IN, pos=call.pos
        )

    before = count(_comes_before(call.within, call.args, or_ties=name == "cume_dist"))
    rank = ast.Binary("+", before, _ONE)
    rows = ast.Cast(count(ast.Literal("boolean", True)), ast.TypeName(("float8",)))
    if name == "percent_rank":
        return ast.Binary("/", before, ast.FunctionCall(("greatest",), (rows, _ONE)))
    return ast.Binary("/", rank, ast.Binary("+", rows, _ONE)) if name == "cume_dist" else rank


def _comes_before(keys: Sequence[ast.SortKey], values: Sequence[ast.Expr], *, or_ties: bool) -> ast.Expr:
    if not keys:
        return ast.Literal("boolean", or_ties)
    key = keys[0]
    sorted_value = _as_one_value(key.expr)
    value = _as_one_value(values[0])
    nulls_first = key.descending if key.nulls is None else key.nulls == "FIRST"
    by_value = ast.Binary(key.operator, sorted_value, value, pos=value.pos)
    by_nulls = ast.IsDistinct(sorted_value, ast.Literal("null", None), negated=nulls_first)
    decided = ast.FunctionCall(("coalesce",), (by_value, by_nulls))
    differs = ast.When(ast.IsDistinct(sorted_value, value, pos=value.pos), decided)
    return ast.Case(None, (differs,), _comes_before(keys[1:], values[1:], or_ties=or_ties))


def _as_one_value(node: ast.Expr) -> ast.Expr:
    """Keep a row constructor from being compared field by field. In a sort, its NULL fields are the largest values."""
    return ast.FunctionCall(("coalesce",), (node,), pos=node.pos) if isinstance(node, ast.RowExpr) else node
