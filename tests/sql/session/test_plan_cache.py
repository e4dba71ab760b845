"""DDL invalidates exactly those cached query plans, row codecs and compiled function bodies that depend on an object
that it changed.
"""

from __future__ import annotations

import pytest

from tests.support.sql.harness import Database, outcome, rows, run_async
from txndb.sql.catalog.snapshot import MEMO_SWEEP_MIN
from txndb.sql.executor import table
from txndb.sql.executor.operators import locking_scan
from txndb.sql.executor.sequences.functions import sequence_functions
from txndb.sql.routines import runtime
from txndb.sql.session.blocks.block import reading
from txndb.sql.session.planning import planner
from txndb.sql.session.planning.source import Source

pytestmark = pytest.mark.slow

SCHEMA = """
CREATE ROLE ann LOGIN; CREATE ROLE staff; GRANT staff TO ann;
CREATE SCHEMA early; CREATE SCHEMA lib; GRANT USAGE ON SCHEMA early, lib TO ann;
CREATE TYPE mood AS ENUM ('sad', 'glad'); CREATE TYPE pair AS (a int, b int); CREATE DOMAIN small AS int;
CREATE TABLE t (k int PRIMARY KEY, v int DEFAULT 1, m mood, s small); INSERT INTO t VALUES (1, 10, 'sad', 1);
CREATE TABLE lib.u (k int); CREATE TABLE hidden (k int); INSERT INTO hidden VALUES (1), (2);
ALTER TABLE hidden ENABLE ROW LEVEL SECURITY; CREATE POLICY one ON hidden USING (k = 1);
CREATE TABLE p (k int) PARTITION BY LIST (k);
CREATE TABLE p1 PARTITION OF p FOR VALUES IN (1); CREATE TABLE rest PARTITION OF p DEFAULT;
CREATE VIEW w AS SELECT v FROM t;
CREATE FUNCTION f(n bigint) RETURNS int LANGUAGE plpgsql AS $$ BEGIN RETURN (SELECT max(v) FROM t); END $$;
CREATE FUNCTION typed() RETURNS text LANGUAGE plpgsql
    AS $$ DECLARE x t.v%TYPE := 1; BEGIN RETURN pg_typeof(x); END $$;
CREATE FUNCTION first_mood() RETURNS text LANGUAGE plpgsql AS $$ BEGIN RETURN 'sad'::mood; END $$;
CREATE FUNCTION filled() RETURNS text LANGUAGE plpgsql AS $$ DECLARE r pair; BEGIN r.a := 1; RETURN r; END $$;
CREATE FUNCTION narrowed() RETURNS int LANGUAGE plpgsql AS $$ DECLARE x small := 5; BEGIN RETURN x; END $$;
CREATE FUNCTION tag() RETURNS trigger LANGUAGE plpgsql
    AS $$ BEGIN NEW.note := TG_TABLE_NAME || TG_NAME; RETURN NEW; END $$;
CREATE TABLE log (gone int, k int, note text);
CREATE TRIGGER tagging BEFORE INSERT ON log FOR EACH ROW WHEN (NEW.k > 0) EXECUTE FUNCTION tag();
GRANT ALL ON t, lib.u, hidden, p, rest, w, log TO staff;
"""
INSERT = "INSERT INTO t (k, s) VALUES (2, 5) RETURNING v"
LOG = "INSERT INTO log (k) VALUES (1) RETURNING note"
REBOUND = "ALTER TABLE p DETACH PARTITION p1; ALTER TABLE p ATTACH PARTITION p1 FOR VALUES IN (2)"

# Each case has a statement that the user ann runs, a schema change, and the statement's rows or SQLSTATE afterwards.
CHANGES = [
    ("SELECT * FROM lib.u", "REVOKE SELECT ON lib.u FROM staff", "42501"),
    ("SELECT * FROM lib.u", "REVOKE staff FROM ann", "42501"),
    ("SELECT * FROM lib.u", "GRANT staff TO ann WITH INHERIT FALSE", "42501"),
    ("SELECT * FROM lib.u", "REVOKE USAGE ON SCHEMA lib FROM ann", "42501"),
    ("SELECT * FROM lib.u", "ALTER SCHEMA lib RENAME TO other", "42P01"),
    ("SELECT * FROM lib.u", "DROP TABLE lib.u", "42P01"),
    ("SELECT v FROM t", "REVOKE USAGE ON SCHEMA public FROM PUBLIC", "42P01"),
    ("SELECT v FROM t", "CREATE TABLE early.t (v int)", "42501"),
    ("SELECT v FROM t", "TRUNCATE t", []),
    ("SELECT v FROM t", "CREATE TABLE child () INHERITS (t); INSERT INTO child VALUES (5, 50)", [10, 50]),
    ("SELECT k FROM hidden", "ALTER POLICY one ON hidden USING (k = 2)", [2]),
    ("SELECT k FROM hidden", "ALTER ROLE ann BYPASSRLS", [1, 2]),
    ("SELECT k FROM hidden", "ALTER ROLE ann SUPERUSER", [1, 2]),
    ("SELECT k FROM hidden", "ALTER TABLE hidden OWNER TO staff", [1, 2]),
    ("SELECT v FROM w", "CREATE OR REPLACE VIEW w AS SELECT v + 1 AS v FROM t", [11]),
    ("SELECT v FROM w", "CREATE ROLE nobody; ALTER VIEW w OWNER TO nobody", "42501"),
    ("SELECT current_user", "ALTER ROLE ann RENAME TO anna", ["anna"]),
    ("SELECT m::text FROM t", "ALTER TYPE mood RENAME VALUE 'sad' TO 'blue'", ["blue"]),
    ("SELECT 'sad'::mood::text", "CREATE TYPE early.mood AS ENUM ('other')", "22P02"),
    ("SELECT first_mood()", "ALTER TYPE mood RENAME VALUE 'sad' TO 'blue'", "22P02"),
    (INSERT, "ALTER TABLE t ALTER v SET DEFAULT 7", [7]),
    (INSERT, "ALTER DOMAIN small ADD CHECK (VALUE < 3)", "23514"),
    (INSERT, "CREATE UNIQUE INDEX ON t ((k / 10))", "23505"),
    (
        INSERT,
        "CREATE TABLE ids (k int PRIMARY KEY); ALTER TABLE t ADD FOREIGN KEY (k) REFERENCES ids NOT VALID",
        "23503",
    ),
    ("INSERT INTO rest VALUES (2)", REBOUND, "23514"),
    ("INSERT INTO p VALUES (2) RETURNING tableoid::regclass::text", REBOUND, ["p1"]),
    ("SELECT f(1)", "CREATE FUNCTION f(n int) RETURNS int LANGUAGE sql AS 'SELECT 3'", [3]),
    ("SELECT f(1)", "CREATE OR REPLACE FUNCTION f(n bigint) RETURNS int LANGUAGE sql AS 'SELECT 4'", [4]),
    ("SELECT f(1)", "REVOKE EXECUTE ON FUNCTION f FROM PUBLIC", "42501"),
    ("SELECT f(1)", "REVOKE SELECT ON t FROM staff", "42501"),
    ("SELECT f(1)", "CREATE TABLE early.t (v int); GRANT SELECT ON early.t TO ann", [None]),
    ("SELECT typed()", "DROP VIEW w; ALTER TABLE t ALTER v TYPE bigint", ["bigint"]),
    ("SELECT filled()", "ALTER TYPE pair ADD ATTRIBUTE c int", ["(1,,)"]),
    ("SELECT narrowed()", "ALTER DOMAIN small ADD CHECK (VALUE < 3)", "23514"),
    (LOG, "ALTER TRIGGER tagging ON log RENAME TO x", ["logx"]),
    (LOG, "ALTER TABLE log DROP COLUMN gone, ADD COLUMN more int", ["logtagging"]),
    ("INSERT INTO log_view (k) VALUES (1) RETURNING note", "ALTER TABLE log RENAME TO book", ["booktagging"]),
]


async def _sessions():
    database = Database()
    root = await database.session()
    await _execute(
        root, SCHEMA + "CREATE VIEW log_view AS SELECT k, note FROM log; GRANT ALL ON log_view TO ann"
    )
    ann = await database.session(user="ann")
    await _execute(ann, "SET search_path = early, public")
    return root, ann


async def _execute(session, sql):
    found = await outcome(session, sql)
    assert not found.error, found.message


async def _dry_run(session, sql):
    """Run a statement and roll it back. Return the values of its first result column, or its SQLSTATE if it failed."""
    await _execute(session, "BEGIN")
    found = await outcome(session, sql)
    await _execute(session, "ROLLBACK")
    return found.error or [row[0] for row in found.rows]


def _count_calls(monkeypatch, module, name, calls):
    original = getattr(module, name)

    def counted(*args, **named):
        calls.append(name)
        return original(*args, **named)

    monkeypatch.setattr(module, name, counted)


@pytest.mark.parametrize(("sql", "change", "expected"), CHANGES)
def test_ddl_invalidates_the_cached_plans_that_depend_on_the_changed_object(sql, change, expected):
    async def run():
        root, ann = await _sessions()
        assert isinstance(await _dry_run(ann, sql), list)
        await _execute(root, change)
        return await _dry_run(ann, sql)

    as_text = expected if isinstance(expected, str) else [None if v is None else str(v) for v in expected]
    assert run_async(run()) == as_text


def test_unrelated_ddl_leaves_plans_codecs_and_routines_cached(monkeypatch):
    statements = sorted({sql for sql, _, _ in CHANGES})
    calls = []

    async def run():
        root, ann = await _sessions()
        before = [await _dry_run(ann, sql) for sql in statements]
        await _execute(
            root, "CREATE TABLE other (k int PRIMARY KEY); CREATE ROLE bob; CREATE TEMP TABLE t (k int)"
        )
        await _execute(root, "CREATE VIEW above AS SELECT * FROM public.t; DROP TABLE other")
        _count_calls(monkeypatch, planner, "plan_statement", calls)
        _count_calls(monkeypatch, runtime, "bind_body", calls)
        _count_calls(monkeypatch, table.TableCodec, "__init__", calls)
        assert [await _dry_run(ann, sql) for sql in statements] == before
        assert calls == []
        await _execute(root, "ALTER TABLE public.t ADD COLUMN more int")
        await _dry_run(ann, "SELECT typed(), f(1)")
        assert set(calls) == {"plan_statement", "bind_body", "__init__"}

    run_async(run())


def test_plan_based_on_uncommitted_ddl_is_discarded_on_rollback():
    async def run():
        root, _ = await _sessions()
        query = "SELECT * FROM lib.u UNION ALL SELECT 0"
        assert await rows(root, query) == [(0,)]
        await _execute(root, "BEGIN; SAVEPOINT s; ALTER TABLE lib.u ADD COLUMN more int")
        assert (await outcome(root, query)).error == "42601"
        await _execute(root, "ROLLBACK TO s; DROP TABLE lib.u; CREATE VIEW lib.u AS SELECT 5")
        assert await rows(root, query) == [(5,), (0,)]
        await _execute(root, "ROLLBACK")
        assert await rows(root, query) == [(0,)]

    run_async(run())


@pytest.mark.quick
def test_new_foreign_key_invalidates_a_for_update_plan_on_the_referenced_table(monkeypatch):
    """Adding a foreign key must invalidate a cached SELECT FOR UPDATE plan on the referenced table.

    FOR UPDATE locks each unique key that a foreign key references, so the new foreign key adds a lock to the plan. This
    is easy to miss, because the DDL alters the referencing table, which is not among the catalog entries that the plan
    looked up.
    """
    calls = []

    async def run():
        root = await Database().session()
        await _execute(root, "CREATE TABLE parent (k int PRIMARY KEY, u int UNIQUE)")
        await _execute(root, "CREATE TABLE child (k int REFERENCES parent, u int)")
        await _execute(root, "SELECT k FROM parent FOR UPDATE")
        await _execute(root, "ALTER TABLE child ADD FOREIGN KEY (u) REFERENCES parent (u)")
        _count_calls(monkeypatch, locking_scan, "referenced_existence_keys", calls)
        await _execute(root, "SELECT k FROM parent FOR UPDATE")

    run_async(run())
    assert calls == ["referenced_existence_keys"]


def test_row_codecs_of_dropped_tables_are_evicted_from_the_cache():
    async def run():
        root = await Database().session()
        for _ in range(MEMO_SWEEP_MIN + 20):
            await _execute(root, "CREATE TABLE t (k int); SELECT k FROM t; DROP TABLE t")
        return len(root.context.functions.catalog.memo)

    assert 0 < run_async(run()) < MEMO_SWEEP_MIN


def test_routines_compiled_for_many_search_paths_do_not_fill_the_memory(monkeypatch):
    monkeypatch.setattr("txndb.sql.catalog.snapshot.MEMO_WEIGHT_MAX", 5_000)

    async def run():
        root = await Database().session()
        await _execute(root, "CREATE FUNCTION f() RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN 1; END'")
        for number in range(60):
            await _execute(root, f"SET search_path = public, s{number}; SELECT f()")
        return len(root.context.functions.catalog.memo)

    assert 0 < run_async(run()) < 20


@pytest.mark.parametrize(
    ("sql", "reads_catalog"),
    [
        ("INSERT INTO numbered DEFAULT VALUES", False),
        ("SELECT current_setting('search_path'), 1 AS regclass", False),
        ("SELECT nextval('numbered_k_seq')", True),
        ("SELECT k::regclass FROM numbered", True),
        ("SELECT current_schema()", True),
    ],
)
def test_plan_records_whether_it_reads_the_catalog_at_run_time(sql, reads_catalog):
    async def run():
        database = Database()
        for function in sequence_functions():
            database.services.virtual.register_function(function)
        root = await database.session()
        await _execute(root, "CREATE TABLE numbered (k serial)")
        with reading(root.services, None) as block:
            return (await root.planner.planned(Source(sql), block))[1].reads_catalog

    assert run_async(run()) is reads_catalog
