"""Reference tables give the same results as others, and every write to one reaches its readers (rule N9).

Several nodes, and the requests that readers save, are tested in `tests/cluster/test_reference_tables.py`.
"""

from __future__ import annotations

import asyncio

import pytest

from tests.support.sql.harness import Database, error_of, outcome, rows, run_async
from txndb.memory.budget import MemoryKind
from txndb.sql.executor.references import cache, view
from txndb.sql.session.blocks import reference_tables

REFERENCE = "TABLESPACE txndb_reference"
SCHEMA = """
    CREATE TABLE items (id int PRIMARY KEY, code text UNIQUE, a int, j jsonb, r int4range,
        parent int REFERENCES items) {place};
    CREATE INDEX by_a ON items (a DESC, id);
    CREATE INDEX ON items ((-id)) WHERE a > 2;
    CREATE INDEX ON items (code, a) WITH (bucket_count = 3);
    CREATE INDEX ON items USING gin (j);
    CREATE INDEX ON items USING gist (r);
    CREATE TABLE bare (n int) {place};
    CREATE TABLE notes (id int PRIMARY KEY, item bigint REFERENCES items ON UPDATE CASCADE,
        code text REFERENCES items (code) DEFERRABLE INITIALLY DEFERRED);
    INSERT INTO items SELECT i, 'c' || nullif(i, 9), nullif(i % 7, 0), jsonb_build_array(i % 9), int4range(i, i + 3)
        FROM generate_series(1, 400) i;
    INSERT INTO bare VALUES (1), (1), (NULL);
    INSERT INTO notes SELECT i, nullif(i % 5, 0) FROM generate_series(1, 20) i;
    CREATE FUNCTION bump() RETURNS bigint LANGUAGE sql
        AS 'UPDATE items SET a = a + 1 WHERE id = 1; SELECT sum(a) FROM items';
    CREATE FUNCTION total() RETURNS bigint LANGUAGE sql STABLE AS 'SELECT 1; SELECT sum(a) FROM items';
    SET enable_sort = off; SET enable_seqscan = off"""
QUERIES = """
    SELECT * FROM items WHERE id = 7
    SELECT * FROM items WHERE id = 0 OR id = NULL
    SELECT id FROM items WHERE id IN (9, 2, NULL, 1000) ORDER BY id DESC
    SELECT id, a FROM items WHERE code = 'c12' OR code IS NULL ORDER BY id
    SELECT id FROM items ORDER BY id
    SELECT id FROM items ORDER BY id DESC LIMIT 150 OFFSET 40
    SELECT id FROM items WHERE id > 300 AND id % 3 = 0 ORDER BY id DESC LIMIT 20
    SELECT id FROM items WHERE id > 300 AND id < 200
    SELECT a, id FROM items WHERE a IN (2, 5) AND id < 99 ORDER BY a DESC, id
    SELECT id FROM items WHERE a IS NULL ORDER BY id LIMIT 32
    SELECT a, count(*), max(id) FROM items GROUP BY a ORDER BY a
    SELECT DISTINCT a FROM items ORDER BY a DESC
    SELECT count(*), min(id), max(code), total() FROM items
    SELECT code FROM items WHERE code > 'c3' ORDER BY code, a LIMIT 9
    SELECT id FROM items WHERE -id < -390 AND a > 2 ORDER BY -id
    SELECT sum(id) FROM items WHERE j @> '[4]' OR a = 3
    SELECT sum(id) FROM items WHERE r && int4range(100, 120)
    SELECT id FROM items WHERE 10 / (id - 300) < 1 ORDER BY id LIMIT 3
    SELECT id FROM items WHERE 10 / (id - 300) < 1
    SELECT n.id, i.code FROM notes n LEFT JOIN items i ON i.id = n.item ORDER BY 1
    SELECT n.id, count(*) FROM notes n JOIN items i ON i.a = n.item GROUP BY 1 ORDER BY 1
    SELECT id FROM notes n WHERE EXISTS (SELECT FROM items WHERE a = n.id) ORDER BY 1
    SELECT id, (SELECT max(id) FROM items WHERE a = n.item) FROM notes n ORDER BY 1
    SELECT n FROM bare ORDER BY n"""
CHANGES = """
    INSERT INTO notes VALUES (21, 7, 'c8'), (22, NULL, NULL)
    INSERT INTO notes VALUES (23, 1000, NULL)
    INSERT INTO notes VALUES (23, 1, 'none')
    INSERT INTO notes SELECT i, i FROM generate_series(100, 401) i
    UPDATE notes SET item = item + 398
    INSERT INTO items (id, parent) VALUES (500, 501), (501, 1); INSERT INTO notes VALUES (30, 500)
    DELETE FROM items WHERE id = 1
    DELETE FROM items WHERE id = 399; INSERT INTO notes VALUES (31, 399)
    UPDATE items SET id = 600 WHERE id = 2; SELECT sum(item) FROM notes
    UPDATE items i SET a = o.a FROM items o WHERE o.id = i.id + 1; SELECT sum(a * id) FROM items
    SELECT id, a, bump(), total() FROM items WHERE id < 5 ORDER BY id
    BEGIN; SAVEPOINT s; UPDATE items SET a = 0; ROLLBACK TO s; SELECT sum(a) FROM items; COMMIT; SELECT total()
    SELECT id FROM items WHERE id < 9 ORDER BY id FOR UPDATE SKIP LOCKED
    BEGIN; LOCK items; UPDATE bare SET n = 2; COMMIT; TABLE bare
    ALTER TABLE items ADD x int DEFAULT 4; SELECT sum(x) FROM items
    ALTER TABLE items ALTER x TYPE numeric USING x + 0.5; SELECT sum(x) FROM items
    CREATE INDEX CONCURRENTLY late ON items ((id * 2))
    SELECT id FROM items WHERE id * 2 > 790 ORDER BY id * 2
    ALTER TABLE items SET TABLESPACE pg_default; UPDATE items SET a = 1 WHERE id = 7; ALTER TABLE items SET {place}"""
PLACES = """SELECT relname, spcname FROM pg_class c LEFT JOIN pg_tablespace s ON s.oid = reltablespace
    WHERE relnamespace = 2200 ORDER BY 1"""
PRICES = f"CREATE TABLE prices (id int PRIMARY KEY, price int) {REFERENCE}; INSERT INTO prices VALUES (1, 10)"
BEGINS = ["BEGIN", "BEGIN READ ONLY", "BEGIN ISOLATION LEVEL READ COMMITTED"]


async def session_after(script, database=None):
    session = await (database or Database()).session()
    done = await outcome(session, script)
    assert not done.error, done.message
    return session


def lines_of(script, place=""):
    return script.format(place=place).strip().splitlines()


async def history(place, isolation):
    session = await session_after(SCHEMA.format(place=place))
    await session.execute(f"SET default_transaction_isolation = '{isolation}'")
    queries = lines_of(QUERIES)
    in_block = [f"BEGIN; {query}" for query in queries]
    statements = [*queries, *(one for query in in_block for one in (query, "COMMIT"))]
    outcomes = [await outcome(session, one) for one in (*statements, *lines_of(CHANGES, place), *queries)]
    for value in (7, None, 1000):
        outcomes.append(await rows(session, "SELECT a FROM items WHERE id = $1", value))
        outcomes.append(await rows(session, "SELECT id FROM items WHERE id % 100 = $1 ORDER BY 1", value))
        outcomes.append(await rows(session, "SELECT id FROM items WHERE id = ANY ($1::int[])", [value]))
    return outcomes


@pytest.mark.slow
@pytest.mark.parametrize(
    ("isolation", "index_bytes_max"),
    [
        ("read committed", 1 << 20),
        ("serializable", 30_000),
        ("serializable", 1 << 20),
    ],
)
def test_the_tablespace_changes_no_result(isolation, index_bytes_max, monkeypatch):
    monkeypatch.setattr(view, "PAGE_PAIRS", 32)
    monkeypatch.setattr(cache, "INDEX_BYTES_MAX", index_bytes_max)
    expected = run_async(history("TABLESPACE pg_default", isolation))
    assert {getattr(one, "error", "") or "" for one in expected} == {"", "22012", "23503"}
    assert run_async(history(REFERENCE, isolation)) == expected


@pytest.mark.slow
@pytest.mark.parametrize(
    "write",
    [
        "UPDATE prices SET price = 11",
        "INSERT INTO prices VALUES (1, 11) ON CONFLICT (id) DO UPDATE SET price = 11",
        "MERGE INTO prices USING (SELECT 1 k) s ON id = k WHEN MATCHED THEN UPDATE SET price = 11",
        "WITH w AS (UPDATE prices SET price = 11) SELECT 1",
        "UPDATE priced SET price = 11",
        "UPDATE levels SET price = 11",
        "INSERT INTO requests VALUES (11)",
        "DO 'BEGIN UPDATE prices SET price = 11; BEGIN DELETE FROM prices; PERFORM 1 / 0; "
        "EXCEPTION WHEN OTHERS THEN NULL; END; END'",
        "BEGIN; SAVEPOINT s; UPDATE prices SET price = 11; RELEASE s; SAVEPOINT t; ROLLBACK TO t; COMMIT",
        "CREATE TEMPORARY TABLE scratch (n int); UPDATE prices SET price = 11",
        "TRUNCATE prices; INSERT INTO prices VALUES (1, 11)",
        "ALTER TABLE prices ALTER id TYPE bigint, DROP price; ALTER TABLE prices ADD price int DEFAULT 11",
    ],
)
def test_every_kind_of_write_reaches_a_reader_that_has_cached_the_table(write):
    async def check():
        database = Database()
        writer = await session_after(
            f"""{PRICES}; CREATE VIEW priced AS SELECT id, price FROM prices;
            CREATE TABLE levels (price int PRIMARY KEY); INSERT INTO levels VALUES (10);
            ALTER TABLE prices ADD FOREIGN KEY (price) REFERENCES levels ON UPDATE CASCADE;
            CREATE TABLE requests (price int);
            CREATE FUNCTION apply() RETURNS trigger LANGUAGE plpgsql
                AS 'BEGIN UPDATE levels SET price = NEW.price; RETURN NULL; END';
            CREATE CONSTRAINT TRIGGER apply AFTER INSERT ON requests INITIALLY DEFERRED
                FOR EACH ROW EXECUTE FUNCTION apply()""",
            database,
        )
        if "levels" not in write and "requests" not in write:
            await session_after("INSERT INTO levels VALUES (11)", database)
        if write.startswith("ALTER"):
            await writer.execute("DROP VIEW priced")
        reader = await database.session()
        assert await rows(reader, "SELECT price FROM prices WHERE id = 1") == [(10,)]
        assert database.services.references.size_bytes > cache.TABLE_BYTES
        assert not (await outcome(writer, write)).error
        assert await rows(reader, "SELECT price FROM prices WHERE id = 1") == [(11,)]

    run_async(check())


@pytest.mark.slow
@pytest.mark.parametrize("before", ["SELECT", "TRUNCATE prices"])
def test_copy_and_its_bulk_load_reach_readers(before):
    async def check():
        session = await session_after(PRICES)
        count = "SELECT count(*) FROM prices WHERE id > 1"
        assert await rows(session, count) == [(0,)]
        await outcome(session, f"BEGIN; {before}")
        copy = (await session.execute("COPY prices FROM STDIN")).copy
        await copy.write(b"".join(b"%d\t1\n" % number for number in range(2, 1502)))
        await copy.finish()
        assert (copy.loader is not None) == (before != "SELECT")
        assert await rows(session, count) == [(1500,)]
        await session.execute("COMMIT")
        assert await rows(session, count) == [(1500,)]

    run_async(check())


@pytest.mark.slow
def test_concurrent_statements_by_key_are_not_batched_and_lose_no_update():
    async def check():
        database = Database()
        sessions = [await session_after(PRICES, database), await database.session(), await database.session()]

        async def raise_price(session):
            await session.execute("SET deadlock_timeout = '1ms'")
            for _ in range(4):
                assert not (await outcome(session, "UPDATE prices SET price = price + 1 WHERE id = 1")).error

        await asyncio.gather(*map(raise_price, sessions))
        assert await rows(sessions[0], "SELECT price FROM prices WHERE id = 1") == [(22,)]

    run_async(check())


def test_only_a_committed_write_changes_the_catalog():
    async def check():
        database = Database()
        session = await session_after(PRICES, database)
        version = (await database.catalog()).version
        for script in (
            "UPDATE prices SET price = 0 WHERE id = 2",
            "BEGIN; SELECT FROM prices FOR UPDATE; LOCK prices; COMMIT",
            "BEGIN; SAVEPOINT s; DELETE FROM prices; ROLLBACK TO s; COMMIT",
            "BEGIN; DELETE FROM prices; ROLLBACK",
        ):
            assert not (await outcome(session, script)).error
        assert (await database.catalog()).version == version
        assert await rows(session, "TABLE prices") == [(1, 10)]

    run_async(check())


def test_a_table_that_returns_is_not_read_from_its_earlier_copy():
    async def check():
        session = await session_after(f"{PRICES}; CREATE TABLESPACE g WITH (bucket_count = 2)")
        for price, tablespace in enumerate(("pg_default", "g")):
            await session.execute("TABLE prices")
            await session.execute(f"ALTER TABLE prices SET TABLESPACE {tablespace}")
            await session.execute(f"UPDATE prices SET price = {price}")
            await session.execute(f"ALTER TABLE prices SET {REFERENCE}")
            assert await rows(session, "TABLE prices") == [(1, price)]
        await session.execute("DROP TABLESPACE g")

    run_async(check())


@pytest.mark.slow
@pytest.mark.parametrize("begin", BEGINS)
def test_an_uncommitted_write_neither_shows_nor_blocks_a_reader(begin):
    async def check():
        database = Database()
        await session_after(PRICES, database)
        writer = await session_after("BEGIN; UPDATE prices SET price = 11", database)
        reader = await session_after(begin, database)
        assert await rows(reader, "TABLE prices") == [(1, 10)]
        assert await rows(writer, "TABLE prices") == [(1, 11)]
        await reader.execute("COMMIT")
        await writer.execute("COMMIT")
        assert await rows(reader, "TABLE prices") == [(1, 11)]

    run_async(check())


def test_locking_clauses_and_lock_table_still_lock():
    async def check():
        database = Database()
        holder = await session_after(f"{PRICES}; COMMIT; TABLE prices", database)
        other = await database.session()
        for lock in ("SELECT FROM prices WHERE id = 1 FOR SHARE", "LOCK prices IN SHARE MODE"):
            assert not (await outcome(holder, f"BEGIN; {lock}")).error
            assert (await error_of(other, "SELECT FROM prices FOR UPDATE NOWAIT")).code == "55P03"
            await holder.execute("COMMIT")

    run_async(check())


@pytest.mark.slow
def test_the_cache_keeps_to_its_size_and_evicts_only_idle_tables():
    async def check():
        database = Database()
        session = await database.session()
        references = database.services.references
        now_us = [0]
        references._monotonic_us = lambda: now_us[0]
        references.bytes_max = 50_000
        for name, count in {"a": 300, "b": 301, "large": 1000}.items():
            await session.execute(f"CREATE TABLE {name} {REFERENCE} AS SELECT generate_series(1, {count}) n")

        async def cached_after(name, count):
            assert await rows(session, f"SELECT count(*) FROM {name}") == [(count,)]
            assert database.services.budget.bytes_by_kind[MemoryKind.REFERENCE_TABLES] <= 50_000
            return [len(index.keys) for one in references._tables.values() for index in one.indexes.values()]

        assert await cached_after("large", 1000) == []
        assert await cached_after("a", 300) == await cached_after("b", 301) == [300]
        now_us[0] += cache.IDLE_US + 1
        assert await cached_after("b", 301) == [301]

    run_async(check())


def test_a_read_takes_locks_if_the_versions_at_its_lease_were_collected(monkeypatch):
    async def check():
        database = Database()
        session = await session_after(f"{PRICES}; CREATE TABLE c (id int REFERENCES prices)", database)
        stored = database.kv.snapshot

        async def refuse(*_):
            raise view.SnapshotTooOldError("collected")

        def collected(*_):
            snapshot = stored(stored().fix())
            snapshot._read = refuse
            return snapshot

        monkeypatch.setattr(reference_tables, "_stored_rows", lambda *_: collected)
        assert (await outcome(session, "INSERT INTO c VALUES (1); TABLE prices")).rows == [["1", "10"]]
        assert (await error_of(session, "INSERT INTO c VALUES (2)")).code == "23503"

    run_async(check())


def test_the_catalog_shows_the_tablespace_only_while_it_has_a_table():
    async def check():
        session = await session_after("CREATE TABLESPACE txndb_reference OWNER root LOCATION ''")
        names = "SELECT spcname FROM pg_tablespace WHERE spcname !~ '^pg_'"
        assert await rows(session, names) == []
        await session.execute("SET default_tablespace = txndb_reference")
        await session.execute("CREATE TABLE t (k int PRIMARY KEY)")
        await session.execute("CREATE TABLE u (k int) TABLESPACE pg_default")
        assert await rows(session, names) == [("txndb_reference",)]
        assert await rows(session, PLACES) == [
            ("t", "txndb_reference"),
            ("t_pkey", "txndb_reference"),
            ("u", None),
        ]
        shown = """SELECT tablespace, pg_tablespace_size(tablespace) > 0,
            has_tablespace_privilege(tablespace, 'CREATE') FROM pg_tables WHERE tablename = 't'"""
        assert await rows(session, shown) == [("txndb_reference", True, True)]
        await session.execute("CREATE TEMPORARY TABLE scratch (k int)")
        await session.execute("ALTER TABLE t SET TABLESPACE pg_default")
        await session.execute("DROP TABLESPACE txndb_reference")
        assert await rows(session, names) == []

    run_async(check())


def test_what_cannot_be_a_reference_table_is_refused():
    async def check():
        session = await session_after(
            f"""{PRICES}; CREATE TABLE p (id int NOT NULL, price int) PARTITION BY LIST (id);
            CREATE TABLE plain (); CREATE TABLESPACE g"""
        )
        unsupported = f"""
            ALTER TABLE p SET {REFERENCE}
            CREATE TABLE q (k int) PARTITION BY LIST (k) {REFERENCE}
            CREATE TABLE q PARTITION OF p DEFAULT {REFERENCE}
            ALTER TABLE p ATTACH PARTITION prices DEFAULT
            CREATE TABLE q () INHERITS (prices)
            ALTER TABLE prices INHERIT plain
            CREATE TEMPORARY TABLE q (k int) {REFERENCE}
            CREATE MATERIALIZED VIEW q {REFERENCE} AS SELECT 1
            CREATE DATABASE d {REFERENCE}
            CREATE {REFERENCE} WITH (bucket_count = 4)
            CREATE {REFERENCE} OWNER postgres
            ALTER {REFERENCE} RENAME TO other
            ALTER {REFERENCE} SET (bucket_count = 4)"""
        for statement in lines_of(unsupported):
            assert (await error_of(session, statement)).code == "0A000", statement
        assert (await error_of(session, f"DROP {REFERENCE}")).code == "55000"
        assert (await error_of(session, "ALTER TABLESPACE g RENAME TO txndb_reference")).code == "42710"

    run_async(check())
