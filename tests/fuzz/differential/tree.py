"""Represents generated SQL as trees, which can be minimized and rendered with literals or with bind parameters."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Final

CLAUSE: Final = "clause"
"""The kind of a node that can be left out."""
_NUMBER: Final = {"int": re.compile(r"-?\d+"), "numeric": re.compile(r"-?\d+\.\d+")}


@dataclass(frozen=True, slots=True)
class Node:
    """A fragment of a statement. `text` has `{}` for each of its parts.

    Shrinking may replace a node with another of the same `kind`. An expression's kind is its type family, and an
    empty kind matches nothing. A node with a `separator` is a list. If shrinking drops `column`, it drops the node
    too.
    """

    kind: str
    text: str
    parts: tuple[Node, ...] = ()
    separator: str = ""
    column: str = ""

    def write(self, params: list[str | None] | None) -> str:
        """Return the SQL. Constants become bind parameters and are appended to `params`, unless that is None."""
        parts = [part.write(params) for part in self.parts]
        if self.separator:
            return self.separator.join(filter(None, parts))
        return self.text.format(*parts) if parts else self.text

    def descendants(self) -> Iterator[Node]:
        for part in self.parts:
            yield part
            yield from part.descendants()

    def __str__(self) -> str:
        return self.write(None)


@dataclass(frozen=True, slots=True)
class Constant(Node):
    """A constant value. `text` is its type, or is empty if the type is inferred from the context."""

    value: str | None = None
    literal: bool = False
    """Whether the constant stays a literal when the others become bind parameters, as happens in real applications."""

    def write(self, params: list[str | None] | None) -> str:
        cast = f"::{self.text}" if self.text else ""
        if params is not None and not self.literal:
            params.append(self.value)
            return f"${len(params)}{cast}"
        if self.value is None:
            return f"NULL{cast}"
        if self.text in _NUMBER and _NUMBER[self.text].fullmatch(self.value):
            return f"({self.value})" if self.value.startswith("-") else self.value
        return "'" + self.value.replace("'", "''") + f"'{cast}"


NOTHING: Final = Node("", "")


def sql(text: str, *parts: Node) -> Node:
    """Return a SQL fragment that the shrinker never replaces as a whole. `text` has `{}` for each of `parts`."""
    return Node("", text, parts)


def clause(text: str, *parts: Node, column: str = "") -> Node:
    """Return an optional SQL fragment, which the shrinker may remove when it minimizes a failing statement."""
    return Node(CLAUSE, text, parts, column=column)


def listed(parts: Iterable[Node], separator: str = ", ") -> Node:
    """Return a SQL fragment that joins `parts` with `separator`."""
    return Node("", "", tuple(parts), separator)


@dataclass(frozen=True, slots=True)
class Statement:
    """A statement, with flags for how to send it and how strictly to compare its results."""

    node: Node
    bind: bool = False
    """Whether its constants are sent as bind parameters."""
    reads_only: bool = False
    ordered: bool = False
    """Whether the order of its rows is determined."""
    one_error: bool = False
    """Whether only one error is possible. Otherwise the servers may report different rows or constraints."""
    defines: bool = False
    """Whether the statement is DDL. If a definition has two mistakes, either may be reported."""
    lazy: bool = False
    """Whether the statement assigns values that need not be evaluated if no row matches."""
    steering: tuple[tuple[str, str], ...] = ()
    """The planner settings to apply in txndb."""

    def written(self) -> tuple[str, tuple[str | None, ...]]:
        """Return the SQL and its parameters."""
        params: list[str | None] = []
        return self.node.write(params if self.bind else None), tuple(params)

    def __str__(self) -> str:
        text, params = self.written()
        return (
            "".join(f"SET {name} = '{value}'; " for name, value in self.steering)
            + f"{text};"
            + (f"  -- parameters: {list(params)}" if params else "")
        )
