"""Syntax trees back to SQL text: for defaults kept in the catalogue, and for EXPLAIN."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any

from txndb.errors import FeatureNotSupportedError
from txndb.sql.parse import ast
from txndb.sql.parse.keywords import RESERVED
from txndb.sql.types.text.strings import quote_ident

_PLAIN = re.compile(r"[a-z_][a-z0-9_$]*\Z")
_SPECIAL_CALLS = frozenset(("extract", "overlay", "position"))
"""Functions whose plain name begins a syntax of their own: `position(a IN b)`."""


def _name(text: str) -> str:
    return (
        text
        if _PLAIN.match(text) and text.upper() not in RESERVED and text != "char"
        else '"' + text.replace('"', '""') + '"'
    )


def quote_literal(text: str) -> str:
    """A string constant."""
    quoted = text.replace("'", "''")
    return f"'{quoted}'"


def deparse(node: ast.Expr) -> str:
    """An expression's text; parenthesised where precedence could matter."""
    handler = _HANDLERS.get(type(node))
    if handler is None:
        raise FeatureNotSupportedError(f"{type(node).__name__} is not supported here", position=node.pos)
    return handler(node)


def _literal(node: ast.Literal) -> str:
    if node.kind in ("string",):
        return quote_literal(str(node.value)).strip()
    if node.kind == "null":
        return "NULL"
    if node.kind == "boolean":
        return "true" if node.value else "false"
    return f"B'{node.value}'" if node.kind == "bit" else str(node.value)


def _operand(node: ast.Expr) -> str:
    """What a cast or a prefix operator is put to: both bind closer than a sign, and `--` begins a comment."""
    text = deparse(node)
    return f"({text})" if isinstance(node, ast.Literal) and text.startswith("-") else text


def _type(node: ast.TypeName) -> str:
    modifiers = f"({', '.join(deparse(m) for m in node.modifiers)})" if node.modifiers else ""
    if node.fields:
        return f"interval {node.fields}{modifiers}" + "[]" * node.array_dims
    return ".".join(_name(p) for p in node.parts) + modifiers + "[]" * node.array_dims


def _cast(node: ast.Cast) -> str:
    arg = _operand(node.arg)
    simple = isinstance(node.arg, ast.Literal | ast.ColumnRef | ast.FunctionCall | ast.Cast)
    return f"{arg if simple else f'({arg})'}::{_type(node.type)}"


def _call(node: ast.FunctionCall) -> str:
    given = [deparse(a) for a in node.args]
    if node.variadic:
        given[-1] = f"VARIADIC {given[-1]}"
    args = "*" if node.star else ", ".join(given)
    name = ".".join(f'"{p}"' if p in _SPECIAL_CALLS else _name(p) for p in node.name)
    return f"{name}({args})"


def _value_function(node: ast.SqlValueFunction) -> str:
    return node.name.upper() + (f"({node.precision})" if node.precision is not None else "")


def _case(node: ast.Case) -> str:
    parts = ["CASE"]
    if node.operand is not None:
        parts.append(deparse(node.operand))
    for when in node.whens:
        parts.append(f"WHEN {deparse(when.condition)} THEN {deparse(when.result)}")
    if node.otherwise is not None:
        parts.append(f"ELSE {deparse(node.otherwise)}")
    return " ".join([*parts, "END"])


def _is_test(node: ast.IsTest) -> str:
    return f"({deparse(node.arg)} IS {'NOT ' if node.negated else ''}{node.test})"


def _is_distinct(node: ast.IsDistinct) -> str:
    word = "NOT " if node.negated else ""
    return f"({deparse(node.left)} IS {word}DISTINCT FROM {deparse(node.right)})"


def _like(node: ast.Like) -> str:
    escape = f" ESCAPE {deparse(node.escape)}" if node.escape is not None else ""
    return (
        f"({deparse(node.arg)} {'NOT ' if node.negated else ''}{node.kind} {deparse(node.pattern)}{escape})"
    )


def _between(node: ast.Between) -> str:
    words = ("NOT " if node.negated else "") + "BETWEEN" + (" SYMMETRIC" if node.symmetric else "")
    return f"({deparse(node.arg)} {words} {deparse(node.low)} AND {deparse(node.high)})"


def _in_list(node: ast.InList) -> str:
    items = ", ".join(deparse(i) for i in node.items)
    return f"({deparse(node.arg)} {'NOT ' if node.negated else ''}IN ({items}))"


def _unary(node: ast.Unary) -> str:
    return f"({node.op}{_operand(node.arg)})"


def _accessed(node: ast.Expr) -> str:
    """What brackets are put to."""
    goes_on = isinstance(node, ast.Subscript | ast.Slice) and not node.enclosed
    return deparse(node) if goes_on or isinstance(node, ast.ColumnRef) else f"({deparse(node)})"


def _slice(node: ast.Slice) -> str:
    low, high = ("" if bound is None else deparse(bound) for bound in (node.lower, node.upper))
    return f"{_accessed(node.base)}[{low}:{high}]"


_HANDLERS: dict[type, Callable[[Any], str]] = {
    ast.Literal: _literal,
    ast.Param: lambda n: f"${n.index}",
    ast.ColumnRef: lambda n: ".".join(map(quote_ident, n.parts)),
    ast.QuantifiedArray: lambda n: f"({deparse(n.left)} {n.op} {n.quantifier} ({deparse(n.array)}))",
    ast.Collate: lambda n: f"({deparse(n.arg)} COLLATE {_name(n.collation.name)})",
    ast.Unary: _unary,
    ast.Binary: lambda n: f"({deparse(n.left)} {n.op} {deparse(n.right)})",
    ast.BoolOp: lambda n: "(" + f" {n.op} ".join(deparse(a) for a in n.args) + ")",
    ast.Not: lambda n: f"(NOT {deparse(n.arg)})",
    ast.IsTest: _is_test,
    ast.IsDistinct: _is_distinct,
    ast.Like: _like,
    ast.Between: _between,
    ast.InList: _in_list,
    ast.Case: _case,
    ast.Cast: _cast,
    ast.FunctionCall: _call,
    ast.SqlValueFunction: _value_function,
    ast.Subscript: lambda n: f"{_accessed(n.base)}[{deparse(n.index)}]",
    ast.Slice: _slice,
    ast.NamedArg: lambda n: f"{_name(n.name)} => {deparse(n.value)}",
    ast.FieldSelect: lambda n: f"({deparse(n.base)}).{_name(n.field)}",
    ast.ArrayExpr: lambda n: "ARRAY[" + ", ".join(deparse(i) for i in n.items) + "]",
    ast.RowExpr: lambda n: "ROW(" + ", ".join(deparse(i) for i in n.items) + ")",
}
