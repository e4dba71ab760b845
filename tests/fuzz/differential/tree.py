"""Statements as trees, so that they can be shrunk and can be written with literals or with bind parameters."""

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
    """A piece of a statement: its text, with `{}` for each of its parts.

    One node can replace another of the same `kind`; an expression's kind is its family, and "" matches nothing. A
    node with a `separator` is a list of its parts. `column` names the table column without which the node is not
    needed.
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
    """A value. Its `text` is its type, or "" if the context is to decide the type."""

    value: str | None = None
    literal: bool = False
    """Whether it stays a literal among bind parameters, as some constants of real statements do."""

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
    """Return a node that no other can replace."""
    return Node("", text, parts)


def clause(text: str, *parts: Node, column: str = "") -> Node:
    """Return a node that can be left out."""
    return Node(CLAUSE, text, parts, column=column)


def listed(parts: Iterable[Node], separator: str = ", ") -> Node:
    """Return a list of nodes."""
    return Node("", "", tuple(parts), separator)


@dataclass(frozen=True, slots=True)
class Statement:
    """A statement, how to send it, and how much of its answer SQL determines."""

    node: Node
    bind: bool = False
    """Whether its constants are sent as bind parameters."""
    reads_only: bool = False
    ordered: bool = False
    """Whether the order of its rows is determined."""
    one_error: bool = False
    """Whether it has only one way to fail. Otherwise any of several rows or constraints may be reported."""
    defines: bool = False
    """Whether it changes the schema. Of two mistakes in a definition either may be reported."""
    lazy: bool = False
    """Whether it assigns values that perhaps no row needs."""
    steering: tuple[tuple[str, str], ...] = ()
    """The settings with which txndb plans it."""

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
