"""Finds the tables that need another replica identity to be published.

A server refuses UPDATE and DELETE on a published table whose replica identity is missing, or has a column that the
publication does not send. So a mistake here would break the application on the source.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from txndb.migrate.database import Database, Relation
from txndb.migrate.display import print_list

COLUMN_LISTS_SINCE: Final = 15
GENERATED_COLUMNS_SINCE: Final = 18
"""From this version on, PostgreSQL's REPLICA IDENTITY FULL includes the generated columns, of which only stored ones
can be sent. That of txndb leaves them out.
"""
_IDENTITY_INDEXES: Final = """SELECT indrelid, i.relname,
        EXISTS (SELECT FROM pg_attribute WHERE attrelid = indrelid AND attnum = ANY (indkey) AND attgenerated <> '')
    FROM pg_index JOIN pg_class c ON c.oid = indrelid JOIN pg_class i ON i.oid = indexrelid
    WHERE indisvalid AND indimmediate
        AND (c.relreplident = 'i' AND indisreplident OR c.relreplident = 'd' AND indisprimary)"""
_GENERATED: Final = (
    "SELECT attrelid, attname FROM pg_attribute WHERE attgenerated::text = %s AND NOT attisdropped"
)
_WITH_COLUMN_LIST: Final = """SELECT pubname FROM pg_publication p JOIN pg_publication_rel ON prpubid = p.oid
    WHERE prattrs IS NOT NULL AND (pubupdate OR pubdelete)
        AND (prrelid = %s::oid OR prrelid IN (SELECT a.relid FROM pg_partition_ancestors(%s::oid) a))"""


def identity_indexes(database: Database) -> dict[str, str]:
    """Return the name of each table's index that is its replica identity."""
    return {table: index for table, [(index, _)] in database.rows_by_table(_IDENTITY_INDEXES).items()}


def tables_without_identity(database: Database) -> dict[str, Relation]:
    """Return the tables that need REPLICA IDENTITY FULL.

    A key with a generated column does not count, because the subscriber computes such a column itself.
    """
    indexes = database.rows_by_table(_IDENTITY_INDEXES)
    keyed = {table for table, [(_, is_generated)] in indexes.items() if not is_generated}
    return {
        name: table
        for name, table in database.logged_tables().items()
        if table.replica_identity != "f" and name not in keyed
    }


def print_identity_changes(publisher: Database, tables: Sequence[str]) -> None:
    print_list(
        "These tables have no replica identity, so publishing them would make their UPDATEs and DELETEs fail.\n"
        f"They will have REPLICA IDENTITY FULL on the {publisher.side} while they are published:",
        sorted(tables_without_identity(publisher).keys() & set(tables)),
    )


def generated_in_identity(publisher: Database, tables: Sequence[str], *, is_virtual: bool) -> dict[str, str]:
    """Return the tables whose replica identity will include a generated column, each with one such column."""
    if publisher.is_txndb or publisher.major_version < GENERATED_COLUMNS_SINCE:
        return {}
    whole_rows = tables_without_identity(publisher).keys() | {
        name for name, table in publisher.tables().items() if table.replica_identity == "f"
    }
    columns = publisher.rows_by_table(_GENERATED, "v" if is_virtual else "s")
    return {name: columns[name][0][0] for name in tables if name in whole_rows and name in columns}


def identity_obstacles(publisher: Database, subscriber: Database, tables: Sequence[str]) -> Iterator[str]:
    """Describe the tables that cannot be published without making their UPDATEs and DELETEs fail."""
    unsendable = generated_in_identity(publisher, tables, is_virtual=True)
    if not subscriber.is_txndb:  # PostgreSQL accepts no values for its own generated columns.
        unsendable |= generated_in_identity(publisher, tables, is_virtual=False)
    for name, column in unsendable.items():
        yield (
            f"Publishing {name} would make its UPDATEs and DELETEs fail, because of the generated column {column}. "
            "Give it a primary key without generated columns, and REPLICA IDENTITY DEFAULT."
        )
    if publisher.major_version < COLUMN_LISTS_SINCE:
        return
    changed = tables_without_identity(publisher)
    for name in sorted(changed.keys() & identity_indexes(publisher).keys() & set(tables)):
        oid = changed[name].oid
        if publication := publisher.value(_WITH_COLUMN_LIST, oid, oid):
            yield (
                f"{name} needs REPLICA IDENTITY FULL, which would make its UPDATEs and DELETEs fail, because the "
                f"publication {publication} has a column list for it. Give it a key without generated columns."
            )
