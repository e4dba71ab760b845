"""Objects keep their oids, which neither collide nor run out (rule D13)."""

from __future__ import annotations

import asyncio

import pytest

from tests.support.sql.aging import advance_ids
from tests.support.sql.harness import Database, error_of, outcome, rows, run_async
from txndb.releases.versions import Since
from txndb.sql.catalog.id_allocator import IdAllocator
from txndb.sql.catalog.oids import EPOCH_IDS, OID_END
from txndb.sql.startup import open_session

SCHEMA = """
    CREATE TYPE mood AS ENUM ('calm', 'sad');
    CREATE DOMAIN small AS int NOT NULL CHECK (VALUE < 9);
    CREATE TYPE span AS RANGE (subtype = float8);
    CREATE TABLE t (x int NOT NULL CONSTRAINT early CHECK (x > 0), id serial PRIMARY KEY, m mood DEFAULT 'sad',
        v int NOT NULL UNIQUE CONSTRAINT late CHECK (v > 0), s small DEFAULT 1, r span, names regclass[]);
    INSERT INTO t (x, v, names) VALUES (1, 1, '{t, t_pkey, t_v_key, t_id_seq}');
    CREATE VIEW constants AS SELECT 't_v_key'::regclass::text AS name
"""
OIDS = """
    SELECT 'class ' || relname, oid FROM pg_class WHERE relnamespace = 2200
    UNION ALL SELECT pg_get_constraintdef(oid), oid FROM pg_constraint WHERE connamespace = 2200
    UNION ALL SELECT 'default ' || adnum, oid FROM pg_attrdef
    UNION ALL SELECT enumlabel, oid FROM pg_enum
"""
NAMES = "SELECT DISTINCT names::text, name FROM t, constants"


async def run(session, script):
    result = await outcome(session, script)
    assert not result.error, result


async def skip_to(database, next_id):
    """Advance the id counter, and forget the reserved ids as a restart does."""
    await advance_ids(database.kv, next_id)
    database.services.ids = IdAllocator(database.kv)


async def oid_of_relation(session, name):
    return (await rows(session, f"SELECT '{name}'::regclass::oid"))[0][0]


@pytest.mark.parametrize("version", [Since.STABLE_OIDS - 1, Since.STABLE_OIDS])
def test_objects_and_their_parts_keep_their_oids_through_every_rewrite(version):
    async def scenario():
        database = Database(version)
        session = await database.postgres18_session()
        await run(session, SCHEMA)
        before = dict(await rows(session, OIDS))
        await database.upgrade(Since.STABLE_OIDS)
        await run(session, "ALTER TABLE t DROP x; ALTER TYPE mood ADD VALUE 'glad' BEFORE 'calm'")
        del before["CHECK ((x > 0))"], before["NOT NULL x"]
        for change in (
            "ALTER TABLE t RENAME CONSTRAINT late TO renamed",
            "ALTER SEQUENCE t_id_seq RESTART WITH 7",
            "REINDEX TABLE t",
            "ALTER TABLE t ALTER v TYPE bigint",
            "ALTER TABLE t ADD noise float8 DEFAULT random()",
            "ALTER INDEX t_v_key SET (bucket_count = 2)",
            "TRUNCATE t RESTART IDENTITY",
        ):
            await run(session, change)
            assert before.items() <= dict(await rows(session, OIDS)).items(), change

    run_async(scenario())


def test_restart_is_undone_by_a_rollback_and_keeps_stored_references():
    async def scenario():
        session = await Database().session()
        await run(session, "CREATE SEQUENCE s; CREATE TABLE t AS SELECT 's'::regclass AS source")
        drawn = []
        for script in (
            "SELECT",
            "BEGIN; ALTER SEQUENCE s RESTART 50",
            "ROLLBACK",
            "ALTER SEQUENCE s RESTART 9",
        ):
            await run(session, script)
            drawn += await rows(session, "SELECT nextval(source) FROM t")
        return drawn

    assert run_async(scenario()) == [(1,), (50,), (2,), (9,)]


def test_constants_follow_a_rename_and_fall_back_on_the_name_of_a_dropped_object():
    create = "CREATE SCHEMA a; CREATE ROLE a; CREATE INDEX a ON t (k)"

    async def scenario():
        session = await Database().session()
        await run(session, f"CREATE TABLE t (k int); {create}")
        await run(session, "CREATE VIEW v AS SELECT concat('a'::regnamespace, 'a'::regrole, 'a'::regclass)")
        await run(session, "ALTER SCHEMA a RENAME TO b; ALTER ROLE a RENAME TO c; ALTER INDEX a RENAME TO d")
        assert await rows(session, "TABLE v") == [("bcd",)]
        ((dumped,),) = await rows(session, "SELECT pg_get_viewdef('v')")
        assert "'b'::regnamespace, 'c'::regrole, 'd'::regclass" in dumped
        await run(session, f"DROP SCHEMA b; DROP ROLE c; DROP INDEX d; {create}")
        assert await rows(session, "TABLE v") == [("aaa",)]

    run_async(scenario())


async def upgraded(script, version=Since.STABLE_OIDS - 1):
    """Return a database in which an older release has run the script, and a session of it."""
    database = Database(version)
    session = await database.session()
    await run(session, script)
    await database.upgrade(Since.STABLE_OIDS)
    return database, session


INDEXED = "CREATE SCHEMA s; CREATE ROLE r; CREATE TABLE s.t (k int CONSTRAINT i UNIQUE); SET search_path = public, s"


@pytest.mark.parametrize("version", [Since.RESOLVED_DEFINITIONS - 1, Since.STABLE_OIDS - 1])
@pytest.mark.parametrize(
    ("constant", "rename", "name"),
    [
        ("'i'::regclass", "ALTER INDEX i RENAME TO j; CREATE INDEX i ON t (k)", "j"),
        ("'s.i'::regclass", "ALTER TABLE t RENAME CONSTRAINT i TO j", "j"),
        ("'s.i'::regclass", "ALTER TABLE t SET SCHEMA public", "i"),
        ("'i'::regclass", "ALTER SCHEMA s RENAME TO z", "z.i"),
        ("'s'::regnamespace", "ALTER SCHEMA s RENAME TO z", "z"),
        ("'r'::regrole", "ALTER ROLE r RENAME TO q", "q"),
    ],
)
def test_constants_of_an_older_release_follow_a_rename(version, constant, rename, name):
    users = f"CREATE VIEW v AS SELECT {constant}::text; CREATE TABLE d (name text DEFAULT {constant}::text)"

    async def scenario():
        _, session = await upgraded(f"{INDEXED}; {users}", version)
        before = await rows(session, "TABLE v")
        await run(session, f"BEGIN; {rename}; ROLLBACK")
        assert await rows(session, "TABLE v") == before
        await run(session, f"{rename}; INSERT INTO d DEFAULT VALUES")
        assert await rows(session, "TABLE v UNION ALL TABLE d") == [(name,), (name,)]

    run_async(scenario())


def test_older_constant_follows_a_role_that_is_renamed_in_another_database():
    async def scenario():
        database, session = await upgraded("CREATE ROLE r; CREATE VIEW v AS SELECT 'r'::regrole::text")
        await run(session, "CREATE DATABASE x TEMPLATE defaultdb")
        other = await database.session("x")
        await run(other, "ALTER ROLE r RENAME TO q")
        assert await rows(session, "TABLE v") == await rows(other, "TABLE v") == [("q",)]

    run_async(scenario())


def test_older_constant_in_a_temporary_view_follows_an_index_and_no_table_of_that_name():
    async def scenario():
        _, session = await upgraded(f"{INDEXED}; CREATE TEMP VIEW v AS SELECT 'i'::regclass::text")
        await run(session, "CREATE TABLE public.i (); ALTER INDEX s.i RENAME TO j; ALTER TABLE i RENAME TO u")
        assert await rows(session, "TABLE v") == [("j",)]

    run_async(scenario())


def test_older_constant_that_fits_several_indexes_keeps_its_name_with_a_warning():
    async def scenario():
        _, session = await upgraded(
            f"{INDEXED}; CREATE TABLE u (k int CONSTRAINT i UNIQUE); CREATE VIEW v AS SELECT 'i'::regclass::oid"
        )
        await session.execute("ALTER INDEX public.i RENAME TO j")
        assert "constant 'i' in \"v\" keeps that name" in session.notices[-1].message
        await run(session, "ALTER INDEX s.i RENAME TO j; CREATE INDEX i ON u (k)")
        assert await rows(session, "TABLE v") == [(await oid_of_relation(session, "public.i"),)]

    run_async(scenario())


def test_first_session_after_an_upgrade_resolves_the_collisions_of_computed_oids():
    checks = "SELECT oid, pg_get_constraintdef(oid) FROM pg_constraint WHERE contype = 'c' ORDER BY conname"

    async def scenario():
        database = Database(Since.STABLE_OIDS - 1)
        session = await database.session()
        await run(session, "CREATE TABLE credits (amount int DEFAULT 1 CHECK (amount > 0))")
        await skip_to(database, await oid_of_relation(session, "credits") + 2**19)
        await run(session, "CREATE TABLE debits (amount int DEFAULT -1 CHECK (amount < 0))")
        (shared,) = {oid for oid, _ in await rows(session, checks)}
        await database.upgrade(Since.STABLE_OIDS)
        session = await database.session()
        older, newer = await rows(session, checks)
        assert older == (shared, "CHECK ((amount > 0))")
        assert newer[1] == "CHECK ((amount < 0))"
        assert await rows(session, "SELECT count(DISTINCT oid) FROM pg_attrdef") == [(2,)]

    run_async(scenario())


def test_only_dumps_queue_behind_the_login_that_waits_to_resolve_collisions():
    async def scenario():
        database = Database(Since.STABLE_OIDS - 1)
        writer = await database.session()
        await run(writer, "CREATE TABLE credits (amount int CHECK (amount > 0))")
        await skip_to(database, await oid_of_relation(writer, "credits") + 2**19)
        await run(writer, "CREATE TABLE debits (amount int CHECK (amount < 0))")
        await database.upgrade(Since.STABLE_OIDS)
        await run(writer, "BEGIN; INSERT INTO debits VALUES (-1)")
        first, second, dump = logins = [
            asyncio.create_task(
                open_session(database.services, "root", "defaultdb", {"application_name": name})
            )
            for name in ("psql", "psql", "pg_dump")
        ]
        assert (await asyncio.wait(logins, timeout=1))[0] == {second}
        await run(writer, "COMMIT")
        assert await rows(
            await dump, "SELECT count(DISTINCT oid) FROM pg_constraint WHERE contype = 'c'"
        ) == [(2,)]
        await first

    run_async(scenario())


def test_cluster_whose_oids_ran_out_works_again_after_the_upgrade():
    async def scenario():
        database = Database(Since.STABLE_OIDS - 1)
        session = await database.session()
        await run(session, "CREATE TABLE low AS SELECT 1")
        await skip_to(database, 140_000_000)
        await run(session, "CREATE TABLE high AS SELECT 2")
        assert (await error_of(session, "CREATE DOMAIN small AS int")).code == "54000"
        await database.upgrade(Since.STABLE_OIDS)
        await run(session, f"{SCHEMA}; ALTER TABLE high ADD m mood DEFAULT 'calm'")
        assert await oid_of_relation(session, "high") == 140_000_000
        return await rows(session, "SELECT low::text, high::text FROM low, high")

    assert run_async(scenario()) == [("(1)", "(2,calm)")]


def test_copies_of_a_database_in_later_epochs_share_no_oid_and_no_storage():
    async def scenario():
        database = Database()
        admin = await database.session()
        await run(admin, "CREATE DATABASE d0")
        session = await database.session("d0")
        await run(session, SCHEMA)
        seen = set()
        for epoch, change in enumerate(
            ("SELECT", "REINDEX TABLE t; ALTER SEQUENCE t_id_seq RESTART 3", "SELECT")
        ):
            await run(session, change)
            seen |= {oid for _, oid in await rows(session, OIDS)}
            await session.close()
            await skip_to(database, epoch * EPOCH_IDS + OID_END - 3)
            await run(admin, f"CREATE DATABASE d{epoch + 1} TEMPLATE d{epoch}")
            session = await database.session(f"d{epoch + 1}")
            assert seen.isdisjoint(oid for _, oid in await rows(session, OIDS))
            assert await rows(session, NAMES) == [("{t,t_pkey,t_v_key,t_id_seq}", "t_v_key")]
            assert await rows(session, "SELECT nextval('t_id_seq')") == [(epoch + 2,)]

    run_async(scenario())
