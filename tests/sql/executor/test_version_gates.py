"""Schema features that older nodes would not understand or enforce are rejected until the cluster is upgraded."""

from __future__ import annotations

import pytest

from tests.support.sql.harness import Database, outcome, run_async

VERSION_3_STATEMENTS = (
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


@pytest.mark.parametrize("sql", VERSION_3_STATEMENTS)
def test_new_schema_features_are_rejected_until_the_cluster_is_upgraded(sql: str) -> None:
    async def run() -> None:
        database = Database(version=2)
        session = await database.session()
        await outcome(session, "CREATE TABLE p (id int PRIMARY KEY, v int)")
        refused = await outcome(session, sql)
        assert refused.error == "0A000" and "before all members" in refused.message
        await database.upgrade(3)
        assert (await outcome(session, sql)).error == ""

    run_async(run())
