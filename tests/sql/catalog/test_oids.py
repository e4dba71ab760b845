"""Objects keep their oids, which neither collide nor run out (rule D13)."""

from __future__ import annotations

import pytest

from tests.support.sql.aging import advance_ids
from tests.support.sql.harness import Database, outcome, rows, run_async
from txndb.sql.catalog.id_allocator import IdAllocator
from txndb.sql.catalog.oids import EPOCH_IDS, OID_END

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


@pytest.mark.slow
def test_objects_and_their_parts_keep_their_oids_through_every_rewrite():
    async def scenario():
        database = Database()
        session = await database.postgres18_session()
        await run(session, SCHEMA)
        before = dict(await rows(session, OIDS))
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


@pytest.mark.slow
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
