"""Reads stored definitions that were bound to the system catalog of PostgreSQL 15, as release 0.22 did by default.

They refer to columns by name, and all those names still exist. What needs translating are lists of column aliases,
which go by position, the columns whose type has changed, and the fields of a whole row, which has the present shape.
"""

from __future__ import annotations

from functools import cache
from pathlib import Path
from typing import Final

from txndb.sql.catalog.definitions import Node
from txndb.sql.parse import ast
from txndb.sql.types.core import BOOL, INT4, TEXT

_FORMER_TYPES: Final = {
    ("pg_attribute", "attinhcount"): (INT4,),
    ("pg_attribute", "attndims"): (INT4,),
    ("pg_attribute", "attstattarget"): (INT4,),
    ("pg_constraint", "coninhcount"): (INT4,),
    ("pg_statistic_ext", "stxstattarget"): (INT4,),
    ("pg_subscription", "substream"): (TEXT, BOOL),
}
"""The casts that give a column its former type."""


@cache
def _former_orders() -> dict[str, list[str]]:
    lines = Path(__file__).with_suffix(".tables").read_text("utf-8").splitlines()
    return {name: columns for name, *columns in (line.split() for line in lines if not line.startswith("#"))}


def former_source(item: Node) -> str:
    """Return the name of the system relation or function that a FROM item reads in its former shape, or ""."""
    match item.kind, item.fields:
        case "from table", (Node(kind="name", fields=(Node(fields=(_, str(name))), _)), _):
            return name  # The name of a present shape has the version as a third field.
        case "from function", (Node(kind="call", fields=(str(name), *_)), Node(fields=range_), *more):
            aliases = range_[2]
            assert isinstance(aliases, Node)
            has_ordinality = bool(more[1:] and more[1])
            if len(aliases.fields) - has_ordinality == len(_former_orders().get(name, ())):
                return name
    return ""


def former_order(source: str) -> list[str]:
    """Return the columns that a list of aliases of a `former_source` stands for, or none if they have not moved."""
    order = _former_orders().get(source)
    return [*order, "ordinality"] if order else []


def with_former_type(source: str, column: ast.ColumnRef) -> ast.Expr:
    value: ast.Expr = column
    for type_ in _FORMER_TYPES.get((source, column.parts[-1]), ()):
        value = ast.Cast(value, ast.TypeName((str(type_),), oid=type_.oid, typmod=-1))
    return value
