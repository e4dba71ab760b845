"""Tests that an AS OF SYSTEM TIME query uses the table definitions that were current at its timestamp (rule S2)."""

from __future__ import annotations

import txndb


def test_as_of_system_time_query_uses_the_table_definition_from_that_time() -> None:
    with txndb.connect(":memory:") as connection:
        connection.autocommit = True
        cursor = connection.cursor()
        cursor.execute("CREATE TABLE t (a int PRIMARY KEY)")
        cursor.execute("INSERT INTO t VALUES (1)")
        cursor.execute("SELECT clock_timestamp()::text")
        row = cursor.fetchone()
        assert row is not None
        then = row[0]
        cursor.execute("ALTER TABLE t ADD COLUMN b int DEFAULT 7")
        cursor.execute("INSERT INTO t VALUES (2, 2)")
        past = f"SELECT * FROM t AS OF SYSTEM TIME '{then}' ORDER BY 1"
        cursor.execute(past)
        assert cursor.fetchall() == [(1,)]
        assert [column[0] for column in cursor.description or ()] == ["a"]
        cursor.execute("SELECT * FROM t ORDER BY 1")
        assert cursor.fetchall() == [(1, 7), (2, 2)]
        cursor.execute("DROP TABLE t")
        cursor.execute(past)
        assert cursor.fetchall() == [(1,)]
