"""Statements that process many rows regularly yield to the event loop."""

from __future__ import annotations

import asyncio

import pytest

from tests.support.sql.harness import Database, run_async
from txndb.sql.executor import codegen
from txndb.sql.executor.context import PAUSE_ROWS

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


def test_sort_that_yields_to_the_event_loop_is_correct_and_stable() -> None:
    sql = f"SELECT g % 5, g % 3, g FROM generate_series(1, {ROWS}) g ORDER BY 1 DESC, 2"
    _, rows = run_async(turns_during(sql))
    expected = [(g % 5, g % 3, g) for g in range(1, ROWS + 1)]
    expected.sort(key=lambda row: (-row[0], row[1]))
    assert rows == expected


def test_repeated_empty_scans_yield_to_the_event_loop() -> None:
    async def run() -> int:
        sql = "SELECT count(*) FROM generate_series(1, 320) g, LATERAL (SELECT FROM empty WHERE a = g OFFSET 0) e"
        return (await turns_during(sql, "CREATE TABLE empty (a int)"))[0]

    assert run_async(run()) >= 20


@pytest.mark.parametrize(("comparison", "count"), [("= ANY", 20), ("<> ALL", 80)])
def test_constant_array_is_not_searched_for_each_row(
    comparison: str, count: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delattr(codegen, "_quantified")
    sql = f"SELECT count(*) FROM generate_series(1, 100) g WHERE g {comparison} (ARRAY{list(range(1, 21))})"
    assert run_async(turns_during(sql))[1] == [(count,)]
