"""A correlated subquery gives the same results whether it runs once per outer row, or once into a hash table.

Also tests subqueries as index bounds, and how EXPLAIN shows the hash keys.
"""

from __future__ import annotations

import pytest

from tests.support.sql.harness import Database, run_async
from txndb.sql.executor.operators import apply
from txndb.sql.session.session import Session

QUERIES = (
    "SELECT a FROM o WHERE EXISTS (SELECT 1 FROM i WHERE i.k = o.k)",
    "SELECT a FROM o WHERE NOT EXISTS (SELECT 1 FROM i WHERE i.k = o.k AND i.b > 20)",
    "SELECT a FROM o WHERE EXISTS (SELECT b FROM i WHERE i.k = o.k + 1 AND i.t = o.t ORDER BY b)",
    "SELECT a FROM o WHERE EXISTS (SELECT 1 FROM i JOIN j ON i.b = j.b WHERE i.k = o.k AND j.c = o.a % 5)",
    "SELECT a FROM o WHERE b IN (SELECT b FROM i WHERE i.k = o.k)",
    "SELECT a FROM o WHERE b NOT IN (SELECT b FROM i WHERE i.k = o.k)",
    "SELECT a, b IN (SELECT nullif(b, 7) FROM i WHERE i.k = o.k) FROM o",
    "SELECT a, EXISTS (SELECT 1 FROM i WHERE i.k = o.k AND i.b < o.b) FROM o",
    "SELECT a FROM o WHERE EXISTS (SELECT 1 FROM i WHERE i.k = o.k LIMIT 1)",
    "SELECT a FROM o WHERE EXISTS (SELECT k FROM i WHERE i.k = o.k GROUP BY k HAVING count(*) > 3)",
    "SELECT a FROM o WHERE EXISTS"
    " (SELECT 1 FROM i WHERE i.k = o.k AND EXISTS (SELECT 1 FROM j WHERE j.b = i.b AND j.c = 1))",
    "SELECT a FROM o WHERE EXISTS (SELECT 1 FROM i WHERE i.k = o.k AND EXISTS (SELECT 1 FROM j WHERE j.b = o.b))",
    "SELECT a FROM o WHERE EXISTS (SELECT 1 FROM o x WHERE x.a = o.b)",
)


async def _session() -> Session:
    session = await Database().session()
    for sql in (
        "CREATE TABLE o (a int PRIMARY KEY, k bigint, b int, t text)",
        "CREATE TABLE i (id int PRIMARY KEY, k int, b int, t text)",
        "CREATE TABLE j (b int PRIMARY KEY, c int)",
        "INSERT INTO o SELECT g, nullif(g % 23, 4), g % 31, 't' || g % 3 FROM generate_series(1, 200) g",
        "INSERT INTO i SELECT g, nullif(g % 19, 5), g % 29, 't' || g % 4 FROM generate_series(1, 60) g",
        "INSERT INTO j SELECT g, g % 5 FROM generate_series(1, 30) g",
    ):
        await session.execute(sql)
    return session


@pytest.mark.slow
def test_hashed_and_per_row_subqueries_give_the_same_results(monkeypatch: pytest.MonkeyPatch) -> None:
    async def answers() -> list[list[tuple[object, ...]]]:
        session = await _session()
        return [sorted((await session.execute(sql)).rows, key=repr) for sql in QUERIES]

    by_key = run_async(answers())
    monkeypatch.setattr(apply, "RUNS_WITHOUT_INDEX", 10**9)
    by_row = run_async(answers())
    monkeypatch.setattr(apply, "RUNS_WITHOUT_INDEX", 1)
    monkeypatch.setattr(apply, "RUNS_BY_INDEX", 1)
    always = run_async(answers())
    for sql, *found in zip(QUERIES, by_row, by_key, always, strict=True):
        assert found[0] == found[1] == found[2], sql
        assert len(found[0]) > 0 or "HAVING" in sql, sql


@pytest.mark.slow
def test_scalar_subquery_is_used_as_an_index_bound() -> None:
    async def run() -> None:
        session = await _session()
        (plan,) = [
            "\n".join(row[0] for row in (await session.execute(f"EXPLAIN {sql}")).rows)
            for sql in ("DELETE FROM o WHERE a = (SELECT id FROM i ORDER BY id LIMIT 1)",)
        ]
        assert "InitPlan 1\n" in plan and "Index Cond: (a = (InitPlan 1).col1)" in plan, plan
        sql = "SELECT a FROM o WHERE a = (SELECT min(id) + 1 FROM i) AND b > (SELECT 1)"
        assert (await session.execute(sql)).rows == [(2,)]
        for value in ("(SELECT id FROM i WHERE id < 0)", "(SELECT NULL::int)"):
            assert (await session.execute(f"SELECT a FROM o WHERE a = {value}")).rows == []
            assert (await session.execute(f"SELECT a FROM o WHERE a > {value}")).rows == []
        assert (await session.execute("DELETE FROM o WHERE a = (SELECT min(a) FROM o)")).tag == "DELETE 1"
        nested = (
            "SELECT count(*) FROM o WHERE EXISTS"
            " (SELECT 1 FROM i WHERE i.id = (SELECT max(c) FROM j) AND i.b < o.a)"
        )
        assert (await session.execute(nested)).rows == [(196,)]

    run_async(run())


@pytest.mark.parametrize(
    ("left", "right", "shown"),
    [
        ("interval '24 hours'", "a * interval '1 day'", "key('24:00:00'::interval)"),
        ("(1, 'NaN'::float8)", "a, 'NaN'::float8", "key('NaN'::double precision)"),
    ],
)
def test_explain_shows_the_hash_key_of_a_constant_compared_with_a_subquery(left, right, shown):
    async def run() -> None:
        session = await _session()
        sql = f"SELECT {left} IN (SELECT {right} FROM o)"
        assert shown in "".join(line for (line,) in (await session.execute(f"EXPLAIN VERBOSE {sql}")).rows)
        assert (await session.execute(sql)).rows == [(True,)]

    run_async(run())
