"""A SELECT whose output list contains hundreds of subqueries returns correct results."""

from __future__ import annotations

import pytest

from tests.support.sql.harness import Database, rows, run_async

COUNT = 1000
TABLE = "(VALUES (1), (2)) t (k)"


def _select(sql: str) -> list[tuple[object, ...]]:
    async def run() -> list[tuple[object, ...]]:
        session = await Database().session()
        await session.execute("CREATE SEQUENCE s")
        return await rows(session, sql)

    return run_async(run())


@pytest.mark.slow
@pytest.mark.parametrize("rest", ["ORDER BY k", "GROUP BY k ORDER BY k"])
def test_select_list_supports_a_thousand_correlated_and_uncorrelated_subqueries(rest: str) -> None:
    items = ", ".join(f"(SELECT {i} + {'k' if i % 2 else 0})" for i in range(COUNT))
    assert _select(f"SELECT {items} FROM {TABLE} {rest}") == [
        tuple(i + k * (i % 2) for i in range(COUNT)) for k in (1, 2)
    ]


def test_subqueries_at_the_end_of_a_long_select_list_run_the_correct_number_of_times() -> None:
    items = ", ".join(f"(SELECT k + {i}) AS c{i}" for i in range(400))
    inner = f"""SELECT {items}, (SELECT nextval('s')) AS once, (SELECT nextval('s') + 0 * k) AS each,
        (SELECT 1 / (k - k)) AS unread, CASE WHEN k = 0 THEN (SELECT 1 / (k - k)) END AS untaken
        FROM (VALUES (1), (1), (2)) t (k)"""
    outer = "count(DISTINCT once), count(DISTINCT each), count(untaken), sum(c399)"
    assert _select(f"SELECT {outer} FROM ({inner}) s") == [(1, 3, 0, 1201)]
