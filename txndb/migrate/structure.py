"""Compares the tables of two databases, their columns and partitions, and the labels of enums.

These decide which rows a query sees and which values can be stored. Equal rows prove nothing about them.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from typing import Final, NamedTuple

from txndb.migrate.database import Database, qualified_name, quote_identifier

_COLUMNS: Final = """SELECT attrelid, attname, format_type(atttypid, atttypmod),
        CASE WHEN typtype = 'd' THEN format_type(typbasetype, typtypmod) END, attgenerated <> ''
    FROM pg_attribute JOIN pg_type t ON t.oid = atttypid WHERE attnum > 0 AND NOT attisdropped ORDER BY attnum"""
_PARENTS: Final = """SELECT inhrelid, nspname, p.relname, pg_get_expr(c.relpartbound, c.oid)
    FROM pg_inherits JOIN pg_class c ON c.oid = inhrelid JOIN pg_class p ON p.oid = inhparent
    JOIN pg_namespace n ON n.oid = p.relnamespace ORDER BY 2, 3"""
_LABELS: Final = """SELECT nspname, typname, enumlabel
    FROM pg_enum JOIN pg_type t ON t.oid = enumtypid JOIN pg_namespace n ON n.oid = typnamespace
    ORDER BY enumsortorder"""


class Difference(NamedTuple):
    table: str
    """The qualified name of a table, or of a type."""
    column: str
    """The quoted name of the column that differs, or "" if the difference concerns the whole table."""
    text: str

    @property
    def name(self) -> str:
        """The name with which the user can accept this difference."""
        return f"{self.table}.{self.column}" if self.column else self.table


class Column(NamedTuple):
    type_name: str
    base_type_name: str | None
    """The type on which a domain is based."""
    is_generated: bool

    def __str__(self) -> str:
        base = f" (a domain over {self.base_type_name})" if self.base_type_name else ""
        return f"{'generated ' if self.is_generated else ''}{self.type_name}{base}"


def columns_by_table(database: Database) -> dict[str, dict[str, Column]]:
    """Return the columns of each table, by their quoted names."""
    rows = database.rows_by_table(_COLUMNS)
    return {
        table: {quote_identifier(name): Column(*rest) for name, *rest in rows.get(table, ())}
        for table in database.tables() | database.partitioned_tables()
    }


def schema_differences(source: Database, target: Database) -> Iterator[Difference]:
    """Tables that only the source has are no difference here, because the report has listed them as left out."""
    source_tables = columns_by_table(source)
    target_tables = columns_by_table(target)
    source_places = _places(source)
    target_places = _places(target)
    for table, target_columns in target_tables.items():
        if table not in source_tables:
            yield Difference(table, "", f"{table} exists only on the target")
            continue
        old, new = (places.get(table, "a table of its own") for places in (source_places, target_places))
        if old != new:
            yield Difference(table, "", f"{table} is {old} on the source, but {new} on the target")
        yield from _column_differences(table, source_tables[table], target_columns)
    source_labels = _enum_labels(source)
    target_labels = _enum_labels(target)
    for name in sorted(source_labels.keys() & target_labels.keys()):
        if source_labels[name] != target_labels[name]:
            yield Difference(name, "", f"the enum {name} has other labels on the target")


def _column_differences(
    table: str, source: dict[str, Column], target: dict[str, Column]
) -> Iterator[Difference]:
    for name in source | target:
        if name not in source or name not in target:
            side = "target" if name in source else "source"
            yield Difference(table, name, f"{table} lacks the column {name} on the {side}")
        elif source[name] != target[name]:
            yield Difference(
                table,
                name,
                f"the column {name} of {table} is {source[name]} on the source, but {target[name]} on the target",
            )


def _places(database: Database) -> dict[str, str]:
    """Describe the place of each partition and each inheriting table in its hierarchy."""
    places = {}
    for table, rows in database.rows_by_table(_PARENTS).items():
        parents = " and ".join(qualified_name(schema, name) for schema, name, _ in rows)
        bound = rows[0][2]
        places[table] = f"a partition of {parents} {bound}" if bound else f"a child of {parents}"
    return places


def _enum_labels(database: Database) -> dict[str, list[str]]:
    labels = defaultdict(list)
    for schema, name, label in database.rows(_LABELS):
        labels[qualified_name(schema, name)].append(label)
    return labels
