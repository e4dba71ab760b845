"""The names that PostgreSQL gives to output columns without an alias."""

from __future__ import annotations

from txndb.sql.parse import ast


def output_name(node: ast.Expr) -> str:
    """PostgreSQL's name for an unnamed output column."""
    return _figured_name(node)[0] or "?column?"


def _figured_name(node: ast.Expr) -> tuple[str, bool]:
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
        case ast.FunctionCall():
            return node.name[-1], True
        case ast.SqlValueFunction():
            return node.name, True
        case ast.Cast():
            inner, good = _figured_name(node.arg)
            return (inner, True) if good else (node.type.name, False)
        case ast.Case():
            inner, good = _figured_name(node.otherwise) if node.otherwise is not None else ("", False)
            return (inner, True) if good else ("case", False)
        case ast.Collate():
            return _figured_name(node.arg)
        case ast.Binary(op="OVERLAPS"):
            return "overlaps", True
        case ast.Subscript() | ast.Slice():
            return _figured_name(node.base)
        case ast.Exists():
            return "exists", True
        case ast.ArrayExpr() | ast.ArraySubquery():
            return "array", True
        case ast.RowExpr():
            return "row", True
        case ast.FieldSelect():
            return node.field, True
        case ast.ScalarSubquery(query=ast.Query(body=ast.Select(targets=targets))) if targets:
            return targets[0].alias or output_name(targets[0].expr), True
    return "", False
