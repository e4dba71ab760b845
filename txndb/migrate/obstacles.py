"""The conditions without which one database cannot replicate to another."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from txndb.migrate.database import Database
from txndb.migrate.errors import MigrationError
from txndb.migrate.identities import identity_obstacles

POSTGRES_VERSION_MIN: Final = 14
SLOTS_NEEDED: Final = 2
"""One slot carries the changes. The other copies a table or, at the cutover, watches for late writes."""
_UNREADABLE: Final = """SELECT oid FROM pg_class WHERE relkind = 'r' AND (NOT has_table_privilege(oid, 'SELECT')
    OR relrowsecurity AND relforcerowsecurity
        AND NOT (SELECT rolsuper OR rolbypassrls FROM pg_roles WHERE rolname = current_user))"""


def refuse(publisher: Database, subscriber: Database, obstacles: Iterable[str]) -> None:
    """Raise `MigrationError` if there are obstacles."""
    if lines := [f"  - {obstacle}" for obstacle in obstacles]:
        raise MigrationError(f"cannot replicate from the {publisher.side} to the {subscriber.side}:", *lines)


def check_servers(publisher: Database, subscriber: Database) -> None:
    """Check the servers' versions and settings, and the users' privileges."""
    refuse(publisher, subscriber, _server_obstacles(publisher, subscriber))


def check_may_publish(publisher: Database, subscriber: Database, tables: Sequence[str]) -> None:
    """Check that publishing these tables leaves the publisher's application unharmed."""
    refuse(publisher, subscriber, identity_obstacles(publisher, subscriber, tables))


def journal_obstacles(source: Database, target: Database) -> Iterator[str]:
    """Describe what keeps a side from having a journal. It must leave the slots that a cutover or a way back needs."""
    for database, slot_count in ((source, SLOTS_NEEDED), (target, SLOTS_NEEDED + 1)):
        yield from _slot_obstacles(database, slot_count)
        if (
            database.is_txndb
            and database.value("SELECT to_regclass('txndb_internal.object_versions')") is None
        ):
            yield f"The {database.side} needs a newer release of txndb."


def _slot_obstacles(database: Database, slot_count: int) -> Iterator[str]:
    if database.value("SHOW wal_level") != "logical":
        yield f"The {database.side} needs wal_level = logical, which takes a restart."
    used_slots = database.value("SELECT count(*) FROM pg_replication_slots")
    if int(database.value("SHOW max_replication_slots")) - used_slots < slot_count:
        yield f"The {database.side} needs {slot_count} free replication slots. Raise max_replication_slots."


def _server_obstacles(publisher: Database, subscriber: Database) -> Iterator[str]:
    for database in (publisher, subscriber):
        if database.major_version < POSTGRES_VERSION_MIN:
            yield f"The {database.side} must run PostgreSQL {POSTGRES_VERSION_MIN} or later."
        if database.value("SELECT pg_is_in_recovery()"):
            yield f"The {database.side} is a standby. Use its primary."
    side = publisher.side
    yield from _slot_obstacles(publisher, SLOTS_NEEDED)
    if not publisher.value("SELECT rolsuper OR rolreplication FROM pg_roles WHERE rolname = current_user"):
        yield f"The {side}'s user needs the attribute REPLICATION."
    if not publisher.value("SELECT has_database_privilege(current_database(), 'CREATE')"):
        yield f"The {side}'s user needs the privilege CREATE on the database."
    tables = publisher.logged_tables()
    if foreign := [name for name, table in tables.items() if not table.is_owned]:
        yield f"The {side}'s user must own all tables, but does not own {foreign[0]}."
    elif unreadable := publisher.rows_by_table(_UNREADABLE).keys() & tables.keys():
        yield (
            f"The {side}'s user cannot read all rows of {min(unreadable)}. "
            "It needs SELECT, and the attribute BYPASSRLS if row security is forced."
        )
    if not subscriber.value("SELECT rolsuper FROM pg_roles WHERE rolname = current_user"):
        yield f"The {subscriber.side}'s user must be a superuser, to create a subscription."
    if (
        subscriber.value("SELECT current_setting('max_logical_replication_workers', true)") == "0"
        and not subscriber.is_txndb
    ):
        yield f"The {subscriber.side} needs max_logical_replication_workers above 0, which takes a restart."
