"""An upgrade corrects the definitions that were stored with a wrong meaning, and the values that rely on them."""

import asyncio
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.support.cluster.lease_world import LeaseWorld
from tests.support.frozen import old_database, starting_as
from tests.support.sql.harness import Database, error_of, outcome, rows, run_async
from txndb.migrate import compatibility
from txndb.releases.versions import BINARY_VERSION, PREVIOUS_VERSION
from txndb.upgrades import correction_job

pytestmark = pytest.mark.slow

COLUMNS = """t text DEFAULT 'a12', c citext DEFAULT 'a', a int[] DEFAULT '{1}', r real DEFAULT 250000,
    j jsonb DEFAULT '["a", 1, true]', one int DEFAULT 1, unknown int, i interval DEFAULT '-4 months',
    x text DEFAULT '<!DOCTYPE a [<!ENTITY % p ""> %p; <!ENTITY e "x">]><a>1&e;2</a>'"""
RESULTS = {
    "lazy quantifier": (16, "regexp_replace(t, '^.*?[0-9]+', '#')", "#", "#2"),
    "similar": (16, "substring(t SIMILAR 'a?#\"%#\"' ESCAPE '#')", "12", "a12"),
    "citext": (16, "(c ~<~ 'B'::citext)::text", "false", "true"),
    "nested array": (16, "array_dims(ARRAY[a]::text[])", "[1:1]", "[1:1][1:1]"),
    "to_char": (16, "to_char(r, 'FM999999.9')", "250000.", "250000"),
    "signed path": (16, "(j @? '-$[*]' IS NULL)::text", "true", "false"),
    "json_value": (16, "json_value(j, '$[2]' RETURNING word)::text", "t", "true"),
    "between": (21, "((one, unknown) NOT BETWEEN (1, 1) AND (1, 9) IS NULL)::text", "false", "true"),
    "nested row": (21, "(((one, unknown), 1) IS NOT NULL)::text", "false", "true"),
    "xpath": (21, "(xpath('string(/a)', xmlparse(document x)))[1]::text", "12", "1x2"),
    "power": (22, "(10.0 ^ (one - 19) > 0)::text", "false", "true"),
    "letter case": (22, "upper('i' || t COLLATE \"tr-x-icu\")", "IA12", "İA12"),
    "ilike": (22, "('É' || t ILIKE 'é%' COLLATE \"C\")::text", "true", "false"),
    "character class": (22, "substring('é' || t COLLATE \"C\" FROM '\\w+')", "éa12", "a12"),
    "descendants": (22, "(j @? 'strict $.** ? (!(@.a == 1))')::text", "false", "true"),
    "quarter": (22, "(extract(quarter FROM i) < 0)::text", "false", "true"),
}
"""The cluster version that stored an expression, and its results then and now."""
JOBS = "SELECT status, error_code FROM txndb_internal.jobs WHERE job_type = 'UPGRADE' ORDER BY job_id"
START_DELAY_US = correction_job.START_DELAY_US


@pytest.fixture(autouse=True)
def _without_delay(monkeypatch):
    monkeypatch.setattr(correction_job, "START_DELAY_US", 0)


async def run(session, script):
    result = await outcome(session, script)
    assert not result.error, result


async def correct(database):
    """Let the node survey its catalog and run the job. Return the health warnings that remain."""
    upgrades = database.kv.sql.upgrades
    session = await database.session()
    await upgrades.run_round()
    for (job_id,) in await rows(session, "SELECT job_id FROM txndb_internal.jobs"):
        await rows(session, f"SHOW JOB WHEN COMPLETE {job_id}")
    await upgrades.run_round()
    return upgrades.troubles()


async def uses_index(session, query):
    await session.execute("SET enable_seqscan = off")
    return "Index Cond" in str(await rows(session, f"EXPLAIN {query}"))


@pytest.mark.parametrize("case", RESULTS)
def test_each_kind_of_definition_is_corrected_or_named(case):
    version, expression, older, corrected = RESULTS[case]
    may_be_key = case not in ("json_value", "nested row")
    key = expression if may_be_key else f"left(t, 0) || '{older}'"
    script = f"""CREATE EXTENSION citext; CREATE DOMAIN word AS text CHECK (VALUE <> '');
        CREATE TABLE t ({COLUMNS}, g text GENERATED ALWAYS AS ({expression}) STORED,
            CONSTRAINT wrong CHECK ({expression} = '{older}'), CONSTRAINT fine CHECK ({expression} <> ''));
        CREATE UNIQUE INDEX i ON t (({expression})); INSERT INTO t DEFAULT VALUES;
        CREATE TABLE parted ({COLUMNS}) PARTITION BY LIST (({key}));
        CREATE TABLE part PARTITION OF parted FOR VALUES IN ('{older}');
        CREATE VIEW v AS SELECT {expression} FROM t;
        CREATE ROLE reader LOGIN; GRANT SELECT ON t TO reader; ALTER TABLE t ENABLE ROW LEVEL SECURITY;
        CREATE POLICY p ON t USING ({expression} = '{older}')"""
    query = f"SELECT g FROM t WHERE {expression} = '{corrected}'"

    async def scenario():
        database = await old_database(version, script)
        session = await database.session()
        assert await rows(session, "TABLE v") == [(corrected,)]
        assert await rows(await database.session(user="reader"), "SELECT FROM t") == []
        assert (await error_of(session, "INSERT INTO t DEFAULT VALUES")).code == "23514"
        assert not await uses_index(session, query)
        assert await rows(session, query) == [(older,)]

        troubles = await correct(database)
        assert await rows(session, JOBS) == [("succeeded", None)]
        assert await uses_index(session, query)
        assert await rows(session, query) == [(older,)]
        checks = "SELECT conname, convalidated FROM pg_constraint WHERE conrelid = 't'::regclass ORDER BY 1"
        assert await rows(session, checks) == [("fine", True), ("wrong", False)]
        assert list(troubles) == ["old results"]
        assert 'generated column "g" of "t" in database "defaultdb"' in troubles["old results"]
        assert ('partition key of "parted"' in troubles["old results"]) == may_be_key
        await run(session, "ALTER TABLE t DROP CONSTRAINT wrong; INSERT INTO parted DEFAULT VALUES")
        await run(session, f"INSERT INTO t DEFAULT VALUES ON CONFLICT (({expression})) DO NOTHING")
        assert await rows(session, "INSPECT DATABASE") == []

        await run(session, f"ALTER TABLE t ALTER g SET EXPRESSION AS ({expression}); DROP TABLE parted")
        assert await rows(session, query) == [(corrected,)]
        assert await correct(database) == {}

    run_async(scenario())


def test_defaults_triggers_domains_and_materialized_views_are_corrected():
    is_right = "10.0 ^ -18 > 0"
    script = f"""CREATE DOMAIN tiny AS int CHECK (10.0 ^ VALUE = 0); CREATE DOMAIN flag AS bool DEFAULT {is_right};
        CREATE TABLE t (n tiny, own bool DEFAULT {is_right}, inherited flag, fired bool);
        INSERT INTO t (n) VALUES (-18); CREATE MATERIALIZED VIEW m AS SELECT {is_right};
        CREATE FUNCTION fire() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.fired = true; RETURN NEW; END';
        CREATE TRIGGER fire BEFORE INSERT ON t FOR EACH ROW WHEN ({is_right}) EXECUTE FUNCTION fire()"""

    async def scenario():
        database = await old_database(22, script)
        session = await database.session()
        assert await rows(session, "INSERT INTO t DEFAULT VALUES RETURNING *") == [(None, True, True, True)]
        await run(session, "REFRESH MATERIALIZED VIEW m")
        assert await rows(session, "TABLE m") == [(True,)]
        assert await correct(database) == {}
        return await rows(session, "SELECT convalidated FROM pg_constraint WHERE conname = 'tiny_check'")

    assert run_async(scenario()) == [(False,)]


@pytest.mark.quick
def test_definitions_whose_results_are_unchanged_get_no_job():
    script = """CREATE FUNCTION login(t text) RETURNS text IMMUTABLE LANGUAGE sql AS 'SELECT lower(t)';
        CREATE FUNCTION twice(n float8) RETURNS float8 IMMUTABLE RETURN n ^ 2;
        CREATE FUNCTION small(n numeric = 10.0 ^ -18) RETURNS bool LANGUAGE sql AS 'SELECT n * 10.0 ^ -18 > 0';
        CREATE TABLE t (t text CHECK (t BETWEEN 'a' AND 'z'), n float8, g float8 GENERATED ALWAYS AS (n ^ 2) STORED);
        CREATE INDEX ON t (regexp_replace(t, ' +', '')); CREATE INDEX ON t (login(t), twice(n))"""

    async def scenario():
        database = await old_database(21, script)
        session = await database.session()
        assert await uses_index(session, "SELECT FROM t WHERE regexp_replace(t, ' +', '') = 'a'")
        assert await rows(session, "SELECT small()") == [
            (True,)
        ]  # No stored value can rely on a volatile routine.
        return await correct(database), await rows(session, JOBS)

    assert run_async(scenario()) == ({}, [])


LAZY = "substring($1, '.*?[0-9]+')"
BODIES = {
    "return": (16, f"RETURN {LAZY}", "a12", "a1"),
    "set function": (16, "RETURN (SELECT m[1] FROM regexp_matches($1, '.*?[0-9]+') m)", "a12", "a1"),
    "execute": (
        16,
        f"LANGUAGE plpgsql AS $$ BEGIN EXECUTE $q$ SELECT {LAZY} $q$ INTO t USING t; RETURN t; END $$",
        "a12",
        "a1",
    ),
    "callee": (16, "LANGUAGE sql AS 'SELECT callee(t)'", "a12", "a1"),
    "default of a callee": (22, "LANGUAGE sql AS 'SELECT with_default()'", "false", "true"),
    "ordinality": (
        16,
        "LANGUAGE sql AS 'SELECT x::text FROM unnest(ARRAY[t]) WITH ORDINALITY x (a, n)'",
        "a12",
        "(a12,1)",
    ),
    "between": (
        21,
        "LANGUAGE sql AS 'SELECT ((1, NULL::int) BETWEEN (1, 0) AND (2, length(t)) IS NULL)::text'",
        "false",
        "true",
    ),
    "power": (22, "LANGUAGE plpgsql AS 'BEGIN RETURN power(10.0, -6 * length(t)) > 0; END'", "false", "true"),
    "qtr": (22, "LANGUAGE sql AS $$ SELECT extract(qtr FROM interval '-4 months')::text $$", "0", "-2"),
    "extract as a function": (
        22,
        "LANGUAGE sql AS $$ SELECT pg_catalog.extract('q' || 'tr', interval '-4 months')::text $$",
        "0",
        "-2",
    ),
    "zone name in json_exists": (
        22,
        """LANGUAGE sql AS $$ SELECT json_exists('"2020-01-01 00:00:00Z"', '$.datetime()')::text $$""",
        "false",
        "true",
    ),
    "zone name in json_table": (
        22,
        """LANGUAGE sql AS $$ SELECT e::text FROM json_table('"2020-01-01 00:00:00Z"', '$' """
        """COLUMNS (e bool EXISTS PATH '$.datetime()')) $$""",
        "false",
        "true",
    ),
    "atomic": (22, "BEGIN ATOMIC SELECT (10.0 ^ (-6 * length(t)) > 0)::text; END", "false", "true"),
}


@pytest.mark.parametrize("case", BODIES)
def test_routine_is_corrected_with_its_indexes_once_no_generated_column_calls_it(case):
    version, body, older, corrected = BODIES[case]
    create = f"CREATE OR REPLACE FUNCTION f(t text) RETURNS text IMMUTABLE {body}"
    script = f"""CREATE FUNCTION callee(text) RETURNS text LANGUAGE sql AS $$ SELECT {LAZY} $$;
        CREATE FUNCTION with_default(b bool = 10.0 ^ -18 > 0) RETURNS text IMMUTABLE LANGUAGE sql AS 'SELECT b::text';
        {create};
        CREATE TABLE t (t text CONSTRAINT c CHECK (f(t) = '{older}'), g text GENERATED ALWAYS AS (f(t)) STORED);
        CREATE INDEX ON t (f(t)); INSERT INTO t VALUES ('a12')"""

    async def scenario():
        database = await old_database(version, script)
        session = await database.session()
        await run(session, create)  # The same body keeps its results.
        assert 'generated column "g"' in (await correct(database))["old results"]
        assert await rows(session, "SELECT f('a12'), callee('a12')") == [(older, "a1")]
        assert await rows(session, "INSPECT DATABASE") == []

        await run(session, "ALTER TABLE t ALTER g DROP EXPRESSION")
        assert await correct(database) == {}
        query = f"SELECT t FROM t WHERE f(t) = '{corrected}'"
        assert await uses_index(session, query)
        assert await rows(session, query) == [("a12",)]
        assert await rows(session, "SELECT convalidated FROM pg_constraint WHERE conname = 'c'") == [(False,)]
        assert await rows(session, "INSPECT DATABASE") == []

    run_async(scenario())


@pytest.mark.parametrize(
    "body",
    [
        "LANGUAGE sql AS 'SELECT is_right FROM outer_view'",
        "LANGUAGE sql AS 'SELECT is_right FROM calling_view'",
        "RETURN (SELECT is_right FROM outer_view)",
        "LANGUAGE plpgsql AS $$ DECLARE b bool; BEGIN EXECUTE 'TABLE outer_' || 'view' INTO b; RETURN b; END $$",
    ],
    ids=["text", "routine in the view", "standard body", "execute"],
)
def test_views_keep_their_meaning_in_a_routine_until_its_indexes_are_rebuilt(body):
    script = f"""CREATE VIEW inner_view AS SELECT 10.0 ^ -18 > 0 AS is_right;
        CREATE VIEW outer_view AS TABLE inner_view;
        CREATE FUNCTION f(n int) RETURNS bool IMMUTABLE LANGUAGE plpgsql AS 'BEGIN END';
        CREATE FUNCTION g() RETURNS bool LANGUAGE sql AS 'SELECT 10.0 ^ -18 > 0';
        CREATE VIEW calling_view AS SELECT g() AS is_right;
        CREATE OR REPLACE FUNCTION f(n int) RETURNS bool IMMUTABLE {body};
        CREATE TABLE t (n int); INSERT INTO t VALUES (1); CREATE INDEX ON t (f(n))"""
    query = "SELECT f(n) FROM t WHERE f(n) = f(1)"

    async def scenario():
        database = await old_database(22, script)
        session = await database.session()
        await run(session, "SET enable_seqscan = off")
        assert await rows(session, "TABLE outer_view") == [(True,)]
        assert await rows(session, query) == [(False,)]
        assert await correct(database) == {}
        assert await rows(session, query) == [(True,)]
        assert await rows(session, "INSPECT DATABASE") == []

    run_async(scenario())


@pytest.mark.quick
def test_check_that_casts_text_to_an_interval_with_fields_is_tested_again():
    script = "CREATE TABLE t (t text CHECK (t::interval day >= '1 day')); INSERT INTO t VALUES ('2')"

    async def scenario():
        database = await old_database(22, script)
        session = await database.session()
        assert await correct(database) == {}
        assert await rows(session, "INSPECT DATABASE") == []
        return await rows(session, "SELECT convalidated FROM pg_constraint WHERE conname = 't_t_check'")

    assert run_async(scenario()) == [(False,)]


@pytest.mark.quick
def test_check_that_calls_a_routine_which_is_not_immutable_is_tested_again():
    script = """CREATE FUNCTION f(n int) RETURNS numeric LANGUAGE plpgsql AS 'BEGIN RETURN 10.0 ^ n; END';
        CREATE FUNCTION g(n int) RETURNS numeric LANGUAGE plpgsql AS 'BEGIN RETURN 10.0 ^ n; END';
        CREATE DOMAIN tiny AS int CHECK (g(VALUE) = 0);
        CREATE TABLE t (n int CHECK (f(n) = 0), m tiny); INSERT INTO t VALUES (-18, -18)"""

    async def scenario():
        database = await old_database(22, script)
        session = await database.session()
        assert await correct(database) == {}
        assert await rows(session, "INSPECT DATABASE") == []
        return await rows(session, "SELECT conname FROM pg_constraint WHERE NOT convalidated ORDER BY 1")

    assert run_async(scenario()) == [("t_n_check",), ("tiny_check",)]


SCALED = """CREATE ROLE shop LOGIN; CREATE SCHEMA {schema} AUTHORIZATION shop; CREATE SCHEMA lib AUTHORIZATION shop;
    CREATE FUNCTION public.scaled(n int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT n * 1000';
    SET ROLE shop; SET search_path = {schema}, lib;
    CREATE FUNCTION {home}.scaled(n int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT n';
    CREATE FUNCTION f(n int) RETURNS numeric IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN 10.0 ^ scaled(n); END';
    CREATE TABLE t (n int); INSERT INTO t VALUES (-18), (2); CREATE UNIQUE INDEX i ON t (f(n)); RESET ROLE"""


@pytest.mark.parametrize(
    ("schema", "home", "setting"),
    [("shop", "shop", ""), ("own", "own", ""), ("own", "lib", "ALTER ROLE shop SET search_path = own, lib")],
    ids=["schema of the owner", "schema of the table", "path of the owner"],
)
def test_index_is_rebuilt_with_the_search_path_of_its_writers(schema, home, setting):
    async def scenario():
        script = SCALED.format(schema=schema, home=home)
        database = await old_database(22, f"{script}; {setting}")
        assert await correct(database) == {}
        session = await database.session(user="shop")
        await run(session, f"SET search_path = {schema}, lib")
        query = "SELECT n FROM t WHERE f(n) = 1e-18"
        assert await uses_index(session, query)
        assert await rows(session, query) == [(-18,)]
        assert (await error_of(session, "INSERT INTO t VALUES (2)")).code == "23505"

    run_async(scenario())


def test_index_whose_search_path_is_unknown_stays_until_its_routine_has_one(monkeypatch):
    async def scenario():
        database = await old_database(22, SCALED.format(schema="own", home="lib"))
        session = await database.session()
        await run(session, "SET search_path = own, lib")
        assert 'routine "f"' in (await correct(database))["corrections"]
        assert await rows(session, JOBS) == [("failed", "55000")]
        assert await rows(session, "INSPECT DATABASE") == []
        await run(session, "ALTER FUNCTION f SET search_path = lib")
        monkeypatch.setattr(correction_job, "RETRY_US", 0)
        assert await correct(database) == {}
        assert await rows(session, "SELECT n FROM t WHERE f(n) = 1e-18") == [(-18,)]
        assert await rows(session, "INSPECT DATABASE") == []

    run_async(scenario())


POWERS = """CREATE TABLE t (k int PRIMARY KEY, n int); INSERT INTO t VALUES (1, -18), (2, 0);
    CREATE INDEX plain ON t ((10.0 ^ n))"""
SMALL = "SELECT k FROM t WHERE 10.0 ^ n = 1e-18"


@pytest.mark.parametrize(
    ("constraint", "code"),
    [
        ("CREATE UNIQUE INDEX strict ON t ((10.0 ^ n > 0))", "23505"),
        ("ALTER TABLE t ADD CONSTRAINT strict EXCLUDE ((10.0 ^ n > 0) WITH =)", "23P01"),
    ],
    ids=["unique", "exclusion"],
)
def test_index_that_the_right_results_violate_stays_and_is_named(monkeypatch, constraint, code):
    async def scenario():
        database = await old_database(22, POWERS, constraint)
        session = await database.session()
        assert 'index "strict" of "t"' in (await correct(database))["corrections"]
        assert await uses_index(session, SMALL)
        assert await rows(session, "INSPECT DATABASE") == []
        await run(session, "DELETE FROM t WHERE k = 2")
        await correct(database)
        assert await rows(session, JOBS) == [("failed", code)]
        monkeypatch.setattr(correction_job, "RETRY_US", 0)
        assert await correct(database) == {}
        assert (await error_of(session, "INSERT INTO t VALUES (2, 0)")).code == code

    run_async(scenario())


def test_partitions_and_the_indexes_of_the_first_releases_are_corrected():
    lazy = "substring(t, '.*?[0-9]+')"
    first = f"""CREATE TABLE t (k int, t text); INSERT INTO t VALUES (1, 'a12');
        CREATE INDEX ON t ({lazy}); CREATE INDEX ON t (k, {lazy})"""
    parted = f"""CREATE TABLE t (k int, t text CONSTRAINT c CHECK ({lazy} <> 'a1')) PARTITION BY LIST (k);
        CREATE TABLE one PARTITION OF t FOR VALUES IN (1); CREATE TABLE two PARTITION OF t FOR VALUES IN (2);
        CREATE INDEX ON t ({lazy}); INSERT INTO t VALUES (1, 'a12')"""
    query = f"SELECT k FROM t WHERE {lazy} = 'a1'"

    async def scenario(version, script, later):
        database = await old_database(version, script)
        session = await database.session()
        assert await correct(database) == {}
        await run(session, later)
        assert await uses_index(session, query)
        assert await rows(session, query) == [(1,)]
        assert await rows(session, "INSPECT DATABASE") == []
        assert await correct(database) == {}
        return await rows(
            session, "SELECT conrelid::regclass::text FROM pg_constraint WHERE NOT convalidated"
        )

    assert run_async(scenario(4, first, "INSERT INTO t VALUES (2, 'b34')")) == []
    later = "CREATE TABLE three PARTITION OF t DEFAULT; INSERT INTO t VALUES (3, 'b34')"
    assert sorted(run_async(scenario(16, parted, later))) == [("one",), ("t",)]


def test_held_cluster_stores_only_what_the_previous_release_computes_alike():
    async def scenario():
        database = await old_database(22, POWERS, held_at=PREVIOUS_VERSION)
        session = await database.session()
        await run(
            session,
            """CREATE FUNCTION f(n int) RETURNS numeric IMMUTABLE LANGUAGE sql AS 'SELECT 10.0 ^ n';
            CREATE INDEX ON t (f(n)); CREATE INDEX ON t ((2.0 ^ (n * 9)));
            ALTER TABLE t ADD g numeric GENERATED ALWAYS AS (10.0 ^ n) STORED""",
        )
        assert list(await correct(database)) == ["old results"]
        assert await rows(session, "SELECT g, f(n) FROM t WHERE k = 1") == [(0, 0)]
        assert await rows(session, JOBS) == await rows(session, "INSPECT DATABASE") == []
        await database.upgrade(BINARY_VERSION)
        await correct(database)
        await run(session, "ALTER TABLE t ADD h numeric GENERATED ALWAYS AS (10.0 ^ n) STORED")
        assert await rows(session, "SELECT g = 0, f(n) > 0, h > 0 FROM t WHERE k = 1") == [(True, True, True)]
        assert await rows(session, "INSPECT DATABASE") == []

    run_async(scenario())


def test_migration_asks_for_the_results_of_15_only_while_the_source_has_them():
    async def changes(source, target):
        sides = []
        for session in (source, target):
            versions = await rows(session, compatibility._VERSIONS)
            sides.append(
                SimpleNamespace(
                    is_txndb=True, rows={compatibility._VERSIONS: versions}.get, value=lambda _: "d"
                )
            )
        return [statement.partition(" FUNCTION_")[2] for statement in compatibility.version_changes(*sides)]

    async def scenario():
        database = await old_database(22, POWERS, held_at=PREVIOUS_VERSION)
        upgraded = await database.session()
        await run(upgraded, "ALTER TABLE t ADD g numeric GENERATED ALWAYS AS (10.0 ^ n) STORED")
        await database.upgrade(BINARY_VERSION)
        await run(upgraded, "CREATE DATABASE d")
        await run(upgraded, "CREATE DATABASE asked FUNCTION_VERSION 15 UNACCENT_VERSION 15")
        target = await database.session("d")
        await correct(database)
        assert await changes(upgraded, target) == ["VERSION 15 STEMMER_VERSION 15 UNACCENT_VERSION 15"]
        await run(upgraded, "ALTER TABLE t DROP g")
        await correct(database)
        assert await changes(upgraded, target) == ["VERSION 18 STEMMER_VERSION 15 UNACCENT_VERSION 15"]
        asked = await database.session("asked")
        assert await changes(asked, target) == ["VERSION 15 STEMMER_VERSION 18 UNACCENT_VERSION 15"]

    run_async(scenario())


def test_database_that_asks_for_the_results_of_15_keeps_them_in_stored_values():
    async def scenario():
        database = Database()
        await run(await database.session(), "CREATE DATABASE d FUNCTION_VERSION 15")
        session = await database.session("d")
        await run(session, f"{POWERS}; ALTER TABLE t ADD g numeric GENERATED ALWAYS AS (10.0 ^ n) STORED")
        assert await correct(database) == {}
        assert await rows(session, JOBS) == []
        assert await rows(session, "SELECT k FROM t WHERE g = 0") == await rows(session, SMALL) == [(1,)]

    run_async(scenario())


def test_table_that_is_restored_from_before_the_correction_is_corrected_again():
    script = """CREATE FUNCTION f(n int) RETURNS numeric IMMUTABLE LANGUAGE sql AS 'SELECT 10.0 ^ n';
        CREATE INDEX ON t (f(n))"""

    async def scenario():
        database = await old_database(22, POWERS, script)
        session = await database.session()
        ((before,),) = await rows(session, "SELECT clock_timestamp()::text")
        await correct(database)
        await run(session, "DROP TABLE t")
        await run(session, f"RESTORE TABLE t AS OF SYSTEM TIME '{before}'")
        assert await rows(session, "INSPECT DATABASE") == []
        assert await correct(database) == {}
        assert await uses_index(session, SMALL)
        assert (
            await rows(session, "SELECT k FROM t WHERE f(n) = 1e-18") == await rows(session, SMALL) == [(1,)]
        )

    run_async(scenario())


@pytest.mark.parametrize(
    "delay_us",
    [0, 5_000, 20_000],
)
def test_correction_beside_writers_survives_a_power_loss(monkeypatch, delay_us):
    with starting_as(22, POWERS):
        world = LeaseWorld(binary_version=PREVIOUS_VERSION)
    rebuild = correction_job.rebuild_indexes
    begun = asyncio.Event()
    monkeypatch.setattr(correction_job, "rebuild_indexes", lambda *args: begun.set() or rebuild(*args))
    for host in world.hosts:
        world.at(host.machine, f"INSERT INTO t VALUES ({10 + host.machine}, -18)")
        host.binary_version = BINARY_VERSION
        world.restart(host.machine)
    deadline_us = world.loop.now_us + 60_000_000
    while not begun.is_set():
        assert world.loop.now_us < deadline_us
        world.loop.run_until_us(world.loop.now_us + 1000)
    world.loop.run_until_us(world.loop.now_us + delay_us)
    for host in world.hosts:
        host.power_off()
    for host in world.hosts:
        host.start()
    world.wait(10)
    for key in range(20, 40):
        world.at(key % 3 + 1, f"INSERT INTO t VALUES ({key}, -18)")
        world.wait(2)
    assert world.at(2, JOBS) == [("succeeded", None)]
    assert "Index Cond" in str(world.at(2, "SET enable_seqscan = off", f"EXPLAIN {SMALL}"))
    assert len(world.at(2, "SET enable_seqscan = off", SMALL)) == 24
    assert world.at(3, "INSPECT DATABASE") == []
    assert not any(world.node(number).health.warnings() for number in (1, 2, 3))


def test_job_spares_the_first_transactions_after_an_upgrade(monkeypatch):
    monkeypatch.setattr(correction_job, "START_DELAY_US", START_DELAY_US)
    with starting_as(22, POWERS):
        world = LeaseWorld()
    world.wait(10)
    assert world.at(2, JOBS) == [("running", None)]
    world.wait(30)
    assert world.at(2, JOBS) == [("succeeded", None)]


def test_health_check_of_every_node_names_a_generated_column_until_it_is_defined_again():
    with starting_as(22, "CREATE TABLE t (n int, g numeric GENERATED ALWAYS AS (10.0 ^ n) STORED)"):
        world = LeaseWorld()
    world.wait(8)
    for number in (1, 2, 3):
        assert 'generated column "g" of "t"' in world.node(number).health.troubles["old results"]
        assert world.node(number).health.warnings()
    world.at(1, "ALTER TABLE t ALTER g SET EXPRESSION AS (10.0 ^ n)")
    world.wait(20)
    assert not any(world.node(number).health.warnings() for number in (1, 2, 3))


def changelog_query(heading):
    section = Path("CHANGELOG.md").read_text("utf-8").partition(f"### {heading}\n")[2]
    return section.partition("```sql\n")[2].partition("```")[0]


def test_changelog_lists_the_paths_and_routines_that_need_attention():
    async def check():
        session = await Database().session()
        await run(
            session,
            """CREATE ROLE faulty; ALTER ROLE faulty SET search_path = x, 'a, b';
            CREATE ROLE fine; ALTER ROLE fine SET search_path = "A", "B", b;
            CREATE FUNCTION indexed(n int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT n';
            CREATE FUNCTION viewed() RETURNS int LANGUAGE sql AS 'SELECT 1';
            CREATE FUNCTION pathed(n int) RETURNS int IMMUTABLE SET search_path = public LANGUAGE sql AS 'SELECT n';
            CREATE TABLE t (n int); CREATE INDEX ON t (indexed(n), pathed(n));
            CREATE MATERIALIZED VIEW m AS SELECT viewed()""",
        )
        paths = await rows(session, changelog_query("Search paths that change their meaning"))
        assert [owner for owner, _ in paths] == ["role faulty in database 0"]
        routines = changelog_query("Routines that maintenance runs").replace(
            "regprocedure", "regprocedure::text"
        )
        assert sorted(await rows(session, routines)) == [("indexed(integer)",), ("viewed()",)]

    run_async(check())


def test_index_on_a_column_with_a_collation_keeps_its_keys_until_the_job_rebuilds_it():
    script = """CREATE TABLE t (word text COLLATE "tr-x-icu", code text COLLATE "C");
        CREATE FUNCTION shout(s text) RETURNS text IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN upper(s); END';
        CREATE UNIQUE INDEX ON t (lower(code)); CREATE INDEX ON t (shout(word)); INSERT INTO t VALUES ('i', 'É')"""

    async def check():
        database = await old_database(22, script)
        session = await database.session()
        assert (await error_of(session, "INSERT INTO t VALUES ('x', 'é')")).code == "23505"
        assert await rows(session, "SELECT count(*) FROM t WHERE lower(code) = 'É'") == [(1,)]
        assert await rows(session, "INSPECT TABLE t") == []
        await database.upgrade(BINARY_VERSION)
        assert await correct(database) == {}
        await rows(session, "INSERT INTO t VALUES ('x', 'é')")
        assert await rows(session, "SELECT count(*) FROM t WHERE shout(word) = 'İ'") == [(1,)]
        assert await rows(session, "INSPECT TABLE t") == []

    run_async(check())
