"""The names that completion offers, read from the server. The queries work on both txndb and PostgreSQL."""

from __future__ import annotations

from contextlib import suppress
from typing import Final, NamedTuple

from txndb.client import Connection, Error

_COLUMNS: Final = """\
SELECT c.oid, quote_ident(n.nspname), quote_ident(c.relname), pg_table_is_visible(c.oid), a.attnum,
  quote_ident(a.attname)
FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
  JOIN pg_catalog.pg_attribute a ON a.attrelid = c.oid
WHERE c.relkind IN ('r', 'p', 'v', 'm') AND n.nspname NOT IN ('pg_catalog', 'information_schema')
  AND a.attnum > 0 AND NOT a.attisdropped
ORDER BY 2, 3, a.attnum"""
_FOREIGN_KEYS: Final = """\
SELECT conrelid, confrelid, conkey, confkey FROM pg_catalog.pg_constraint WHERE contype = 'f' ORDER BY conname"""
_OBJECTS: Final = """\
SELECT 'database', quote_ident(datname) FROM pg_catalog.pg_database
UNION SELECT 'schema', quote_ident(nspname) FROM pg_catalog.pg_namespace
UNION SELECT 'index', quote_ident(relname) FROM pg_catalog.pg_class WHERE relkind = 'i'
UNION SELECT 'sequence', quote_ident(relname) FROM pg_catalog.pg_class WHERE relkind = 'S' ORDER BY 1, 2"""
_SETTINGS: Final = """\
SELECT lower(name), context IN ('user', 'superuser'), vartype, enumvals FROM pg_catalog.pg_settings ORDER BY 1"""
_SWITCH: Final = ["on", "off"]


class Table(NamedTuple):
    """A table or view. `columns` maps attribute numbers to names."""

    oid: int
    columns: dict[int, str]


class ForeignKey(NamedTuple):
    """A foreign key, with the attribute numbers of its columns on both sides."""

    table_oid: int
    referenced_oid: int
    columns: list[int]
    referenced_columns: list[int]


class Setting(NamedTuple):
    """A configuration parameter. `values` lists its possible values if it is a boolean or an enum, and is empty
    otherwise.
    """

    is_settable: bool
    values: list[str]


class Names:
    """The names of one database's tables, columns, other objects and settings, quoted where SQL needs it."""

    def __init__(self) -> None:
        self.tables: dict[str, Table] = {}
        """The tables by their qualified names, and those on the search path also by their plain names."""
        self.foreign_keys: list[ForeignKey] = []
        self.objects: dict[str, list[str]] = {}
        """Maps a keyword, such as `index`, to the names that may follow it."""
        self.settings: dict[str, Setting] = {}
        self.cluster_settings: dict[str, Setting] = {}

    def load(self, conn: Connection) -> None:
        """Read the names through a connection that has no open transaction."""
        for oid, schema, table, is_visible, number, column in conn.execute(_COLUMNS):
            for name in [table] * is_visible + [f"{schema}.{table}"]:
                self.tables.setdefault(name, Table(oid, {})).columns[number] = column
        self.foreign_keys = [ForeignKey(*row) for row in conn.execute(_FOREIGN_KEYS)]
        for kind, name in conn.execute(_OBJECTS):
            self.objects.setdefault(kind, []).append(name)
        for name, is_settable, kind, values in conn.execute(_SETTINGS):
            self.settings[name] = Setting(is_settable, _SWITCH if kind == "bool" else values or [])
        with suppress(Error):  # PostgreSQL has no cluster settings.
            for name, value in conn.execute("SHOW CLUSTER SETTINGS"):
                self.cluster_settings[name] = Setting(True, _SWITCH if value in _SWITCH else [])
