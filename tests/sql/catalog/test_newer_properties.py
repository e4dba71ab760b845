"""What PostgreSQL 16 to 18 added to definitions: its version gate, and what stays as it was without the setting."""

from __future__ import annotations

from tests.support.sql.harness import Database, error_of, outcome, rows, run_async
from txndb.releases.versions import Since

GATED = (
    "ALTER TABLE t ADD v int GENERATED ALWAYS AS (a + 1)",
    "ALTER TABLE t ADD NOT NULL b NOT VALID",
    "ALTER TABLE t RENAME CONSTRAINT t_a_not_null TO given",
    "ALTER TABLE t ADD CHECK (a > 0) NOT ENFORCED",
    "ALTER TABLE t ADD UNIQUE (a, r WITHOUT OVERLAPS)",
    "ALTER TABLE t ADD PRIMARY KEY (a) INCLUDE (b)",
    "ALTER TABLE t ADD s text COLLATE pg_unicode_fast",
    "CREATE VIEW v AS SELECT 'a' COLLATE pg_c_utf8 AS a",
    "CREATE COLLATION c (provider = builtin, locale = 'C')",
    "CREATE PUBLICATION p WITH (publish_generated_columns = stored)",
    "GRANT team TO member WITH SET FALSE",
    "GRANT pg_maintain TO team",
)
NOT_NULL_NAMES = "SELECT conname FROM pg_constraint WHERE contype = 'n' ORDER BY 1"


def test_newer_properties_wait_for_the_cluster_version() -> None:
    async def scenario() -> None:
        db = Database(version=Since.POSTGRES_18_OBJECTS - 1)
        session = await db.postgres18_session()
        await outcome(session, "CREATE ROLE team; CREATE ROLE member")
        await session.execute("CREATE TABLE t (a int CONSTRAINT lost NOT NULL, b int, r int4range)")
        await session.execute("GRANT MAINTAIN ON t TO member")
        for statement in GATED:
            assert (await error_of(session, statement)).code == "0A000", statement
        await db.upgrade(Since.POSTGRES_18_OBJECTS)
        assert await rows(session, NOT_NULL_NAMES) == [("t_a_not_null",)]
        assert await rows(session, "SELECT has_table_privilege('member', 't', 'MAINTAIN')") == [(False,)]
        for statement in GATED:
            await session.execute(statement)

    run_async(scenario())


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
