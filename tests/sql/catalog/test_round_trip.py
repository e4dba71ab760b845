"""A query returns the same result directly, through a view, and through a view recreated from pg_get_viewdef."""

from pathlib import Path

import pytest

from tests.support.sql import wire
from tests.support.sql.harness import Database, outcome, rows, run_async
from txndb.exceptions import TxndbError

CORPUS = Path(__file__).parents[1] / "postgres"
EDGE_CASES = """
CREATE TABLE t (k int, x int, b bit(3))
INSERT INTO t VALUES (1, 10, '101'), (2, 20, '011')
SELECT k FROM t ORDER BY '1'::int, k DESC LIMIT 1
SELECT DISTINCT ON ('1'::int) 1, count(*) OVER () FROM t
SELECT count(*) FROM t GROUP BY 't'::bool, ROLLUP ('1'::int)
SELECT b & '110' FROM t
SELECT to_json(u)::text FROM t u (renamed)
SELECT (q.u).renamed FROM (SELECT u FROM t u (renamed)) q
SELECT j::text FROM t LEFT JOIN (t u JOIN t v USING (k)) j ON j.k > t.k
"""


async def answer(session, sql):
    result = await session.execute(sql, ())
    return [(c.type_oid, c.typmod) for c in result.columns], sorted(map(repr, result.rows))


async def compare(statements):
    """Run the statements. Create a view from each query, and assert that the view and the query give the same result.

    Return the number of queries that were checked in this way.
    """
    db = Database()
    compared = 0
    session = await db.session()
    for sql in statements:
        if not sql.startswith(("SELECT", "WITH", "VALUES", "(")) or "RETURNING" in sql:
            await outcome(session, sql)
            continue
        try:
            expected = await answer(session, sql)
        except TxndbError:
            continue
        create = f"CREATE OR REPLACE VIEW copy ({', '.join(f'c{at}' for at in range(len(expected[0])))}) AS "
        made = await outcome(session, create + sql)
        if not expected[0] or "pseudo-type" in made.message:
            continue
        assert not made.error, f"{sql}: {made.message}"
        (texts,) = await rows(session, "SELECT pg_get_viewdef('copy'), pg_get_viewdef('copy', true)")
        assert await answer(session, "TABLE copy") == expected, sql
        for text in texts:
            await rows(session, create + text)
            assert await answer(session, "TABLE copy") == expected, text
        await rows(session, "DROP VIEW copy")
        compared += 1
    return compared


@pytest.mark.slow
def test_edge_case_queries_round_trip_through_view_definitions():
    assert run_async(compare(EDGE_CASES.strip().split("\n"))) == EDGE_CASES.count("\nSELECT")


@pytest.mark.slow
@pytest.mark.parametrize("name", ["recursion", "groupingsets", "windows"])
def test_corpus_queries_round_trip_through_view_definitions(name):
    sections = wire.read(CORPUS / f"{name}.txt")
    assert sum(run_async(compare([s.sql for s in section if not s.params])) for _, section in sections) > 8


def test_view_that_expands_a_record_with_duplicate_field_names_is_rejected():
    async def run():
        session = await Database().session()
        query = "SELECT (z.q).* FROM (SELECT q FROM (SELECT 1 a, 2 a) q) z"
        assert (await outcome(session, f"CREATE VIEW v (x, y) AS {query}")).error == "0A000"

    run_async(run())
