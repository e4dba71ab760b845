"""Hash-sharded indexes give the same results as plain ones.

Their distribution over ranges is tested in `tests/cluster/test_hash_sharding.py`.
"""

from __future__ import annotations

from collections import Counter

import pytest

from tests.support.sql.harness import Database, error_of, outcome, rows, run_async
from txndb.encoding.keys import bucket_of, encode_int, encode_str
from txndb.sql.executor.operators import bucket_merge
from txndb.sql.executor.operators.scan import SpanScan

pytestmark = pytest.mark.slow

SCHEMA = """
    CREATE TABLE t (id int PRIMARY KEY {0}, a int, n numeric, c char(4), j jsonb, UNIQUE (n, id) {0});
    CREATE INDEX ON t (a DESC, c) {0};
    CREATE INDEX ON t (n) {0};
    CREATE UNIQUE INDEX ON t ((-id)) {0} WHERE a > 2;
    CREATE INDEX ON t USING gin (j);
    CREATE TABLE child (p int REFERENCES t ON DELETE CASCADE ON UPDATE CASCADE, k int, PRIMARY KEY (p, k) {0},
        u int UNIQUE {0} DEFERRABLE);
    INSERT INTO t SELECT i, nullif(i % 7, 0), round(i % 5, i % 3), chr(97 + i % 3), jsonb_build_array(i % 9)
        FROM generate_series(1, 400) i;
    INSERT INTO child SELECT i / 3 + 1, i % 3, i FROM generate_series(0, 200) i;
    SET enable_sort = off; SET enable_seqscan = off"""
STATEMENTS = """
    SELECT * FROM t WHERE id = 7
    SELECT id FROM t ORDER BY id
    SELECT id FROM t ORDER BY id DESC LIMIT 7 OFFSET 40
    SELECT id FROM t WHERE id > 390 AND a <> 3 ORDER BY id LIMIT 5
    SELECT id FROM t WHERE id % 97 = 0 ORDER BY id DESC LIMIT 3
    SELECT id FROM t WHERE id IN (9, 300, 2, 1000) ORDER BY id DESC
    SELECT min(id), max(id), min(a), max(a), count(*) FROM t
    SELECT max(id) FROM t WHERE id < 0
    SELECT a, c, id FROM t WHERE a IN (1, 5) ORDER BY a DESC, c, id LIMIT 70
    SELECT id FROM t WHERE a IS NULL AND c = 'b' ORDER BY id
    SELECT n, id FROM t WHERE n IN (1.000, 3) ORDER BY n DESC, id DESC
    SELECT n, id FROM t WHERE (n, id) > (2.0, 350) ORDER BY n, id LIMIT 20
    SELECT a, count(*) FROM t GROUP BY a ORDER BY a DESC
    SELECT id FROM t WHERE -id < -390 AND a > 2 ORDER BY -id
    SELECT sum(id) FROM t WHERE j @> '[4]' OR id = 5
    SELECT sum(id) FROM t WHERE j @> '[4]'
    SELECT id FROM t WHERE ctid = '(0,12)'
    SELECT id, (SELECT k FROM child WHERE p = id ORDER BY k DESC LIMIT 1) FROM t WHERE id < 9 ORDER BY id
    SET enable_hashjoin = off; SET enable_mergejoin = off; SELECT sum(u) FROM t JOIN child ON p = id WHERE a = 1
    SET enable_mergejoin = on; SET enable_nestloop = off; SELECT sum(u * id) FROM t JOIN child ON p = id
    INSERT INTO t (id) VALUES (8)
    INSERT INTO t (id, a) VALUES (8, 0), (401, 1) ON CONFLICT (id) DO UPDATE SET a = 6 RETURNING id, a
    INSERT INTO child VALUES (999, 0)
    INSERT INTO child VALUES (1, 9, 5)
    BEGIN; DELETE FROM t WHERE id IN (2, 3); UPDATE t SET id = -1 WHERE id = 5; SELECT * FROM child ORDER BY p, k
    SELECT id FROM t ORDER BY id LIMIT 4 FOR UPDATE
    COMMIT
    ALTER TABLE t ALTER id TYPE bigint; SELECT id FROM t ORDER BY id LIMIT 9
    ALTER TABLE t ADD r float8 DEFAULT random(); SELECT id FROM t WHERE a = 2 ORDER BY c, id
    REINDEX TABLE t; SELECT id FROM t WHERE j @> '[4]' AND n = 1 ORDER BY id
    TRUNCATE t CASCADE; INSERT INTO t (id) VALUES (2), (1), (3); SELECT id FROM t ORDER BY id"""
OPTIONS = "SELECT relname, reloptions FROM pg_class WHERE relkind = 'i' AND relnamespace = 2200 ORDER BY 1"


async def session_after(script: str):
    database = Database()
    session = await database.session()
    done = await outcome(session, script)
    assert not done.error, done.message
    return session


@pytest.mark.quick
def test_keys_hash_to_the_same_buckets_in_every_release():
    assert [bucket_of(encode_int(n), 8) for n in range(12)] == [5, 3, 1, 2, 2, 2, 0, 6, 3, 6, 2, 1]
    assert [bucket_of(encode_str(text), 256) for text in ("", "txndb")] == [238, 61]


@pytest.mark.quick
@pytest.mark.parametrize("step", [1, 8, 256, 65_536, 1_000_000, 86_400_000_000])
def test_evenly_spaced_values_spread_evenly_across_buckets(step):
    counts = Counter(bucket_of(encode_int(n * step), 8) for n in range(2000))
    assert len(counts) == 8 and max(counts.values()) < 300


@pytest.mark.parametrize(
    "clause",
    ["USING HASH", "WITH (bucket_count = 3)"],
)
def test_sharded_indexes_give_the_same_results_as_plain_indexes(clause, monkeypatch):

    async def compare():
        plain, sharded = await session_after(SCHEMA.format("")), await session_after(SCHEMA.format(clause))
        errors = []
        for statement in STATEMENTS.strip().splitlines():
            expected = await outcome(plain, statement)
            assert await outcome(sharded, statement) == expected, statement
            errors += [expected.error] if expected.error else []
        assert errors == ["23505", "23503", "23505"]

    run_async(compare())


def test_limit_on_a_hash_sharded_index_fetches_few_entries_per_bucket_in_one_round_trip(monkeypatch):
    top_up, asked = bucket_merge.BucketMerge._top_up, []
    monkeypatch.setattr(
        bucket_merge.BucketMerge, "_top_up", lambda *args: asked.append(args[2]) or top_up(*args)
    )

    async def read():
        session = await session_after(SCHEMA.format("USING HASH") + "; RESET ALL")
        query = "SELECT id FROM t ORDER BY id DESC LIMIT 10"
        assert await rows(session, query) == [(n,) for n in range(400, 390, -1)]
        assert await rows(session, "SELECT min(id) FROM t") == [(1,)]
        assert "Merged Buckets: 8" in str(await rows(session, f"EXPLAIN {query}"))

    run_async(read())
    assert asked == [5, 1]


def test_bucket_count_is_inherited_and_can_be_changed_without_losing_rows():
    async def define():
        session = await session_after("""
            CREATE TABLE p (id int, v int, PRIMARY KEY (id) USING HASH WITH (bucket_count = 2)) PARTITION BY LIST (id);
            CREATE INDEX ON p (v) USING HASH;
            CREATE TABLE a (id int NOT NULL, v int); INSERT INTO a VALUES (1, 5), (2, 6), (3, 7);
            ALTER TABLE p ATTACH PARTITION a DEFAULT;
            CREATE TABLE b (LIKE a INCLUDING ALL); INSERT INTO b TABLE a;
            ALTER INDEX b_pkey SET (bucket_count = 5); ALTER INDEX b_v_idx RESET (bucket_count);
            CREATE TABLE c AS TABLE a; CREATE UNIQUE INDEX c_pkey ON c (id) WITH (bucket_count = 4);
            ALTER TABLE c ADD PRIMARY KEY USING INDEX c_pkey; CREATE INDEX c_v ON c USING hash (v);
            SET enable_seqscan = off; SET enable_sort = off""")
        expected = {"a_pkey": 2, "a_v_idx": 8, "b_pkey": 5, "b_v_idx": 0, "c_pkey": 4, "c_v": 0}
        assert await rows(session, OPTIONS) == [
            (k, [f"bucket_count={n}"] if n else None) for k, n in expected.items()
        ]
        for name, count in expected.items():
            query = f"SELECT id FROM {name[0]} ORDER BY {'id' if 'pkey' in name else 'v'} DESC"
            assert await rows(session, query) == [(3,), (2,), (1,)]
            plan = str(await rows(session, f"EXPLAIN {query}"))
            assert f"Merged Buckets: {count}" in plan if count else "Merged" not in plan

    run_async(define())


@pytest.mark.parametrize(
    ("statement", "code"),
    [
        ("CREATE INDEX ON t (a) WITH (bucket_count = 1)", "22023"),
        ("CREATE INDEX ON t (a) USING HASH WITH (bucket_count = 257)", "22023"),
        ("CREATE INDEX ON t (a) WITH (bucket_count = many)", "22023"),
        ("CREATE TABLE u (a int) WITH (bucket_count = 4)", "22023"),
        ("CREATE INDEX ON t USING hash (a) WITH (bucket_count = 4)", "0A000"),
        ("CREATE INDEX ON t USING gin (b) USING HASH", "0A000"),
        ("ALTER TABLE t ADD EXCLUDE (a WITH =) WITH (bucket_count = 4)", "0A000"),
        ("ALTER INDEX t_b_idx SET (bucket_count = 4)", "0A000"),
    ],
)
def test_invalid_or_unsupported_sharding_options_are_rejected(statement, code):
    async def refuse():
        session = await session_after(
            "CREATE TABLE t (a int, b int[], hash int); CREATE INDEX ON t USING gin (b)"
        )
        assert (await error_of(session, statement)).code == code

    run_async(refuse())


@pytest.mark.parametrize(("direction", "step"), [("ASC", 0), ("DESC", 2)])
def test_subquery_with_in_list_and_limit_returns_the_first_key_in_index_order(direction, step):
    async def read():
        session = await session_after("""
            CREATE TABLE t (a int PRIMARY KEY USING HASH); INSERT INTO t SELECT generate_series(1, 40);
            SET enable_sort = off; SET enable_seqscan = off""")
        first = f"(SELECT a FROM t WHERE a IN (g, g + 1, g + 2) ORDER BY a {direction} LIMIT 1)"
        for query in (
            f"SELECT {first} FROM generate_series(1, 30) g",
            f"SELECT a FROM generate_series(1, 30) g, LATERAL {first} f",
        ):
            assert await rows(session, query) == [(g + step,) for g in range(1, 31)]

    run_async(read())


def test_a_lookup_join_on_a_hash_sharded_index_does_not_scan_once_per_outer_row(monkeypatch):
    async def join():
        session = await session_after("""
            CREATE TABLE t (a int, b int, PRIMARY KEY (a, b) USING HASH); INSERT INTO t VALUES (7, 1), (599, 2);
            SET enable_hashjoin = off; SET enable_mergejoin = off; SET enable_seqscan = off""")
        monkeypatch.delattr(SpanScan, "read")  # Fail if the join falls back to one scan per outer row.
        query = "SELECT sum(b) FROM generate_series(1, 600) g LEFT JOIN t ON a = g"
        assert await rows(session, query) == [(3,)]

    run_async(join())
