"""Routing of queries to columnar copies, and fallback when a copy cannot answer (rules V3 to V6)."""

import json
import tomllib
from pathlib import Path

import pytest

from tests.support.cluster.columnar import (
    GROUPS,
    ROWS,
    five_nodes,
    forced,
    on_columns,
    outcome,
    place,
    with_table,
)
from txndb.cluster.columnar import dispatch
from txndb.exceptions import ColumnarMemoryError, SqlError
from txndb.sql.ddl.index_data import backfill
from txndb.storage.duck import DuckConnection

pytestmark = pytest.mark.slow

TOTAL = "SELECT v % 2, sum(v), avg(v), count(*) FROM t WHERE k > 1 GROUP BY 1 ORDER BY 1"
LOCKS = "the transaction takes locks, or has written to one of the tables"


def test_columnar_query_on_every_replica_sees_the_latest_commit():
    world = with_table()
    world.at(1, "ALTER TABLE t SPLIT AT VALUES (10)")
    readers = {node: forced(world, node) for node in (1, 2, 3)}
    for node, reader in [*readers.items()] * 2:
        world.at(node % 3 + 1, "UPDATE t SET v = v + 1 WHERE k IN (1, 20)")
        on_columns(world, reader)
        assert outcome(world, reader, ROWS) == [node]


def test_columnar_copies_are_used_only_by_non_locking_reads_of_tables_the_transaction_has_not_written():
    world = with_table(started=1)
    world.at(1, "CREATE TABLE other (k int)")
    connection = forced(world)
    world.execute(connection, "BEGIN")
    assert outcome(world, connection, TOTAL) == "the statement takes locks"
    world.execute(
        connection, "COMMIT", "BEGIN ISOLATION LEVEL READ COMMITTED", "INSERT INTO other VALUES (1)"
    )
    assert outcome(world, connection, TOTAL) == [1]
    world.execute(connection, "DELETE FROM t WHERE k > 1")
    assert outcome(world, connection, TOTAL) == LOCKS
    assert world.execute(connection, ROWS) == [(1, 1)]
    before = world.execute(connection, "ROLLBACK", "BEGIN READ ONLY", ROWS)
    world.at(1, "UPDATE t SET v = 0")
    assert (outcome(world, connection, ROWS), world.execute(connection, ROWS)) == ([1], before)


def test_columnar_query_computes_virtual_columns_with_their_current_expression():
    world = with_table(started=1)
    world.at(1, "ALTER ROLE root SET txndb.compatibility = postgres18")
    connection = forced(world)
    query = "SELECT sum(g), count(*) FROM t WHERE g > 38"
    world.execute(connection, "ALTER TABLE t ADD g int GENERATED ALWAYS AS (k + v) VIRTUAL")
    assert world.execute(connection, "SELECT attgenerated FROM pg_attribute WHERE attname = 'g'") == [("v",)]
    assert on_columns(world, connection, query) == [(40, 1)]
    world.execute(
        connection, "UPDATE t SET v = 50 WHERE k = 1", "ALTER TABLE t ALTER g SET EXPRESSION AS (2 * v)"
    )
    assert on_columns(world, connection, query) == [(140, 2)]


def test_first_value_respects_its_frame_in_a_window_without_an_order():
    world = with_table(started=1)
    query = "SELECT k, first_value(k) OVER (ROWS BETWEEN CURRENT ROW AND 2 FOLLOWING) FROM t"
    rows = on_columns(world, forced(world), query)
    assert len(rows) > 1
    assert all(key == first for key, first in rows)


QUERIES = (
    "WITH w AS MATERIALIZED (SELECT v % 3 AS g, sum(n) AS s FROM t GROUP BY 1) "
    "SELECT g, s FROM w WHERE s = (SELECT max(s) FROM w)",
    "SELECT v % 2, v % 3, sum(n) FROM t GROUP BY ROLLUP (1, 2) ORDER BY 1, 2",
    "SELECT DISTINCT ON (v % 3) k, n FROM t ORDER BY v % 3, n DESC",
    "SELECT array_agg(k) FROM (SELECT k FROM t ORDER BY n DESC LIMIT 5) s",
    "SELECT k, row_number() OVER () FROM (SELECT k FROM t ORDER BY -k) s",
    "SELECT stddev(t.n), string_agg(k::text, ',' ORDER BY k) FROM t JOIN p USING (k)",
    "SELECT p.k % 2, sum(p.n), min(t.n) FROM p LEFT JOIN t ON t.k = p.k + 15 WHERE p.k <> 3 GROUP BY 1 ORDER BY 1",
    "SELECT tableoid::int8, count(*) FROM p JOIN (SELECT max(k) AS m FROM t) s ON k < m GROUP BY 1 ORDER BY 1",
    "SELECT twice(k) FROM t WHERE n > (SELECT avg(n) FROM p WHERE p.k <= t.k) ORDER BY k",
    "SELECT count(DISTINCT v % 4), sum(n) / sum(v) FROM t WHERE NOT EXISTS (SELECT FROM p WHERE p.k = t.k * 3)",
    "SELECT k, md5(n::text), v IN (SELECT k * 2 FROM p) FROM t ORDER BY k",
    "SELECT k FROM t WHERE n::text ~ '5$' OR v IN (SELECT k * 2 FROM p) ORDER BY k",
    "SELECT k, md5(c), md5(c) > '' AND 'a'::char(3) IN (SELECT c FROM t) FROM t ORDER BY k",
    "SELECT count(DISTINCT s::citext), count(*) FILTER (WHERE s::citext = 'a') FROM t",
)


def _create_query_tables(world):
    world.at(
        1,
        "CREATE EXTENSION citext",
        "ALTER TABLE t ADD n numeric, ADD c char(3) DEFAULT 'a', ADD s text",
        "UPDATE t SET n = round(k / 7.0, k % 4) + k, s = (ARRAY['a', 'A'])[k % 2 + 1]",
        "CREATE TABLE p (k int PRIMARY KEY, n numeric) PARTITION BY RANGE (k)",
        "CREATE TABLE p1 PARTITION OF p FOR VALUES FROM (0) TO (10)",
        "CREATE TABLE p2 PARTITION OF p DEFAULT",
        "INSERT INTO p SELECT k, n / 4 FROM t",
        "CREATE FUNCTION twice(int) RETURNS int STABLE LANGUAGE plpgsql AS 'BEGIN RETURN 2 * $1; END'",
    )


@pytest.mark.parametrize(
    "distribution",
    ["auto", "broadcast", "shuffle"],
)
def test_fully_and_partly_columnar_queries_match_the_row_engine(distribution):
    world = with_table(started=1)
    _create_query_tables(world)
    connection = forced(world)
    world.execute(connection, "ALTER TABLE t SPLIT AT VALUES (8)", f"SET txndb.distribution = {distribution}")
    for query in QUERIES:
        assert on_columns(world, connection, query), query


def test_columnar_queries_raise_the_same_errors_as_the_row_engine():
    world = with_table(started=1)
    connection = forced(world)
    for expression, state in (("v / (k - 5)", "22012"), ("v * 2147483647", "22003"), ("v + 1 / 0", "22012")):
        with pytest.raises(SqlError) as raised:
            world.execute(connection, f"SELECT max({expression}) FROM t")
        assert raised.value.code == state
    with pytest.raises(SqlError, match="out of range"):
        world.execute(connection, "SELECT count(*) FROM t WHERE v + 2147483647 > 0")
    query = "SELECT sum(v * 1e30 * 1e30) FROM t"
    assert world.execute(connection, query) == [(210 * 10**60,)]
    assert outcome(world, connection, query) == "the columnar query failed in DuckDB with OutOfRangeException"


def test_row_security_applies_and_identifiers_and_literals_cannot_inject_sql_into_duckdb(monkeypatch):
    world, texts, query = with_table(started=1), [], DuckConnection.query
    monkeypatch.setattr(DuckConnection, "query", lambda *args: texts.append(args[1][0]) or query(*args))
    world.at(
        1,
        'CREATE TABLE "odd""name" ("odd column" text, owner text)',
        "INSERT INTO \"odd\"\"name\" VALUES ('odd''); --', 'ann'), ('odd''); --', 'bob')",
        'ALTER TABLE "odd""name" ENABLE ROW LEVEL SECURITY',
        'CREATE POLICY own ON "odd""name" USING (owner = current_user)',
        "CREATE ROLE ann",
        'GRANT SELECT ON "odd""name" TO ann',
    )
    connection = forced(world)
    world.execute(connection, "SET ROLE ann")
    text = 'SELECT owner AS odd FROM "odd""name" odd WHERE "odd column" LIKE \'odd\'\'%\' ORDER BY 1'
    assert (world.execute(connection, text), outcome(world, connection, text)) == ([("ann",)], [1])
    assert [one for one in texts if "odd" in one or "ann" in one] == []


@pytest.mark.parametrize("distribution", ["auto", "broadcast", "shuffle"])
def test_filters_are_not_evaluated_on_rows_hidden_by_row_security(distribution):
    world = with_table(started=1)
    world.at(
        1,
        "CREATE TABLE allowed AS SELECT 1 AS k",
        "ALTER TABLE t ENABLE ROW LEVEL SECURITY",
        "CREATE POLICY own ON t USING (EXISTS (SELECT FROM allowed WHERE allowed.k = t.k))",
        "CREATE ROLE ann",
        "GRANT SELECT ON t, allowed TO ann",
    )
    connection = forced(world)
    world.execute(connection, "SET ROLE ann", f"SET txndb.distribution = {distribution}")
    assert outcome(world, connection, "SELECT count(*) FROM t WHERE 1 / (v - 7) > 0") == [1]


def test_query_falls_back_to_the_row_engine_when_duckdb_is_busy(monkeypatch):
    world = with_table(rows=8000, started=1)
    world.at(1, "ALTER TABLE t SET (columnar = on)", "ANALYZE t")
    world.execute(forced(world), TOTAL)
    connection, idle = world.connect(1), world.node(1).sql.columnar.copies.workers._idle
    assert outcome(world, connection, TOTAL) == [1]
    while not idle.empty():
        idle.get_nowait()
    assert outcome(world, connection, TOTAL) == "DuckDB is busy with other queries"


@pytest.mark.quick
def test_untested_version_of_duckdb_is_not_used(monkeypatch):
    extra = " ".join(
        tomllib.loads(Path("pyproject.toml").read_text())["project"]["optional-dependencies"]["columns"]
    )
    assert all(one in extra for one in dispatch.TESTED_DUCKDB_VERSIONS)
    assert dispatch.is_installed.__wrapped__()
    monkeypatch.setattr(dispatch, "version", lambda name: "1.4.0")
    assert not dispatch.is_installed.__wrapped__()


@pytest.mark.quick
def test_explain_reports_missing_duckdb(monkeypatch):
    world = with_table(started=1)
    monkeypatch.setattr(dispatch, "is_installed", lambda: False)
    connection = forced(world)
    assert (
        "  Columnar Not Used: the extra txndb[columns] is not installed, with its version of DuckDB",
    ) in world.execute(connection, f"EXPLAIN {TOTAL}")
    assert len(world.execute(connection, TOTAL)) == 2


def test_columnar_query_runs_on_one_node_that_has_all_ranges_even_after_replicas_move():
    world = five_nodes()
    place(world, (1, 2, 3), (1, 2, 3), (1, 2, 3))
    connections = {node: forced(world, node) for node in (3, 5)}
    on_columns(world, connections[3], GROUPS)
    leaseholders = place(world, (1, 2, 3), (1, 2, 4), (1, 2, 4))
    world.sql("DELETE FROM t WHERE k % 10 = 0")
    on_columns(world, connections[5], GROUPS)
    assert outcome(world, connections[5], GROUPS) == [min((1, 2), key=leaseholders.count)]
    place(world, (1, 2, 3), (1, 2, 3), (1, 2, 3))
    on_columns(world, connections[3], GROUPS)
    assert outcome(world, connections[3], GROUPS) == [3]


@pytest.mark.parametrize(
    "zone",
    ["Europe/Berlin", "America/Sao_Paulo", "Australia/Lord_Howe"],
)
def test_time_zone_conversions_around_dst_transitions_match_the_row_engine(zone):
    world = with_table(started=1)
    world.at(
        1,
        "CREATE TABLE s AS SELECT g AS at, g AT TIME ZONE 'UTC' AS local FROM "
        "unnest('{2018-02-17, 2018-03-24, 2018-03-31, 2018-10-06, 2018-10-27, 2018-11-03}'::timestamptz[]) d, "
        "generate_series(d, d + '30 hours', '30 minutes') g",
    )
    query = "SELECT at::timestamp, local::timestamptz, date_trunc('hour', at), date_trunc('day', at) FROM s ORDER BY at"
    connection = forced(world)
    rows = world.execute(connection, f"SET timezone = '{zone}'", query)
    assert outcome(world, connection, query) == [1]
    assert world.execute(connection, "SET txndb.columnar = off", query) == rows


def test_query_that_runs_out_of_memory_is_retried_with_exclusive_use_of_duckdb(monkeypatch):
    world, query, idle = with_table(started=1), DuckConnection.query, []
    connection, workers = forced(world), world.node(1).sql.columnar.copies.workers
    on_columns(world, connection)

    def short_of_memory(*args):
        idle.append(workers._idle.qsize())
        if idle[-1]:
            raise ColumnarMemoryError("no memory")
        return query(*args)

    monkeypatch.setattr(DuckConnection, "query", short_of_memory)
    assert outcome(world, connection, TOTAL) == [1]
    assert (idle, workers._idle.qsize()) == ([1, 0], 2)


@pytest.mark.quick
def test_explain_analyze_includes_the_time_of_a_columnar_subplan():
    world = with_table(started=1)
    ((text,),) = world.execute(forced(world), "EXPLAIN (ANALYZE, FORMAT JSON) SELECT stddev(v) FROM t")
    plan = json.loads(text)[0]["Plan"]
    assert plan["Columnar Limited By"] == "the aggregate stddev(integer) is not supported"
    assert plan["Actual Total Time"] >= plan["Plans"][0]["Actual Total Time"] > 0


@pytest.mark.parametrize("level", ["REPEATABLE READ", "READ COMMITTED"])
def test_query_sees_the_bulk_writes_of_its_own_transaction(level, monkeypatch):
    monkeypatch.setattr(backfill, "BUFFERED_ROWS_MAX", 4)
    world = with_table()
    world.at(1, "ALTER ROLE root SET txndb.compatibility = postgres18")
    for node in (1, 2, 3):
        connection = forced(world, node)
        query = f"SELECT sum(k) FROM staged{node}"
        world.execute(
            connection, f"BEGIN ISOLATION LEVEL {level}", f"CREATE TABLE staged{node} (k int)", query
        )
        world.execute(connection, f"INSERT INTO staged{node} SELECT k FROM t")
        world.execute(connection, f"ALTER TABLE staged{node} ADD PRIMARY KEY (k)")
        assert outcome(world, connection, query) == LOCKS
        expected = world.execute(connection, "SELECT sum(k) FROM t")
        assert world.execute(connection, query) == world.execute(connection, "COMMIT", query) == expected
