"""Very long statements are planned once, yield to the event loop, and fail clearly when they exceed a limit."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from types import CodeType
from typing import Any, TypeVar

import pytest

from tests.support.sql.harness import Database, error_of, rows, run_async
from txndb.encoding import generated
from txndb.exceptions import QueryCanceledError, TxndbError
from txndb.resources import limits
from txndb.sql.binder.scalar.expressions import ExprBinder
from txndb.sql.binder.scope import BindContext
from txndb.sql.executor.codegen import Codegen
from txndb.sql.optimizer.planner import plan_statement
from txndb.sql.parse import ast, precedence
from txndb.sql.parse.tokens import check_length
from txndb.sql.plan.physical import Plan
from txndb.sql.session.planning.planner import CHARACTER_BYTES
from txndb.sql.session.session import Session
from txndb.sql.session.shared.services import Cache

pytestmark = pytest.mark.slow

T = TypeVar("T")


async def _session() -> Session:
    session = await Database().session()
    await session.execute("CREATE TABLE t (k INT PRIMARY KEY, v INT, w TEXT)")
    return session


async def _count_yields(work: Awaitable[T]) -> tuple[T, int]:
    """Await `work`, and return its result and the number of times that it yielded to the event loop."""
    count = 0

    async def others() -> None:
        nonlocal count
        while True:
            await asyncio.sleep(0)
            count += 1

    task = asyncio.create_task(others())
    await asyncio.sleep(0)
    try:
        return await work, count
    finally:
        task.cancel()


def _parameters(first: int, count: int) -> str:
    return ", ".join(f"${i}" for i in range(first, first + count))


@pytest.mark.parametrize("first", ["", "BEGIN; "])
def test_long_multi_statement_query_yields_to_the_event_loop_and_can_be_canceled(first: str) -> None:
    async def run() -> None:
        session = await _session()
        text = first + "INSERT INTO t VALUES (1, 1, 'x'); DELETE FROM t;" * 100

        async def whole() -> int:
            return len([result async for result in session.simple(text)])

        made, turns = await _count_yields(whole())
        assert made >= 200
        assert turns >= 200
        await session.execute("ROLLBACK")
        asyncio.get_running_loop().call_soon(session.cancel)
        with pytest.raises(QueryCanceledError):
            await whole()

    run_async(run())


def test_in_list_with_ten_thousand_parameters_yields_to_the_event_loop_and_is_planned_once(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    planned: list[ast.Statement] = []

    def counted(statement: BindContext, node: ast.Statement, **how: bool) -> Plan:
        planned.append(node)
        return plan_statement(statement, node, **how)

    monkeypatch.setattr("txndb.sql.session.planning.planner.plan_statement", counted)

    async def run() -> None:
        session = await _session()
        await session.execute("INSERT INTO t SELECT i, i, 'x' FROM generate_series(1, 100) AS i")
        planned.clear()
        for name, column in (("by key", "k"), ("by value", "v")):
            sql = f"SELECT k FROM t WHERE {column} IN ({_parameters(1, 10_000)}) ORDER BY k"
            made, turns = await _count_yields(session.prepare(name, sql))
            assert len(made.param_oids) == 10_000
            assert turns > 2 * 20_000 // limits.STATEMENT_TURN_STEPS, (
                "both the lexer and the parser must yield"
            )
            session.bind("", name, [*range(50, 10_050)])
            assert (await session.run_portal("", final=True)).rows == [(i,) for i in range(50, 101)]
        assert len(planned) == 2, "execution must reuse the plan from prepare"

    run_async(run())


def test_insert_with_65001_parameters_yields_to_the_event_loop_and_generates_little_code(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    compiled: list[str] = []
    function = Codegen.function

    def counted(gen: Any, arguments: str, body: str) -> Any:
        compiled.append(body)
        return function(gen, arguments, body)

    async def run() -> None:
        session = await _session()
        count = 65_001 // 3
        sql = "INSERT INTO t VALUES " + ", ".join(f"({_parameters(3 * i + 1, 3)})" for i in range(count))
        monkeypatch.setattr(Codegen, "function", counted)
        made, turns = await _count_yields(session.prepare("", sql))
        assert len(made.param_oids) == 65_001
        assert turns > 130_000 // limits.STATEMENT_TURN_STEPS
        assert sum(map(len, compiled)) < 100, "the generated code must not grow with the rows"
        monkeypatch.undo()
        session.bind("", "", [value for i in range(count) for value in (i, -i, str(i))])
        assert (await session.run_portal("", final=True)).tag == f"INSERT 0 {count}"
        found = await rows(session, "SELECT count(*), min(v), max(length(w)) FROM t")
        assert found == [(count, 1 - count, 5)]

    run_async(run())


def test_long_values_list_with_expressions_is_compiled_in_chunks() -> None:
    """A VALUES list that is too long to compile in one piece still inserts the right values into every row.

    Its rows mix parameters, expressions and DEFAULT, and each row must get a distinct value in the serial column.
    """

    async def run() -> None:
        session = await Database().session()
        await session.execute(
            "CREATE TABLE u (k SERIAL PRIMARY KEY, c VARCHAR(5), n NUMERIC(6, 2), v INT DEFAULT 7)"
        )
        count = 4 * 256 + 3
        values = ", ".join(f"(${i + 1}, {i}.125 + 0, DEFAULT)" for i in range(count))
        made, turns = await _count_yields(session.prepare("", f"INSERT INTO u (c, n, v) VALUES {values}"))
        assert len(made.param_oids) == count
        assert turns >= count // 256
        session.bind("", "", [f"c{i}" for i in range(count)])
        assert (await session.run_portal("", final=True)).tag == f"INSERT 0 {count}"
        sql = "SELECT count(DISTINCT k), count(DISTINCT c), sum(n - floor(n)), sum(v) FROM u"
        assert [list(map(str, row)) for row in await rows(session, sql)] == [
            [str(count), str(count), f"{count * 13 / 100:.2f}", str(7 * count)]
        ]
        session.bind("", "", [*[f"d{i}" for i in range(count - 1)], "too long"])
        with pytest.raises(Exception, match="value too long"):
            await session.run_portal("", final=True)

    run_async(run())


def test_long_simple_query_yields_to_the_event_loop_and_reports_error_positions() -> None:
    async def run() -> None:
        session = await _session()
        values = ", ".join(f"({i}, {i}, 'x')" for i in range(5_000))

        async def simple(sql: str) -> str:
            tags = [result.tag async for result in session.simple(sql)]
            return " ".join(tags)

        tag, turns = await _count_yields(simple(f"INSERT INTO t VALUES {values}"))
        assert tag == "INSERT 0 5000"
        assert turns > 35_000 // limits.STATEMENT_TURN_STEPS
        assert await simple(f"DELETE FROM t; INSERT INTO t VALUES {values}") == "DELETE 5000 INSERT 0 5000"
        for sql, code in (
            (f"INSERT INTO t VALUES {values} oops", "42601"),
            (f"INSERT INTO t VALUES {values}, (1, oops, 'x')", "42703"),
        ):
            error = await error_of(session, sql)
            assert (error.code, error.position) == (code, sql.index("oops") + 1)

    run_async(run())


def test_statement_with_too_many_tokens_is_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "STATEMENT_TOKENS_MAX", 20_000)

    async def run() -> None:
        session = await _session()
        sql = f"SELECT k FROM t WHERE k IN ({'1, ' * (limits.STATEMENT_TOKENS_MAX // 2)}1)"
        for error in (await error_of(session, sql), await error_of(session, f"SELECT 1; {sql}")):
            assert error.code == "54000"
            assert error.hint == "Use COPY, or several statements."
        with pytest.raises(Exception, match=f"has more than {limits.STATEMENT_TOKENS_MAX} tokens"):
            await session.prepare("", sql)

    run_async(run())


def test_select_list_has_the_same_column_limit_as_postgres() -> None:
    async def run() -> None:
        session = await _session()
        most = ", ".join(["1"] * limits.TARGETS_MAX)
        assert len((await rows(session, f"SELECT {most}"))[0]) == limits.TARGETS_MAX
        error = await error_of(session, f"SELECT {most}, 1")
        assert (error.code, error.message) == ("54011", "target lists can have at most 1664 entries")
        assert (await error_of(session, f"SELECT {most}, t.* FROM t")).code == "54011"

    run_async(run())


def _joined(separator: str, term: str, count: int) -> str:
    return separator.join(term.format(i) for i in range(count))


_COUNT = "SELECT count(*) FROM t WHERE "
_LONG: dict[str, tuple[str, list[tuple[object, ...]]]] = {
    "or of keys": (_COUNT + _joined(" OR ", "k = {}", 2000), [(3,)]),
    "or": (_COUNT + _joined(" OR ", "v + {} = 1999", 2000), [(1,)]),
    "not or": (_COUNT + "NOT (" + _joined(" OR ", "v + {} = 1999", 2000) + ")", [(1,)]),
    "or as a value": (f"SELECT {_joined(' OR ', 'v < {}', 2000)} FROM t", [(True,), (False,), (None,)]),
    "and": (_COUNT + _joined(" AND ", "v <> {}", 2000), [(1,)]),
    "sum in a filter": (_COUNT + _joined(" + ", "v", 120) + " = 60000", [(1,)]),
    "concatenation": (f"SELECT length({_joined(' || ', 'w', 120)}) FROM t", [(120,), (120,), (None,)]),
    "in": (_COUNT + f"v IN ({_joined(', ', '{}', 12_000)})", [(2,)]),
    "in of expressions": (_COUNT + f"v IN ({_joined(', ', '{} + 1', 2000)})", [(1,)]),
    "in of rows": (_COUNT + f"(k, v) IN ({_joined(', ', '(1, {})', 2000)})", [(1,)]),
    "array": (_COUNT + f"v = ANY (ARRAY[{_joined(', ', '{}', 5000)}])", [(1,)]),
    "values": (f"SELECT sum(a) FROM (VALUES {_joined(', ', '({} + 1)', 2000)}) x (a)", [(2_001_000,)]),
    "case": (
        f"SELECT CASE {_joined(' ', 'WHEN v = {0} THEN nullif({0}, 500)', 5001)} ELSE -1 END FROM t",
        [(None,), (5000,), (-1,)],
    ),
    "case with an operand": (
        f"SELECT CASE v + 1 {_joined(' ', 'WHEN {0} THEN {0}', 2000)} END FROM t",
        [(501,), (None,), (None,)],
    ),
    "coalesce": (f"SELECT coalesce({_joined(', ', 'v + {}', 2000)}, 7) FROM t", [(500,), (5000,), (7,)]),
    "union all": (_joined(" UNION ALL ", "SELECT {}", 1000), [(i,) for i in range(1000)]),
    "union": (_joined(" UNION ", "SELECT {} % 2", 1000), [(0,), (1,)]),
    "intersect": (_joined(" INTERSECT ", "SELECT k FROM t WHERE k <> {} + 2", 300), [(1,)]),
    "except": ("SELECT k FROM t EXCEPT " + _joined(" EXCEPT ", "SELECT {} + 2", 1000), [(1,)]),
    "group by": (f"SELECT count(*) FROM t GROUP BY {_joined(', ', 'k + {}', 1600)}", [(1,)] * 3),
    "common tables": (f"WITH {_joined(', ', 'c{0} AS (SELECT {0})', 2000)} TABLE c7", [(7,)]),
    "aggregates": (
        f"SELECT {_joined(', ', 'max(k + {})', 1000)} FROM t",
        [tuple(range(3, 1003))],
    ),
}


@pytest.mark.parametrize("name", _LONG)
def test_long_statement_compiles_to_short_python_functions_and_returns_correct_rows(
    name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A statement with thousands of terms returns the right rows, and is compiled into short Python functions only.

    A long function would stall the node, because Python's compiler takes superlinear time and cannot be interrupted.
    """
    sql, expected = _LONG[name]
    lengths = [0]

    def measured(source: str) -> CodeType:
        lengths.append(len(source))
        return compile(source, "<generated>", "exec")

    async def run() -> None:
        session = await _session()
        await session.execute("INSERT INTO t VALUES (1, 500, 'x'), (2, 5000, 'y'), (3, NULL, NULL)")
        monkeypatch.setattr(generated, "_compile", measured)
        found, turns = await _count_yields(_simple(session, sql))
        assert found == expected
        assert turns >= sql.count(" ") // limits.STATEMENT_TURN_STEPS
        assert max(lengths) < 40_000

    run_async(run())


async def _simple(session: Session, sql: str) -> list[tuple[Any, ...]]:
    return [row async for result in session.simple(sql) for row in result.rows]


@pytest.mark.quick
def test_a_chain_of_set_operations_resolves_its_types_from_left_to_right() -> None:
    async def run() -> None:
        session = await _session()
        found = await rows(
            session, "SELECT 1 UNION SELECT NULL UNION SELECT NULL UNION SELECT '2' UNION SELECT 2.5"
        )
        assert [str(value) for (value,) in found] == ["1", "None", "2", "2.5"]
        assert (await error_of(session, "SELECT NULL UNION SELECT NULL UNION SELECT 1")).code == "42804"
        three = "SELECT 1 FROM generate_series(1, 3)"
        assert await rows(session, f"{three} EXCEPT ALL SELECT 1 EXCEPT ALL SELECT 1") == [(1,)]

    run_async(run())


@pytest.mark.parametrize("step", [(ExprBinder, "operator"), (Codegen, "function"), (precedence, "_binary")])
def test_cancel_interrupts_parsing_binding_and_code_generation(
    step: tuple[object, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def run() -> None:
        session = await _session()
        original, calls = getattr(*step), []

        def cancelling(*args: Any) -> Any:
            if not calls:
                asyncio.get_running_loop().call_soon(session.cancel)
            calls.append(None)
            return original(*args)

        monkeypatch.setattr(*step, cancelling)
        assert (await error_of(session, _COUNT + _joined(" OR ", "v < {}", 6000))).code == "57014"
        assert len(calls) <= (10 if step[0] is Codegen else limits.STATEMENT_TURN_STEPS)

    run_async(run())


@pytest.mark.quick
def test_statement_timeout_includes_the_time_spent_parsing() -> None:
    async def run() -> None:
        session = await _session()
        await session.execute("SET statement_timeout = 1")
        assert (await error_of(session, _COUNT + _joined(" OR ", "v < {}", 20_000) + " oops")).code == "57014"

    run_async(run())


def test_evaluating_a_long_filter_yields_to_the_event_loop() -> None:
    async def run() -> None:
        session = await _session()
        await session.execute("INSERT INTO t SELECT i, 0 FROM generate_series(1, 1000) i")
        sql = _COUNT + _joined(" OR ", "v > {}", 1000)
        await _simple(session, sql)
        found, turns = await _count_yields(_simple(session, sql))
        assert found == [(0,)]
        assert turns >= 20

    run_async(run())


def test_sql_text_with_far_too_many_tokens_is_rejected_before_tokenization() -> None:
    terms = limits.STATEMENT_TOKENS_MAX // 4
    check_length("1e+5 = 'a''b' OR " * (terms - 1))
    with pytest.raises(TxndbError, match=f"has more than {limits.STATEMENT_TOKENS_MAX} tokens"):
        check_length("1e+5 = 'a''b' OR " * terms)


@pytest.mark.quick
def test_plan_cache_is_limited_by_entry_count_and_total_size() -> None:
    cache = Cache(3, 100)
    for i in range(5):
        cache.put(i, i)
    assert [cache.get(i) for i in range(5)] == [None, None, 2, 3, 4]
    cache.put("heavy", 1, 90)
    cache.put("heavier", 2, 90)
    assert (cache.get("heavy"), cache.get("heavier")) == (None, 2)
    cache.put("too heavy", 3, 1000)
    assert len(cache) == 1 and cache.get("too heavy") == 3
    cache.put("light", 4, 1)
    assert (cache.get("too heavy"), cache.get("light")) == (None, 4)

    async def run() -> None:
        session = await _session()
        for i in range(12):
            text = "x" * (session.services.plans.bytes_max // CHARACTER_BYTES // 8)
            await session.prepare("", f"SELECT {i} AS a, '{text}'")
        assert len(session.services.plans) < 24, "12 statements add 24 entries, so some must be evicted"

    run_async(run())
