"""The tables of the examples.

A column's name determines its type, so that a part of one statement has a chance to be valid in another.
"""

from __future__ import annotations

from collections.abc import Sequence
from random import Random
from typing import Final

from tests.fuzz.differential.grammar.operands import OUTER_TABLE, TYPE_OF_COLUMN, TYPES, Type
from tests.fuzz.differential.tree import Node, Statement, clause, listed, sql

_COMMON: Final = "a int, b bigint, s text"
_DEFINITIONS: Final = (
    "CREATE TYPE pair AS (x int, y text)",
    f"CREATE TABLE t (id int PRIMARY KEY, {', '.join(f'{type_.column} {type_.name}' for type_ in TYPES)})",
    f"CREATE TABLE u (id int PRIMARY KEY, {_COMMON} DEFAULT 'new')",
    "CREATE INDEX u_a ON u (a, b)",
    f"CREATE TABLE w (id int, {_COMMON}, p int4range)",
    "CREATE UNIQUE INDEX w_id ON w (id)",
    f"CREATE TABLE q (id int, {_COMMON}) PARTITION BY RANGE (id)",
    "CREATE TABLE q1 PARTITION OF q FOR VALUES FROM (MINVALUE) TO (3)",
    "CREATE TABLE q2 PARTITION OF q FOR VALUES FROM (3) TO (20)",
    f"CREATE TABLE h (id int, {_COMMON})",
    "CREATE TABLE h1 () INHERITS (h)",
    f"CREATE TABLE {OUTER_TABLE} (id int, {', '.join(f'outer_{type_.column} {type_.name}' for type_ in TYPES)})",
)
_ALL_COLUMNS: Final = "".join(TYPE_OF_COLUMN)
_CONTENTS: Final = {
    "t": (_ALL_COLUMNS, 7),
    "u": ("abs", 5),
    "w": ("absp", 4),
    "q": ("abs", 4),
    "h": ("abs", 2),
    "h1": ("abs", 2),
    OUTER_TABLE: (_ALL_COLUMNS, 3),
}
"""The columns of each table after `id`, and the number of its rows."""


def literal(rng: Random, type_: Type) -> str:
    return "NULL" if rng.random() < 0.2 else f"'{rng.choice(type_.values)}'"


class Tables:
    """The rows of one seed."""

    def __init__(self, rng: Random) -> None:
        self._rows = {
            table: [
                ", ".join([str(row + 1), *(literal(rng, TYPE_OF_COLUMN[column]) for column in columns)])
                for row in range(count)
            ]
            for table, (columns, count) in _CONTENTS.items()
        }

    def set_up(self) -> list[Statement]:
        inserts = (_insert(table, rows) for table, rows in self._rows.items())
        return [*(Statement(sql(text), defines=True) for text in _DEFINITIONS), *map(Statement, inserts)]

    def reload(self, rng: Random) -> str:
        """Return a script that stores the same rows in another order."""
        deletes = [f"DELETE FROM {table}" for table in self._rows]
        inserts = [str(_insert(table, rng.sample(rows, len(rows)))) for table, rows in self._rows.items()]
        return "; ".join([*deletes, *inserts])


def _insert(table: str, rows: Sequence[str]) -> Node:
    return sql(f"INSERT INTO {table} VALUES {{}}", listed(clause("({})", sql(row)) for row in rows))
