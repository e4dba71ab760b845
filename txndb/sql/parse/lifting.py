"""Decides which literals of a statement may be *lifted*, that is, replaced with parameters.

The decision is made once for each shape (see `shapes`), by parsing an example of it. A literal may be lifted if the
parser reads it as an expression in a query, INSERT, UPDATE or DELETE, and the binder does not need it as a constant.
The binder needs these:

- type modifiers, the time of AS OF SYSTEM TIME, the marks of CYCLE, and the escape character of LIKE;
- the path of JSON_TABLE, and the DEFAULT clauses of SQL/JSON;
- the keys of ORDER BY, GROUP BY and DISTINCT ON, where a number is a column's position, and window definitions;
- the target of ON CONFLICT, which must match an index;
- expressions that are matched against such keys, because `a + $1` does not equal `a + $2`. These are the select list
  and HAVING of a query with GROUP BY, with DISTINCT, or with a literal in a sort key, and the arguments of an aggregate
  with DISTINCT and ORDER BY.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator
from enum import Enum, auto
from itertools import accumulate
from typing import Final, TypeVar

from txndb.exceptions import FeatureNotSupportedError, SqlError
from txndb.sql.parse import ast
from txndb.sql.parse.parser import parse_with_constants
from txndb.sql.parse.shapes import INTEGER_MARK, MARK, NUMERIC_MARK, STRING_MARK
from txndb.sql.parse.walk import nodes_in

N = TypeVar("N", bound=ast.Node)


class Lifting(Enum):
    """Whether the literal at one place of a shape may be lifted."""

    NEVER = auto()
    ALWAYS = auto()
    UNLESS_ONE = auto()
    """The count of LIMIT. Rewrite rules rely on knowing that a subquery has at most one row."""


_EXAMPLE_WIDTH: Final = 3
_STATEMENTS: Final = (ast.Query, ast.Insert, ast.Update, ast.Delete)


def confirm_lifting(shape: str) -> tuple[Lifting, ...]:
    """Parse an example of a shape, and return for each of its literals whether it may be lifted."""
    example = shape.replace(STRING_MARK, "'x'").replace(INTEGER_MARK, "001").replace(NUMERIC_MARK, "1.5")
    lengths = [len(piece) + _EXAMPLE_WIDTH for piece in MARK.split(shape)[:-1]]
    positions = [end - _EXAMPLE_WIDTH + 1 for end in accumulate(lengths)]
    lifting = dict.fromkeys(positions, Lifting.NEVER)
    try:
        tree, constant_positions = parse_with_constants(example)
    except (SqlError, FeatureNotSupportedError):
        return tuple(lifting.values())  # Parsing the statement itself reports the error.
    if isinstance(tree, _STATEMENTS):
        constants = set(constant_positions)
        for literal, verdict in _judge_literals(tree):
            position = literal.pos
            if example[position - 1] == "-":  # A negative number begins at its sign.
                position = positions[bisect_left(positions, position)]
            if position in constants and position in lifting:
                lifting[position] = verdict
    return tuple([lifting[position] for position in positions])


def _judge_literals(tree: ast.Statement) -> Iterator[tuple[ast.Literal, Lifting]]:
    """Yield each literal of a tree with whether it may be lifted. If one is yielded again, the later verdict holds."""
    limits: list[ast.Literal] = []
    kept: list[object] = []
    for node in _nodes_of_type(ast.Node, tree):
        if isinstance(node, ast.Literal):
            yield node, Lifting.ALWAYS
        elif isinstance(node, ast.Query) and isinstance(node.limit, ast.Literal):
            limits.append(node.limit)
        elif isinstance(node, ast.Query) and isinstance(node.limit, ast.Unary):
            kept.append(node.limit)  # FETCH FIRST allows a sign only before a number.
        kept += _kept_parts(node)
    for literal in limits:
        yield literal, Lifting.UNLESS_ONE
    for literal in _nodes_of_type(ast.Literal, tuple(kept)):
        yield literal, Lifting.NEVER


def _nodes_of_type(type_: type[N], tree: object) -> Iterator[N]:
    for node in nodes_in(tree):
        if isinstance(node, type_):
            yield node


def _kept_parts(node: ast.Node) -> tuple[object, ...]:
    """Return the parts of a node whose literals must stay in place."""
    match node:
        case ast.TypeName() | ast.SortKey() | ast.WindowSpec() | ast.Cycle():
            return (node,)
        case ast.Query() if _sorts_by_literal_expression(node.order_by):
            body = node.body
            while isinstance(body, ast.Query):
                body = body.body
            return (body.targets,) if isinstance(body, ast.Select) else ()
        case ast.Select() if node.group_by or node.distinct or _has_window_with_literal(node):
            return node.targets, node.having, node.group_by, node.distinct_on, node.as_of
        case ast.Select():
            return (node.as_of,)
        case ast.FunctionCall() if node.distinct and node.order_by:
            return node.args
        case ast.JsonClause(word="DEFAULT"):
            return node.args
        case ast.FunctionCall(name=("json_table",)):
            return node.args[1:2]
        case ast.Like():
            return (node.escape,)
        case ast.OnConflict():
            return node.elements, node.target_where
    return ()


def _has_literal(tree: object) -> bool:
    return any(_nodes_of_type(ast.Literal, tree))


def _sorts_by_literal_expression(keys: tuple[ast.SortKey, ...]) -> bool:
    return any(_has_literal(key) for key in keys if not isinstance(key.expr, ast.Literal))


def _has_window_with_literal(select: ast.Select) -> bool:
    windows = _nodes_of_type(ast.WindowSpec, (select.targets, select.windows))
    return any(_has_literal((window.partition_by, window.order_by)) for window in windows)
