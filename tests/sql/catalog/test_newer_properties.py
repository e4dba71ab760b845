"""The names of NOT NULL constraints, which PostgreSQL 18 added to definitions."""

from __future__ import annotations

from tests.support.sql.harness import Database, rows, run_async


def test_not_null_constraint_avoids_the_name_of_the_check_that_it_replaces() -> None:
    async def scenario() -> None:
        session = await Database().session()
        for statement in (
            "CREATE TABLE t (a int, b int CONSTRAINT x NOT NULL, c int NOT NULL)",
            "ALTER TABLE t ADD CONSTRAINT t_a_not_null CHECK (a IS NOT NULL)",
            "ALTER TABLE t ALTER a SET NOT NULL",
            "ALTER TABLE t DROP CONSTRAINT t_a_not_null",
            "ALTER TABLE t DROP CONSTRAINT IF EXISTS x",
        ):
            await session.execute(statement)
        names = await rows(session, "SELECT conname FROM pg_constraint WHERE contype = 'n' ORDER BY 1")
        assert names == [("t_a_not_null1",), ("t_c_not_null",)]

    run_async(scenario())
