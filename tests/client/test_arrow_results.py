"""Tests of query results that an embedded node's columnar engine passes to the driver directly in Arrow format.

Each result must equal the result of the same query on the row-based engine.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator

import pytest

import txndb
from tests.support.client.fixtures import Connect
from txndb import aio
from txndb.client import Connection, Cursor, handover
from txndb.sql.executor.operators.columnar import ArrowRows

TABLE = """CREATE TYPE handed_mood AS ENUM ('sad', 'glad');
CREATE TABLE handed (k int PRIMARY KEY, b bool, s int2, l int8, r real, f float8, n numeric(12,2), free numeric,
    hundreds numeric(5,-2), t text, v varchar(9), c char(4), y bytea, d date, at time, ts timestamp, tz timestamptz,
    u uuid, mood handed_mood, wide numeric, far date, never timestamp, midnight time);
INSERT INTO handed SELECT k, k % 2 = 0, -k, k * 9007199254740993, k / 10.0, k / 7.0, k * -1.25, round(k / 3.0, k % 4),
    k * 100, 'é' || k, '', 'c', '\\x00ff', date '1999-12-25' + k, '23:59:59.999999', '0100-01-01 01:02:03.5',
    timestamptz '1890-01-01 00:00+01' + k * interval '9 years', md5(k::text)::uuid, 'glad',
    CASE k WHEN 1 THEN 1e-20 ELSE 1e12 END, '10000-01-01', 'infinity', '24:00' FROM generate_series(1, 20) k;
INSERT INTO handed (k) VALUES (21)"""
PLAIN = "SELECT tz, k, b, s, l, r, f, n, free, hundreds, t, v, c, y, d, at, ts, k FROM handed"


@pytest.fixture(scope="module")
def conn(embedded: Connect) -> Iterator[Connection]:
    with embedded(autocommit=True) as conn:
        conn.execute(TABLE)
        conn.execute("SET TimeZone = 'Europe/Amsterdam'")
        yield conn
        conn.execute("DROP TABLE handed; DROP TYPE handed_mood")


@pytest.fixture(autouse=True)
def small_chunks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(handover, "CHUNK_ROWS", 4)


def run_on_both_engines(
    conn: Connection, query: str, parameters=None, *, is_handed: bool = True
) -> tuple[Cursor, Cursor]:
    conn.execute("SET txndb.columnar = off")
    on_rows = conn.execute(query, parameters)
    conn.execute("SET txndb.columnar = on")
    on_columns = conn.execute(query, parameters)
    assert isinstance(on_columns._rows, handover.HandedRows) == is_handed
    for name in ("rowcount", "description", "statusmessage"):
        assert getattr(on_columns, name) == getattr(on_rows, name)
    return on_rows, on_columns


@pytest.mark.slow
@pytest.mark.parametrize(
    ("query", "parameters"),
    [
        (f"{PLAIN} ORDER BY l DESC", None),
        (f"{PLAIN} WHERE k > %s ORDER BY 2", (20,)),
        ("SELECT b, count(*), sum(n), sum(l), sum(free), min(d) FROM handed GROUP BY b ORDER BY b", None),
        ("SELECT n FROM handed ORDER BY k DESC LIMIT 15", None),
    ],
)
@pytest.mark.parametrize("begin", ["", "BEGIN READ ONLY"])
def test_columnar_result_is_fetched_as_arrow_without_conversion_to_rows(
    conn: Connection, monkeypatch, query: str, parameters, begin: str
) -> None:
    monkeypatch.delattr(ArrowRows, "values")
    conn.execute(begin)
    on_rows, on_columns = run_on_both_engines(conn, query, parameters)
    conn.rollback()
    for _ in ("all rows", "none"):
        assert on_columns.fetch_arrow_table().equals(on_rows.fetch_arrow_table())
    assert (on_columns.fetchone(), on_columns.rownumber) == (None, on_rows.rowcount)


@pytest.mark.slow
@pytest.mark.parametrize("last", ["fetchall", "fetch_text", "fetch_df", "fetch_arrow_table"])
def test_fetch_methods_can_be_mixed_and_ignore_settings_changed_after_the_query(
    conn: Connection, last: str
) -> None:
    cursors = run_on_both_engines(conn, f"{PLAIN} ORDER BY 2")
    conn.execute("BEGIN; SET LOCAL TimeZone = 'Asia/Tokyo'; SET LOCAL extra_float_digits = -5")
    starts = [repr([one.fetchone(), one.fetchmany(9), one.fetchmany(0), next(one)]) for one in cursors]
    on_rows, on_columns = (getattr(one, last)() for one in cursors)
    conn.rollback()
    assert starts[0] == starts[1] and len(on_columns) == 10
    assert on_columns.equals(on_rows) if hasattr(on_rows, "equals") else repr(on_columns) == repr(on_rows)


def arrow_table_or_error(cursor: Cursor) -> object:
    try:
        return cursor.fetch_arrow_table()
    except txndb.DataError as error:
        return str(error)


@pytest.mark.parametrize("column", ["u", "mood", "wide", "far", "never", "midnight"])
def test_row_and_columnar_engines_give_the_same_arrow_result_for_edge_case_values(
    conn: Connection, column: str
) -> None:
    on_rows, on_columns = run_on_both_engines(
        conn, f"SELECT k, {column} FROM handed ORDER BY k", is_handed=column != "mood"
    )
    assert arrow_table_or_error(on_columns) == arrow_table_or_error(on_rows)


def test_results_with_computed_columns_or_custom_float_precision_are_sent_as_rows_instead_of_arrow(
    conn: Connection,
) -> None:
    on_rows, on_columns = run_on_both_engines(conn, "SELECT md5(t) FROM handed ORDER BY k", is_handed=False)
    assert arrow_table_or_error(on_columns) == arrow_table_or_error(on_rows)
    with conn.clone() as other:
        other.execute("SET extra_float_digits = -5")
        on_rows, on_columns = run_on_both_engines(other, "SELECT f FROM handed ORDER BY k", is_handed=False)
        assert arrow_table_or_error(on_columns) == arrow_table_or_error(on_rows)


def test_multi_statement_query_keeps_arrow_results_separate_even_after_an_error(conn: Connection) -> None:
    conn.execute("SET txndb.columnar = on")
    with pytest.raises(txndb.DataError):
        conn.execute("BEGIN READ ONLY; SELECT l FROM handed; SELECT 1 / 0")
    conn.rollback()
    queries = [f"SELECT k FROM handed WHERE s {test} ORDER BY k" for test in ("> -3", "> 0", "< -18")]
    cursor, results = conn.execute(f"BEGIN READ ONLY; {'; '.join(queries)}; COMMIT"), []
    for _ in queries:
        cursor.nextset()
        results.append(cursor.fetch_arrow_table()["k"].to_pylist())
    assert results == [[1, 2], [], [19, 20]]


def test_all_rows_of_a_columnar_query_reach_execute_copy_and_pg_stat_statements(conn: Connection) -> None:
    query = "SELECT s, t FROM handed ORDER BY k"
    on_rows, _ = run_on_both_engines(conn, query)
    conn.execute("CREATE EXTENSION pg_stat_statements")
    counted = "SELECT calls, rows FROM pg_stat_statements WHERE query = %s"
    assert conn.execute(counted, (query,)).fetchall() == [(2, 42)]
    conn.execute("DROP EXTENSION pg_stat_statements")
    conn.execute(f"PREPARE handed_query AS {query}")
    assert conn.execute("EXECUTE handed_query").fetchall() == on_rows.fetchall()
    assert b"".join(conn.copy_out(f"COPY ({query}) TO STDOUT")).count(b"\n") == 21


@pytest.mark.slow
def test_async_driver_fetches_arrow_without_conversion_to_rows(monkeypatch: pytest.MonkeyPatch) -> None:
    async def fetch() -> object:
        async with await aio.connect(autocommit=True, options={"txndb.columnar": "on"}) as conn:
            await conn.execute("CREATE TABLE t AS SELECT generate_series(1, 3) AS k")
            cursor = await conn.execute("SELECT k FROM t ORDER BY k")
            return (await cursor.fetch_arrow_table()).to_pydict()

    monkeypatch.delattr(ArrowRows, "values")
    assert asyncio.run(fetch()) == {"k": [1, 2, 3]}
