"""The syntax of partition keys and bounds."""

from __future__ import annotations

from txndb.sql.parse.ast.queries import Expr, IndexElement, Node


class PartitionBy(Node, frozen=True, eq=False):
    strategy: str
    elements: tuple[IndexElement, ...]


class ForValues(Node, frozen=True, eq=False):
    """The FOR VALUES clause of a partition.

    `strategy` is "list", "range" or "hash", or empty for the DEFAULT partition. `values` is the list after IN or FROM,
    and `upper` is the list after TO.
    """

    strategy: str
    values: tuple[Expr, ...] = ()
    upper: tuple[Expr, ...] = ()
    modulus: int = 0
    remainder: int = 0
