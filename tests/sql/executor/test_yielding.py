"""Statements that process many rows regularly yield to the event loop."""

from __future__ import annotations

import asyncio
import operator

import pytest

from tests.support.sql.harness import Database, run_async
from txndb.sql.executor import codegen
from txndb.sql.executor.context import PAUSE_ROWS
from txndb.sql.large_values import has_many_parts

ROWS = 12 * PAUSE_ROWS


async def turns_during(sql: str, *setup: str) -> tuple[int, list[tuple[object, ...]]]:
    """Run `sql` after the `setup` statements. Return how many event loop iterations it took, and its result rows."""
    session = await Database().session()
    for statement in setup:
        await session.execute(statement)
    turns = 0

    async def turn() -> None:
        nonlocal turns
        while True:
            turns += 1
            await asyncio.sleep(0)

    turning = asyncio.create_task(turn())
    result = await session.execute(sql)
    turning.cancel()
    return turns, [tuple(row) for row in result.rows]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("sql", "work"),
    [
        (f"SELECT g FROM generate_series(1, {ROWS}) g ORDER BY g % 7 DESC, g", ROWS),
        (f"SELECT count(*) FROM (SELECT g FROM generate_series(1, {ROWS}) g ORDER BY -g LIMIT 3) x", ROWS),
        (
            "SELECT count(*) FROM generate_series(1, 300) a"
            " WHERE NOT EXISTS (SELECT 1 FROM generate_series(1, 300) b WHERE b + a = 0)",
            300 * 300,
        ),
    ],
    ids=["sort", "top", "correlated subquery"],
)
def test_long_statement_yields_to_the_event_loop(sql: str, work: int) -> None:
    turns, _ = run_async(turns_during(sql))
    assert turns >= work // PAUSE_ROWS


@pytest.mark.slow
def test_sort_that_yields_to_the_event_loop_is_correct_and_stable() -> None:
    sql = f"SELECT g % 5, g % 3, g FROM generate_series(1, {ROWS}) g ORDER BY 1 DESC, 2"
    _, rows = run_async(turns_during(sql))
    expected = [(g % 5, g % 3, g) for g in range(1, ROWS + 1)]
    expected.sort(key=lambda row: (-row[0], row[1]))
    assert rows == expected


def test_repeated_empty_scans_yield_to_the_event_loop() -> None:
    async def run() -> int:
        sql = "SELECT count(*) FROM generate_series(1, 320) g, LATERAL (SELECT random() FROM empty WHERE a = g) e"
        return (await turns_during(sql, "CREATE TABLE empty (a int)"))[0]

    assert run_async(run()) >= 20


@pytest.mark.slow
@pytest.mark.parametrize(("comparison", "count"), [("= ANY", 20), ("<> ALL", 80)])
def test_constant_array_is_not_searched_for_each_row(
    comparison: str, count: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delattr(codegen, "_quantified")
    sql = f"SELECT count(*) FROM generate_series(1, 100) g WHERE g {comparison} (ARRAY{list(range(1, 21))})"
    assert run_async(turns_during(sql))[1] == [(count,)]


@pytest.mark.slow
def test_search_of_a_long_array_for_single_rows_yields_to_the_event_loop() -> None:
    array = ",".join(map(str, range(1000, 11_000)))
    inner = f"SELECT count(*) FROM generate_series(k, k) g WHERE g <> ALL ('{{{array}}}')"
    turns, rows = run_async(turns_during(f"SELECT sum(({inner})) FROM generate_series(1, 500) k"))
    assert rows == [(500,)]
    assert turns >= 50


def test_array_is_not_hashed_for_searches_that_end_early() -> None:
    test = codegen._member_test([1, *[bytearray()] * 100], False)  # These elements cannot be hashed.
    assert all(test(1) for _ in range(50))


@pytest.mark.parametrize("array", [None, [], [1, 2], [None, 2], [[1, 2], [3, None]]])
def test_member_test_agrees_with_comparing_each_element(array) -> None:
    for compare, is_negated in ((operator.eq, False), (operator.ne, True)):
        test = codegen._member_test(array, is_negated)
        for value in [None, 2, 7, 1, 3] * 3:
            assert test(value) is codegen._quantified(value, array, compare, is_negated)


def test_array_of_several_dimensions_is_judged_by_all_of_its_elements() -> None:
    assert not has_many_parts([[[1, 2], [3, 4]]])
    assert has_many_parts([[[1] * 100] * 100])
