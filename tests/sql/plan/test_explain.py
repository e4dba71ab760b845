"""Tests of EXPLAIN with ANALYZE, with query parameters, and with JSON or XML output.

The layout of plain text output is tested in `postgres/explain.txt`.
"""

from __future__ import annotations

import re
from xml.etree import ElementTree

import psycopg
import pytest

import txndb
from txndb.sql.executor.operators.aggregate import FinalAggregate
from txndb.tools.localcluster import LocalCluster

SCHEMA = """
CREATE TABLE t (a int PRIMARY KEY, b int, c text, j jsonb);
CREATE INDEX ON t (b); CREATE INDEX ON t (c); CREATE INDEX ON t USING gin (j);
INSERT INTO t SELECT g, least(g, 300), 'x' || g, jsonb_build_object('k', g) FROM generate_series(1, 1000) g;
CREATE TABLE u (a int PRIMARY KEY, b int);
INSERT INTO u SELECT g, g % 3 FROM generate_series(1, 10) g;
CREATE TABLE pair (a int, b int, PRIMARY KEY (a, b));
INSERT INTO pair SELECT g % 2, g FROM generate_series(1, 3000) g
"""


@pytest.fixture(scope="module")
def conn():
    with txndb.connect(autocommit=True) as made:
        for sql in (*SCHEMA.split(";"), "ALTER TABLE t SPLIT AT VALUES (400), (800)", "ANALYZE"):
            made.execute(sql)
        yield made


def text(conn, sql, params=None):
    return "\n".join(line for (line,) in conn.execute(f"EXPLAIN {sql}", params).fetchall())


def nodes(conn, sql):
    """Run EXPLAIN ANALYZE, and return the plan nodes in preorder."""

    def walk(node):
        return [node, *(one for child in node.get("Plans", ()) for one in walk(child))]

    return walk(conn.execute(f"EXPLAIN (ANALYZE, FORMAT JSON) {sql}").fetchall()[0][0][0]["Plan"])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("sql", "expected"),
    [
        ("SELECT b FROM t WHERE a + b > 10", "Seq Scan 995x1"),
        ("SELECT * FROM u ORDER BY b LIMIT 2 OFFSET 3", "Limit 2x1, Sort 5x1, Seq Scan 10x1"),
        ("SELECT * FROM u LIMIT 0", "Limit 0x1, Seq Scan 0x0"),
        (
            "SELECT * FROM u JOIN t ON t.b = u.a WHERE u.a < 4",
            "Nested Loop 3x1, Index Scan 3x1, Index Scan 1x3",
        ),
        (
            "SELECT * FROM t WHERE b = 3 OR c = 'x77'",
            "Bitmap Heap Scan 2x1, BitmapOr 0x1, Bitmap Index Scan 1x1, Bitmap Index Scan 1x1",
        ),
        ("""SELECT * FROM t WHERE j @> '{"k": 5}'""", "Bitmap Heap Scan 1x1, Bitmap Index Scan 1x1"),
        (
            "SELECT (SELECT sum(a) FROM u i WHERE i.b <> o.b) FROM u o",
            "Seq Scan 10x1, Aggregate 1x3, Seq Scan 6.67x3",
        ),
        (
            "WITH w AS MATERIALIZED (TABLE u) TABLE w UNION ALL TABLE w",
            "Append 20x1, Seq Scan 10x1, CTE Scan 10x1, CTE Scan 10x1",
        ),
        (
            "WITH RECURSIVE r(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM r WHERE n < 5) TABLE r",
            "CTE Scan 5x1, Recursive Union 5x1, Result 1x1, WorkTable Scan 0.8x5",
        ),
        (
            "WITH w AS (UPDATE u SET b = b WHERE a < 3 RETURNING a) TABLE w",
            "CTE Scan 2x1, ModifyTable 2x1, Index Scan 2x1",
        ),
    ],
)
def test_explain_analyze_reports_actual_rows_and_loops(conn, sql, expected):
    found = nodes(conn, sql)
    assert ", ".join(f"{n['Node Type']} {n['Actual Rows']:g}x{n['Actual Loops']}" for n in found) == expected
    assert all(0 <= node["Actual Startup Time"] <= node["Actual Total Time"] for node in found)


def test_explain_analyze_keeps_aggregate_pushdown_and_counts_the_scanned_rows(conn, monkeypatch):
    combined, calls = FinalAggregate._combined, []
    monkeypatch.setattr(FinalAggregate, "_combined", lambda *args: calls.append(1) or combined(*args))
    groups, scan = nodes(conn, "SELECT a % 5, sum(b) FROM t WHERE a + b > 10 GROUP BY 1 HAVING min(a) > 7")
    assert calls == [1]
    assert (groups["Actual Rows"], groups["Rows Removed by Filter"]) == (3, 2)
    assert (scan["Actual Rows"], scan["Ranges Touched"]) == (995, 3)


@pytest.mark.parametrize(("where", "count"), [("a = 5", 1), ("a BETWEEN 390 AND 410", 2), ("a + b > 0", 3)])
def test_explain_analyze_reports_how_many_key_ranges_a_scan_read(conn, where, count):
    assert nodes(conn, f"SELECT * FROM t WHERE {where}")[0]["Ranges Touched"] == count


def test_explain_analyze_executes_the_statement_once_and_plain_explain_does_not_execute_it(conn):
    conn.execute("CREATE TABLE log (n serial)")
    text(conn, "INSERT INTO log DEFAULT VALUES")
    text(conn, "ANALYZE INSERT INTO log DEFAULT VALUES")
    assert conn.execute("TABLE log").fetchall() == [(1,)]


def test_explain_shows_the_plan_for_the_given_parameter_values(conn):
    sql = "(COSTS OFF) SELECT * FROM t WHERE b = %s"
    assert text(conn, sql, (5,)) == "Index Scan using t_b_idx on t\n  Index Cond: (b = 5)"
    assert text(conn, sql, (300,)) == "Seq Scan on t\n  Filter: (b = 300)"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("sql", "line"),
    [
        ("SELECT * FROM t WHERE c LIKE 'x123%'", "Index Cond: ((c >= 'x123'::text) AND (c < 'x124'::text))"),
        ("SELECT min(b) FROM t", "Index Cond: (b IS NOT NULL)"),
        (
            "SELECT * FROM pair WHERE (a, b) > (0, 5) ORDER BY a, b LIMIT 3",
            "Index Cond: (ROW(a, b) >= ROW(0, 5))",
        ),
        ("SELECT * FROM pair WHERE b = 5", "Skip Scan Key: a"),
    ],
)
def test_explain_shows_index_conditions(conn, sql, line):
    assert line in text(conn, sql)


def test_explain_verbose_of_nested_expressions_does_not_grow_exponentially(conn):
    sql = "SELECT random() AS n"
    for _ in range(30):
        sql = f"SELECT n + n + random() AS n FROM ({sql}) s"
    assert len(text(conn, f"VERBOSE {sql}")) < 10_000


def test_explain_reports_planning_and_execution_time(conn):
    number = r"\d+\.\d{3}"
    assert re.fullmatch(
        rf"Result  \(cost=0.00..0.\d\d rows=1 width=4\) \(actual time={number}\.\.{number} rows=1\.00 loops=1\)\n"
        rf"Planning Time: {number} ms\nExecution Time: {number} ms",
        text(conn, "ANALYZE SELECT 1"),
    )
    assert re.fullmatch(rf"Result\nPlanning Time: {number} ms", text(conn, "(SUMMARY, COSTS OFF) SELECT 1"))


def test_xml_format_includes_sort_keys_and_filters(conn):
    plan = ElementTree.fromstring(text(conn, "(FORMAT XML) SELECT * FROM u WHERE b < 2 ORDER BY b"))
    assert plan.findtext("{*}Query/{*}Plan/{*}Sort-Key/{*}Item") == "b"
    assert plan.findtext(".//{*}Plans/{*}Plan/{*}Filter") == "(b < 2)"


def test_explain_analyze_of_create_table_as_is_rejected(conn):
    with pytest.raises(txndb.NotSupportedError):
        text(conn, "ANALYZE CREATE TABLE v AS TABLE u")


@pytest.mark.process
def test_postgres_fdw_reads_row_estimates_from_the_explain_output_of_txndb(postgres_url, tmp_path):
    with LocalCluster(tmp_path, 1) as cluster, psycopg.connect(postgres_url) as postgres:
        with psycopg.connect(cluster.nodes[0].url, autocommit=True) as ours:
            ours.execute("CREATE TABLE r AS SELECT g AS a FROM generate_series(1, 123) g; ANALYZE r")
            port, database = ours.info.port, ours.info.dbname
        postgres.execute(
            f"""CREATE EXTENSION postgres_fdw;
            CREATE SERVER s FOREIGN DATA WRAPPER postgres_fdw
                OPTIONS (host '127.0.0.1', port '{port}', dbname '{database}', use_remote_estimate 'on');
            CREATE USER MAPPING FOR root SERVER s OPTIONS (user 'root');
            CREATE FOREIGN TABLE r (a int) SERVER s"""
        )
        assert "rows=123 width=4" in text(postgres, "TABLE r")
        joined = "SELECT a FROM r JOIN generate_series(122, 130) g ON a = g ORDER BY a"
        assert postgres.execute(joined).fetchall() == [(122,), (123,)]
        postgres.rollback()


@pytest.mark.slow
@pytest.mark.parametrize("columns", [("parent", "path"), ("path", "parent")])
def test_without_statistics_a_locking_scan_prefers_the_index_of_a_foreign_key(conn, columns):
    """Scanning by `path` would lock the rows of all parents, so that editors of different parents would deadlock."""
    conn.execute("CREATE TABLE owners (id int PRIMARY KEY)")
    conn.execute("CREATE TABLE links (id serial PRIMARY KEY, parent int REFERENCES owners, path text)")
    for column in columns:
        conn.execute(f"CREATE INDEX ON links ({column})")
    plan = text(conn, "DELETE FROM links WHERE parent = 3 AND path IN ('tags')")
    conn.execute("DROP TABLE links, owners")
    assert "links_parent_idx" in plan
