"""Represents generated SQL as trees, which can be minimized and rendered with literals or with bind parameters."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Final

CLAUSE: Final = "clause"
"""The `Node.kind` of an optional SQL fragment, which may be deleted when a failing statement is minimized."""
POSTGRES: Final = "postgres"
TXNDB: Final = "txndb"
_NUMBER: Final = {"int": re.compile(r"-?\d+"), "numeric": re.compile(r"-?\d+\.\d+")}


@dataclass(frozen=True, slots=True)
class Node:
    """A fragment of generated SQL. `text` is a template with `{}` for each child node in `parts`.

    If `separator` is set, the node is instead a list of its parts joined by that string.

    The other fields guide the minimization of a failing statement. A node may be replaced by a descendant of the same
    `kind`, which for an expression is its type family, such as "int". A node with an empty `kind` is never replaced.
    `column` names the table column that the node belongs to, so that both can be removed together.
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
    """Whether the statement has an ORDER BY that fixes its row order, so that the order is compared too."""
    named: bool = False
    """Whether the names of the result's columns are compared too."""
    has_notices: bool = False
    """Whether the SQLSTATEs of its notices are compared too, in any order."""
    in_other_session: bool = False
    """Whether a second session of each server runs it, in a transaction of its own at READ COMMITTED."""
    one_error: bool = False
    """Whether the statement can fail in only one way, so that both servers must report the same SQLSTATE.

    Otherwise, each server may hit a different bad row or constraint first.
    """
    defines: bool = False
    """Whether the statement is DDL. Its errors are compared loosely, since each server may find another
    mistake first.
    """
    lazy: bool = False
    """Whether the statement assigns values that need not be evaluated if no row matches, as in UPDATE ... SET.

    PostgreSQL evaluates constant expressions while planning. If that fails, such a statement is not compared.
    """
    steering: tuple[tuple[str, str], ...] = ()
    """The settings, as (name, value), to apply on txndb for this statement only, so that it gets a different plan."""
    only_on: str = ""
    """POSTGRES or TXNDB, if only that server gets the statement. It may fail there only because of the data."""
    on_postgres: str = ""
    """An equivalent statement that PostgreSQL gets instead."""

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
            + "  -- in another session" * self.in_other_session
            + (f"  -- only on {self.only_on}" if self.only_on else "")
            + (f"  -- on PostgreSQL: {self.on_postgres}" if self.on_postgres else "")
        )
