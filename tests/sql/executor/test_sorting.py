"""The sort operator gives the same order as a naive sort, whether it sorts in memory or spills to scratch files."""

from __future__ import annotations

from collections.abc import AsyncIterator
from functools import cmp_to_key
from random import Random
from typing import Any, cast

import pytest

from tests.support.sql.harness import run_async
from txndb.memory.budget import MemoryBudget
from txndb.resources.limits import NodeLimits
from txndb.sql.executor.codegen import Batch, Row
from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.operators import sort
from txndb.sql.executor.operators.base import Operator, Rows
from txndb.sql.executor.spill import accounts as memory
from txndb.sql.types import EvalContext

SORT_ORDERS = [(descending, nulls_first) for descending in (False, True) for nulls_first in (False, True)]


class FixedRows(Operator):
    """An operator that emits fixed rows in batches of `size`."""

    rows: Rows
    size: int

    async def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        for at in range(0, len(self.rows), self.size):
            yield self.rows[at : at + self.size]


def reference_sort(rows: Rows, passes: list[tuple[bool, bool]]) -> Rows:
    """Sort the rows naively, to get the expected order. `passes` has a `(descending, nulls_first)` pair for each sort
    column.
    """

    def compare(one: Row, other: Row) -> int:
        for a, b, (descending, nulls_first) in zip(one, other, passes, strict=False):
            if a is None or b is None:
                if (a is None) != (b is None):
                    return -1 if (a is None) == nulls_first else 1
            elif a != b:
                return -1 if (a < b) != descending else 1
        return 0

    return sorted(rows, key=cmp_to_key(compare))


def key(column: int) -> Batch:
    return lambda rows, p, ctx: [row[column] for row in rows]


def column(random: Random, count: int) -> list[Any]:
    """Return `count` random values for one sort column.

    The number of distinct values, their type, whether they are already sorted, and the fraction of NULLs are all
    random.
    """
    different = random.choice((1, 2, 10, 10_000))
    values: list[Any] = [random.randrange(different) for _ in range(count)]
    if random.random() < 0.3:
        values.sort()
    if random.random() < 0.3:
        values = [str(value) for value in values]
    share = random.choice((0, 0, 0.1, 0.95, 1))
    return [None if random.random() < share else value for value in values]


@pytest.mark.parametrize("seed", range(60))
def test_sort_operator_matches_a_naive_sort_with_and_without_spilling(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    random = Random(seed)
    monkeypatch.setattr(sort, "SHARE_ROWS", 16)
    monkeypatch.setattr(memory, "SPILL_BYTES_MIN", 1)
    count = random.choice((0, 5, 40, 700))
    passes = random.choices(SORT_ORDERS, k=random.randrange(1, 4))
    rows: Rows = list(zip(*[column(random, count) for _ in passes], range(count), strict=True))
    skip = random.choice((0, 3, count // 2, count, count + 1))
    limit = random.choice((None, 0, 7, 30, count))
    wanted = None if limit is None else (lambda r, p, ctx: (limit, skip))
    operator = sort.Sort(
        FixedRows(rows, random.choice((1, 25, 1000))),
        [key(at) for at in range(len(passes))],
        sort.Order(passes),
        wanted,
    )
    expected = reference_sort(rows, passes)[skip : None if limit is None else skip + limit]

    async def run(budget: MemoryBudget) -> Rows:
        x = ExecContext(cast(Any, None), (), EvalContext(), cast(Any, None), budget=budget)
        found = [row async for batch in operator.after(x, skip) for row in batch]
        assert budget.bytes == 0
        return found

    assert run_async(run(MemoryBudget())) == expected
    assert run_async(run(MemoryBudget(NodeLimits(statement_memory_bytes=20_000)))) == expected
