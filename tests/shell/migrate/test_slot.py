"""A migration drops its replication slot correctly while other sessions claim or drop it."""

from contextlib import closing

import psycopg2
import pytest
from psycopg2.extras import LogicalReplicationConnection

from tests.support.migrations import sql
from txndb.exceptions.sqlstate import SqlState
from txndb.migrate import slot
from txndb.migrate.database import Database
from txndb.migrate.errors import StatementError

pytestmark = pytest.mark.process

SLOTS = "SELECT slot_name FROM pg_replication_slots WHERE database = current_database()"


class SourceWithLateReader(Database):
    """A source whose slot gets a reader just before the first attempt to drop it."""

    def __init__(self, url, reader, *, reader_leaves):
        super().__init__("source", url)
        self._reader = reader
        self._reader_leaves = reader_leaves
        self._is_reading = False

    def rows(self, statement, *parameters):
        if "pg_drop_replication_slot" not in statement or self._is_reading:
            return super().rows(statement, *parameters)
        self._reader.start_replication("migration", options={"proto_version": "1", "publication_names": "p"})
        self._is_reading = True
        try:
            return super().rows(statement, *parameters)
        finally:
            if self._reader_leaves:
                self._reader.connection.close()


class SourceWithOperator(Database):
    """A source on which another session drops the slot just before the migration does."""

    def rows(self, statement, *parameters):
        if "pg_drop_replication_slot" in statement:
            with self.second_session() as operator:
                operator.run("SELECT pg_drop_replication_slot('migration')")
        return super().rows(statement, *parameters)


def create_and_drop_slot(url, *, reader_leaves):
    sql(url, "CREATE PUBLICATION p")
    with (
        closing(psycopg2.connect(url, connection_factory=LogicalReplicationConnection)) as connection,
        closing(SourceWithLateReader(url, connection.cursor(), reader_leaves=reader_leaves)) as source,
    ):
        migration_slot = slot.Slot(source, "migration")
        migration_slot.create()
        migration_slot.drop()


def test_drop_waits_for_a_reader_that_arrives_after_the_slot_was_seen_inactive(databases):
    for url in databases:
        create_and_drop_slot(url, reader_leaves=True)
        assert sql(url, SLOTS) == []


def test_drop_reports_a_reader_that_stays_beyond_the_timeout(databases, monkeypatch):
    monkeypatch.setattr(slot, "RELEASE_TIMEOUT_S", 0.2)
    for url in databases:
        with pytest.raises(StatementError, match='replication slot "migration" is active') as caught:
            create_and_drop_slot(url, reader_leaves=False)
        assert caught.value.sqlstate == SqlState.OBJECT_IN_USE
        assert sql(url, SLOTS) == [("migration",)]


def test_drop_succeeds_if_another_session_drops_the_slot_first(databases):
    for url in databases:
        with closing(SourceWithOperator("source", url)) as source:
            migration_slot = slot.Slot(source, "migration")
            migration_slot.create()
            migration_slot.drop()
        assert sql(url, SLOTS) == []
