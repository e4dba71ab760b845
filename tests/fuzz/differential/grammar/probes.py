"""The statements that show what a case has done: to the rows, to the catalog, and to later writes."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from random import Random
from typing import Final

from tests.fuzz.differential.grammar.operands import INTEGER, TYPE_OF_COLUMN
from tests.fuzz.differential.grammar.tables import literal
from tests.fuzz.differential.servers import Servers
from tests.fuzz.differential.tree import Statement, sql

WRITES: Final = 8
_CATALOG_QUERIES: Final = (
    """SELECT conrelid::regclass::text, conname, contype, condeferrable, condeferred, conenforced, convalidated,
        conislocal, coninhcount, connoinherit, conperiod, cardinality(conkey), confupdtype, confdeltype, confmatchtype,
        CASE WHEN contype <> 'c' AND conname <> ALL ('{with_expressions}') THEN pg_get_constraintdef(oid) END
    FROM pg_constraint WHERE conrelid IN ({tables}) AND (contype <> 'f' OR conparentid = 0)""",
    """SELECT relname, reloptions, indisunique, indnullsnotdistinct, indisprimary, indisexclusion, indimmediate,
        indisclustered, indisvalid, indisreplident, indnatts, indnkeyatts, indoption,
        CASE WHEN relname <> ALL ('{with_expressions}') THEN pg_get_indexdef(indexrelid) END
    FROM pg_index JOIN pg_class ON oid = indexrelid WHERE indrelid IN ({tables})""",
    """SELECT attrelid::regclass::text, attname, replace(format_type(atttypid, atttypmod), 'pg_catalog.', ''),
        attnotnull, attidentity, attgenerated, atthasdef, attislocal, attinhcount, attcollation::regcollation::text,
        attstorage, attcompression, attstattarget, attoptions
    FROM pg_attribute WHERE attrelid IN ({tables}) AND attnum > 0 AND NOT attisdropped""",
    """SELECT relname, relkind, relpersistence, relreplident, relrowsecurity, relforcerowsecurity, reloptions,
        pg_get_expr(relpartbound, oid)
    FROM pg_class WHERE oid IN ({tables})""",
)
"""They leave out what docs/reference/catalog-differences.md lists, such as the text of expressions."""
_EXPRESSIONS_QUERY: Final = """
    SELECT conrelid::regclass::text, conname::text, pg_get_expr(conbin, conrelid) FROM pg_constraint
    WHERE conrelid IN ({tables}) AND contype = 'c'
    UNION ALL
    SELECT indrelid::regclass::text, indexrelid::regclass::text,
        concat_ws(', ', pg_get_indexdef(indexrelid, 1, false), nullif(pg_get_indexdef(indexrelid, 2, false), ''),
            '(' || pg_get_expr(indpred, indrelid) || ') IS TRUE')
    FROM pg_index WHERE indrelid IN ({tables}) AND (indexprs IS NOT NULL OR indpred IS NOT NULL)"""
_DOMAIN_QUERY: Final = """
    SELECT typname, typnotnull, typdefault IS NULL, conname, contype, convalidated FROM pg_type t
    LEFT JOIN pg_constraint ON contypid = t.oid WHERE typnamespace = 'drawn'::regnamespace AND typtype = 'd'"""
_COLUMNS_QUERY: Final = """
    SELECT c.oid::regclass, attname, attgenerated = '' AND attidentity <> 'a'
    FROM pg_class c LEFT JOIN pg_attribute ON attrelid = c.oid AND attnum > 0 AND NOT attisdropped
    WHERE relkind IN ('r', 'p') AND relnamespace IN ('drawn'::regnamespace, pg_my_temp_schema()) AND (
        relname = ANY ('{names}')
        OR c.oid IN (SELECT inhrelid FROM pg_inherits WHERE inhparent::regclass::text = ANY ('{names}'))
        OR c.oid IN (SELECT indrelid FROM pg_index WHERE indexrelid::regclass::text = ANY ('{names}')))
    ORDER BY relname, attnum"""


class Probes:
    """The statements that show what a script has done to the tables that it names. Both servers have just run it."""

    def __init__(self, servers: Servers, script: str) -> None:
        self._servers = servers
        self._script = script
        names = ",".join(sorted(set(re.findall(r"\b[a-z]\w*", script)) - {"null"}))
        self._writable: dict[str, list[str]] = {}
        for table, column, is_writable in servers.postgres.query(_COLUMNS_QUERY.format(names=f"{{{names}}}")):
            self._writable.setdefault(table, []).extend([column] if is_writable == "t" else [])

    def contents(self) -> Iterator[Statement]:
        for table in self._writable:
            yield Statement(
                sql(f"SELECT tableoid::regclass::text, * FROM {table}"), reads_only=True, named=True
            )

    def catalog(self) -> Iterator[Statement]:
        """Yield queries of the catalog. Expressions are printed differently, so their values are compared instead."""
        if "DOMAIN" in self._script:
            yield Statement(sql(_DOMAIN_QUERY), reads_only=True)
        if not self._writable:
            return
        tables = ", ".join(f"'{table}'::regclass" for table in self._writable)
        expected, actual = (
            {
                (table, name): text
                for table, name, text in session.query(_EXPRESSIONS_QUERY.format(tables=tables))
            }
            for session in (self._servers.postgres, self._servers.txndb)
        )
        names = ",".join(sorted(name for _, name in expected | actual))
        for query in _CATALOG_QUERIES:
            text = query.format(tables=tables, with_expressions=f"{{{names}}}")
            yield Statement(sql(" ".join(text.split())), reads_only=True)
        for key in sorted(expected.keys() & actual.keys()):
            theirs, ours = (f"SELECT ROW({texts[key]})::text FROM {key[0]}" for texts in (expected, actual))
            yield Statement(sql(ours), reads_only=True, on_postgres=theirs)

    def behavior(self, rng: Random) -> Iterator[Statement]:
        """Yield writes that may violate the constraints, then the deferred checks, and then checks of the rows."""
        tables = [table for table, columns in self._writable.items() if columns]
        for _ in range(WRITES if tables else 0):
            table = rng.choice(tables)
            yield Statement(sql(_write(rng, table, self._writable[table])))
        yield from self.contents()
        yield Statement(sql("SET CONSTRAINTS ALL IMMEDIATE"))


def _write(rng: Random, table: str, columns: Sequence[str]) -> str:
    def value(column: str) -> str:
        if column == "id":
            return str(rng.randint(1, 12))
        return literal(rng, TYPE_OF_COLUMN.get(column, INTEGER))

    where = f"WHERE {columns[0]} = {value(columns[0])}"
    changed = rng.choice(columns[:4])
    given = [column for column in columns if rng.random() < 0.85] or columns
    insert = f"INSERT INTO {table} ({', '.join(given)}) VALUES ({', '.join(map(value, given))})"
    update = f"UPDATE {table} SET {changed} = {value(changed)} {where}"
    return rng.choice((insert, insert, insert, update, update, f"DELETE FROM {table} {where}"))
