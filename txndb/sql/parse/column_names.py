"""The names that PostgreSQL gives to output columns without an alias."""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType

from txndb.sql.parse import ast
from txndb.sql.types.core import USER_TYPES, type_by_oid

SubqueryNames = Mapping[int, str]
"""The name of the column of each scalar subquery that has been bound, by the `id` of its syntax."""


def output_name(node: ast.Expr, subqueries: SubqueryNames = MappingProxyType({})) -> str:
    """PostgreSQL's name for an unnamed output column. That of `(SELECT * …)` is known only after binding."""
    return _figured_name(node, subqueries)[0] or "?column?"


def first_operand(body: ast.QueryBody) -> ast.Select | ast.Values:
    """Return the leftmost SELECT or VALUES of a query, which names its columns."""
    while isinstance(body, ast.Query | ast.SetOperation):
        body = body.body if isinstance(body, ast.Query) else body.operands[0]
    return body


def _first_name(query: ast.Query) -> str:
    first = first_operand(query)
    if isinstance(first, ast.Values):
        return "column1"
    return next((target.alias or output_name(target.expr) for target in first.targets), "?column?")


def _figured_name(node: ast.Expr, subqueries: SubqueryNames) -> tuple[str, bool]:
    """Return the output column name that an expression suggests ("" if none), and whether that name is strong.

    The name of a column or a function is strong, which means that it survives an enclosing cast, or a CASE whose ELSE
    it is: `a::int` is named "a". Without a strong name to inherit, a cast is named after its type and a CASE is named
    "case". These two names are weak.
    """
    match node:
        case ast.FunctionCall(name=("pg_catalog", "xml_is_document")):
            return "", False
        case ast.ColumnRef():
            return node.parts[-1], True
        case ast.Star(qualifier=(*_, relation)):
            return relation, True
        case ast.FunctionCall():
            return node.name[-1], True
        case ast.SqlValueFunction():
            return node.name, True
        case ast.Cast():
            inner, good = _figured_name(node.arg, subqueries)
            return (inner, True) if good else (_type_name(node.type), False)
        case ast.Case():
            inner, good = (
                _figured_name(node.otherwise, subqueries) if node.otherwise is not None else ("", False)
            )
            return (inner, True) if good else ("case", False)
        case ast.Collate():
            return _figured_name(node.arg, subqueries)
        case ast.Binary(op="OVERLAPS"):
            return "overlaps", True
        case ast.Subscript() | ast.Slice():
            return _figured_name(node.base, subqueries)
        case ast.Exists():
            return "exists", True
        case ast.ArrayExpr() | ast.ArraySubquery():
            return "array", True
        case ast.RowExpr():
            return "row", True
        case ast.FieldSelect():
            return node.field, True
        case ast.ScalarSubquery():
            return subqueries.get(id(node.query)) or _first_name(node.query), True
    return "", False


def _type_name(node: ast.TypeName) -> str:
    """Return a type's canonical name, also if the node was rebuilt from the catalog and has the SQL spelling."""
    if not 0 < node.oid < USER_TYPES:
        return node.name
    found = type_by_oid(node.oid)
    return (type_by_oid(found.element) if node.name.endswith("[]") else found).name
