"""The SELECT statements that the translation builds, and how their rows are divided among the tasks of a stage."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Mapping
from itertools import count
from typing import Final, NamedTuple

from txndb.exceptions import ColumnarError
from txndb.sql.catalog.columnar import ColumnarSql, duckdb_type
from txndb.sql.columnar.conditions import Conditions
from txndb.sql.columnar.expressions import Parameters
from txndb.sql.columnar.values import TEXT_CHARACTERS_MAX, Value
from txndb.sql.types.core import SqlType
from txndb.sql.types.representations import ValueKind

_PARAMETER: Final = re.compile(r"\$(p\d+)")


class Key(NamedTuple):
    """An expression that is compared for equality, and the DuckDB type as which it is hashed (rule U4)."""

    sql: str
    type: str


def hash_key(sql: str, type_: SqlType) -> Key:
    """Return the key for SQL that `comparable` or `Value.key` has made of a value of this type."""
    return Key(sql, "HUGEINT" if type_.kind == ValueKind.DECIMAL else duckdb_type(type_) or "")


def key_of(value: Value) -> Key:
    return hash_key(value.key, value.type)


class Division(NamedTuple):
    """How the rows of a relation are divided among tasks. Each row is in exactly one task."""

    keys: tuple[frozenset[Key], ...] = ()
    """Rows that agree on these keys are in the same task. Each key is a set of expressions that are equal in all rows,
    which is empty if the relation no longer has any of them. Without keys, nothing is known.
    """
    group_id: int = 0
    """The group whose buckets divide the rows, or 0 if it is the hash of the keys."""

    def is_by(self, keys: Collection[Key]) -> bool:
        """Whether rows that agree on all these keys are in the same task."""
        return bool(self.keys) and not any(equal.isdisjoint(keys) for equal in self.keys)

    def renamed(self, new_keys: Mapping[Key, Key]) -> Division:
        return self._replace(
            keys=tuple(frozenset(new_keys[key] for key in equal if key in new_keys) for equal in self.keys)
        )


class Relation(NamedTuple):
    """The clauses of a SELECT that is being built."""

    source: str
    values: dict[int, Value]
    """The value of each column, by id. Columns that nothing reads are missing."""
    conditions: tuple[str, ...] = ()
    order: tuple[tuple[str, str], ...] = ()
    """The keys and directions of the order that the rows must have. They are sorted only where that order is used."""
    division: Division | None = None
    """None if one task has all rows."""
    estimated_rows: float = 1.0

    @property
    def from_where(self) -> str:
        return self.source + (f" WHERE {' AND '.join(self.conditions)}" if self.conditions else "")

    @property
    def order_by(self) -> str:
        return f" ORDER BY {', '.join(map(' '.join, self.order))}" if self.order else ""

    def is_together_by(self, keys: Collection[Key]) -> bool:
        """Whether rows that agree on all these keys are in the same task."""
        return self.division is None or self.division.is_by(keys)


class SelectList:
    """The select list of a generated subquery. `define` adds an expression, once, and returns its column name."""

    def __init__(self, new_name: Callable[[str], str]) -> None:
        self._new_name = new_name
        self.names: dict[str, str] = {}

    def define(self, sql: str) -> str:
        if sql not in self.names:
            self.names[sql] = self._new_name(sql)
        return self.names[sql]

    def exported(self, rows: Relation) -> Relation:
        """Add all values and sort keys of a relation. Return it as a query above this one sees it, without a source."""
        values = {column: value.mapped(self.define) for column, value in rows.values.items()}
        order = tuple((self.define(key), direction) for key, direction in rows.order)
        division = rows.division
        if division is not None and division.keys:
            division = division.renamed(renamed_keys(rows.values, values))
        return Relation("", values, (), order, division, rows.estimated_rows)

    def __str__(self) -> str:
        return (
            ", ".join(f"{sql} AS {name}" for sql, name in self.names.items()) or f"1 AS {self._new_name('1')}"
        )


def renamed_keys(old: Mapping[int, Value], new: Mapping[int, Value]) -> dict[Key, Key]:
    """Map the key of each old value to that of the new value of the same column."""
    return {
        key_of(value): key_of(new[column])
        for column, value in old.items()
        if not value.type.is_nondeterministic
    }


class SqlWriter:
    """Generates the names and subqueries of one query. All names are unique, also across its stages."""

    def __init__(self, parameters: Parameters) -> None:
        self._parameters = parameters
        self._numbers = count(1)
        self.conditions = Conditions()
        self.longest_string = 0
        """An upper bound on the bytes of the strings in the columns that the query reads."""
        self._concatenations = 0

    def name(self) -> str:
        return f"n{next(self._numbers)}"

    def column_name(self, definition: str) -> str:
        name = self.name()
        self.conditions.note_definition(name, definition)
        return name

    def select_list(self) -> SelectList:
        return SelectList(self.column_name)

    def closed(self, rows: Relation, tail: str = "", select: SelectList | None = None) -> Relation:
        """Wrap a relation in a subquery, and return a relation that selects from it."""
        select = select or self.select_list()
        above = select.exported(rows)
        return above._replace(source=f"(SELECT {select} FROM {rows.from_where}{tail})")

    def statement(self, text: str) -> ColumnarSql:
        """Return a complete query with the values of its parameters."""
        if len(text) > TEXT_CHARACTERS_MAX:
            raise ColumnarError("the statement is too large")
        values = self._parameters.values
        self._concatenations += text.count("||") - 2 * text.count("|| 'E-' ||")  # Those format numerics.
        constants = (len(value) for value in values.values() if isinstance(value, str | bytes))
        return ColumnarSql(
            text,
            {name: values[name] for name in _PARAMETER.findall(text)},
            max((self.longest_string, *constants)) * (1 + self._concatenations),
        )
