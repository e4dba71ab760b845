"""Tests of when a statement uses a custom plan, optimized for its parameter values, instead of the generic plan.

Executions share a cached custom plan if their parameter values have similar selectivity. If the values do not affect
selectivity, all executions share one generic plan.
"""

from __future__ import annotations

import asyncio

import pytest

from tests.support.sql.harness import Database, error_of, rows, run_async
from txndb.sql.executor.variants import VARIANTS_MAX
from txndb.sql.optimizer import planner
from txndb.sql.plan.physical import IndexScan

pytestmark = pytest.mark.slow

SET_UP = (
    "CREATE TABLE t (id int PRIMARY KEY, status text, k int, note text)",
    "CREATE INDEX t_status ON t (status)",
    "CREATE INDEX t_k ON t (k)",
    "INSERT INTO t SELECT g, CASE WHEN g % 1000 = 0 THEN 'rare' || g ELSE 'done' END, g"
    " FROM generate_series(1, 3000) g",
    "ANALYZE t",
)


def _indexes(node):
    own = [node.index.name] if isinstance(node, IndexScan) else []
    return own + [name for below in node.inputs() for name in _indexes(below)]


@pytest.fixture
def planned(monkeypatch):
    """Return a list that receives the name of each index that a custom plan scans, whenever such a plan is built."""
    names = []
    choose_operators = planner._choose_operators

    def recording(*args):
        fields = choose_operators(*args)
        context = args[-1]
        if context.has_choices and context.estimator.values.estimates and context.estimator.values.params:
            names.extend(_indexes(fields["root"]))
        return fields

    monkeypatch.setattr(planner, "_choose_operators", recording)
    return names


def run(*statements):
    """Run `SET_UP` and then the statements in a new database, and return the rows of the last statement.

    Each statement is a SQL string, or a tuple of a SQL string and its parameter values.
    """

    async def work():
        session = await Database().session()
        for one in (*SET_UP, *statements):
            found = await rows(session, *((one,) if isinstance(one, str) else one))
        return found

    return run_async(work())


@pytest.mark.parametrize("form", ["literal", "parameter", "function"])
def test_rare_and_common_values_each_get_one_cached_plan(planned, form):
    query = "SELECT count(note) FROM t WHERE status = $1"
    values = ["rare1000", "done", "rare2000", "done", "absent"]
    calls = {
        "literal": [query.replace("$1", f"'{value}'") for value in values],
        "parameter": [(query, value) for value in values],
        "function": [f"SELECT f('{value}')" for value in values],
    }
    run(
        f"CREATE FUNCTION f(text) RETURNS bigint LANGUAGE plpgsql AS $$BEGIN RETURN ({query}); END$$",
        *calls[form],
    )
    assert planned == ["t_status", "t_pkey"]


def test_values_with_equal_selectivity_share_the_generic_plan(planned):
    run(
        *(
            f"SELECT note FROM t WHERE {column} = {value}"
            for column in ("id", "k")
            for value in (1, 500, 9999)
        )
    )
    assert planned == []


def test_narrow_and_wide_between_conditions_get_different_plans(planned):
    run(
        *(
            f"SELECT count(note) FROM t WHERE k BETWEEN {low} AND {high}"
            for low, high in ((1, 3), (9, 2900), (70, 74))
        )
    )
    assert planned == ["t_k", "t_pkey"]


def test_analyze_invalidates_custom_plans(planned):
    query = "SELECT count(note) FROM t WHERE status = 'rare1000'"
    run(query, "UPDATE t SET status = 'rare1000'", "ANALYZE t", query, query)
    assert planned[0] == "t_status"
    assert planned[-1] == "t_pkey"


def test_plan_cache_mode_forces_generic_or_custom_plans(planned):
    queries = ["SELECT count(note) FROM t WHERE status = 'done'"] * 3
    run("SET plan_cache_mode = force_generic_plan", *queries)
    assert planned == []
    run("SET plan_cache_mode = force_custom_plan", *queries)
    assert len(planned) == 3


def test_a_statement_has_a_bounded_number_of_cached_custom_plans(planned):
    ends = (5, 30, 100, 500, 2000)
    assert run(*(f"SELECT count(*) FROM t WHERE id <= {a} AND k <= {b}" for a in ends for b in ends)) == [
        (2000,)
    ]
    assert len(planned) == VARIANTS_MAX


def test_selectivity_estimation_does_not_raise_evaluation_errors():
    assert run("SELECT count(*) FROM t WHERE id < 0 AND status = 'x' AND (k = 1 OR k > 1 / 0) AND false") == [
        (0,)
    ]


@pytest.mark.quick
def test_disabling_an_unknown_optimizer_rule_is_rejected():
    async def work():
        return await error_of(await Database().session(), "SET txndb.disabled_rules = 'semi_joins, nonsense'")

    assert run_async(work()).code == "22023"


@pytest.mark.quick
def test_planning_a_large_join_lets_other_tasks_run():
    async def work():
        session = await Database().session()
        await session.execute("CREATE TABLE t (id int PRIMARY KEY, k int)")
        joins = " ".join(f"JOIN t t{n} ON t{n}.id = t{n - 1}.k" for n in range(1, 17))
        task, turns = asyncio.create_task(rows(session, f"SELECT count(*) FROM t t0 {joins}")), 0
        while not task.done():
            turns += 1
            await asyncio.sleep(0)
        return task.result(), turns

    found, turns = run_async(work())
    assert found == [(0,)]
    assert turns > 5


def test_lookup_join_checks_outer_conditions_before_evaluating_an_index_bound():
    query = "SELECT count(*) FROM (VALUES (0), (1)) v (d) LEFT JOIN t ON v.d <> 0 AND t.id > 2998 / v.d"
    assert run("SET enable_seqscan = off", query) == [(3,)]


def test_first_execution_of_a_query_with_literals_chooses_its_operators_once(monkeypatch):
    runs = []
    choose_operators = planner._choose_operators

    def recording(*args):
        if args[0].query is not None:
            runs.append(args[-1].estimator.values.params)
        return choose_operators(*args)

    monkeypatch.setattr(planner, "_choose_operators", recording)
    assert run("SELECT id FROM t WHERE status = 'rare1000' AND k > 5") == [(1000,)]
    assert runs == [["rare1000", 5]]
