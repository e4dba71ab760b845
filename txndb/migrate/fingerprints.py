"""Notices what can change a table's rows, their text or their names in a journal, without being listed there.

A table's *fingerprint* covers the versions of its catalog entries, of its schema, and of every type within its columns.
Any DDL gives an entry a new version, so a change that was undone again, such as SET UNLOGGED, shows too.
"""

from __future__ import annotations

import hashlib
from collections import defaultdict
from collections.abc import Iterator
from typing import Final, NamedTuple

from txndb.migrate.database import Database

FINGERPRINT_DIGITS: Final = 20
_TXNDB_VERSIONS: Final = "SELECT catalog, oid, version::text FROM txndb_internal.object_versions"
_POSTGRES_VERSIONS: Final = """SELECT 'pg_class', oid, xmin || ' ' || relfilenode FROM pg_class
    UNION ALL SELECT 'pg_class', attrelid, xmin || ' column ' || attnum FROM pg_attribute WHERE attnum > 0
    UNION ALL SELECT 'pg_class', indrelid, xmin || ' key ' || indexrelid FROM pg_index
        WHERE indisprimary OR indisreplident
    UNION ALL SELECT 'pg_namespace', oid, xmin::text FROM pg_namespace
    UNION ALL SELECT 'pg_type', oid, xmin::text FROM pg_type
    UNION ALL SELECT 'pg_type', enumtypid, xmin || ' label ' || oid FROM pg_enum"""
_PARTS: Final = """SELECT 'pg_class', attrelid, 'pg_type', atttypid FROM pg_attribute
        WHERE attnum > 0 AND NOT attisdropped
    UNION ALL SELECT 'pg_class', attrelid, 'pg_database', d.oid FROM pg_attribute, pg_database d
        WHERE attgenerated <> '' AND datname = current_database()
    UNION ALL SELECT 'pg_class', oid, 'pg_namespace', relnamespace FROM pg_class
    UNION ALL SELECT 'pg_type', oid, 'pg_type', typelem FROM pg_type WHERE typelem <> 0
    UNION ALL SELECT 'pg_type', oid, 'pg_type', typbasetype FROM pg_type WHERE typbasetype <> 0
    UNION ALL SELECT 'pg_type', oid, 'pg_class', typrelid FROM pg_type WHERE typrelid <> 0
    UNION ALL SELECT 'pg_type', rngtypid, 'pg_type', rngsubtype FROM pg_range
    UNION ALL SELECT 'pg_type', rngmultitypid, 'pg_type', rngtypid FROM pg_range"""
"""What each entry depends on. On txndb, the database selects the version of the functions in generated columns."""
_NAMING_TYPES: Final = """SELECT 'pg_type', oid FROM pg_type
    WHERE typnamespace = 'pg_catalog'::regnamespace AND (typname ~ '^reg' OR typname = 'aclitem')"""
"""The text of these types has the current names of other objects."""
_WITH_VIRTUAL_COLUMNS: Final = (
    "SELECT attrelid FROM pg_attribute WHERE attgenerated = 'v' AND NOT attisdropped"
)

_Entry = tuple[str, int]
"""The name of a catalog, and an oid."""


class Fingerprints(NamedTuple):
    by_table: dict[str, str]
    untrackable: dict[str, str]
    """The tables that can change without a trace, each with the reason. They have no fingerprint."""


def fingerprints(source: Database, target: Database) -> Fingerprints:
    """Return the fingerprints of the tables that both sides have."""
    old, new = _of_one_side(source), _of_one_side(target)
    return Fingerprints(
        {
            table: _digest(digest + new.by_table[table])
            for table, digest in old.by_table.items()
            if table in new.by_table
        },
        old.untrackable | new.untrackable,
    )


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:FINGERPRINT_DIGITS]


def _of_one_side(database: Database) -> Fingerprints:
    versions = defaultdict(list)
    for catalog, oid, version in database.rows(_TXNDB_VERSIONS if database.is_txndb else _POSTGRES_VERSIONS):
        versions[catalog, oid].append(version)
    parts = defaultdict(list)
    for catalog, oid, part_catalog, part_oid in database.rows(_PARTS):
        parts[catalog, oid].append((part_catalog, part_oid))
    naming_types = set(database.rows(_NAMING_TYPES))
    with_virtual_columns = set(database.column(_WITH_VIRTUAL_COLUMNS))
    release = database.value("SELECT version()")
    found = Fingerprints({}, {})
    for name, table in database.tables().items():
        entries = sorted(_reachable(("pg_class", table.oid), parts))
        if not table.is_logged:
            found.untrackable[name] = f"it is unlogged on the {database.side}"
        elif table.oid in with_virtual_columns:
            found.untrackable[name] = "it has a virtual column"
        elif naming_types.intersection(entries):
            found.untrackable[name] = "its values name other objects"
        else:
            states = [(entry, sorted(versions[entry])) for entry in entries]
            found.by_table[name] = _digest(f"{release} {states}")
    return found


def _reachable(start: _Entry, parts: defaultdict[_Entry, list[_Entry]]) -> Iterator[_Entry]:
    seen = {start}
    waiting = [start]
    while waiting:
        entry = waiting.pop()
        yield entry
        unseen = set(parts[entry]) - seen
        seen |= unseen
        waiting += unseen
