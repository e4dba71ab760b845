"""Cluster versions before 19 computed the oids of parts, and stored constants such as `'i'::regclass` by name."""

import asyncio

import pytest

from tests.support.frozen import old_database
from tests.support.sql.harness import outcome, rows, run_async
from txndb.sql.catalog.descriptors import FIRST_USER_ID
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

INDEXED = "CREATE SCHEMA s; CREATE ROLE r; CREATE TABLE s.t (k int CONSTRAINT i UNIQUE); SET search_path = public, s"
COLLIDING = (
    "CREATE TABLE credits (amount int DEFAULT 1 CHECK (amount > 0))",
    f"\\next_id {FIRST_USER_ID + 2**19}",
    "CREATE TABLE debits (amount int DEFAULT -1 CHECK (amount < 0))",
)
CHECKS = "SELECT oid, pg_get_constraintdef(oid) FROM pg_constraint WHERE contype = 'c' ORDER BY conname"


async def run(session, script):
    result = await outcome(session, script)
    assert not result.error, result


async def upgraded(*script, version=18):
    """Return a database in which an older release has run the script, and a session of it."""
    database = await old_database(version, *script)
    session = await database.session()
    await run(session, "SET search_path = public, s")
    return database, session


async def oid_of_relation(session, name):
    return (await rows(session, f"SELECT '{name}'::regclass::oid"))[0][0]


@pytest.mark.slow
def test_computed_oids_survive_every_rewrite():
    async def scenario():
        _, session = await upgraded(SCHEMA)
        before = dict(await rows(session, OIDS))
        await run(session, "ALTER TABLE t DROP x; ALTER TYPE mood ADD VALUE 'glad' BEFORE 'calm'")
        del before["CHECK ((x > 0))"], before["NOT NULL x"]
        for change in (
            "ALTER TABLE t RENAME CONSTRAINT late TO renamed",
            "ALTER SEQUENCE t_id_seq RESTART WITH 7",
            "ALTER TABLE t ALTER v TYPE bigint",
            "TRUNCATE t RESTART IDENTITY",
        ):
            await run(session, change)
            assert before.items() <= dict(await rows(session, OIDS)).items(), change

    run_async(scenario())


@pytest.mark.slow
@pytest.mark.parametrize("version", [4, 18])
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
def test_constants_follow_a_rename(version, constant, rename, name):
    users = f"CREATE VIEW v AS SELECT {constant}::text; CREATE TABLE d (name text DEFAULT {constant}::text)"

    async def scenario():
        _, session = await upgraded(f"{INDEXED}; {users}", version=version)
        before = await rows(session, "TABLE v")
        await run(session, f"BEGIN; {rename}; ROLLBACK")
        assert await rows(session, "TABLE v") == before
        await run(session, f"{rename}; INSERT INTO d DEFAULT VALUES")
        assert await rows(session, "TABLE v UNION ALL TABLE d") == [(name,), (name,)]

    run_async(scenario())


def test_constant_follows_a_role_that_is_renamed_in_another_database():
    async def scenario():
        database, session = await upgraded("CREATE ROLE r; CREATE VIEW v AS SELECT 'r'::regrole::text")
        await run(session, "CREATE DATABASE x TEMPLATE defaultdb")
        other = await database.session("x")
        await run(other, "ALTER ROLE r RENAME TO q")
        assert await rows(session, "TABLE v") == await rows(other, "TABLE v") == [("q",)]

    run_async(scenario())


def test_constant_follows_an_index_and_no_table_of_that_name():
    async def scenario():
        _, session = await upgraded(f"{INDEXED}; CREATE VIEW v AS SELECT 'i'::regclass::text")
        await run(session, "CREATE TABLE public.i (); ALTER INDEX s.i RENAME TO j; ALTER TABLE i RENAME TO u")
        assert await rows(session, "TABLE v") == [("j",)]

    run_async(scenario())


def test_constant_that_fits_several_indexes_keeps_its_name_with_a_warning():
    async def scenario():
        _, session = await upgraded(
            f"{INDEXED}; CREATE TABLE u (k int CONSTRAINT i UNIQUE); CREATE VIEW v AS SELECT 'i'::regclass::oid"
        )
        await session.execute("ALTER INDEX public.i RENAME TO j")
        assert "constant 'i' in \"v\" keeps that name" in session.notices[-1].message
        await run(session, "ALTER INDEX s.i RENAME TO j; CREATE INDEX i ON u (k)")
        assert await rows(session, "TABLE v") == [(await oid_of_relation(session, "public.i"),)]

    run_async(scenario())


def test_first_session_resolves_the_collisions_of_computed_oids():
    async def scenario():
        database = await old_database(18, *COLLIDING)
        unrepaired = await open_session(database.services, "root", "defaultdb")
        (shared,) = {oid for oid, _ in await rows(unrepaired, CHECKS)}
        session = await database.session()
        older, newer = await rows(session, CHECKS)
        assert older == (shared, "CHECK ((amount > 0))")
        assert newer[1] == "CHECK ((amount < 0))"
        assert await rows(session, "SELECT count(DISTINCT oid) FROM pg_attrdef") == [(2,)]

    run_async(scenario())


@pytest.mark.slow
def test_only_dumps_queue_behind_the_login_that_waits_to_resolve_collisions():
    async def scenario():
        database = await old_database(18, *COLLIDING)
        writer = await open_session(database.services, "root", "defaultdb")
        await run(writer, "BEGIN; INSERT INTO debits VALUES (-1)")
        first, second, dump = logins = [
            asyncio.create_task(database.kv.new_session("root", "defaultdb", {"application_name": name}))
            for name in ("psql", "psql", "pg_dump")
        ]
        assert (await asyncio.wait(logins, timeout=1))[0] == {second}
        await run(writer, "COMMIT")
        assert len({oid for oid, _ in await rows(await dump, CHECKS)}) == 2
        await first

    run_async(scenario())


@pytest.mark.slow
def test_cluster_whose_oids_ran_out_works_again():
    async def scenario():
        _, session = await upgraded(
            "CREATE TABLE low AS SELECT 1", "\\next_id 140000000", "CREATE TABLE high AS SELECT 2"
        )
        await run(session, f"{SCHEMA}; ALTER TABLE high ADD m mood DEFAULT 'calm'")
        assert await oid_of_relation(session, "high") == 140_000_000
        return await rows(session, "SELECT low::text, high::text FROM low, high")

    assert run_async(scenario()) == [("(1)", "(2,calm)")]
