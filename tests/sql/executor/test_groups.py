"""Co-located tables give the same results as others, and their DDL follows rules N1, N2, N5 and N8.

Their distribution over ranges is tested in `tests/cluster/test_groups.py`.
"""

from __future__ import annotations

from uuid import UUID

import pytest

from tests.support.sql.harness import Database, error_of, outcome, rows, run_async
from txndb.encoding.keys import (
    decode_group_prefix,
    decode_table_prefix,
    group_bucket,
    group_prefix,
    index_span_of,
    prefix_end,
)
from txndb.encoding.locations import IndexLocation

pytestmark = pytest.mark.slow

SCHEMA = """
    CREATE TABLESPACE g WITH (bucket_count = 5);
    CREATE TABLE tenants (t {key} PRIMARY KEY, name text UNIQUE) {place};
    CREATE TABLE items (t {key} REFERENCES tenants ON DELETE CASCADE ON UPDATE CASCADE, id int, a int, j jsonb,
        r int4range, code text, PRIMARY KEY (t, id), UNIQUE (t, code) DEFERRABLE) {place};
    CREATE INDEX by_a ON items (t DESC, a);
    CREATE UNIQUE INDEX by_expression ON items (t, (-id)) WHERE a > 2;
    CREATE INDEX outside ON items (a, (id + 1));
    CREATE INDEX ON items USING gin (j);
    CREATE INDEX ON items USING gist (r);
    CREATE TABLE notes (id int PRIMARY KEY, t {key}, item int, FOREIGN KEY (t, item) REFERENCES items) {place};
    INSERT INTO tenants SELECT k(i), 'name ' || i FROM generate_series(1, 20) i;
    INSERT INTO items SELECT k(i % 20 + 1), i, nullif(i % 7, 0), jsonb_build_array(i % 9), int4range(i, i + 3), i
        FROM generate_series(1, 400) i;
    INSERT INTO notes VALUES (1, k(8), 7);
    SET enable_sort = off; SET enable_seqscan = off"""
KEYS = {
    "int": "i",
    'text COLLATE "en-x-icu"': "chr(96 + i - i % 2 * 32)",
    "uuid": "md5(i::text)::uuid",
}
STATEMENTS = """
    SELECT * FROM items WHERE t = k(8) AND id = 7
    SELECT t, id FROM items ORDER BY t, id
    SELECT t, id FROM items ORDER BY t DESC, id DESC LIMIT 7 OFFSET 40
    SELECT id FROM items WHERE t = k(3) AND id > 300 ORDER BY id DESC
    SELECT id FROM items WHERE t = k(3) AND id IN (2, 42, 22, 5) ORDER BY id DESC
    SELECT t, id FROM items WHERE t IN (k(9), k(2), k(17), NULL) AND id < 99 ORDER BY t DESC, id DESC
    SELECT t, a, id FROM items WHERE t = ANY (ARRAY[k(9), k(2), k(17)]) ORDER BY t DESC, a, id LIMIT 30
    SELECT t FROM tenants WHERE t IN (k(9), k(2), k(17), k(4)) ORDER BY t
    SELECT t, id FROM items WHERE (t, id) > (k(5), 300) ORDER BY t, id LIMIT 20
    SELECT count(*) FROM items WHERE t IS NULL OR t = NULL
    SELECT id FROM items WHERE t = k(1) AND a IS NULL ORDER BY id
    SELECT t, count(*), max(id) FROM items GROUP BY t ORDER BY t
    SELECT t, -id FROM items WHERE a > 2 ORDER BY t, -id LIMIT 25
    SELECT id FROM items WHERE t = k(4) AND -id < -300 AND a > 2 ORDER BY -id
    SELECT id FROM items WHERE a = 3 AND id + 1 < 50 ORDER BY id
    SELECT sum(id) FROM items WHERE j @> '[4]'
    SELECT sum(id) FROM items WHERE j @> '[4]' OR t = k(5)
    SELECT sum(id) FROM items WHERE r && int4range(100, 120)
    SET enable_hashjoin = off; SET enable_mergejoin = off; SELECT sum(id) FROM tenants JOIN items USING (t)
    SET enable_mergejoin = on; SET enable_nestloop = off; SELECT sum(id) FROM tenants JOIN items USING (t)
    INSERT INTO tenants VALUES (k(21), 'name 1')
    INSERT INTO items (t, id) VALUES (k(8), 7)
    INSERT INTO items (t, id, code) VALUES (k(8), 1000, '7')
    INSERT INTO items (t, id) VALUES (k(22), 1)
    INSERT INTO items (t, id, a) VALUES (k(8), 7, 0), (k(8), 401, 1) ON CONFLICT (t, id) DO UPDATE SET a = 6 RETURNING a
    DELETE FROM tenants WHERE t = k(8)
    BEGIN; DELETE FROM tenants WHERE t = k(2); UPDATE tenants SET t = k(23) WHERE t = k(5); SELECT count(*) FROM items
    SELECT t, id FROM items WHERE a = 3 AND j @> '[4]' ORDER BY id
    SELECT t, id FROM items ORDER BY t, id LIMIT 4 FOR UPDATE
    LOCK items; COMMIT
    UPDATE items SET a = a + 1; SELECT count(*) FROM items WHERE a > 2 AND t = k(23)
    ALTER TABLE items ADD CHECK (id < 400)
    ALTER TABLE items ALTER a SET NOT NULL
    CREATE UNIQUE INDEX ON items (t, a)
    CREATE UNIQUE INDEX CONCURRENTLY late ON items (t, (id * 2))
    SELECT id FROM items WHERE t = k(7) AND id * 2 > 600 ORDER BY id * 2
    ALTER TABLE items ALTER a TYPE numeric; SELECT id FROM items WHERE t = k(7) AND a = 2 ORDER BY id
    ALTER TABLE items ADD x float8 DEFAULT random(); SELECT sum(id) FROM items WHERE j @> '[4]'
    ALTER INDEX by_a SET (bucket_count = 3); SELECT id FROM items WHERE t = k(7) AND a = 2 ORDER BY id
    REINDEX TABLE items; ANALYZE items; SELECT reltuples FROM pg_class WHERE relname IN ('items', 'late')
    ALTER TABLE items SET TABLESPACE pg_default; SELECT sum(id) FROM items WHERE j @> '[4]' AND t > k(3)
    ALTER TABLE items SET {place}; SELECT sum(id) FROM items WHERE j @> '[4]' AND t > k(3)
    ALTER TABLE items DROP CONSTRAINT items_pkey CASCADE; SELECT sum(id) FROM items WHERE t = k(7)
    ALTER TABLE items ADD PRIMARY KEY (id); SELECT sum(id) FROM items WHERE t = k(7)
    TRUNCATE tenants CASCADE; SELECT count(*) FROM items"""
PLACES = """SELECT relname, spcname FROM pg_class c LEFT JOIN pg_tablespace s ON s.oid = reltablespace
    WHERE relnamespace = 2200 AND relkind <> 'S' ORDER BY 1"""


async def session_after(script, database=None):
    session = await (database or Database()).session()
    done = await outcome(session, script)
    assert not done.error, done.message
    return session


async def notices_of(session, statement):
    session.notices.clear()
    await session.execute(statement)
    return [notice.message for notice in session.notices]


async def keys_in_group(database, group_id):
    prefix = group_prefix(group_id)
    return [key async for page in database.kv.snapshot().scan(prefix, prefix_end(prefix)) for key, _ in page]


@pytest.mark.quick
def test_group_keys_have_the_same_buckets_in_every_release():
    assert [group_bucket(n, 32) for n in range(-1, 11)] == [12, 0, 19, 7, 27, 15, 2, 22, 10, 30, 17, 5]
    assert [group_bucket(key, 256) for key in ("", "txndb", UUID(int=1).bytes)] == [238, 61, 215]


@pytest.mark.quick
@pytest.mark.parametrize("bucket", [0, 1, 255])
def test_a_key_in_a_group_names_its_table_and_its_span(bucket):
    index = IndexLocation(20_000, 20_001, 17_000, 256)
    key = index.prefixes[bucket] + b"\x28"
    assert decode_group_prefix(key) == (17_000, bucket)
    assert decode_table_prefix(key) == (20_000, 20_001, len(key) - 1)
    assert index_span_of(key) == index.spans[bucket]
    assert index.absolute(index.relative(key)) == key
    assert list(index.spans) == sorted(index.spans)


@pytest.mark.parametrize(
    "key",
    KEYS,
)
def test_colocated_tables_give_the_same_results_as_plain_ones(key):
    function = f"CREATE FUNCTION k(i int) RETURNS {key.split()[0]} IMMUTABLE RETURN {KEYS[key]};"
    places = ("TABLESPACE pg_default", "TABLESPACE g")

    async def compare():
        plain, colocated = [
            await session_after(function + SCHEMA.format(key=key, place=one)) for one in places
        ]
        errors = []
        for statement in STATEMENTS.strip().splitlines():
            expected = await outcome(plain, statement.format(place=places[0]))
            assert await outcome(colocated, statement.format(place=places[1])) == expected, statement
            errors += [expected.error] if expected.error else []
        assert errors == ["23505", "23505", "23505", "23503", "23503", "23514", "23502", "23505"]

    run_async(compare())


def test_a_tenants_rows_and_index_entries_share_a_bucket_and_are_collected_when_dropped():
    async def check():
        database = Database()
        session = await session_after(
            """CREATE TABLESPACE g; SET default_tablespace = g;
            CREATE TABLE a (t smallint PRIMARY KEY);
            CREATE TABLE b (t bigint, n int, PRIMARY KEY (t, n));
            CREATE INDEX resharded ON b (t DESC, (n + 1));
            INSERT INTO a VALUES (7); INSERT INTO b VALUES (7, 1)""",
            database,
        )
        group_id = (await database.catalog()).tablespace("g").id
        keys = await keys_in_group(database, group_id)
        assert [decode_group_prefix(key)[1] for key in keys] == [group_bucket(7, 32)] * 4
        for statement in (
            "ALTER INDEX resharded SET (bucket_count = 2)",
            "DROP TABLE a",
            "TRUNCATE b",
            "VACUUM",
        ):
            await session.execute(statement)
        assert await keys_in_group(database, group_id) == []

    run_async(check())


def test_ddl_says_what_stays_outside_the_group_and_the_catalog_shows_it():
    async def check():
        session = await session_after("CREATE TABLESPACE g")
        assert await notices_of(
            session, "CREATE TABLE t (a int, b int UNIQUE, UNIQUE (a, b)) TABLESPACE g"
        ) == ['table "t" stays outside tablespace "g" until it has a primary key']
        outside = ['index "t_b_key" stays outside tablespace "g"']
        assert await notices_of(session, "ALTER TABLE t ADD PRIMARY KEY (a)") == outside
        assert await notices_of(session, "TRUNCATE t") == []
        assert await notices_of(session, "CREATE INDEX inside ON t (a) TABLESPACE pg_default") == []
        assert await rows(session, PLACES) == [
            ("inside", "g"),
            ("t", "g"),
            ("t_a_b_key", "g"),
            ("t_b_key", None),
            ("t_pkey", "g"),
        ]
        assert await rows(session, "SELECT tablespace FROM pg_tables WHERE tablename = 't'") == [("g",)]

    run_async(check())


@pytest.mark.parametrize(
    ("statement", "code"),
    [
        ("CREATE TABLE x (k numeric PRIMARY KEY) TABLESPACE g", "0A000"),
        ("CREATE TABLE x (k char(3) PRIMARY KEY) TABLESPACE g", "0A000"),
        ("CREATE TABLE x (k int PRIMARY KEY USING HASH) TABLESPACE g", "0A000"),
        ("CREATE TABLE x (k text COLLATE loose PRIMARY KEY) TABLESPACE g", "0A000"),
        ("CREATE TABLE x (k date PRIMARY KEY); ALTER TABLE x SET TABLESPACE g", "0A000"),
        ("ALTER TABLE t ALTER k TYPE text COLLATE loose", "0A000"),
        ("ALTER TABLE t ALTER k TYPE name", "0A000"),
        ("ALTER INDEX t_pkey SET (bucket_count = 2)", "0A000"),
        ("CREATE TABLE x (k int) TABLESPACE missing", "42704"),
        ("CREATE VIEW v AS TABLE t; ALTER TABLE v SET TABLESPACE g", "42809"),
        ("SET default_tablespace = missing", "22023"),
        ("CREATE TABLESPACE g", "42710"),
        ("CREATE TABLESPACE pg_mine", "42939"),
        ("CREATE TABLESPACE h LOCATION '/mnt/fast'", "0A000"),
        ("CREATE TABLESPACE h WITH (bucket_count = 1)", "22023"),
        ("CREATE TABLESPACE h WITH (bucket_count = 257)", "22023"),
        ("CREATE TABLESPACE h WITH (seq_page_cost = 2)", "22023"),
        ("ALTER TABLESPACE g SET (bucket_count = 4)", "55000"),
        ("DROP TABLESPACE g", "55000"),
        ("DROP TABLESPACE missing", "42704"),
        (
            "CREATE TABLE p (k int PRIMARY KEY); CREATE TABLE x (k int PRIMARY KEY) INTERLEAVE IN PARENT p",
            "55000",
        ),
        ("CREATE TABLE x (k text) INTERLEAVE IN PARENT t", "42P16"),
        ("CREATE TABLE x (k int PRIMARY KEY) INTERLEAVE IN PARENT t", "42804"),
        ("CREATE TABLE x (k text PRIMARY KEY) ON DELETE CASCADE", "42601"),
    ],
)
def test_bad_definitions_are_refused(statement, code):
    async def check():
        session = await session_after("""
            CREATE TABLESPACE g; CREATE TABLE t (k text PRIMARY KEY) TABLESPACE g; INSERT INTO t VALUES ('a');
            CREATE COLLATION loose (provider = icu, locale = 'und-u-ks-level2', deterministic = false)""")
        assert (await error_of(session, statement)).code == code
        assert await rows(session, "SELECT k FROM t WHERE k = 'a'") == [("a",)]

    run_async(check())


def test_an_interleaved_table_joins_its_parents_group_with_a_foreign_key():
    async def check():
        session = await session_after("""
            CREATE TABLESPACE g; CREATE TABLE parent (id int PRIMARY KEY) TABLESPACE g;
            CREATE TABLE interleave (p int, n int, PRIMARY KEY (p, n)) INTERLEAVE IN PARENT parent ON DELETE CASCADE;
            INSERT INTO parent VALUES (1), (2); INSERT INTO interleave VALUES (1, 1), (2, 1);
            DELETE FROM parent WHERE id = 1""")
        assert await rows(session, "SELECT * FROM interleave") == [(2, 1)]
        assert (await error_of(session, "INSERT INTO interleave VALUES (1, 1)")).code == "23503"
        assert {place for _, place in await rows(session, PLACES)} == {"g"}

    run_async(check())


def test_new_partitions_follow_their_table_and_are_referenced_through_it():
    async def check():
        session = await session_after("""
            CREATE TABLESPACE g; CREATE TABLE p (t int, n int, PRIMARY KEY (t, n)) PARTITION BY LIST (n);
            CREATE TABLE old PARTITION OF p FOR VALUES IN (1);
            ALTER TABLE p SET TABLESPACE g;
            CREATE TABLE new PARTITION OF p FOR VALUES IN (2);
            CREATE TABLE c (t int, n int, FOREIGN KEY (t, n) REFERENCES p);
            INSERT INTO p VALUES (5, 1), (5, 2); INSERT INTO c TABLE p""")
        places = dict(await rows(session, PLACES))
        assert [places[name] for name in ("p", "old", "new")] == ["g", None, "g"]
        for statement in ("INSERT INTO c VALUES (6, 2)", "DELETE FROM new", "DELETE FROM old"):
            assert (await error_of(session, statement)).code == "23503"

    run_async(check())


@pytest.mark.quick
def test_a_tablespace_has_an_owner_and_privileges():
    async def check():
        database = Database()
        root = await session_after(
            """CREATE ROLE keeper LOGIN; CREATE ROLE guest LOGIN; GRANT CREATE ON SCHEMA public TO guest;
            CREATE TABLESPACE g OWNER keeper LOCATION ''""",
            database,
        )
        keeper, guest = [await database.session(user=name) for name in ("keeper", "guest")]
        create = "CREATE TABLE t (k int PRIMARY KEY) TABLESPACE h"
        for statement in ("SET (bucket_count = 4)", "RENAME TO h"):
            assert (await error_of(guest, f"ALTER TABLESPACE g {statement}")).code == "42501"
            await keeper.execute(f"ALTER TABLESPACE g {statement}")
        for statement in (create, "DROP TABLESPACE h", "CREATE TABLESPACE own"):
            assert (await error_of(guest, statement)).code == "42501"
        await keeper.execute("GRANT CREATE ON TABLESPACE h TO guest")
        await keeper.execute("COMMENT ON TABLESPACE h IS 'tenants'")
        await guest.execute(create)
        shown = """SELECT spcowner::regrole::text, spcacl::text, spcoptions::text,
            shobj_description(oid, 'pg_tablespace'), has_tablespace_privilege('guest', oid, 'CREATE')
            FROM pg_tablespace WHERE spcname = 'h'"""
        assert await rows(root, shown) == [
            ("keeper", "{keeper=C/keeper,guest=C/keeper}", "{bucket_count=4}", "tenants", True)
        ]
        assert (await error_of(root, "DROP ROLE keeper")).detail == "owner of tablespace h"
        for statement in (
            "REASSIGN OWNED BY keeper TO root",
            "DROP OWNED BY guest",
            "DROP ROLE keeper, guest",
        ):
            await root.execute(statement)
        await root.execute("DROP TABLESPACE h")
        assert await rows(root, "SELECT spcname FROM pg_tablespace") == [("pg_default",), ("pg_global",)]

    run_async(check())
