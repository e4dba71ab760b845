"""Finds the keys by which changed rows can be looked up on both sides.

Such a key is the replica identity on both sides, so that a journal names the old key of each row. Its values must also
have a canonical text, because one row under two spellings would be counted twice. That excludes floats, intervals,
`citext` and nondeterministic collations.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import Final, NamedTuple

from txndb.migrate.database import Database, quote_identifier
from txndb.migrate.decoding import Cells
from txndb.sql.types.text.strings import quote_literal

_IDENTITIES: Final = """SELECT indrelid, attname,
        CASE WHEN attgenerated <> '' OR NOT coalesce(collisdeterministic, true) THEN ''
            WHEN t.typtype = 'e' THEN 'anyenum'
            ELSE format_type(CASE WHEN t.typtype = 'd' THEN t.typbasetype ELSE t.oid END, NULL) END,
        CASE WHEN t.typtype = 'd' THEN format_type(t.typbasetype, t.typtypmod) ELSE format_type(t.oid, atttypmod) END
    FROM pg_index JOIN pg_class c ON c.oid = indrelid
        CROSS JOIN unnest(indkey::int2[]) WITH ORDINALITY AS k (number, place)
        JOIN pg_attribute ON attrelid = indrelid AND attnum = k.number JOIN pg_type t ON t.oid = atttypid
        LEFT JOIN pg_collation l ON l.oid = attcollation
    WHERE indisvalid AND indimmediate AND k.place <= indnkeyatts
        AND (relreplident = 'i' AND indisreplident OR relreplident IN ('d', 'f') AND indisprimary)
    ORDER BY k.place"""
_CANONICAL: Final[dict[str, Callable[[str], str]]] = {
    **dict.fromkeys(("smallint", "integer", "bigint", "text", "character varying", "bytea", "uuid"), str),
    **dict.fromkeys(("date", "timestamp without time zone", "timestamp with time zone", "anyenum"), str),
    "boolean": lambda text: text[0],
    "character": lambda text: text.rstrip(" "),
    "numeric": lambda text: text.rstrip("0").rstrip(".") if "." in text else text,
}


class _Type(NamedTuple):
    family: str
    name: str
    """The name with its length or precision, without which txndb would not use the index."""


class Key(NamedTuple):
    types: dict[str, _Type]
    """The type of each column, by its quoted name."""

    def literal(self, row: Cells) -> str | None:
        """Return the SQL for a row's key, or None if a part of it is unknown."""
        values = []
        for column, type_ in self.types.items():
            text = row.get(column)
            if text is None:
                return None
            values.append(f"{quote_literal(_CANONICAL[type_.family](text))}::{type_.name}")
        return f"({', '.join(values)})"

    def condition(self, literals: Sequence[str]) -> str:
        """With VALUES each key is looked up. For a plain list, txndb would scan by the key's first column."""
        return f"({', '.join(self.types)}) IN (VALUES {', '.join(literals)})"


def lookup_keys(source: Database, target: Database, accepted: Collection[str]) -> dict[str, Key]:
    """Return the tables' keys. A column that is `accepted` to differ does not name the same row on both sides."""
    target_keys = _keys(target)
    return {
        table: key
        for table, key in _keys(source).items()
        if key == target_keys.get(table) and not any(f"{table}.{column}" in accepted for column in key.types)
    }


def _keys(database: Database) -> dict[str, Key]:
    return {
        table: Key({quote_identifier(name): _Type(*rest) for name, *rest in columns})
        for table, columns in database.rows_by_table(_IDENTITIES).items()
        if all(family in _CANONICAL for _, family, _ in columns)
    }
