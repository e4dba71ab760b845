"""What older members of a cluster do not know, or would not obey, is not made beside them."""

from __future__ import annotations

import pytest

from tests.support.sql.harness import Database, outcome, run_async

UNKNOWN = (
    "CREATE TABLE c (a int REFERENCES p)",
    "ALTER TABLE p ADD FOREIGN KEY (v) REFERENCES p",
    "CREATE TABLE c (a int, b int GENERATED ALWAYS AS (a) STORED)",
    "CREATE TABLE c (a int UNIQUE DEFERRABLE)",
    "CREATE TABLE c (a int UNIQUE NULLS NOT DISTINCT)",
    "CREATE UNIQUE INDEX ON p (v) NULLS NOT DISTINCT",
    "CREATE INDEX ON p ((v + 1))",
    "CREATE INDEX ON p (v) WHERE v > 0",
    "CREATE INDEX ON p (v) INCLUDE (id)",
    "ALTER TABLE p ADD CHECK (v > 0) NOT VALID",
)


@pytest.mark.parametrize("sql", UNKNOWN)
def test_new_kinds_of_objects_wait_for_all_members(sql: str) -> None:
    async def run() -> None:
        database = Database(version=2)
        session = await database.session()
        await outcome(session, "CREATE TABLE p (id int PRIMARY KEY, v int)")
        refused = await outcome(session, sql)
        assert refused.error == "0A000" and "before all members" in refused.message
        await database.upgrade(3)
        assert (await outcome(session, sql)).error == ""

    run_async(run())
