"""Golden plans: `tests/golden/plan/*.txt` contain statements and their expected EXPLAIN output."""

from __future__ import annotations

import asyncio

import pytest

from tests.support.golden import golden_paths, run_golden_text
from tests.support.sql.harness import Database, error_of, new_session, outcome, run_async
from tests.support.timing import fewer_steps_than
from txndb.sql.optimizer.rules import RULES
from txndb.sql.session.session import Session
from txndb.workloads.paths import WAYS, set_up_statements

SCHEMA = """
CREATE TABLE emp (id int PRIMARY KEY, dept int, name text NOT NULL, salary numeric(10,2), hired date, UNIQUE (name));
CREATE INDEX emp_dept ON emp (dept, salary DESC);
CREATE TABLE dept (id int PRIMARY KEY, title text, boss int);
CREATE TABLE pair (a int, b int, c text, PRIMARY KEY (a, b));
CREATE TABLE users (id int PRIMARY KEY, email text NOT NULL, region int NOT NULL, profile text);
CREATE TABLE orders (id int PRIMARY KEY, user_id int NOT NULL, status text, shop int, day int NOT NULL, total int);
CREATE TABLE regions (id int PRIMARY KEY, name text);
CREATE TABLE log (day int, note text) PARTITION BY RANGE (day);
CREATE TABLE log1 PARTITION OF log FOR VALUES FROM (0) TO (10);
CREATE TABLE log2 PARTITION OF log FOR VALUES FROM (10) TO (20);
INSERT INTO regions SELECT g, 'r' || g FROM generate_series(0, 2) g;
INSERT INTO users SELECT g, 'u' || g, g % 3 FROM generate_series(1, 3000) g;
INSERT INTO orders SELECT g, 1 + g * 7 % 3000, CASE WHEN g % 1000 > 1 THEN 'done' WHEN g % 1000 = 1 THEN 'open' END,
    g % 47, g / 100, g FROM generate_series(1, 6000) g;
CREATE INDEX users_email ON users (email);
CREATE INDEX users_lower ON users (lower(email));
CREATE INDEX users_region ON users (region, profile);
CREATE INDEX orders_user ON orders (user_id, day);
CREATE INDEX orders_status ON orders (status);
CREATE INDEX orders_day ON orders (day);
CREATE INDEX orders_shop ON orders (shop);
CREATE VIEW totals AS SELECT user_id, sum(total) AS spent FROM orders GROUP BY user_id;
CREATE VIEW guarded WITH (security_barrier) AS SELECT id, email FROM users WHERE region = 1;
ANALYZE users, orders, regions;
"""
"""The tables that the golden plans query. `emp`, `dept` and `pair` are deliberately left empty and without
statistics.
"""


async def _explain(session: Session, text: str) -> str:
    if text.startswith("!"):
        error = await error_of(session, text[1:])
        return f"{error.code} {error.message}"
    *settings, query = "\n".join(line for line in text.splitlines() if not line.startswith("#")).split(";\n")
    found = await outcome(session, "; ".join(["RESET ALL", *settings, f"EXPLAIN (COSTS OFF) {query}"]))
    assert not found.error, f"{text}: {found.error} {found.message}"
    return "\n".join(row[0] or "" for row in found.rows or [])


@pytest.mark.slow
@pytest.mark.golden
def test_plans_match_the_golden_files() -> None:
    with asyncio.Runner() as runner:
        session = runner.run(new_session())
        for statement in SCHEMA.strip().split(";\n"):
            runner.run(session.execute(statement))
        for path in golden_paths("plan"):
            run_golden_text(path, lambda text: runner.run(_explain(session, text)))


def test_every_rewrite_rule_has_golden_plans() -> None:
    assert {rule.__name__ for rule, _ in RULES} <= {path.stem for path in golden_paths("plan")}


@pytest.mark.slow
def test_each_query_of_the_access_path_workload_is_planned_with_the_scan_or_join_it_is_meant_to_test() -> (
    None
):
    marks = {
        "keys": "t_pkey",
        "ctid": "ctid_key",
        "spans": "a = ANY",
        "locked spans": "Lock",
        "union": "BitmapOr",
        "intersection": "BitmapAnd",
        "skip": "t_few_c_idx",
        "null": "t_absent_d_idx",
        "prefix": "t_name_idx",
        "row": "ROW(a, b)",
        "max": "Backward",
        "incremental sort": "Incremental Sort",
        "lookup": "Nested Loop",
        "semi": "Nested Loop Semi",
        "batched": "Batch",
        "lateral": "Backward",
        "hashed or": "Hash Left Join",
        "batched or": "Batched Cond",
        "merge": "Merge Join",
    }

    async def run() -> None:
        session = await Database().session()
        assert not (await outcome(session, ";".join([*set_up_statements("t"), "BEGIN"]))).error
        for name, (disabled, query) in WAYS.items():
            texts = [
                *(f"SET enable_{method} = off" for method in disabled),
                query.format("t").replace("$1", "3"),
            ]
            assert marks[name] in await _explain(session, ";\n".join(texts)), name

    run_async(run())


@pytest.mark.slow
def test_every_query_of_the_access_path_workload_finds_a_row_in_an_inheritance_parent() -> None:
    async def run() -> None:
        session = await Database().session()
        for sql in (
            *set_up_statements("t"),
            "INSERT INTO t VALUES (3, 3, 3, 3, 3, 3, NULL, '3:')",
            "CREATE TABLE child () INHERITS (t)",
        ):
            await session.execute(sql)
        for name, (_, query) in WAYS.items():
            assert (await outcome(session, query.format("t").replace("$1", "3"))).rows, name

    run_async(run())


def test_pushing_a_limit_through_subqueries_does_not_grow_the_sort_expression_exponentially() -> None:
    query = "SELECT k FROM generate_series(1, 3) k"
    for _ in range(16):
        query = f"SELECT k + k - k AS k FROM ({query}) s"

    async def run() -> None:
        session = await Database().session()
        with fewer_steps_than(200_000_000):
            assert (await outcome(session, f"{query} ORDER BY k DESC LIMIT 1")).rows == [["3"]]

    run_async(run())
