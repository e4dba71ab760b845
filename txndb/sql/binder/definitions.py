"""Expressions that the catalogue keeps as text: defaults, CHECKs, what is generated."""

from __future__ import annotations

import msgspec

from txndb.sql.parse import ast, parse


def parse_located(text: str) -> ast.Expr:
    """The syntax of an expression, with the positions that it has behind `SELECT `."""
    (statement,) = parse(f"SELECT {text}")
    assert isinstance(statement, ast.Query) and isinstance(statement.body, ast.Select)
    return statement.body.targets[0].expr


def parse_expression(text: str) -> ast.Expr:
    """The syntax of a stored expression (a default, a CHECK), without positions: it is in nobody's statement."""
    expr = parse_located(text)
    stack: list[object] = [expr]
    while stack:
        node = stack.pop()
        if isinstance(node, tuple):
            stack.extend(node)
        elif isinstance(node, ast.Node):
            msgspec.structs.force_setattr(node, "pos", 0)
            if isinstance(node, ast.ColumnRef):  # of that table, whatever its name is by now
                msgspec.structs.force_setattr(node, "parts", node.parts[-1:])
            stack.extend(getattr(node, field) for field in node.__struct_fields__)
    return expr
