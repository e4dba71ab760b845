"""Tests of sessions whose database has been dropped, of templates, and of renaming."""

from __future__ import annotations

import asyncio

import pytest

from tests.support.sql.harness import Database, error_of, outcome, rows, run_async
from txndb.encoding.keys import KEY_MAX, TABLES
from txndb.exceptions import TxndbError
from txndb.sql.backup import template
from txndb.sql.ddl.index_data import backfill
from txndb.sql.ddl.index_data.garbage import collect_garbage
from txndb.sql.ddl.objects import database_users


async def _objects(db: Database) -> list[int]:
    return list((await db.catalog()).descriptors)


@pytest.mark.slow
@pytest.mark.parametrize("buffered_rows", [2, backfill.BUFFERED_ROWS_MAX])
def test_concurrent_copies_of_a_template_in_use_are_independent(
    buffered_rows: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(backfill, "BUFFERED_ROWS_MAX", buffered_rows)

    async def run() -> None:
        db = Database()
        source = await db.session()
        await source.execute("CREATE TABLESPACE g WITH (bucket_count = 2)")
        script = """CREATE TABLE t (id serial PRIMARY KEY, v int UNIQUE) TABLESPACE g;
            CREATE TEMP TABLE scratch (k int);
            CREATE TABLE r (k int PRIMARY KEY) TABLESPACE txndb_reference; INSERT INTO r VALUES (1);
            INSERT INTO t (v) SELECT generate_series(1, 300); ALTER DATABASE defaultdb SET work_mem = '7MB';
            ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO PUBLIC; ANALYZE t"""
        assert not (await outcome(source, script)).error
        await source.execute("BEGIN")
        await source.execute("DELETE FROM t")
        makers = {name: await db.session("postgres") for name in "xyz"}
        await asyncio.gather(
            *(maker.execute(f"CREATE DATABASE {name} TEMPLATE defaultdb") for name, maker in makers.items())
        )
        await source.execute("COMMIT")
        for name in makers:
            copy = await db.session(name)
            assert await rows(copy, "INSERT INTO t (v) SELECT -k FROM r RETURNING id") == [(301,)]
            assert await rows(copy, "SELECT count(*) FROM t WHERE v <> 0") == [(301,)]
            assert await rows(copy, "SELECT n_distinct FROM pg_stats WHERE attname = 'v'") == [(-1,)]
            assert await rows(copy, "SELECT count(*), current_setting('work_mem') FROM pg_default_acl") == [
                (1, "4MB")
            ]
            assert await rows(copy, "SELECT FROM pg_class WHERE relname = 'scratch'") == []

    run_async(run())


def test_canceled_copy_leaves_no_database_and_no_rows(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(backfill, "BUFFERED_ROWS_MAX", 2)

    async def run() -> None:
        db = Database()
        session = await db.session()

        async def count_keys() -> int:
            return sum([len(page) async for page in db.kv.snapshot().scan(TABLES, KEY_MAX)])

        async def cancel(*_: object) -> None:
            assert await count_keys() == 20
            session.cancel()
            await asyncio.Event().wait()

        monkeypatch.setattr(template, "create_objects", cancel)
        await session.execute("CREATE TABLE t AS SELECT generate_series(1, 10)")
        assert (await error_of(session, "CREATE DATABASE x TEMPLATE defaultdb")).code == "57014"
        assert (await db.catalog()).database("x") is None
        while await count_keys() > 10:
            await collect_garbage(db.kv)

    run_async(run())


def test_only_the_owner_copies_a_database_that_is_no_template() -> None:
    async def run() -> None:
        db = Database()
        root = await db.session()
        await outcome(root, "CREATE ROLE maker LOGIN CREATEDB; CREATE TABLE t (k int)")
        maker = await db.session(user="maker")
        assert (await error_of(maker, "CREATE DATABASE x TEMPLATE defaultdb")).code == "42501"
        assert (await error_of(maker, "CREATE DATABASE of_an_empty_one TEMPLATE postgres")).code == "42501"
        await root.execute("ALTER DATABASE defaultdb IS_TEMPLATE true")
        await maker.execute("CREATE DATABASE x TEMPLATE defaultdb")
        await maker.execute("CREATE DATABASE y TEMPLATE x")
        assert (await error_of(await db.session("y", "maker"), "TABLE t")).code == "42501"

    run_async(run())


@pytest.mark.slow
def test_template1_is_the_default_and_is_listed_before_and_after_its_first_use() -> None:
    async def run() -> None:
        db = Database()
        session = await db.session()
        listed = "SELECT datname FROM pg_database WHERE datistemplate ORDER BY 1"
        assert await rows(session, listed) == [("template0",), ("template1",)]
        with pytest.raises(TxndbError, match="not currently accepting connections"):
            await db.session("template0")
        assert (await error_of(session, "DROP DATABASE template0")).code == "42809"
        await (await db.session("template1")).execute("CREATE TABLE t AS SELECT 1")
        assert await rows(session, listed) == [("template0",), ("template1",)]
        await session.execute("CREATE DATABASE x")
        await session.execute("CREATE DATABASE y TEMPLATE template0")
        assert await rows(await db.session("x"), "TABLE t") == [(1,)]
        assert (await error_of(await db.session("y"), "TABLE t")).code == "42P01"

    run_async(run())


@pytest.mark.slow
@pytest.mark.parametrize("name", ["template0", "template1"])
def test_role_that_takes_the_name_of_a_built_in_template_puts_nothing_into_other_databases(name: str) -> None:
    async def run() -> None:
        db = Database()
        root = await db.session()
        await root.execute("CREATE ROLE maker LOGIN CREATEDB")
        await (await db.session(user="maker")).execute(f"CREATE DATABASE {name} IS_TEMPLATE true")
        maker = await db.session(name, "maker")
        await maker.execute("GRANT CREATE ON SCHEMA public TO PUBLIC")
        await root.execute(f"CREATE DATABASE x TEMPLATE {name}")
        may_create = "SELECT has_schema_privilege('maker', 'public', 'CREATE')"
        assert await rows(await db.session("x"), may_create) == [(False,)]
        await maker.execute("CREATE FUNCTION planted() RETURNS int RETURN 1")
        assert (await error_of(root, f"CREATE DATABASE y TEMPLATE {name}")).code == "42501"
        await maker.execute(f"CREATE DATABASE own TEMPLATE {name}")
        await root.execute(f"ALTER DATABASE {name} OWNER TO root")
        await root.execute(f"CREATE DATABASE y TEMPLATE {name}")

    run_async(run())


@pytest.mark.slow
def test_empty_template_passes_on_its_locale_and_privileges() -> None:
    async def run() -> None:
        db = Database()
        session = await db.session()
        await session.execute("CREATE DATABASE empty LOCALE_PROVIDER icu ICU_LOCALE 'en'")
        for name in ("empty", "template1"):
            await (await db.session(name)).execute("GRANT CREATE ON SCHEMA public TO PUBLIC")
        await session.execute("CREATE DATABASE copied TEMPLATE empty")
        await session.execute("CREATE DATABASE by_default")
        query = "SELECT 'a' < 'B', has_schema_privilege('public', 'public', 'CREATE')"
        assert await rows(await db.session("copied"), query) == [(True, True)]
        assert await rows(await db.session("by_default"), query) == [(False, True)]

    run_async(run())


def test_database_is_renamed_unless_it_is_in_use(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(database_users, "SESSION_END_WAIT_S", 0)

    async def run() -> None:
        db = Database()
        session = await db.session()
        await session.execute("CREATE DATABASE x")
        user = await db.session("x")
        await user.execute("CREATE TABLE t AS SELECT 1")
        assert (await error_of(user, "ALTER DATABASE x RENAME TO y")).code == "0A000"
        assert (await error_of(session, "ALTER DATABASE x RENAME TO y")).code == "55006"
        await user.close()
        assert (await error_of(session, "ALTER DATABASE x RENAME TO postgres")).code == "42P04"
        assert (await error_of(session, "ALTER DATABASE y RENAME TO x")).code == "3D000"
        await session.execute("ALTER DATABASE x RENAME TO y")
        assert await rows(await db.session("y"), "SELECT current_database(), * FROM y.public.t") == [("y", 1)]

    run_async(run())
