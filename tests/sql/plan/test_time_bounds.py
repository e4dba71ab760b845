"""Indexes support comparisons among date, timestamp and timestamptz, even across changes of the UTC offset."""

from __future__ import annotations

from itertools import permutations

import pytest

from tests.support.sql.harness import Database, rows, run_async

pytestmark = pytest.mark.slow

TIMES = (
    "-infinity,infinity,2011-12-29 23:30,2011-12-30 12:00,2011-12-31 00:00,2011-12-31 00:30,"
    "2012-04-01 02:30,2012-04-01 03:30,2012-04-01 04:00,2012-09-30 03:30,2012-09-30 04:15"
)
"""Local times around the UTC offset changes of the time zone Pacific/Apia.

That zone skipped the whole day 2011-12-30, repeated an hour on 2012-04-01, and skipped an hour on 2012-09-30.
"""
SET_UP = (
    "SET timezone = 'Pacific/Apia'",
    "SET enable_seqscan = off",
    "CREATE TABLE e (d date, t timestamp, z timestamptz)",
    *(f"CREATE INDEX ON e ({column})" for column in "dtz"),
    f"INSERT INTO e SELECT v::date, v::timestamp, v::timestamptz FROM unnest('{{{TIMES},NULL}}'::text[]) v",
    "INSERT INTO e VALUES ('400000-01-01', '294276-12-31 23:00', '2012-03-31 13:30+00')",
)


@pytest.mark.parametrize(("column", "value"), list(permutations("dtz", 2)))
def test_index_scan_matches_a_filter_when_comparing_different_datetime_types(column, value):
    async def run():
        session = await Database().session()
        for text in SET_UP:
            await session.execute(text)
        for operator in ("<", "=", ">="):
            query = "SELECT array(SELECT e.{0} FROM e WHERE {1} ORDER BY 1) FROM e x ORDER BY x.t"
            test = f"e.{column} {operator} x.{value}"
            assert "Index Cond" in str(await rows(session, "EXPLAIN " + query.format(column, test)))
            filtered = await rows(session, query.format(column, f"({test}) IS TRUE"))
            assert await rows(session, query.format(column, test)) == filtered

    run_async(run())
