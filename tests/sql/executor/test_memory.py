"""Statements that exceed their memory budget spill to scratch files and return the same results."""

from __future__ import annotations

import gc
import weakref
from typing import Any, cast

import pytest

from tests.support.sql.harness import Database, run_async
from txndb.exceptions import SqlError
from txndb.memory.budget import MemoryBudget, MemoryKind, MemoryScratch, Scratch
from txndb.resources.limits import NodeLimits
from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.operators import sort
from txndb.sql.executor.spill import accounts as memory

SERIES = "generate_series(1, 9000) g"
QUERIES = (
    f"SELECT g FROM {SERIES} ORDER BY g % 97, g % 5 DESC",
    f"SELECT g, 'x' || g % 1000 AS t FROM {SERIES} ORDER BY t DESC, g % 7",
    f"SELECT g % 3 FROM {SERIES} ORDER BY 1",
    f"SELECT nullif(g % 10, 3) FROM {SERIES} ORDER BY 1 DESC NULLS LAST, g",
    f"SELECT g FROM {SERIES} ORDER BY -g LIMIT 7 OFFSET 5000",
    f"SELECT DISTINCT g % 4000 FROM {SERIES}",
    f"SELECT DISTINCT ON (g % 3000) g % 3000, g FROM {SERIES} ORDER BY g % 3000, g DESC",
    f"SELECT g % 4000 AS k, count(*), sum(g), min(g::text) FROM {SERIES} GROUP BY k ORDER BY k",
    f"SELECT g % 3000 AS k, array_agg(g ORDER BY -g), count(DISTINCT g % 2) FROM {SERIES} GROUP BY k ORDER BY k",
    "SELECT a, b FROM generate_series(1, 6000) a JOIN generate_series(1, 9000) b ON a = b / 2",
    "SELECT a, b FROM generate_series(1, 6000) a LEFT JOIN generate_series(1, 9000) b ON a = b * 2 AND b % 3 > 0",
    "SELECT a, b FROM (SELECT nullif(x, 5) AS a FROM generate_series(1, 300) x) x FULL JOIN"
    " generate_series(200, 9000) b ON a = b",
    "SELECT a.g, row(b.g, 'x', 1.50) FROM generate_series(1, 50) a(g) JOIN generate_series(1, 9000) b(g)"
    " ON a.g = b.g % 70 ORDER BY 2, 1",
    f"SELECT count(DISTINCT g % 5000), sum(DISTINCT g % 5000), mode() WITHIN GROUP (ORDER BY g / 7) FROM {SERIES}",
    f"SELECT string_agg(DISTINCT (g % 5000)::text, ',') FILTER (WHERE g % 3 = 1) FROM {SERIES} GROUP BY g % 3",
    "SELECT rank() OVER w, lead(g, 2000) OVER w, sum(g) OVER (w RANGE BETWEEN 300 PRECEDING AND 9 FOLLOWING)"
    f" FROM {SERIES} WINDOW w AS (ORDER BY nullif(g / 3, 5))",
    f"SELECT h IN (SELECT nullif(g * 2, 8) FROM {SERIES}), (h, 1) IN (SELECT g, nullif(g % 3, 0) FROM {SERIES})"
    " FROM generate_series(1, 30) h",
    "SELECT a, b FROM generate_series(1, 50) a LEFT JOIN generate_series(9, 9000) b ON a = b OR a::int8 = b",
    f"WITH r AS MATERIALIZED (SELECT g, nullif(g % 3, 0) AS h FROM {SERIES})"
    " SELECT a, g FROM generate_series(0, 19) a LEFT JOIN r ON a = g OR a = h",
    f"WITH RECURSIVE r AS (SELECT g * 2 AS n FROM {SERIES} UNION SELECT n / 3 FROM r) TABLE r",
)


async def _answers(budget: MemoryBudget) -> list[list[object]]:
    database = Database()
    database.services.budget = budget
    session = await database.session()
    answers = [list((await session.execute(sql)).rows) for sql in QUERIES]
    assert budget.bytes == 0
    return answers  # type: ignore[return-value]


@pytest.mark.slow
def test_results_do_not_depend_on_the_memory_budget(monkeypatch: pytest.MonkeyPatch) -> None:
    opened: list[MemoryScratch] = []

    def open_scratch() -> Scratch:
        opened.append(MemoryScratch())
        return opened[-1]

    async def run() -> None:
        roomy = await _answers(MemoryBudget(NodeLimits(), open_scratch))
        assert not opened
        monkeypatch.setattr(memory, "SPILL_BYTES_MIN", 1)
        monkeypatch.setattr(sort, "MERGED_AT_ONCE", 500)
        little = await _answers(MemoryBudget(NodeLimits(statement_memory_bytes=100_000), open_scratch))
        for sql, one, other in zip(QUERIES, roomy, little, strict=True):
            assert one == other, sql
        assert len(opened) >= len(QUERIES) - 1  # A sort with LIMIT may fit in memory.
        assert not any(scratch.content for scratch in opened)

    run_async(run())


def test_small_statement_does_not_spill_when_the_memory_budget_of_the_node_is_exhausted() -> None:
    budget = MemoryBudget(NodeLimits(query_memory_bytes=1000))
    with (
        memory.MemoryAccount(budget.open(MemoryKind.QUERY, None)) as large,
        memory.MemoryAccount(budget.open(MemoryKind.QUERY, None)) as small,
    ):
        assert large.add(memory.SPILL_BYTES_MIN)
        assert not small.add(100)
    assert budget.bytes == 0


def test_execution_context_frees_its_transaction_without_the_cycle_collector() -> None:
    """A transaction may buffer a million rows, so no reference cycle may keep it in memory after its last use."""

    class View:
        pass

    view = View()
    run = ExecContext(cast(Any, view), (), cast(Any, None), cast(Any, None))
    part = run.with_params((1,))
    gone = weakref.ref(view)
    gc.disable()
    try:
        del view, run, part
        assert gone() is None
    finally:
        gc.enable()


def test_damaged_scratch_file_fails_the_statement() -> None:
    scratch = MemoryScratch()
    account = memory.MemoryAccount(MemoryBudget(None, lambda: scratch).open(MemoryKind.QUERY, None))
    ref = account.write_now([("100.00",)])
    scratch.content = scratch.content.replace(b"100", b"900")
    with pytest.raises(SqlError, match="wrong checksum"):
        account.read_now(ref)
