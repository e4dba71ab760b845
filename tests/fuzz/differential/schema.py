"""The SQL fuzzer's table definitions, which are reread from PostgreSQL's catalog after every schema change."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from tests.fuzz.differential.tree import Node
from tests.fuzz.differential.values import FAMILIES

Query = Callable[[str], Sequence[Sequence[Any]]]
_NAME: Final = re.compile(r"\bc\d+\b")
_TYPES: Final = ", ".join(
    f"(to_regtype('{type_}'), '{name}')" for name, family in FAMILIES.items() for type_ in family.types
)
_COLUMNS: Final = f"""
    SELECT DISTINCT relname, relkind, relispartition, attnum, attname, family, attnotnull,
        CASE WHEN attgenerated <> '' THEN pg_get_expr(adbin, adrelid) END
    FROM pg_class c JOIN pg_attribute ON attrelid = c.oid AND attnum > 0
        JOIN (VALUES {_TYPES}) types (type, family) ON type = atttypid
        LEFT JOIN pg_attrdef ON adrelid = c.oid AND adnum = attnum
    WHERE relnamespace = current_schema()::regnamespace AND relkind IN ('r', 'p', 'v', 'm') ORDER BY relname, attnum"""
_INDEXES: Final = """
    SELECT indrelid::regclass, relname, pg_get_indexdef(indexrelid), indisunique OR indisexclusion,
        indisunique AND indimmediate AND indpred IS NULL AND indexprs IS NULL, indnkeyatts
    FROM pg_index JOIN pg_class c ON c.oid = indexrelid
    WHERE relnamespace = current_schema()::regnamespace ORDER BY relname"""
_CONSTRAINTS: Final = """
    SELECT conrelid::regclass, conname, conindid::regclass, contype FROM pg_constraint
    WHERE connamespace = current_schema()::regnamespace AND conparentid = 0 AND conname ~ '^k' ORDER BY conname"""


@dataclass(frozen=True, slots=True)
class Column:
    name: str
    family: str
    not_null: bool = False
    generated: bool = False
    unique: bool = False
    """Whether a unique index or an exclusion constraint may depend on this column, even through a generated column."""


@dataclass(frozen=True, slots=True)
class Index:
    name: str
    columns: tuple[Column, ...]
    is_key: bool
    """Whether this is a unique index that ON CONFLICT or a foreign key can refer to by listing its columns.

    That excludes deferrable, partial and expression indexes.
    """
    is_referenced: bool


@dataclass(frozen=True, slots=True)
class Table:
    """A table or view. `kind` is its pg_class.relkind."""

    name: str
    columns: tuple[Column, ...]
    kind: str = "r"
    is_partition: bool = False
    indexes: tuple[Index, ...] = ()
    constraints: tuple[str, ...] = ()
    indexed: tuple[Node, ...] = ()
    """The expressions and predicates of the table's indexes."""

    @property
    def keys(self) -> list[Index]:
        return [index for index in self.indexes if index.is_key]

    @property
    def writable(self) -> list[Column]:
        return [column for column in self.columns if not column.generated]


def read_tables(query: Query, indexed: Mapping[str, list[Node]]) -> list[Table]:
    """Return the tables and views of the current schema."""
    rows, indexes, constraints = query(_COLUMNS), query(_INDEXES), query(_CONSTRAINTS)
    definitions = [index[2] for index in indexes if index[3] == "t"] + [row[7] or "" for row in rows]
    unique = set(_NAME.findall(" ".join(definitions)))
    referenced = {index for _, _, index, kind in constraints if kind == "f"}
    tables = []
    for name, kind, is_partition in dict.fromkeys(tuple(row[:3]) for row in rows):
        columns = {
            column: Column(column, family, not_null == "t", generated is not None, column in unique)
            for table, _, _, _, column, family, not_null, generated in rows
            if table == name
        }
        own = []
        for table, index, text, _, is_key, count in indexes:
            if table == name:
                keys = tuple(columns[c] for c in _NAME.findall(text) if c in columns)[: int(count)]
                own.append(Index(index, keys, is_key == "t", index in referenced))
        names = tuple(constraint for table, constraint, _, _ in constraints if table == name)
        tables.append(
            Table(
                name,
                tuple(columns.values()),
                kind,
                is_partition == "t",
                tuple(own),
                names,
                tuple(indexed[name]),
            )
        )
    return tables
