"""Generic functions that traverse and rewrite syntax trees, whatever their node types."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import TypeVar, cast

import msgspec
from msgspec.structs import replace

from txndb.sql.bridge import popped
from txndb.sql.large_values import paced
from txndb.sql.parse import ast

N = TypeVar("N")


def nodes_in(tree: object) -> Iterator[ast.Node]:
    """Yield all nodes of a syntax tree, or of a tuple of trees, each parent before its children."""
    stack = [tree]
    for node in popped(stack):
        if isinstance(node, tuple):
            stack.extend(reversed(node))
        elif isinstance(node, ast.Node):
            yield node
            stack.append(msgspec.structs.astuple(node))


def transform_tree(tree: N, change: Callable[[ast.Node], ast.Node]) -> N:
    """Return a copy of the tree with `change` applied to each node, from the top down."""
    if isinstance(tree, tuple):
        return cast(N, tuple(transform_tree(item, change) for item in paced(tree)))
    if not isinstance(tree, ast.Node):
        return tree
    node = change(tree)
    return cast(
        N, replace(node, **{f: transform_tree(getattr(node, f), change) for f in node.__struct_fields__})
    )
