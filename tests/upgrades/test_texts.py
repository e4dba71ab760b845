"""Cluster versions before 5 store views, defaults and other definitions as SQL text.

These tests cover using such definitions, and converting them to trees.
"""

from unittest import mock

import msgspec
import pytest

from tests.support.cluster.lease_world import LeaseWorld
from tests.support.frozen import frozen_rows, old_database, starting_as
from tests.support.sql.harness import Database, error_of, outcome, rows, run_async
from tests.support.standby import PROMOTE, copied_data, demote
from txndb.cluster.sql import layer
from txndb.exceptions import SqlError
from txndb.sql.catalog.descriptors import DEFAULTDB_ID
from txndb.sql.catalog.store import descriptor_key, is_descriptor_key
from txndb.upgrades import texts
from txndb.upgrades.service import Upgrades

pytestmark = pytest.mark.slow

VIEW_AND_INDEX = """CREATE EXTENSION citext; CREATE TABLE t (k serial PRIMARY KEY, v citext CHECK (v <> ''));
        CREATE UNIQUE INDEX ON t (length(v)) WHERE k > 0; CREATE VIEW v AS SELECT k FROM t WHERE v = 'ONE';
        INSERT INTO t (v) VALUES ('one')"""
SCHEMA = """
CREATE SCHEMA s;
CREATE TYPE s.mood AS ENUM ('sad', 'ok');
CREATE SEQUENCE s.numbers;
CREATE TABLE a (id serial, x int DEFAULT nextval('s.numbers') CHECK (x > 0), m s.mood DEFAULT 'ok');
CREATE TABLE b (id int);
CREATE FUNCTION twice(n int, times int DEFAULT 2) RETURNS int IMMUTABLE RETURN n * times;
CREATE INDEX ON a (twice(x)) WHERE m = 'ok';
CREATE VIEW v AS SELECT twice(x) AS x FROM a JOIN b USING (id);
CREATE VIEW above AS TABLE v;
INSERT INTO a DEFAULT VALUES;
INSERT INTO b VALUES (1), (2)
"""


async def stored(db, session, name):
    """Return a relation's stored descriptor as a plain dict."""
    ((oid,),) = await rows(session, f"SELECT '{name}'::regclass::oid")
    (row,) = await db.kv.snapshot().get([descriptor_key(oid)])
    return msgspec.msgpack.decode(row)


async def at_version_4(script=SCHEMA, **edits):
    """Return a database of cluster version 4, and a session. `edits` has fields to replace in descriptors, by name."""

    def edited(row):
        descriptor = msgspec.msgpack.decode(row)
        return msgspec.msgpack.encode(descriptor | edits.get(descriptor["name"], {}))

    frozen = [(key, edited(row) if is_descriptor_key(key) else row) for key, row in frozen_rows(4, script)]
    with mock.patch.object(layer, "bootstrap_rows", return_value=frozen):
        db = await Database().start()
    return db, await db.session()


@pytest.mark.parametrize("by_ddl", [False, True])
def test_column_rename_does_not_rewrite_a_view_that_was_migrated_to_a_query_tree(by_ddl):
    async def run():
        db, session = await at_version_4()
        await (rows(session, "CREATE TABLE other ()") if by_ddl else db.kv.sql.upgrades.run_round())
        view = await stored(db, session, "v")
        assert isinstance(view["query"], list)
        assert not (await outcome(session, "ALTER TABLE a RENAME x TO y; INSERT INTO a VALUES (2, 2)")).error
        assert await stored(db, session, "v") == view
        assert await rows(session, "SELECT * FROM above ORDER BY 1") == [(2,), (4,)]

    run_async(run())


@pytest.mark.quick
def test_stored_format_of_a_view_definition_is_stable():
    """Changing the stored form of a view's query tree requires a new format version and a migration."""

    async def run():
        db = Database()
        session = await db.session()
        await outcome(
            session, "CREATE TABLE t (a text); CREATE VIEW v AS SELECT upper(a) FROM t WHERE a > 'x'"
        )
        return (await stored(db, session, "v"))["query"], (await stored(db, session, "t"))["id"]

    def format_tree(tree):
        return f"{tree[0]}({', '.join(map(format_tree, tree[1]))})" if isinstance(tree, list) else str(tree)

    (version, tree, references), t = run_async(run())
    assert (version, references) == (1, [[t, 0]])
    assert format_tree(tree) == (
        f"query(select(list(target(call(upper, list(column(1, {t}, 0, 0)), False, False, False, list(), None, None, "
        f"list()), upper)), list(from table(relation({t}, False), range(1, None, list()))), "
        f"binary(>, column(1, {t}, 0, 0), constant(type(25, -1), x)), list(), None, False, list(), list()), "
        "list(), list(), None, None, False, list())"
    )


EXTENSIONS = """SELECT extname, nspname FROM pg_extension JOIN pg_namespace n ON n.oid = extnamespace
    WHERE extname <> 'plpgsql' ORDER BY 1"""


async def stored_database(db):
    (row,) = await db.kv.snapshot().get([descriptor_key(DEFAULTDB_ID)])
    return msgspec.msgpack.decode(row)


@pytest.mark.parametrize("first", ["", "DROP EXTENSION pgcrypto", "ALTER EXTENSION pgcrypto SET SCHEMA s"])
def test_migration_converts_extension_names_to_descriptors(first):
    async def run():
        db, session = await at_version_4(
            """CREATE SCHEMA s; CREATE EXTENSION citext; CREATE EXTENSION pgcrypto; CREATE TABLE mail (address citext);
            CREATE VIEW mine AS SELECT 1 AS one FROM mail WHERE address = 'Me'"""
        )
        await (rows(session, first) if first else db.kv.sql.upgrades.run_round())
        assert "extensions" not in await stored_database(db)
        await rows(session, "ALTER EXTENSION citext SET SCHEMA s")
        assert (await error_of(session, "DROP EXTENSION citext")).code == "2BP01"
        pgcrypto = [] if "DROP" in first else [("pgcrypto", "s" if first else "public")]
        assert await rows(session, EXTENSIONS) == [("citext", "s"), *pgcrypto]

    run_async(run())


@pytest.mark.quick
def test_natural_join_in_a_text_ignores_a_column_that_is_added_later():
    async def run():
        _, session = await at_version_4(v={"query": "SELECT x FROM a NATURAL JOIN b"})
        await rows(session, "ALTER TABLE b ADD x int")
        assert await rows(session, "TABLE v") == [(1,)]

    run_async(run())


def test_invalid_view_is_logged_and_kept_without_blocking_ddl():
    async def run():
        db, session = await at_version_4(above={"query": "SELECT gone FROM v"})
        log = []
        db.services.statements.log = log.append
        await db.kv.sql.upgrades.run_round()
        assert log[0] == 'a definition of "above" is no longer valid, and is kept as text: SELECT gone FROM v'
        assert (await stored(db, session, "above"))["query"] == "SELECT gone FROM v"
        assert (await error_of(session, "TABLE above")).code == "42P17"
        replace = "ALTER TABLE a RENAME x TO y; CREATE OR REPLACE VIEW above AS TABLE v"
        assert not (await outcome(session, replace)).error
        assert await rows(session, "TABLE above") == [(2,)]

    run_async(run())


def test_index_whose_values_are_in_the_rows_works_beside_new_columns_and_indexes():
    script = "CREATE TABLE b (id int PRIMARY KEY); INSERT INTO b VALUES (1), (2); CREATE UNIQUE INDEX ON b ((id + 1))"

    async def run():
        session = await (await old_database(4, script)).session()
        later = """CREATE UNIQUE INDEX ON b ((id * 2)); ALTER TABLE b ADD y int DEFAULT 3; REINDEX TABLE b;
            UPDATE b SET id = 7 WHERE id = 1; INSERT INTO b VALUES (1)"""
        assert not (await outcome(session, later)).error
        assert await rows(session, "SELECT * FROM b WHERE id + 1 = 8") == [(7, 3)]
        assert await rows(session, "SELECT * FROM b WHERE id * 2 < 5 ORDER BY id") == [(1, 3), (2, 3)]

    run_async(run())


@pytest.mark.quick
def test_function_with_an_invalid_setting_still_runs():
    async def run():
        script = "CREATE FUNCTION f() RETURNS int LANGUAGE sql SET work_mem = '1MB' AS 'SELECT 1'"
        _, session = await at_version_4(script, f={"settings": [["work_mem", "banana"]]})
        assert await rows(session, "SELECT f()") == [(1,)]

    run_async(run())


@pytest.mark.parametrize(
    "delay_us",
    [0, 2_000, 7_000],
)
def test_power_loss_during_the_conversion_preserves_views_and_indexes(monkeypatch, delay_us):
    with monkeypatch.context() as patch, starting_as(4, VIEW_AND_INDEX):
        patch.setattr(Upgrades, "has_work", lambda self: False)
        world = LeaseWorld()
    begun, convert = [], texts.convert
    monkeypatch.setattr(texts, "convert", lambda c: (begun.append(world.loop.now_us), convert(c)))
    deadline_us = world.loop.now_us + 60_000_000
    while not begun and world.loop.now_us < deadline_us:
        world.loop.run_until_us(world.loop.now_us + 1000)
    world.loop.run_until_us(begun[0] + delay_us)
    for host in world.hosts:
        host.power_off()
    for host in world.hosts:
        host.start()
    world.wait(30)
    for number in (1, 2, 3):
        assert world.at(number, "TABLE v") == [(1,)]
        assert not texts.are_left(world.node(number).sql.leases.cached(None).catalog)
    with pytest.raises(SqlError, match="duplicate key"):
        world.at(2, "INSERT INTO t (v) VALUES ('two')")


def test_conversion_ends_before_the_first_transaction_that_it_could_abort(monkeypatch):
    with monkeypatch.context() as patch, starting_as(4, VIEW_AND_INDEX):
        patch.setattr(Upgrades, "has_work", lambda self: False)
        world = LeaseWorld()
    assert world.at(2, "TABLE v") == [(1,)]
    assert not texts.are_left(world.node(2).sql.leases.cached(None).catalog)


def test_conversion_on_a_standby_waits_for_the_promotion(monkeypatch):
    with monkeypatch.context() as patch, starting_as(4, VIEW_AND_INDEX):
        patch.setattr(Upgrades, "has_work", lambda self: False)
        world = LeaseWorld(started=1, machines=1)
        last_state = demote(world)
    world.wait(20)
    assert world.at(1, "TABLE v") == [(1,)]
    assert copied_data(world) == last_state
    world.at(1, PROMOTE)
    world.wait(20)
    world.at(1, "TABLE v")
    assert not texts.are_left(world.node(1).sql.leases.cached(None).catalog)


def test_login_does_not_wait_for_a_conversion_that_is_held_up(monkeypatch):
    with monkeypatch.context() as patch, starting_as(4, VIEW_AND_INDEX):
        patch.setattr(Upgrades, "has_work", lambda self: False)
        world = LeaseWorld()
        holder = world.connect(3)
        world.execute(holder, "BEGIN", "LOCK TABLE t")
    began_us = world.loop.now_us
    session = world.connect(2)
    assert world.loop.now_us - began_us < 3_000_000
    world.execute(holder, "COMMIT")
    world.wait(30)
    assert world.execute(session, "SELECT k FROM v") == [(1,)]
    assert not texts.are_left(world.node(2).sql.leases.cached(None).catalog)
