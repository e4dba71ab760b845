"""Prints bound expressions as SQL, with the names that their columns have in the query."""

from __future__ import annotations

from collections.abc import Container, Iterable, Sequence
from typing import Any, Final, NamedTuple, cast

from txndb.exceptions import InternalError, TxndbError
from txndb.primitives.datum import Datum
from txndb.sql.bridge import yield_point
from txndb.sql.optimizer.values import call, is_cheap
from txndb.sql.parse import ast
from txndb.sql.parse.deparse import deparse, quote_literal
from txndb.sql.plan.expr import (
    OUTER_PARAM,
    Aggregate,
    And,
    Call,
    Case,
    CheckElements,
    Coalesce,
    Col,
    Const,
    Expr,
    InList,
    InSet,
    IsDistinct,
    IsTest,
    Let,
    MakeArray,
    MinMax,
    Not,
    Operand,
    Or,
    Param,
    Quantified,
    Subscript,
    WindowCall,
    transform,
)
from txndb.sql.plan.logical import SortItem
from txndb.sql.plan.physical import OPEN_BOUND
from txndb.sql.types import EvalContext, format_text
from txndb.sql.types.core import BOOL, UNKNOWN, array_of
from txndb.sql.types.representations import ValueKind
from txndb.sql.types.text.strings import quote_ident

DEFINITION_CHARS_MAX: Final = 2000
"""A computed column with a longer definition is shown by name, because nested definitions can grow exponentially."""
_BOUND_FUNCTIONS: Final = ("like_escape", "like_prefix", "prefix_end")


class ColumnText(NamedTuple):
    """How a column is printed, without and with the alias of its relation."""

    bare: str
    qualified: str


class ExprPrinter:
    """Prints the expressions of one plan. Columns are registered as their operators are described, inputs first."""

    def __init__(self, values: Sequence[Datum] | None, env: EvalContext, *, qualifies: bool) -> None:
        self.columns: dict[int, ColumnText] = {}
        self.outer_params: dict[int, str] = {}
        self.qualifies = qualifies
        """Whether the conditions and keys of nodes other than scans have qualified names."""
        self._values = values
        self._env = env

    def name(self, column_id: int, alias: str, name: str) -> None:
        """Register the name of a relation's column."""
        bare = quote_ident(name)
        self.columns[column_id] = ColumnText(bare, f"{quote_ident(alias)}.{bare}")

    def define(self, definitions: Iterable[tuple[int, Expr]]) -> None:
        """Register computed columns, which are printed as their expressions."""
        made = {}
        for column_id, expr in definitions:
            texts = ColumnText(self.text(expr, self.columns), self.text(expr, ()))
            is_short = len(texts.qualified) <= DEFINITION_CHARS_MAX
            made[column_id] = texts if is_short else ColumnText(*[f"column{column_id}"] * 2)
        self.columns |= made

    def text(self, expr: Expr, bare: Container[int] | None = None) -> str:
        """Print an expression. The columns in `bare` are unqualified. Without it, `qualifies` decides for all
        columns.
        """
        if bare is None:
            bare = () if self.qualifies else self.columns
        return deparse(self._syntax(self.with_values(expr), bare))

    def texts(self, exprs: Iterable[Expr]) -> list[str]:
        """Print each of the expressions."""
        return [self.text(expr) for expr in exprs]

    def sort_key(self, item: SortItem) -> str:
        """Print a sort key with its direction."""
        text = self.text(item.expr) + " DESC" * item.descending
        if item.nulls_first != item.descending:
            text += " NULLS FIRST" if item.nulls_first else " NULLS LAST"
        return text

    def with_values(self, expr: Expr) -> Expr:
        """Replace parameters by their values, if those are known, and compute their casts and LIKE prefixes."""
        yield_point()
        if isinstance(expr, Param) and self._values is not None and expr.index < OUTER_PARAM:
            return Const(expr.type, self._values[expr.index])
        if not expr.children():
            return expr
        expr = expr.with_children(tuple(map(self.with_values, expr.children())))
        if isinstance(expr, Call) and (expr.cast or expr.name in _BOUND_FUNCTIONS) and is_cheap(expr):
            values = [arg.value for arg in expr.args if isinstance(arg, Const)]
            if expr.volatility == "i" and len(values) == len(expr.args):
                try:
                    return Const(expr.type, call(expr, values, self._env))
                except InternalError:
                    raise
                except TxndbError:
                    return expr  # the statement itself reports this, if it gets there
        return expr

    def _syntax(self, expr: Expr, bare: Container[int]) -> ast.Expr:
        def syntax(part: Expr) -> ast.Expr:
            return self._syntax(part, bare)

        match expr:
            case Const():
                return ast.Verbatim(self._constant(expr))
            case Param():
                return ast.Verbatim(self.outer_params.get(expr.index) or f"${expr.index + 1}")
            case Col() if expr.id in self.columns:
                texts = self.columns[expr.id]
                return ast.Verbatim(texts.bare if expr.id in bare else texts.qualified)
            case Col():
                return ast.Verbatim(quote_ident(expr.name or f"column{expr.id}"))
            case Let():
                return syntax(_with_operand(expr))
            case InList():
                return ast.QuantifiedArray("=", "ANY", syntax(expr.arg), syntax(as_array(expr.items)))
            case InSet():
                return ast.Verbatim(f"({deparse(syntax(expr.arg))} = ANY {deparse(syntax(expr.members))})")
            case Case():
                whens = tuple(ast.When(syntax(condition), syntax(result)) for condition, result in expr.whens)
                return ast.Case(None, whens, syntax(expr.otherwise))
            case Aggregate() | WindowCall():
                return ast.Verbatim(self._aggregate(expr, bare))
        return _operation(expr, tuple(map(syntax, expr.children())))

    def _aggregate(self, expr: Aggregate | WindowCall, bare: Container[int]) -> str:
        args = ", ".join(self.text(arg, bare) for arg in expr.args) or "*" * (expr.spec is not None)
        condition = f" FILTER (WHERE {self.text(expr.filter, bare)})" if expr.filter else ""
        if isinstance(expr, WindowCall):
            return f"{expr.name}({args}){condition} OVER (?)"
        order = ", ".join(self.sort_key(SortItem(*key)) for key in expr.order_by)
        return f"{expr.name}({'DISTINCT ' * expr.distinct}{args}{order and ' ORDER BY '}{order}){condition}"

    def _constant(self, expr: Const) -> str:
        if expr.value is None or expr.value is OPEN_BOUND:
            return "NULL"
        if expr.type.oid == BOOL.oid:
            return "true" if expr.value else "false"
        text = format_text(expr.type, expr.value, self._env)
        if (
            expr.type.kind in (ValueKind.INT, ValueKind.DECIMAL)
            and expr.type.category == "N"
            and text[-1].isdigit()
        ):
            return text
        return quote_literal(text) + f"::{expr.type.base}" * (expr.type.oid != UNKNOWN.oid)


def conjunction(conditions: Iterable[str]) -> str:
    """Join printed conditions with AND."""
    parts = list(conditions)
    return f"({' AND '.join(parts)})" if len(parts) > 1 else "".join(parts)


def as_array(items: Sequence[Expr]) -> Expr:
    """Return the items of an IN list as one array, since PostgreSQL prints `a IN (1, 2)` as `a = ANY ('{1,2}')`."""
    values = [item.value for item in items if isinstance(item, Const)]
    element = items[0].type.base
    if len(values) == len(items) and element.kind in (
        ValueKind.INT,
        ValueKind.DECIMAL,
        ValueKind.STR,
        ValueKind.UUID,
        ValueKind.BOOL,
    ):
        if all(item.type.kind == element.kind for item in items):
            return Const(array_of(element), values)
    return MakeArray(UNKNOWN, tuple(items))


def _operation(expr: Expr, args: tuple[ast.Expr, ...]) -> ast.Expr:
    match expr:
        case Call(cast=True, args=(Const(value=str(text)) as literal,)) if literal.type.oid == UNKNOWN.oid:
            return ast.Verbatim(f"{quote_literal(text)}::{expr.type}")
        case Call(cast=True):
            return (
                args[0]
                if expr.name.startswith("relabel")
                else ast.Verbatim(f"({deparse(args[0])})::{expr.type}")
            )
        case Call(operator=True):
            return ast.Binary(expr.name, args[0], args[1]) if args[1:] else ast.Unary(expr.name, args[0])
        case Call():
            return _function(expr.name, args)
        case And() | Or():
            return ast.BoolOp("AND" if isinstance(expr, And) else "OR", args)
        case Not():
            return ast.Not(args[0])
        case IsTest():
            return ast.IsTest(args[0], cast(Any, expr.test), expr.negated)
        case IsDistinct():
            return ast.IsDistinct(args[0], args[1], expr.negated)
        case Coalesce():
            return _function("COALESCE", args)
        case MinMax():
            return _function("GREATEST" if expr.greatest else "LEAST", args)
        case Quantified():
            return ast.QuantifiedArray(expr.name, "ALL" if expr.all else "ANY", args[0], args[1])
        case MakeArray():
            return _function("ROW", args) if expr.type.kind == ValueKind.RECORD else ast.ArrayExpr(args)
        case Subscript():
            return ast.Subscript(args[0], args[1])
    return _function(type(expr).__name__, args)


def _function(name: str, args: Iterable[ast.Expr]) -> ast.Expr:
    return ast.Verbatim(f"{name}({', '.join(map(deparse, args))})")


def _with_operand(expr: Let) -> Expr:
    """Return the body of a `Let` with its value in place of each `Operand`, so that it prints as the user wrote it."""

    def replace(node: Expr) -> Expr | None:
        if isinstance(node, Let):
            return Let(node.type, transform(node.value, replace), node.body)
        return expr.value if isinstance(node, Operand) else None

    return expr.value if isinstance(expr, CheckElements) else transform(expr.body, replace)
