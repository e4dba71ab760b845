"""Queries that DuckDB would answer wrongly or could not interrupt are rewritten or not sent to it (rule V7)."""

import re
import subprocess
import sys

import pytest

import txndb
from tests.support.sql.columnar_answers import answer
from tests.support.sql.duckdb_probe import probing

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def probe():
    with probing() as probe:
        yield probe


@pytest.fixture(scope="module")
def connection(probe):
    with txndb.connect(":memory:", autocommit=True) as connection:
        connection.execute(
            "CREATE TABLE t AS SELECT g AS id, g % 4 AS a, CASE WHEN g % 4 > 0 AND g > 8 THEN g END AS b, "
            "'text ' || g AS body FROM generate_series(1, 60) g"
        )
        connection.execute("CREATE TABLE orders (id int PRIMARY KEY, a int NOT NULL, paid bool NOT NULL)")
        connection.execute("INSERT INTO orders SELECT id, a, a > 1 FROM t")
        connection.execute("CREATE TABLE lines (id int PRIMARY KEY, a int, b int)")
        connection.execute(
            "INSERT INTO lines VALUES (1, 1, 10), (2, 1, 20), (3, 1, NULL), (4, 2, 10), (5, 2, NULL)"
        )
        yield connection


def compare(connection, probe, query):
    """Assert that the columnar and row engines agree, and return the SQL that was sent to DuckDB."""
    probe.answered.clear()
    on_rows = answer(connection, "off", query)
    assert isinstance(on_rows, list)
    assert answer(connection, "on", query) == on_rows
    return " ".join(text for text, _ in probe.answered)


@pytest.mark.parametrize(
    "query",
    [
        "SELECT id FROM t WHERE NOT (a = b OR (a IS NULL AND b IS NULL)) ORDER BY id",
        "WITH l AS MATERIALIZED (SELECT * FROM lines) "
        "SELECT id, EXISTS (SELECT FROM l other WHERE other.a = l.a AND other.b <> l.b) FROM l ORDER BY id",
        "SELECT a, best FROM (SELECT a, CASE WHEN paid THEN id END AS best, row_number() OVER (PARTITION BY a "
        "ORDER BY CASE WHEN paid THEN id END DESC NULLS LAST) AS place FROM orders) ranked WHERE place = 1 ORDER BY a",
        "SELECT id, a FROM (SELECT id, a, row_number() OVER (ORDER BY a) AS place FROM orders WHERE a > 1000) "
        "ranked WHERE place = 1",
    ],
)
def test_queries_that_trigger_duckdb_optimizer_bugs_return_correct_results(connection, probe, query):
    assert "copies." in compare(connection, probe, query)


@pytest.mark.quick
@pytest.mark.parametrize(
    ("pattern", "is_sent"),
    [("%t%x%1", True), ("%x_ 1%", True), ("%t%e%x_", False), ("%t%e\\%", False), ("%" + "x" * 300, False)],
)
def test_only_cheap_like_patterns_are_sent_to_duckdb(connection, probe, pattern, is_sent):
    sent = compare(connection, probe, f"SELECT count(*) FROM t WHERE body LIKE '{pattern}'")
    assert ("LIKE" in sent) == is_sent


@pytest.mark.quick
def test_strpos_with_a_long_substring_is_not_sent_to_duckdb(connection, probe):
    assert "strpos" not in compare(connection, probe, "SELECT sum(strpos(body, repeat('x', 300))) FROM t")


@pytest.mark.parametrize("further", ["t.b <> u.b", "t.b + u.b = 0", "(t.b = u.id OR t.id = u.b)"])
@pytest.mark.parametrize(
    ("query", "operator"),
    [
        ("SELECT count(*) FROM t JOIN t u ON t.id > u.a AND t.a < u.id AND {}", "FILTER"),
        ("SELECT count(*) FROM t JOIN t u ON t.a = u.a AND {}", "FILTER"),
        ("SELECT count(u.id) FROM t LEFT JOIN t u ON t.id > u.a AND t.a < u.id AND {}", "BLOCKWISE_NL_JOIN"),
        (
            "SELECT count(*) FROM t WHERE EXISTS (SELECT FROM t u WHERE t.id > u.a AND {})",
            "BLOCKWISE_NL_JOIN|CROSS_PRODUCT",
        ),
    ],
)
def test_further_join_condition_is_tested_where_duckdb_can_be_interrupted(
    connection, probe, query, operator, further
):
    compare(connection, probe, query.format(further))
    text, parameters = probe.answered[-1]
    ((_, plan),) = probe.execute((f"EXPLAIN (FORMAT json) {text}", parameters))
    assert re.search(f'"({operator})"', plan)


def test_condition_that_is_slow_to_plan_is_not_sent_to_duckdb(connection, probe):
    total = "a"
    for _ in range(9):
        total = f"({total} + {total})"
    assert "+" not in compare(connection, probe, f"SELECT count(*) FROM t WHERE {total} > 0")


@pytest.mark.quick
def test_deeply_nested_group_by_is_not_sent_to_duckdb_in_full(connection, probe):
    source = "t"
    for _ in range(15):
        source = f"(SELECT a + 1 AS a FROM {source} GROUP BY 1) grouped"
    assert compare(connection, probe, f"SELECT a FROM {source} ORDER BY 1").count("GROUP BY") < 15


def test_process_with_frozen_objects_exits_cleanly():
    program = "import gc, txndb.storage.duck; gc.freeze()"
    assert subprocess.run([sys.executable, "-c", program]).returncode == 0


def test_duckdb_keeps_no_threads_in_a_node_process():
    program = """
import os, numpy, pyarrow
count_threads = lambda: len(os.listdir("/proc/self/task"))
before = count_threads()
from txndb.storage import duck
duck.stop_default_threads()
assert count_threads() == before
first = duck.DuckDatabase(None, 50_000_000, 0, in_memory=True)  # Arrow may start threads of its own here.
before = count_threads()
second = duck.DuckDatabase(None, 50_000_000, 0, in_memory=True)
assert count_threads() <= before + 1
"""
    subprocess.run([sys.executable, "-c", program], check=True)
