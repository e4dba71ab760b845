"""An inlined SQL function has the results, privileges and dependencies of a call."""

import pytest

import txndb
from txndb.sql.binder.scalar import function_bodies

pytestmark = pytest.mark.slow

SCHEMA = """
    CREATE TABLE t (k int PRIMARY KEY, v int, s varchar(5));
    INSERT INTO t SELECT g, nullif(g % 5, 0), 's' || g % 3 FROM generate_series(1, 20) g;
    CREATE SEQUENCE numbers;
    CREATE FUNCTION twice(v int) RETURNS bigint LANGUAGE sql AS 'SELECT v + $1';
    CREATE FUNCTION known(v int) RETURNS int LANGUAGE sql STRICT IMMUTABLE RETURN coalesce(v, 0);
    CREATE FUNCTION ignored(v int, k int DEFAULT 3) RETURNS text LANGUAGE sql STABLE RETURN twice(k);
    CREATE FUNCTION listed(v int) RETURNS bool LANGUAGE sql STRICT RETURN 1 IN (1, v);
    CREATE FUNCTION never(v int) RETURNS int LANGUAGE sql AS 'SELECT v WHERE false';
    CREATE FUNCTION none(v int) RETURNS int LANGUAGE sql AS 'SELECT v LIMIT 0';
    CREATE FUNCTION counted(v int) RETURNS bigint LANGUAGE sql AS 'SELECT count(v)';
    CREATE FUNCTION several(v int) RETURNS int LANGUAGE sql AS 'SELECT generate_series(v, 9)';
    CREATE FUNCTION label(t) RETURNS text LANGUAGE sql STABLE AS 'SELECT $1.s || $1.k';
    CREATE FUNCTION first_of(anyarray) RETURNS anyelement LANGUAGE sql AS 'SELECT $1[1]';
    CREATE FUNCTION is_less(a text, b text) RETURNS bool LANGUAGE sql IMMUTABLE AS 'SELECT a < b';
    CREATE FUNCTION down(n int) RETURNS int LANGUAGE sql AS 'SELECT CASE WHEN n > 0 THEN down(n - 1) ELSE n END';
    CREATE FUNCTION above(v int) RETURNS SETOF t LANGUAGE sql STABLE AS 'SELECT * FROM t WHERE v > above.v';
    CREATE FUNCTION keys(n int) RETURNS SETOF bigint LANGUAGE sql STABLE
        BEGIN ATOMIC SELECT k FROM above(n) WHERE k > n ORDER BY k DESC LIMIT n; END;
    CREATE FUNCTION pairs(n int) RETURNS TABLE (a text, b numeric) LANGUAGE sql STABLE
        AS 'WITH c AS MATERIALIZED (SELECT * FROM t WHERE k < n) SELECT s, (SELECT sum(v + n) FROM c) FROM c';
"""
QUERIES = (
    "SELECT twice(v), known(v), ignored(v), listed(v), never(v), none(v), counted(v), several(v), down(v) FROM t",
    "SELECT twice(nextval('numbers')::int) % 2, ignored(nextval('numbers')::int), currval('numbers') % 2",
    "SELECT twice(v), twice(count(*)::int), twice(rank() OVER (ORDER BY twice(v))::int) FROM t GROUP BY 1",
    "SELECT label(t), t.label, first_of(ARRAY[s, 'x']), is_less('a', 'B' COLLATE \"en-x-icu\") FROM t",
    "SELECT * FROM above(2) WHERE k BETWEEN 3 AND 9",
    "SELECT a, a.k, keys FROM above(3) a, keys(2)",
    "SELECT t.k, x, p.* FROM t, keys(t.v) x LEFT JOIN LATERAL pairs(x::int - 15) p ON true",
    "WITH t AS (SELECT 1 AS k) SELECT k, (SELECT count(*) FROM above(k)), (SELECT max(b) FROM pairs(4)) FROM t",
    "SELECT k FROM t WHERE k < 3 OR EXISTS (SELECT FROM above(twice(v)::int) a WHERE a.k > t.k)",
    "SELECT * FROM above(3) WITH ORDINALITY",
)


def connected():
    conn = txndb.connect(":memory:", autocommit=True)
    conn.execute(SCHEMA)
    return conn


@pytest.fixture
def conn():
    with connected() as conn:
        yield conn


def plan_of(conn, sql):
    return "\n".join(line for (line,) in conn.execute(f"EXPLAIN (VERBOSE, COSTS OFF) {sql}"))


def test_results_are_those_of_calls(monkeypatch):
    def results():
        with connected() as conn:
            cursors = map(conn.execute, QUERIES)
            return [(sorted(map(str, c.fetchall())), [d[:2] for d in c.description]) for c in cursors]

    inlined = results()
    monkeypatch.setattr(function_bodies, "DEPTH_MAX", 0)
    assert inlined == results()


@pytest.mark.parametrize("clause", ["FOR UPDATE", "FOR SHARE NOWAIT", "FOR UPDATE OF t, listed SKIP LOCKED"])
def test_locking_clause_does_not_reach_the_tables_of_a_function(tmp_path, clause):
    claim = f"SELECT t.k FROM t JOIN (SELECT * FROM open_queues()) listed ON listed.id = t.queue WHERE k = %s {clause}"
    with txndb.connect(tmp_path) as first, txndb.connect(tmp_path) as second:
        first.execute(
            """CREATE TABLE queues (id int PRIMARY KEY); CREATE TABLE t (k int PRIMARY KEY, queue int);
            INSERT INTO queues VALUES (1); INSERT INTO t VALUES (1, 1), (2, 1);
            CREATE FUNCTION open_queues() RETURNS SETOF queues LANGUAGE sql STABLE AS 'SELECT * FROM queues'"""
        )
        first.commit()
        for worker in (first, second):
            worker.execute("SET TRANSACTION ISOLATION LEVEL READ COMMITTED")
        assert first.execute(claim, (1,)).fetchall() == [(1,)]
        assert second.execute("SELECT id FROM queues FOR UPDATE SKIP LOCKED").fetchall() == [(1,)]
        assert second.execute("SELECT k FROM t FOR UPDATE SKIP LOCKED").fetchall() == [(2,)]


def test_role_that_only_reads_the_table_of_a_function_may_lock_other_rows(conn):
    conn.execute(
        """CREATE TABLE jobs AS SELECT 2 AS k; CREATE ROLE worker; GRANT SELECT ON t TO worker;
        GRANT SELECT, UPDATE ON jobs TO worker; ALTER TABLE t ENABLE ROW LEVEL SECURITY;
        CREATE POLICY reading ON t FOR SELECT USING (true); SET ROLE worker"""
    )
    assert conn.execute("SELECT k FROM jobs JOIN above(1) USING (k) FOR UPDATE").fetchall() == [(2,)]


def test_conditions_reach_the_index_through_a_function(conn):
    conn.execute("CREATE FUNCTION is_seven(k int) RETURNS bool LANGUAGE sql RETURN k = 7")
    for query in ("SELECT * FROM above(1) WHERE k = 7", "SELECT * FROM t WHERE is_seven(k)"):
        assert "Index Cond" in plan_of(conn, query)


def test_function_of_an_index_stays_a_call(conn):
    conn.execute("CREATE FUNCTION plus(v int) RETURNS int LANGUAGE sql IMMUTABLE RETURN v + 1")
    conn.execute("CREATE INDEX on_plus ON t (plus(v)); CREATE INDEX if_plus ON t (s) WHERE plus(k) > 9")
    conn.execute("SET enable_seqscan = off")
    assert "on_plus" in plan_of(conn, "SELECT k FROM t WHERE plus(v) = 3")
    assert "if_plus" in plan_of(conn, "SELECT k FROM t WHERE s = 's1' AND plus(k) > 9")


def test_plans_follow_changes_of_functions_and_of_what_they_name(conn):
    conn.execute("PREPARE p AS SELECT twice(1), count(*) FROM above(3)")
    assert conn.execute("EXECUTE p").fetchall() == [(2, 4)]
    conn.execute("CREATE OR REPLACE FUNCTION twice(v int) RETURNS bigint LANGUAGE sql RETURN 7")
    assert conn.execute("EXECUTE p").fetchall() == [(7, 4)]
    conn.execute("CREATE TEMP TABLE t (LIKE public.t)")
    assert conn.execute("EXECUTE p").fetchall() == [(7, 0)]


def test_privileges_and_policies_are_those_of_the_caller_also_in_a_view(conn):
    conn.execute("CREATE ROLE ann; CREATE VIEW w AS SELECT twice(k) FROM above(3); GRANT SELECT ON w TO ann")

    def as_ann():
        conn.execute("SET ROLE ann")
        try:
            return conn.execute("TABLE w").fetchall()
        except txndb.Error as error:
            return error.sqlstate
        finally:
            conn.execute("RESET ROLE")

    assert as_ann() == "42501"
    conn.execute("GRANT SELECT ON t TO ann; ALTER TABLE t ENABLE ROW LEVEL SECURITY")
    conn.execute("CREATE POLICY few ON t USING (k < 5)")
    assert as_ann() == [(8,)]
    conn.execute("ALTER FUNCTION above SECURITY DEFINER")
    assert len(as_ann()) == 4
    conn.execute("REVOKE EXECUTE ON FUNCTION twice FROM PUBLIC")
    assert as_ann() == "42501"


def test_stable_call_without_row_arguments_runs_once_unless_the_statement_has_effects(conn):
    conn.execute(
        "CREATE FUNCTION me() RETURNS text LANGUAGE plpgsql STABLE "
        "AS $$ BEGIN RAISE NOTICE 'called'; RETURN current_setting('my.id', true); END $$"
    )
    conn.execute("SELECT CASE WHEN k > 2 THEN me() END FROM t WHERE k < 2 OR me() IS NULL")
    assert len(conn.notices) == 2
    changing = conn.execute("SELECT set_config('my.id', k::text, false) = me() FROM t")
    assert set(changing) == {(True,)}


def rows_with_and_without_inlining(monkeypatch, definitions, queries):
    """Yield the column names and rows of the queries twice: with inlined functions, and with calls."""
    for depth in (function_bodies.DEPTH_MAX, 0):
        monkeypatch.setattr(function_bodies, "DEPTH_MAX", depth)
        with txndb.connect(":memory:", autocommit=True) as conn:
            conn.execute(definitions)
            cursors = map(conn.execute, queries)
            yield [([d[0] for d in c.description], sorted(map(str, c.fetchall()))) for c in cursors]


def test_collations_cross_an_inlined_function_as_they_cross_a_call(monkeypatch):
    definitions = """
        CREATE TABLE words (w text COLLATE "en-x-icu"); INSERT INTO words VALUES ('a');
        CREATE FUNCTION field(r words) RETURNS text LANGUAGE sql RETURN r.w;
        CREATE FUNCTION in_c(a text) RETURNS text LANGUAGE sql RETURN a COLLATE "C";
        CREATE FUNCTION fixed(a text) RETURNS SETOF bool LANGUAGE sql STABLE BEGIN ATOMIC SELECT a < 'B'; END;
        CREATE FUNCTION second(a text, b text) RETURNS SETOF bool LANGUAGE sql STABLE AS $$ SELECT b < 'B' $$;
        CREATE FUNCTION own(a text) RETURNS SETOF bool LANGUAGE sql STABLE AS $$ SELECT a < 'B' COLLATE "en-x-icu" $$;
    """
    queries = (
        "SELECT field(words) < 'B' FROM words",
        "SELECT in_c('a') < 'B' COLLATE \"en-x-icu\"",
        "SELECT * FROM words, fixed(w), second(w, 'a'), own(w COLLATE \"C\")",
    )
    inlined, called = rows_with_and_without_inlining(monkeypatch, definitions, queries)
    assert inlined == called


def test_inlining_keeps_grouping_keys_apart(monkeypatch):
    definitions = """
        CREATE FUNCTION net(v int) RETURNS int LANGUAGE sql RETURN v + 1;
        CREATE FUNCTION gross(v int) RETURNS int LANGUAGE sql RETURN v + 1;
        CREATE FUNCTION totals(a int, b int) RETURNS TABLE (x int, y int) LANGUAGE sql STABLE
            AS 'SELECT a, b GROUP BY ROLLUP (a)';
    """
    queries = (
        "SELECT net(g), gross(g) FROM generate_series(1, 2) g GROUP BY CUBE (net(g), gross(g))",
        "SELECT * FROM generate_series(1, 2) g, totals(g, g)",
    )
    inlined, called = rows_with_and_without_inlining(monkeypatch, definitions, queries)
    assert inlined == called


def test_scalar_function_in_from_is_named_after_its_out_parameter(conn):
    conn.execute("CREATE FUNCTION next_of(a int, OUT b int) LANGUAGE sql AS 'SELECT a + 1'")
    assert conn.execute("SELECT b FROM next_of(1)").fetchall() == [(2,)]


def test_function_with_a_subquery_in_values_can_be_called_in_a_correlated_cte(conn):
    conn.execute(
        "CREATE FUNCTION ends(n int) RETURNS SETOF int LANGUAGE sql STABLE AS 'VALUES ((SELECT min(k) FROM t)), (n)'"
    )
    query = "SELECT (WITH c AS (SELECT * FROM ends(k)) SELECT sum(ends) FROM c) FROM t WHERE k = 5"
    assert conn.execute(query).fetchall() == [(6,)]


def test_policy_may_call_a_function_that_reads_its_table(conn):
    conn.execute(
        "CREATE ROLE ann; GRANT ALL ON t TO ann; ALTER TABLE t ENABLE ROW LEVEL SECURITY;"
        "CREATE POLICY reads ON t FOR SELECT USING (k < (SELECT 5));"
        "CREATE POLICY changes ON t FOR UPDATE USING (k IN (SELECT k FROM above(3)))"
    )
    conn.execute("SET ROLE ann")
    assert conn.execute("UPDATE t SET v = v RETURNING k").fetchall() == [(4,)]


@pytest.mark.parametrize(
    "body",
    [
        "LANGUAGE sql RETURN gen_random_uuid()",
        "LANGUAGE plpgsql AS 'BEGIN RETURN gen_random_uuid(); END'",
        "LANGUAGE plpgsql AS $$ DECLARE u uuid; BEGIN EXECUTE 'SELECT uuidv4()' INTO u; RETURN u; END $$",
    ],
    ids=["sql", "plpgsql", "dynamic"],
)
def test_stable_function_that_is_really_volatile_runs_for_each_row(conn, body):
    conn.execute(f"CREATE FUNCTION new_id() RETURNS uuid STABLE {body}")
    assert len(set(conn.execute("SELECT new_id()::text FROM t"))) == 20


@pytest.mark.quick
def test_argument_that_calls_a_routine_is_computed_once(conn):
    conn.execute(
        "CREATE FUNCTION costly(k int) RETURNS int LANGUAGE plpgsql STABLE "
        "AS $$ BEGIN RAISE NOTICE 'called'; RETURN k; END $$"
    )
    conn.execute("SELECT twice(costly(k)) FROM t WHERE k = 1")
    assert len(conn.notices) == 1


def test_work_of_inlining_does_not_grow_exponentially_with_nesting(conn, monkeypatch):
    conn.execute("CREATE FUNCTION f0(x int) RETURNS int LANGUAGE sql STABLE AS 'SELECT x + 1'")
    for level in (1, 2, 3):
        branches = " ".join(f"WHEN {number} THEN f{level - 1}(x)" for number in range(8))
        conn.execute(
            f"CREATE FUNCTION f{level}(x int) RETURNS int LANGUAGE sql STABLE AS 'SELECT CASE x {branches} END'"
        )
    parsed = []
    parse = function_bodies.parse
    monkeypatch.setattr(function_bodies, "parse", lambda text: parsed.append(text) or parse(text))
    plan_of(conn, "SELECT f3(k) FROM t GROUP BY f3(k)")
    assert len(parsed) < 200
