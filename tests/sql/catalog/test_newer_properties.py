"""What PostgreSQL 16 to 18 added to definitions: its version gate, and what stays as it was without the setting."""

from __future__ import annotations

from tests.support.sql.harness import Database, rows, run_async

NOT_NULL_NAMES = "SELECT conname FROM pg_constraint WHERE contype = 'n' ORDER BY 1"


def test_scripts_that_reuse_the_name_of_a_not_null_constraint_work_without_the_setting() -> None:
    async def scenario() -> None:
        db = Database()
        session = await db.session()
        for statement in (
            "CREATE TABLE t (a int, b int CONSTRAINT x NOT NULL, c int CONSTRAINT x NOT NULL)",
            "ALTER TABLE t ADD CONSTRAINT t_a_not_null CHECK (a IS NOT NULL)",
            "ALTER TABLE t ALTER a SET NOT NULL",
            "ALTER TABLE t DROP CONSTRAINT t_a_not_null",
            "ALTER TABLE t DROP CONSTRAINT IF EXISTS x",
        ):
            await session.execute(statement)
        assert await rows(session, NOT_NULL_NAMES) == []
        names = await rows(await db.postgres18_session(), NOT_NULL_NAMES)
        assert names == [("t_a_not_null1",), ("t_c_not_null",), ("x",)]

    run_async(scenario())


def test_a_users_collation_keeps_the_name_of_a_newer_built_in_one() -> None:
    async def scenario() -> None:
        session = await Database().session()
        await session.execute('CREATE COLLATION pg_unicode_fast FROM "C"')
        assert await rows(session, "SELECT upper('ß' COLLATE pg_unicode_fast)") == [("ß",)]

    run_async(scenario())
