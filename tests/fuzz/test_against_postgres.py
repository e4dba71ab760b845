"""Random queries, DML and schema changes give the same results as on PostgreSQL 18. See `differential/`."""

from __future__ import annotations

import itertools
from collections import Counter
from contextlib import closing
from random import Random
from typing import Final

import pytest

from tests.fuzz.differential.children import ChildrenTrial
from tests.fuzz.differential.crossing import CrossingTrial
from tests.fuzz.differential.effects import EffectTrial
from tests.fuzz.differential.exchanges import ExchangeTrial
from tests.fuzz.differential.graphs import GraphTrial
from tests.fuzz.differential.homes import AWAY, CHILDREN, MOVED, REGIONAL, Homes
from tests.fuzz.differential.plans import PlanTrial
from tests.fuzz.differential.queries import Queries
from tests.fuzz.differential.routines import RoutineTrial
from tests.fuzz.differential.schema import Column, Table
from tests.fuzz.differential.servers import (
    EXCLUDED,
    FAILED,
    SAME,
    Reply,
    Verdict,
    compare,
    servers_by_seed,
)
from tests.fuzz.differential.shrink import Script, shrink
from tests.fuzz.differential.tree import Constant, Statement, sql
from tests.fuzz.differential.trial import EMPTY, Difference, Trial
from tests.support.fuzz.budget import seeds

SHARES_MAX: Final = {EXCLUDED: 0.05, FAILED: 0.2, EMPTY: 0.3}
"""The highest allowed fraction of statements that are not compared, fail on both servers, or return no rows.

Such statements check little, so the test fails if the generator produces too many of them.
"""


@pytest.mark.fuzz
@pytest.mark.process
def test_random_statements_match_postgresql(postgres_url: str) -> None:
    counts: Counter[str] = Counter()
    with closing(servers_by_seed(postgres_url, seeds(1))) as trials:
        for seed, servers in trials:
            if difference := Trial(servers, seed, counts).run():
                pytest.fail(f"seed {seed}: {difference.shrunk(servers)}", pytrace=False)
    total = counts[SAME] + counts[FAILED] + counts[EXCLUDED]
    assert all(counts[kind] <= total * share for kind, share in SHARES_MAX.items()), counts


@pytest.mark.fuzz
@pytest.mark.process
def test_random_statements_match_postgresql_on_rows_with_random_homes(postgres_url: str) -> None:
    counts: Counter[str] = Counter()
    with closing(servers_by_seed(postgres_url, seeds(1), has_regions=True)) as trials:
        for seed, servers in trials:
            servers.homes = Homes(servers.txndb, counts)
            if difference := ChildrenTrial(servers, seed, counts).run():
                pytest.fail(f"seed {seed}: {difference.shrunk(servers)}", pytrace=False)
    assert counts[REGIONAL] and counts[CHILDREN] and counts[MOVED] and counts[AWAY], counts


@pytest.mark.fuzz
@pytest.mark.process
def test_queries_match_postgresql_under_random_planner_settings(postgres_url: str) -> None:
    counts: Counter[str] = Counter()
    with closing(servers_by_seed(postgres_url, seeds(6)[::5])) as trials:  # Each seed is slow.
        for seed, servers in trials:
            servers.sharded = not servers.sharded and bool(counts)  # for about every second seed
            if difference := PlanTrial(servers, seed, counts).run():
                pytest.fail(f"seed {seed}: {difference.shrunk(servers)}", pytrace=False)
    assert counts[FAILED] + counts[EXCLUDED] + counts[EMPTY] < counts[SAME] / 2, counts


@pytest.mark.fuzz
@pytest.mark.process
def test_distributed_queries_match_postgresql_with_each_kind_of_exchange(postgres_url: str) -> None:
    counts: Counter[str] = Counter()
    with closing(servers_by_seed(postgres_url, seeds(2))) as trials:
        for seed, servers in trials:
            if difference := ExchangeTrial(servers, seed, counts).run():
                pytest.fail(f"seed {seed}: {difference.shrunk(servers)}", pytrace=False)
    assert counts["explained stages that gather"], counts


@pytest.mark.fuzz
@pytest.mark.process
def test_changes_in_graphs_of_foreign_keys_match_postgresql(postgres_url: str) -> None:
    counts: Counter[str] = Counter()
    with closing(servers_by_seed(postgres_url, seeds(4)[::3])) as trials:
        for seed, servers in trials:
            if difference := GraphTrial(servers, seed, counts).run():
                pytest.fail(f"seed {seed}: {difference.shrunk(servers)}", pytrace=False)
    assert counts[FAILED] + counts[EXCLUDED] < counts[SAME] / 4, counts


@pytest.mark.fuzz
@pytest.mark.process
def test_indexes_and_constraints_match_postgresql_on_each_kind_of_table(postgres_url: str) -> None:
    counts: Counter[str] = Counter()
    with closing(servers_by_seed(postgres_url, seeds(4)[::3])) as trials:
        for seed, servers in trials:
            if difference := CrossingTrial(servers, seed, counts).run():
                pytest.fail(f"seed {seed}: {difference.shrunk(servers)}", pytrace=False)
    assert counts[FAILED] + counts[EXCLUDED] < counts[SAME] / 4, counts


@pytest.mark.fuzz
@pytest.mark.process
def test_loops_triggers_policies_and_nested_subqueries_match_postgresql(postgres_url: str) -> None:
    counts: Counter[str] = Counter()
    with closing(servers_by_seed(postgres_url, seeds(1))) as trials:
        for seed, servers in trials:
            if difference := RoutineTrial(servers, seed, counts).run():
                pytest.fail(f"seed {seed}: {difference.shrunk(servers)}", pytrace=False)
    assert counts[FAILED] + counts[EXCLUDED] < counts[SAME] / 10, counts


@pytest.mark.fuzz
@pytest.mark.process
def test_notices_sequences_and_locks_match_postgresql_with_and_without_shortcuts(postgres_url: str) -> None:
    counts: Counter[str] = Counter()
    with closing(servers_by_seed(postgres_url, seeds(2))) as trials:
        for seed, servers in trials:
            if difference := EffectTrial(servers, seed, counts).run():
                pytest.fail(f"seed {seed}: {difference.shrunk(servers)}", pytrace=False)
    assert counts[FAILED] + counts[EXCLUDED] < counts[SAME] / 50, counts


def test_fuzzer_renders_constants_as_sql_literals_or_as_bind_parameters() -> None:
    node = sql(
        "SELECT {}, {}, {}",
        Constant("", "int", value="-1"),
        Constant("", "", value="it's"),
        Constant("", "date"),
    )
    assert Statement(node).written() == ("SELECT (-1), 'it''s', NULL::date", ())
    assert Statement(node, bind=True).written() == ("SELECT $1::int, $2, $3::date", ("-1", "it's", None))


def test_fuzzer_lets_txndb_and_postgresql_differ_only_in_row_order_or_errors_that_sql_leaves_open() -> None:
    node, rows = sql(""), (("1",), (None,))
    forward, backward = Reply(rows=rows), Reply(rows=rows[::-1])
    assert not compare(Statement(node), forward, backward).differs
    assert compare(Statement(node, ordered=True), forward, backward).differs
    assert compare(Statement(node), forward, Reply(rows=rows * 2)).differs
    assert not compare(Statement(node), Reply("23505"), Reply("22003")).differs
    assert compare(Statement(node, one_error=True), Reply("22012"), Reply("22003")).differs
    for actual in (Reply(), Reply("XX000"), Reply("08006")):
        assert compare(Statement(node, defines=True), Reply("23505"), actual).differs


@pytest.mark.slow
def test_shrinker_reduces_a_failing_script_to_the_relevant_statements() -> None:
    """The failure is simulated: a script counts as failing if it creates a table and its last statement calls
    `upper`.
    """
    table = Table("t", (Column("a", "text"), Column("b", "int")))
    queries = (Queries([table], Random(shape), Random(1)).query() for shape in itertools.count())
    long = next(query for query in queries if "upper" in str(query) and len(str(query)) > 800)
    earlier = [Statement(sql(text)) for text in ("BEGIN", "CREATE TABLE", *["INSERT"] * 20)]

    def fails(script: Script) -> bool:
        return earlier[1] in script and "upper" in str(script[-1])

    script = shrink([*earlier, long], fails)
    assert len(script) == 2
    assert len(str(script[-1])) < 400, str(script[-1])


@pytest.mark.fuzz
@pytest.mark.process
def test_shrinker_rejects_a_script_that_has_lost_its_savepoint(postgres_url: str) -> None:
    query = Statement(sql("SELECT 1"), steering=(("enable_seqscan", "off"),))
    script = [Statement(sql("BEGIN")), Statement(sql("ROLLBACK TO s")), query]
    difference = Difference(script, Verdict("other rows", Reply(), Reply()))
    with closing(servers_by_seed(postgres_url, [1])) as trials:
        for _, servers in trials:
            assert difference.shrunk(servers, tries=0).script == script


@pytest.mark.fuzz
@pytest.mark.process
def test_foreign_key_actions_are_compared_for_the_same_order_of_rows(postgres_url: str) -> None:
    script = (
        "CREATE TABLE p (k int PRIMARY KEY)",
        "CREATE TABLE c (a int REFERENCES p ON DELETE CASCADE, b int NOT NULL REFERENCES p ON DELETE SET NULL)",
        "INSERT INTO p VALUES (2), (1)",
        "INSERT INTO c VALUES (1, 2)",
        "DELETE FROM p",
        "TABLE c",
    )
    with closing(servers_by_seed(postgres_url, [1])) as trials:
        for _, servers in trials:
            servers.reset()
            assert {servers.run(Statement(sql(text))).kind for text in script} == {SAME}
