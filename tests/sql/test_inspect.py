"""INSPECT and amcheck find damage that is done to stored keys, and name the row and a remedy that works."""

from __future__ import annotations

import asyncio

import pytest

from tests.support.sql.harness import Database, error_of, outcome, rows, run_async
from txndb.sql.catalog.descriptors import DEFAULTDB_ID
from txndb.sql.ddl import dispatch
from txndb.sql.executor.table import TableCodec
from txndb.sql.executor.writes.entries import row_writes
from txndb.sql.inspection.problems import PROBLEMS_PER_OBJECT_MAX
from txndb.txn.run import run

pytestmark = pytest.mark.slow

TABLE = """CREATE TABLESPACE g WITH (bucket_count = 2);
    CREATE TABLE t (k int PRIMARY KEY, v int, during int4range) TABLESPACE {place};
    INSERT INTO t SELECT n, n, int4range(n, n + 1) FROM generate_series(1, 3) n"""
PLAIN = TABLE.format(place="pg_default")
INDEXES = [
    "CREATE INDEX i ON t (k, v DESC) INCLUDE (during)",
    "CREATE UNIQUE INDEX i ON t (v) WITH (bucket_count = 2)",
    "CREATE INDEX i ON t (k, (v + 1)) WHERE v > 1",
    "CREATE INDEX i ON t USING gin ((ARRAY[k, v]))",
    "CREATE INDEX i ON t USING gist (during)",
    "CREATE INDEX i ON t USING hnsw ((ARRAY[k, v]::vector(2)) vector_l2_ops)",
    "ALTER TABLE t ADD CONSTRAINT i EXCLUDE USING gist (k WITH =, during WITH &&)",
    "ALTER TABLE t ADD CONSTRAINT i EXCLUDE (k WITH =, v WITH =) DEFERRABLE",
    "ALTER TABLE t ADD CONSTRAINT i UNIQUE (k, during WITHOUT OVERLAPS)",
]


class Store:
    """A database whose table `t` can be changed behind the back of SQL."""

    @classmethod
    async def create(cls, setup):
        store = cls()
        store.database = Database()
        store.session = await store.database.session()
        await store.run(setup)
        assert await store.problems() == []
        store.table = (await store.database.catalog()).table(DEFAULTDB_ID, "t")
        store.codec = TableCodec(store.table)
        return store

    async def run(self, sql):
        result = await outcome(self.session, sql)
        assert not result.error, result

    async def problems(self):
        """Return the object, the problem and the key of each row of INSPECT."""
        return [row[1:4] for row in await rows(self.session, "INSPECT DATABASE")]

    async def write(self, *pairs):
        async def work(txn):
            for key, value in pairs:
                if value is None:
                    txn.delete(key)
                else:
                    txn.put(key, value)
            await txn.commit()

        await run(self.database.kv, work)

    async def put_only_row(self, *row):
        await self.write((self.codec.key_of(row), self.codec.encode(row)))


@pytest.mark.parametrize("place", ["pg_default", "g", "txndb_reference"])
@pytest.mark.parametrize("index", INDEXES)
def test_missing_and_dangling_entries_are_found_and_the_remedy_removes_them(index, place):
    async def scenario():
        store = await Store.create(f"{TABLE.format(place=place)}; {index}")
        await store.put_only_row(47, 8, "[8,9)")
        ((table, name, problem, key, remedy),) = await rows(store.session, "INSPECT TABLE t")
        assert (table, name, problem) == ("public.t", "i", "row has no index entry")
        assert "47" in key
        error = await error_of(store.session, "SELECT bt_index_check('i')")
        assert (error.code, error.detail, error.hint) == ("XX002", f"The key is {key}.", remedy)
        await store.run(remedy.removeprefix("Run ").removesuffix("."))
        await store.run("SELECT bt_index_check('i')")
        await store.write((store.codec.key_of((47,)), None))
        assert {problem[:2] for problem in await store.problems()} == {("i", "index entry has no row")}

    run_async(scenario())


def test_exclusion_constraint_covers_the_existing_rows_of_a_colocated_table():
    async def scenario():
        session = await Database().session()
        await outcome(
            session,
            """CREATE TABLESPACE g; SET enable_seqscan = off;
            CREATE TABLE stay (hotel int, id int, nights int4range, PRIMARY KEY (hotel, id)) TABLESPACE g;
            INSERT INTO stay VALUES (1, 1, '[1,5)');
            ALTER TABLE stay ADD EXCLUDE USING gist (hotel WITH =, nights WITH &&)""",
        )
        return (await outcome(session, "INSERT INTO stay VALUES (1, 2, '[2,3)')")).error

    assert run_async(scenario()) == "23P01"


PARENTS = "CREATE TABLE p (k int PRIMARY KEY, during int4range); INSERT INTO p SELECT k, '[1,5)' FROM t"
ADD = "ALTER TABLE t ADD CONSTRAINT c"


@pytest.mark.parametrize(
    ("ddl", "row", "expected"),
    [
        (f"{ADD} UNIQUE (v)", (4, 1, None), ("c", "key is duplicated", "(v, k)=(1, 4)")),
        (f"{ADD} UNIQUE (v) DEFERRABLE", (4, 1, None), ("c", "key is duplicated", "(v, k)=(1, 4)")),
        (
            f"{ADD} EXCLUDE USING gist (during WITH &&, v WITH =)",
            (4, 1, "[1,9)"),
            ("c", "row conflicts with another row", "(during, v, k)=([1,9), 1, 4)"),
        ),
        (f"{ADD} CHECK (v > 0)", (4, 0, None), ("c", "row violates check constraint", "(v, k)=(0, 4)")),
        (
            f"{ADD} CHECK (9 / v > 0)",
            (4, 0, None),
            ("c", "row causes an error: division by zero", "(v, k)=(0, 4)"),
        ),
        (
            f"CREATE FUNCTION f(v int) RETURNS bool LANGUAGE plpgsql AS 'BEGIN RETURN v > 0; END'; {ADD} CHECK (f(v))",
            (4, 0, None),
            ("c", "row violates check constraint", "(v, k)=(0, 4)"),
        ),
        (
            "ALTER TABLE t ALTER v SET NOT NULL",
            (4, None, None),
            ("v", "row violates not-null constraint", "(v, k)=(null, 4)"),
        ),
        (
            "CREATE DOMAIN d int NOT NULL; ALTER TABLE t ALTER v TYPE d",
            (4, None, None),
            ("v", "row causes an error: domain d does not allow null values", "(v, k)=(null, 4)"),
        ),
        (
            "ALTER TABLE t ADD w int GENERATED ALWAYS AS (2 * v) STORED",
            (4, 4, None, 7),
            ("w", "generated column has another value", "(w, k)=(7, 4)"),
        ),
        (
            "CREATE TABLE p (LIKE t) PARTITION BY RANGE (k); "
            "ALTER TABLE p ATTACH PARTITION t FOR VALUES FROM (0) TO (4)",
            (4, 4, None),
            ("t", "row violates partition constraint", "(k)=(4)"),
        ),
        (
            f"{PARENTS}; {ADD} FOREIGN KEY (v) REFERENCES p",
            (4, 9, None),
            ("c", "referenced row is missing", "(v, k)=(9, 4)"),
        ),
        (
            f"{PARENTS}; ALTER TABLE p ADD UNIQUE (k, during WITHOUT OVERLAPS); "
            f"{ADD} FOREIGN KEY (v, PERIOD during) REFERENCES p (k, PERIOD during)",
            (4, 1, "[4,6)"),
            ("c", "referenced row is missing", "(v, during, k)=(1, [4,6), 4)"),
        ),
    ],
)
def test_row_that_violates_a_constraint_is_named(ddl, row, expected):
    async def scenario():
        store = await Store.create(f"{PLAIN}; {ddl}")
        await store.write(*row_writes(store.codec, row))
        assert (await store.problems())[-1] == expected

    run_async(scenario())


@pytest.mark.quick
def test_garbage_and_outdated_values_are_reported():
    async def scenario():
        store = await Store.create(f"{PLAIN}; CREATE INDEX i ON t (v) INCLUDE (during)")
        codec = store.codec
        await store.put_only_row(1, 1, "[7,8)")
        await store.write(
            (codec.key_of((8,)), b"\xc1"),
            (codec.key_of((3,)), None),
            (codec.key_of((9,)), codec.encode((3, 3, "[3,4)"))),
            (codec.secondary[0].full_key((2, 2)), b"\xc1"),
        )
        assert await store.problems() == [
            ("t_pkey", "row cannot be decoded", f"\\x{codec.key_of((8,)).hex()}"),
            ("t_pkey", "row is stored under another key", "(k)=(3)"),
            ("i", "index entry differs from its row", "(v, k)=(1, 1)"),
            ("i", "index entry differs from its row", "(v, k)=(2, 2)"),
        ]

    run_async(scenario())


def test_index_of_a_replaced_function_is_found_and_only_its_first_problems_are_shown():
    async def scenario():
        store = await Store.create(
            "CREATE FUNCTION f(int) RETURNS bool IMMUTABLE RETURN false; "
            "CREATE TABLE t AS SELECT generate_series(1, 600) k; CREATE INDEX ON t (k) WHERE f(k)"
        )
        await store.run("CREATE OR REPLACE FUNCTION f(int) RETURNS bool IMMUTABLE RETURN true")
        assert len(await store.problems()) == PROBLEMS_PER_OBJECT_MAX
        assert [notice.message for notice in store.session.notices] == [
            "found 600 problems, of which 20 are shown"
        ]

    run_async(scenario())


@pytest.mark.parametrize(
    "sql",
    [
        "ALTER TABLE t ADD CHECK (v < 0) NOT VALID; CREATE TABLE p (k int PRIMARY KEY); "
        "ALTER TABLE t ADD FOREIGN KEY (v) REFERENCES p NOT VALID",
        "CREATE DOMAIN d int; ALTER TABLE t ALTER v TYPE d; ALTER DOMAIN d ADD CHECK (VALUE < 0) NOT VALID",
        "CREATE TYPE pair AS (a int); ALTER TABLE t ADD w pair DEFAULT ROW(1); CREATE INDEX ON t (v) INCLUDE (w); "
        "ALTER TYPE pair ADD ATTRIBUTE b int",
        "ALTER TABLE t ADD w numeric DEFAULT 1.50; CREATE INDEX ON t (w); ALTER TABLE t DROP v",
        "CREATE ROLE ann; CREATE TABLE n (who text CHECK (who = current_user)); GRANT ALL ON n TO ann; "
        "CREATE INDEX ON n (who) WHERE who = current_user; SET ROLE ann; INSERT INTO n VALUES ('ann'); RESET ROLE",
        "CREATE DOMAIN d int NOT NULL; CREATE TABLE n (w d); "
        "CREATE MATERIALIZED VIEW m AS SELECT w FROM t LEFT JOIN n ON false",
        "CREATE MATERIALIZED VIEW m AS TABLE t WITH NO DATA; CREATE TEMP TABLE own AS TABLE t; CREATE INDEX ON own (v)",
        "BEGIN; ALTER TABLE t ADD CONSTRAINT i UNIQUE (v) INITIALLY DEFERRED; UPDATE t SET v = 1; "
        "SELECT bt_index_check('i')",
    ],
)
def test_healthy_table_has_no_problems(sql, monkeypatch):
    monkeypatch.setattr(
        dispatch, "check_session_values", lambda context, before: None
    )  # Release 0.22 allowed them.

    async def scenario():
        store = await Store.create(PLAIN)
        await store.run(sql)
        assert await store.problems() == []

    run_async(scenario())


@pytest.mark.quick
def test_inspection_neither_waits_for_writers_nor_blocks_them_or_ddl():
    async def scenario():
        store = await Store.create(
            f"{PLAIN}; CREATE INDEX ON t (v); CREATE FUNCTION pause() RETURNS bool RETURN "
            "current_setting('test.pause', true) IS NULL OR pg_advisory_lock_shared(1)::text = ''; "
            "ALTER TABLE t ADD CHECK (pause())"
        )
        writer = await store.database.session()
        await outcome(writer, "SET lock_timeout = '5s'; SELECT pg_advisory_lock(1)")
        await store.run("BEGIN; SET test.pause = on")
        await outcome(writer, "BEGIN; UPDATE t SET v = 7")
        inspection = asyncio.create_task(store.problems())
        while not await rows(writer, "SELECT FROM pg_locks WHERE NOT granted"):
            assert not inspection.done()
            await asyncio.sleep(0)
        for sql in ("COMMIT", "DELETE FROM t WHERE k = 1", "REINDEX TABLE t"):
            await rows(writer, sql)
        assert not inspection.done()
        await rows(writer, "SELECT pg_advisory_unlock(1)")
        assert await inspection == []

    run_async(scenario())


def test_only_maintainers_may_inspect_and_only_readers_see_keys():
    async def scenario():
        store = await Store.create(f"{PLAIN}; CREATE INDEX i ON t (v); CREATE ROLE ann")
        await store.put_only_row(4, 4, None)
        await store.run("SET ROLE ann")
        for sql in ("INSPECT TABLE t", "SELECT bt_index_check('i')"):
            assert (await error_of(store.session, sql)).code == "42501"
        assert await store.problems() == []
        assert "permission denied to inspect" in list(store.session.notices)[-1].message
        await store.run("RESET ROLE; GRANT pg_maintain TO ann; SET ROLE ann")
        assert await store.problems() == [("i", "row has no index entry", None)]

    run_async(scenario())


@pytest.mark.parametrize(
    "column", ["int CHECK (current_setting('search_path') = 'public')", "by_path", "int CHECK (outer_call())"]
)
def test_remedy_keeps_a_row_that_fails_only_with_other_settings(column):
    async def scenario():
        store = await Store.create(
            f"""SET search_path = public;
            CREATE DOMAIN by_path int CHECK (current_setting('search_path') = 'public');
            CREATE FUNCTION inner_call() RETURNS bool IMMUTABLE RETURN true;
            CREATE FUNCTION outer_call() RETURNS bool IMMUTABLE LANGUAGE sql AS 'SELECT inner_call()';
            CREATE TABLE t (k {column}); INSERT INTO t VALUES (1)"""
        )
        await store.run("SET search_path = ''")
        ((*_, remedy),) = await rows(store.session, "INSPECT DATABASE")
        assert remedy.startswith("Review the")

    run_async(scenario())


@pytest.mark.quick
def test_checks_with_effects_change_nothing():
    async def scenario():
        store = await Store.create(f"{PLAIN}; CREATE SEQUENCE s; ALTER TABLE t ADD CHECK (nextval('s') > 0)")
        await store.run(
            "BEGIN; CREATE TABLE log (k int); CREATE TABLE audited (k int); "
            "CREATE FUNCTION logged() RETURNS bool LANGUAGE sql AS 'INSERT INTO log VALUES (1) RETURNING true'; "
            "ALTER TABLE audited ADD CHECK (logged()); INSERT INTO audited VALUES (1)"
        )
        ((_, problem, _),) = await store.problems()
        assert "read-only" in problem
        assert await rows(store.session, "SELECT nextval('s'), count(*) FROM log") == [(4, 1)]

    run_async(scenario())


def test_functions_of_a_table_run_as_its_owner():
    async def scenario():
        store = await Store.create(
            "CREATE ROLE ann; GRANT ALL ON SCHEMA public TO ann; SET ROLE ann; "
            "CREATE FUNCTION who() RETURNS text LANGUAGE plpgsql AS 'BEGIN RETURN current_user; END'; "
            "CREATE TABLE t (k int CHECK (who() = 'ann')); INSERT INTO t VALUES (1); RESET ROLE"
        )
        assert await rows(store.session, "SELECT current_user") == [("root",)]

    run_async(scenario())


@pytest.mark.parametrize(
    ("sql", "state"),
    [
        ("INSPECT DATABASE defaultdb", ""),
        ("INSPECT DATABASE postgres", "0A000"),
        ("INSPECT TABLE missing", "42P01"),
        ("SELECT 1 inspect, inspect FROM (SELECT 1) inspect (inspect)", ""),
        ("SELECT bt_index_check('t')", "42809"),
        ("SELECT bt_index_check(1)", "42P01"),
        ("SELECT bt_index_check(NULL), bt_index_parent_check('t_pkey', true, true)", ""),
        ("SELECT bt_index_check('t_pkey') FROM t WHERE k = 1", ""),
        (
            "CREATE EXTENSION amcheck; SELECT public.bt_index_check(index => indexrelid, heapallindexed => true) "
            "FROM pg_index",
            "",
        ),
    ],
)
def test_forms_and_their_errors(sql, state):
    async def scenario():
        store = await Store.create(PLAIN)
        assert ((await outcome(store.session, sql)).error or "") == state

    run_async(scenario())


def test_checks_need_no_extension():
    async def scenario():
        session = await Database().session()
        assert not (
            await outcome(session, f"{PLAIN}; SELECT bt_index_check('t_pkey'); INSPECT TABLE t")
        ).error

    run_async(scenario())
