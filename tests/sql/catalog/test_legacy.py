"""Cluster versions before 5 store views, defaults and other definitions as SQL text.

These tests cover using such definitions, rewriting them after a rename, and migrating them to query trees.
"""

import msgspec
import pytest

from tests.support.sql.harness import Database, error_of, outcome, rows, run_async
from txndb.sql.catalog.descriptors import DEFAULTDB_ID
from txndb.sql.catalog.store import descriptor_key
from txndb.sql.compat import migrate_definitions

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
    """Return a relation's stored descriptor as a plain dict, to show what a node of an older release would read."""
    ((oid,),) = await rows(session, f"SELECT '{name}'::regclass::oid")
    (row,) = await db.kv.snapshot().get([descriptor_key(oid)])
    return msgspec.msgpack.decode(row)


async def write_as_older_node(db, descriptor):
    txn = db.kv.begin()
    txn.put(descriptor_key(descriptor["id"]), msgspec.msgpack.encode(descriptor))
    await db.services.leases.revoke(txn, await db.services.leases.acquire_at(db.kv.snapshot()))
    await txn.commit()


async def run_migration(db, log):
    """Run the background migration of definitions that are stored as SQL text.

    The migration reads the node's leased catalog, so a catalog query runs first to renew the lease.
    """
    await rows(await db.session(), "SELECT FROM pg_namespace")
    await migrate_definitions(db.services, log)


async def at_version_4():
    db = Database(version=4)
    session = await db.session()
    assert not (await outcome(session, SCHEMA)).error
    return db, session


def test_renaming_objects_rewrites_definitions_stored_as_sql_text_before_the_cluster_upgrade():
    async def run():
        db, session = await at_version_4()
        renames = """ALTER TABLE a RENAME x TO y; ALTER TYPE s.mood RENAME VALUE 'ok' TO 'fine';
            ALTER SCHEMA s RENAME TO r"""
        assert not (await outcome(session, renames)).error
        table = await stored(db, session, "a")
        defaults = [column.get("default") for column in table["columns"][:3]]
        assert defaults == [
            "nextval('a_id_seq'::regclass)",
            "nextval('r.numbers'::regclass)",
            "'fine'::r.mood",
        ]
        assert table["checks"][0]["expression"] == "(y > 0)"
        assert "twice(a.y)" in (await stored(db, session, "v"))["query"]
        assert await rows(session, "TABLE above") == [(2,)]

    run_async(run())


@pytest.mark.parametrize("by_ddl", [False, True])
def test_column_rename_does_not_rewrite_a_view_that_was_migrated_to_a_query_tree(by_ddl):
    async def run():
        db, session = await at_version_4()
        await db.upgrade(5)
        await (rows(session, "CREATE TABLE other ()") if by_ddl else run_migration(db, print))
        view = await stored(db, session, "v")
        assert isinstance(view["query"], list)
        assert not (await outcome(session, "ALTER TABLE a RENAME x TO y; INSERT INTO a DEFAULT VALUES")).error
        assert await stored(db, session, "v") == view
        assert await rows(session, "SELECT * FROM above ORDER BY 1") == [(2,), (4,)]

    run_async(run())


def test_natural_join_in_a_view_stored_as_sql_text_ignores_a_column_added_later():
    async def run():
        db, session = await at_version_4()
        await write_as_older_node(
            db, await stored(db, session, "v") | {"query": "SELECT x FROM a NATURAL JOIN b"}
        )
        await rows(session, "ALTER TABLE b ADD x int")
        assert await rows(session, "TABLE v") == [(1,)]

    run_async(run())


def test_migration_logs_and_keeps_an_invalid_view_without_blocking_ddl():
    async def run():
        db, session = await at_version_4()
        await write_as_older_node(db, await stored(db, session, "above") | {"query": "SELECT gone FROM v"})
        await db.upgrade(5)
        log = []
        await run_migration(db, log.append)
        assert log[0] == 'a definition of "above" is no longer valid, and is kept as text: SELECT gone FROM v'
        assert (await stored(db, session, "above"))["query"] == "SELECT gone FROM v"
        assert (await error_of(session, "TABLE above")).code == "42P17"
        assert not (
            await outcome(session, "ALTER TABLE a RENAME x TO y; CREATE OR REPLACE VIEW above AS TABLE v")
        ).error
        assert await rows(session, "TABLE above") == [(2,)]

    run_async(run())


def test_stored_format_of_a_view_definition_is_stable():
    """Changing the stored form of a view's query tree requires a new format version and a migration."""

    async def run():
        db = Database(version=5)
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


def test_view_too_deep_to_store_as_sql_text_is_rejected_before_the_cluster_upgrade():
    async def run():
        db, session = await at_version_4()
        create = "CREATE VIEW deep AS SELECT 1" + " UNION SELECT 1 EXCEPT SELECT 2" * 50
        assert (await error_of(session, create)).code == "54001"
        await db.upgrade(5)
        await rows(session, create)
        assert await rows(session, "TABLE deep") == [(1,)]

    run_async(run())


EXTENSIONS = """SELECT extname, nspname FROM pg_extension JOIN pg_namespace n ON n.oid = extnamespace
    WHERE extname <> 'plpgsql' ORDER BY 1"""


async def stored_database(db):
    (row,) = await db.kv.snapshot().get([descriptor_key(DEFAULTDB_ID)])
    return msgspec.msgpack.decode(row)


async def with_extensions():
    db, session = await at_version_4()
    session = await db.session()
    create = """CREATE EXTENSION citext; CREATE EXTENSION pgcrypto; CREATE TABLE mail (address citext);
        CREATE VIEW mine AS SELECT 1 AS one FROM mail WHERE address = 'Me'"""
    assert not (await outcome(session, create)).error
    return db, session


def test_extensions_are_stored_as_a_list_of_names_before_the_cluster_upgrade():
    async def run():
        db, session = await with_extensions()
        assert "OPERATOR" not in (await stored(db, session, "mine"))["query"]
        assert (await error_of(session, "DROP EXTENSION citext")).code == "2BP01"
        assert (await error_of(session, "ALTER EXTENSION citext SET SCHEMA s")).code == "0A000"
        assert not (
            await outcome(session, "DROP EXTENSION pgcrypto; CREATE EXTENSION pg_trgm SCHEMA s")
        ).error
        assert "are not stored before" in session.notices[-1].message
        assert (await stored_database(db))["extensions"] == ["citext", "pg_trgm"]
        assert await rows(session, EXTENSIONS) == [("citext", "public"), ("pg_trgm", "public")]
        async for batch in db.kv.snapshot().scan(descriptor_key(0), descriptor_key(2**40)):
            assert "extension" not in {msgspec.msgpack.decode(row)["type"] for _, row in batch}
        await write_as_older_node(db, await stored_database(db) | {"extensions": ["uuid-ossp"]})
        assert await rows(session, EXTENSIONS) == [("uuid-ossp", "public")]

    run_async(run())


@pytest.mark.parametrize("first", ["", "DROP EXTENSION pgcrypto", "ALTER EXTENSION pgcrypto SET SCHEMA s"])
def test_migration_converts_extension_names_to_descriptors(first):
    async def run():
        db, session = await with_extensions()
        await db.upgrade(5)
        await (rows(session, first) if first else run_migration(db, print))
        assert "extensions" not in await stored_database(db)
        await rows(session, "ALTER EXTENSION citext SET SCHEMA s")
        assert (await error_of(session, "DROP EXTENSION citext")).code == "2BP01"
        pgcrypto = [] if "DROP" in first else [("pgcrypto", "s" if first else "public")]
        assert await rows(session, EXTENSIONS) == [("citext", "s"), *pgcrypto]

    run_async(run())


def test_foreign_key_back_references_and_index_expression_values_are_stored_for_older_nodes():
    async def run():
        db, session = await at_version_4()
        made = """ALTER TABLE b ADD PRIMARY KEY (id); CREATE TABLE c (id int REFERENCES b, whole b);
            CREATE UNIQUE INDEX ON b ((id + 1))"""
        assert not (await outcome(session, made)).error
        parent, child = await stored(db, session, "b"), await stored(db, session, "c")
        assert (parent["referenced_by"], parent["is_column_type"]) == ([child["id"]], True)
        assert not any("virtual" in column for column in parent["columns"])
        assert not (await outcome(session, "DROP TABLE c")).error
        assert "referenced_by" not in await stored(db, session, "b")
        await db.upgrade(5)
        later = """CREATE UNIQUE INDEX ON b ((id * 2)); ALTER TABLE b ADD y int DEFAULT 3; REINDEX TABLE b;
            UPDATE b SET id = 7 WHERE id = 1; INSERT INTO b VALUES (1)"""
        assert not (await outcome(session, later)).error
        assert await rows(session, "SELECT * FROM b WHERE id + 1 = 8") == [(7, 3)]
        assert await rows(session, "SELECT * FROM b WHERE id * 2 < 5 ORDER BY id") == [(1, 3), (2, 3)]

    run_async(run())


def test_function_with_an_invalid_setting_from_an_older_release_still_runs():
    async def run():
        db, session = await at_version_4()
        await rows(session, "CREATE FUNCTION f() RETURNS int LANGUAGE sql SET work_mem = '1MB' AS 'SELECT 1'")
        ((oid,),) = await rows(session, "SELECT 'f'::regproc::oid")
        (row,) = await db.kv.snapshot().get([descriptor_key(oid)])
        await write_as_older_node(db, msgspec.msgpack.decode(row) | {"settings": [["work_mem", "banana"]]})
        assert await rows(session, "SELECT f()") == [(1,)]

    run_async(run())
