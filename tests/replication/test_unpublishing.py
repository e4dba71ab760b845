"""A transaction cannot take a table out of a publication after it has changed its rows."""

import pytest

from tests.support.backup.databases import code, rows
from tests.support.backup.databases import one as one

SENT = """SELECT count(*) FROM pg_logical_slot_get_binary_changes(
    's', NULL, NULL, 'proto_version', '1', 'publication_names', 'pub') WHERE get_byte(data, 0) = ascii('I')"""


@pytest.mark.parametrize(
    "statement",
    ["ALTER TABLE p DETACH PARTITION leaf", "DROP TABLE leaf", "ALTER PUBLICATION pub DROP TABLE p"],
)
def test_written_rows_are_sent_or_the_commit_is_refused(one, statement):
    one.execute(
        "CREATE TABLE p (k int PRIMARY KEY) PARTITION BY LIST (k); CREATE TABLE leaf PARTITION OF p DEFAULT"
    )
    one.execute("CREATE PUBLICATION pub FOR TABLE p")
    one.execute("SELECT pg_create_logical_replication_slot('s', 'pgoutput')")
    one.execute(f"BEGIN; INSERT INTO p VALUES (1); {statement}")
    assert code(one, "COMMIT") == "0A000"
    one.execute(f"BEGIN; INSERT INTO p VALUES (1); SAVEPOINT s; {statement}; ROLLBACK TO s; COMMIT")
    one.execute(f"BEGIN; SAVEPOINT s; INSERT INTO p VALUES (2); ROLLBACK TO s; {statement}; COMMIT")
    assert rows(one, SENT) == [(1,)]
