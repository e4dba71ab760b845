"""Finds the changes that a PostgreSQL subscriber could not apply. One such change stops all its tables."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from functools import cache
from typing import Final

from txndb.migrate.database import Database
from txndb.migrate.display import print_list
from txndb.migrate.values import columns_containing

RUNS_AS_TABLE_OWNER_SINCE: Final = 16
_CLOSED_TO_OWNER: Final = """SELECT c.oid FROM pg_class c JOIN pg_roles r ON r.oid = relowner
    WHERE relkind = 'r' AND NOT rolsuper AND (relrowsecurity AND relforcerowsecurity AND NOT rolbypassrls
        OR EXISTS (SELECT FROM unnest('{SELECT,INSERT,UPDATE,DELETE,TRUNCATE}'::text[]) privilege
            WHERE NOT has_table_privilege(relowner, c.oid, privilege)))"""
_KEYS: Final = """SELECT indrelid,
        EXISTS (SELECT FROM pg_attribute WHERE attrelid = indrelid AND attnum = ANY (indkey) AND attgenerated <> '')
    FROM pg_index WHERE indisvalid AND indimmediate AND (indisprimary OR indisreplident)
    ORDER BY indisreplident DESC"""
"""The first row of a table is the index by which a subscriber finds its rows."""
_COLUMNS: Final = """SELECT attrelid, attname, format_type(atttypid, NULL) FROM pg_attribute
    WHERE attnum > 0 AND NOT attisdropped AND attgenerated = '' ORDER BY attnum"""
_REFERENCED: Final = """SELECT conrelid, confrelid::regclass::text FROM pg_constraint
    JOIN pg_class c ON c.oid = conrelid WHERE contype = 'f' AND relkind = 'p' AND conparentid = 0 ORDER BY 2"""
_READS_DOLLARS: Final = "SELECT 1 / ('$1,234.50'::money::numeric = 1234.50)::int"


def tables_closed_to_their_owners(subscriber: Database, tables: Sequence[str]) -> list[str]:
    """Return the tables that a subscription cannot write by default, because it acts as each table's owner."""
    if subscriber.is_txndb or subscriber.major_version < RUNS_AS_TABLE_OWNER_SINCE:
        return []
    return sorted(subscriber.rows_by_table(_CLOSED_TO_OWNER).keys() & set(tables))


def stopping_changes(subscriber: Database, publisher: Database, tables: Sequence[str]) -> list[str]:
    """Describe the changes of rows that would stop a subscription. The subscriber must be in a transaction."""
    if subscriber.is_txndb:
        return []
    return [*_unmatchable_rows(subscriber, tables), *_unreadable_money(subscriber, publisher, tables)]


def _unmatchable_rows(subscriber: Database, tables: Sequence[str]) -> Iterator[str]:
    @cache
    def lacks_equality(type_name: str) -> bool:
        return bool(
            subscriber.refusal_of(
                f"SELECT DISTINCT value FROM (SELECT NULL::{type_name} WHERE false) t (value)"
            )
        )

    keys = subscriber.rows_by_table(_KEYS)
    columns = subscriber.rows_by_table(_COLUMNS)
    for table in tables:
        refusal = f"PostgreSQL cannot apply an UPDATE or DELETE of {table}"
        if table in keys:
            (is_generated,) = keys[table][0]
            if is_generated:
                yield f"{refusal}, whose key has a generated column. Give it another primary key."
        elif names := [name for name, type_name in columns.get(table, ()) if lacks_equality(type_name)]:
            yield f"{refusal}, because it has no key and cannot compare the column {names[0]}. Give it a primary key."


def _unreadable_money(subscriber: Database, publisher: Database, tables: Sequence[str]) -> Iterator[str]:
    with_money = columns_containing(subscriber, "money").keys() & set(tables)
    if with_money and publisher.is_txndb:
        with subscriber.default_session() as session, session.transaction(commits=False):
            if session.refusal_of(_READS_DOLLARS):
                yield (
                    f"The {subscriber.side} cannot read the money values that txndb sends for {min(with_money)}. "
                    "Set lc_monetary to C for the user of its URL, with ALTER ROLE."
                )


def stopping_truncations(subscriber: Database) -> dict[str, list[str]]:
    """Return the partitioned tables that have foreign keys, each with the tables that it references.

    PostgreSQL truncates a referenced table only together with the partitioned table, which is not published.
    """
    if subscriber.is_txndb:
        return {}
    return {
        table: [name for (name,) in rows] for table, rows in subscriber.rows_by_table(_REFERENCED).items()
    }


def print_stopping_truncations(truncations: Mapping[str, Sequence[str]]) -> None:
    print_list(
        "A partitioned table references these tables, so their TRUNCATE would stop the replication. Use DELETE:",
        sorted({name for referenced in truncations.values() for name in referenced}),
    )
