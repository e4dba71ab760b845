"""A read relies on nothing that is newer than its snapshot (rule S3).

Each case changes the rows and then the schema after a snapshot was taken. The query must still give its earlier answer.
"""

from __future__ import annotations

import asyncio

import pytest

from tests.support.sql.harness import Database, outcome, run_async

pytestmark = pytest.mark.slow

SCHEMA = """CREATE TABLE t (k int PRIMARY KEY, v int, tags int[]);
    INSERT INTO t VALUES (1, 1, '{1}'), (2, 1, '{2}'), (3, NULL, '{1}');
    CREATE TABLE heap AS SELECT k, v FROM t;
    CREATE MATERIALIZED VIEW m AS SELECT k FROM t;
    CREATE TABLE p (k int, v int) PARTITION BY RANGE (k);
    CREATE TABLE p1 PARTITION OF p FOR VALUES FROM (0) TO (10);
    CREATE TABLE p2 PARTITION OF p FOR VALUES FROM (10) TO (20);
    INSERT INTO p VALUES (1, NULL), (11, 1);
    CREATE TABLE base (k int); CREATE TABLE derived () INHERITS (base); INSERT INTO derived VALUES (1)"""
FILL = "UPDATE t SET v = k"
NOT_NULL = f"{FILL}; ALTER TABLE t ALTER v SET NOT NULL"
MOVE_ROWS = "UPDATE p SET k = 2 WHERE k = 11"
SAME_STORAGE = [
    ("CREATE INDEX ON t (v)", "SELECT count(*) FROM t WHERE v = 1"),
    ("CREATE INDEX CONCURRENTLY ON t (v)", "SELECT min(v) FROM t"),
    ("CREATE INDEX ON t ((v + 1)) WHERE k > 0", "SELECT count(*) FROM t WHERE v + 1 = 2 AND k > 0"),
    ("CREATE INDEX ON t USING gin (tags)", "SELECT count(*) FROM t WHERE tags @> '{1}'"),
    ("CREATE INDEX ON p (v)", "SELECT count(*) FROM p WHERE v = 1"),
    (NOT_NULL, "SELECT coalesce(v::text, 'null') FROM t WHERE k = 3"),
    (NOT_NULL, "SELECT sum(v + 1) + count(v) FROM t"),
    (NOT_NULL, "SELECT count(*) FROM heap WHERE k NOT IN (SELECT v FROM t)"),
    (NOT_NULL, "SELECT count(*) FROM heap LEFT JOIN t USING (k) WHERE t.v IS NULL"),
    ("UPDATE p SET v = 1; ALTER TABLE p ALTER v SET NOT NULL", "SELECT count(*) FROM p WHERE v <> 1"),
    (f"{FILL}; ALTER TABLE t ADD UNIQUE (v)", "SELECT count(*) FROM heap LEFT JOIN t ON t.v = heap.k"),
    ("DROP TABLE p2", "SELECT count(*) FROM p WHERE k < 5"),
    ("CREATE TABLE p3 PARTITION OF p FOR VALUES FROM (20) TO (30)", "SELECT count(*) FROM p WHERE k = 11"),
    ("DROP TABLE derived", "SELECT count(*) FROM ONLY base"),
]
OTHER_STORAGE = [
    ("TRUNCATE t", "SELECT count(*) FROM t"),
    ("TRUNCATE p", "SELECT count(*) FROM p"),
    ("DELETE FROM t; REFRESH MATERIALIZED VIEW m", "SELECT count(*) FROM m"),
    ("CREATE TABLESPACE g; ALTER TABLE t SET TABLESPACE g", "SELECT v FROM t WHERE k = 1"),
    (
        "UPDATE heap SET v = k; ALTER TABLE heap ADD PRIMARY KEY (v)",
        "SELECT count(*) FROM t LEFT JOIN heap ON heap.v = t.k",
    ),
    (f"{MOVE_ROWS}; DROP TABLE p2", "SELECT count(*) FROM p"),
    (f"{MOVE_ROWS}; ALTER TABLE p DETACH PARTITION p2", "SELECT count(*) FROM p WHERE k = 11"),
    ("DROP TABLE p1, p2", "SELECT count(*) FROM p"),
    ("DELETE FROM heap; ALTER TABLE p ATTACH PARTITION heap DEFAULT", "SELECT count(*) FROM p"),
    ("CREATE TABLE p3 PARTITION OF p DEFAULT", "SELECT count(*) FROM p"),
    ("DROP TABLE derived", "SELECT count(*) FROM base"),
]
OTHER_COLUMNS = [
    ("ALTER TABLE t ALTER v TYPE text", "SELECT count(*) FROM t"),
    ("DROP TABLE heap; CREATE TABLE heap AS TABLE t", "SELECT count(*) FROM heap"),
]
CURSOR = "DECLARE c CURSOR FOR SELECT answer()"
READERS = {
    "query": ("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1", "{query}"),
    "copied": (
        "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1; SAVEPOINT s",
        "SELECT FROM pg_class; ROLLBACK TO s; CREATE TABLE copied AS {query}; TABLE copied",
    ),
    "repeatable read": (f"BEGIN ISOLATION LEVEL REPEATABLE READ; {CURSOR}", "FETCH c"),
    "read committed": (f"BEGIN; {CURSOR}", "FETCH c"),
    "after own DDL": (f"BEGIN; CREATE TABLE own (); {CURSOR}", "FETCH c"),
    "read only": (f"BEGIN ISOLATION LEVEL SERIALIZABLE READ ONLY; SELECT FROM pg_am; {CURSOR}", "FETCH c"),
}


async def run(session, sql):
    """Run statements one at a time, and return the first SQLSTATE, or else the rows of the last one."""
    for statement in sql.split("; "):
        result = await outcome(session, statement)
        if result.error:
            return result.error
    return result.rows


async def open_sessions(count, setup=SCHEMA):
    database = Database()
    assert not (await outcome(await database.session(), setup)).error
    settings = {"txndb.compatibility": "postgres18", "enable_seqscan": "off"}
    return [await database.kv.new_session("root", "defaultdb", settings) for _ in range(count)]


def stable_function(query):
    return f"CREATE FUNCTION answer() RETURNS text STABLE LANGUAGE plpgsql AS $$BEGIN RETURN ({query});END$$"


def outcomes(change, query):
    """Return, for each reader, "same" if it gets the answer from before the change, and otherwise what it gets."""

    async def scenario():
        writer, *readers = await open_sessions(1 + len(READERS), f"{SCHEMA}; {stable_function(query)}")
        before = await run(writer, query)
        for session, (begin, _) in zip(readers, READERS.values(), strict=True):
            assert isinstance(await run(session, begin), list)
        assert await run(writer, change) == []
        results = {}
        after = await run(writer, query)
        for session, (name, (_, read)) in zip(readers, READERS.items(), strict=True):
            result = await run(session, read.format(query=query))
            results[name] = "same" if result == before else result
            # Neither side may use the plans that the other has cached.
            assert await run(writer, "SELECT answer()") == await run(writer, query) == after
        return results

    return run_async(scenario())


@pytest.mark.parametrize(("change", "query"), SAME_STORAGE)
def test_plan_does_without_newer_indexes_and_constraints(change, query):
    assert outcomes(change, query) == dict.fromkeys(READERS, "same")


@pytest.mark.parametrize(("change", "query"), OTHER_STORAGE)
def test_replaced_storage_is_read_at_read_committed_and_refused_under_snapshot_isolation(change, query):
    expected = dict.fromkeys(READERS, "40001") | dict.fromkeys(
        ("read committed", "after own DDL", "read only"), "same"
    )
    assert outcomes(change, query) == expected


@pytest.mark.parametrize(("change", "query"), OTHER_COLUMNS)
def test_table_without_a_former_form_is_refused(change, query):
    assert outcomes(change, query) == dict.fromkeys(READERS, "40001") | {"read only": "same"}


@pytest.mark.parametrize(
    "change", ["CREATE INDEX CONCURRENTLY ON t (v)", "ALTER TABLE t ALTER v TYPE numeric"]
)
def test_delete_at_read_committed_keeps_the_rows_that_its_function_finds(change):
    async def scenario():
        deleter, writer = await open_sessions(
            2, f"{SCHEMA}; {stable_function('SELECT count(*) FROM t WHERE v = 1')}"
        )
        await run(writer, "SELECT pg_advisory_lock(1)")
        paused = "CASE WHEN pg_advisory_xact_lock_shared(k)::text = '' THEN answer() = '0' END"
        deletion = asyncio.create_task(run(deleter, f"BEGIN; DELETE FROM heap WHERE {paused} RETURNING k"))
        while not await run(writer, "SELECT 1 FROM pg_locks WHERE NOT granted"):
            assert not deletion.done()
            await asyncio.sleep(0)
        assert await run(writer, f"{change}; SELECT pg_advisory_unlock(1)") == [["t"]]
        return await deletion

    assert run_async(scenario()) == []


def after_snapshot(change, sql, setup=SCHEMA):
    async def scenario():
        reader, writer = await open_sessions(2, setup)
        await run(reader, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        assert await run(writer, change) == []
        return await run(reader, sql)

    return run_async(scenario())


def test_new_not_null_column_is_null_in_rows_that_were_deleted_before_it():
    change = "DELETE FROM heap; ALTER TABLE heap ADD w int NOT NULL"
    assert after_snapshot(change, "SELECT coalesce(w::text, 'null') FROM heap LIMIT 1") == [["null"]]


@pytest.mark.parametrize(
    ("sql", "expected"),
    [
        ("INSERT INTO t VALUES (4, NULL)", "23502"),
        ("UPDATE t SET v = NULL WHERE k = 1", "23502"),
        ("INSERT INTO t VALUES (4, 1)", "23505"),
        ("INSERT INTO t VALUES (4, 4) ON CONFLICT (v) DO NOTHING RETURNING k", [["4"]]),
        ("UPDATE t SET v = 7 WHERE v = 1; COMMIT; SELECT v FROM t WHERE v IN (1, 7)", [["7"]]),
    ],
)
def test_writes_obey_the_newer_indexes_and_constraints(sql, expected):
    change = "ALTER TABLE t ALTER v SET NOT NULL, ADD UNIQUE (v)"
    assert after_snapshot(change, sql, f"{SCHEMA}; {FILL}") == expected


@pytest.mark.quick
def test_own_constraint_says_nothing_about_older_rows():
    sql = "ALTER TABLE t ADD UNIQUE (v); SELECT count(*) FROM heap LEFT JOIN t ON t.v = heap.k"
    assert after_snapshot(FILL, sql) == "40001"


@pytest.mark.quick
def test_cascade_does_not_reach_a_newer_row_that_the_transaction_has_rewritten():
    setup = f"{SCHEMA}; CREATE TABLE child (k int REFERENCES t ON DELETE CASCADE, w int)"
    sql = "ALTER TABLE child ALTER w TYPE text; DELETE FROM t"
    assert after_snapshot("INSERT INTO child VALUES (1)", sql, setup) == "40001"


@pytest.mark.parametrize("level", ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"])
def test_stable_function_ignores_an_index_that_its_own_statement_has_built(level):
    async def scenario():
        (session,) = await open_sessions(1, stable_function("SELECT count(*) FROM own WHERE v = 1"))
        return await run(
            session,
            f"BEGIN ISOLATION LEVEL {level}; CREATE TABLE own AS SELECT 1 AS v; "
            "CREATE FUNCTION build() RETURNS int LANGUAGE plpgsql AS 'BEGIN CREATE INDEX ON own (v);RETURN 1;END'; "
            "SELECT CASE WHEN build() = 1 THEN answer() END",
        )

    assert run_async(scenario()) == [["1"]]
