"""A correlated subquery that runs for many outer rows at once has the results and errors of one that runs for each."""

from random import Random

import pytest

from tests.support.cluster.lease_world import LeaseWorld
from tests.support.sql.harness import Database, run_async
from tests.support.sql.nested_subqueries import LAYOUTS, draw_query, schema
from txndb.exceptions import SqlError
from txndb.sql.executor import runs
from txndb.sql.executor.operators import apply, probes

pytestmark = pytest.mark.slow


async def outcome(session, sql):
    try:
        return list((await session.execute(sql)).rows)
    except SqlError as error:
        return error.code


@pytest.mark.parametrize("layout", LAYOUTS)
def test_random_subqueries_have_the_same_results_with_and_without_sharing(layout, monkeypatch):
    async def run():
        session = await Database().session()
        for sql in schema(layout):
            await session.execute(sql)
        await session.execute("SET enable_seqscan = off")
        rng = Random(layout)
        for _ in range(10):
            query = draw_query(rng)
            monkeypatch.setattr(apply, "RUNS_AT_ONCE", 1)
            expected = await outcome(session, query)
            assert isinstance(expected, list) or expected in ("21000", "22012"), query
            for at_once, rows_max in ((256, 1024), (7, 3)):
                monkeypatch.setattr(apply, "RUNS_AT_ONCE", at_once)
                for module in (runs, probes):
                    monkeypatch.setattr(module, "RUN_ROWS_MAX", rows_max)
                assert await outcome(session, query) == expected, query

    run_async(run())


NESTED = (
    "SELECT id, (SELECT json_agg(json_build_array(b.t, ARRAY(SELECT c.t FROM a c WHERE c.parent = b.id "
    "ORDER BY c.t LIMIT 2))) FROM b WHERE b.parent = a.id) FROM a"
)


def world_with(layout):
    world = LeaseWorld()
    more = "INSERT INTO {} SELECT g, g, 1, 't' FROM generate_series(1001, 3000) g"
    world.at(1, *schema(layout), more.format("a"), more.format("b"), "ANALYZE")
    return world


@pytest.mark.parametrize(("layout", "most"), [("plain", 5), ("partitioned", 10), ("co-located", 15)])
def test_nested_page_needs_a_few_requests_for_each_level(layout, most, monkeypatch):
    world = world_with(layout)
    session = world.connect(2)
    page = NESTED + " WHERE id BETWEEN 1001 AND 1200"
    for _ in range(2):  # The first executions learn how wide the rows are.
        assert len(world.execute(session, page)) == 200
    requests = []
    call = world.node(2).call
    monkeypatch.setattr(world.node(2), "call", lambda *request: requests.append(request) or call(*request))
    world.execute(session, page)
    assert 0 < len(requests) <= most
    plan = [line.strip() for (line,) in world.execute(session, "EXPLAIN ANALYZE " + page)]
    assert plan.count("Shared Loops: 200") >= 2


def test_write_skew_through_shared_runs_is_prevented():
    world = world_with("plain")
    insert = (
        "INSERT INTO b SELECT id + {}, id FROM a WHERE id BETWEEN 60 AND 70 "
        "AND cardinality(ARRAY(SELECT t FROM b WHERE b.parent = a.id)) = 0"
    )
    first = world.connect(2)
    world.execute(first, "BEGIN", insert.format(5000))
    second = world.start(world.connect(3).execute(insert.format(6000)))
    world.wait(0.1)
    world.execute(first, "COMMIT")
    world.finish(second)
    assert world.at(1, "SELECT count(*) FROM b WHERE parent BETWEEN 60 AND 70") == [(11,)]


@pytest.mark.quick
def test_filter_in_a_projection_sees_more_rows_than_its_consumer_needs():
    async def run():
        session = await Database().session()
        lasts = "SELECT EXISTS (SELECT FROM generate_series(1, 9) i WHERE i > o), (SELECT i || '' FROM "
        return await outcome(
            session, lasts + "generate_series(1, 9) i WHERE i > o LIMIT 1) FROM generate_series(7, 9) o"
        )

    assert run_async(run()) == [(True, "8"), (True, "9"), (False, None)]


def test_runs_that_need_too_much_memory_together_are_done_alone(monkeypatch):
    monkeypatch.setattr(runs, "SHARED_BYTES_MAX", 100_000)

    async def run():
        session = await Database().session()
        for sql in schema("plain"):
            await session.execute(sql)
        wide = "SELECT length((SELECT repeat(t, 10000) FROM b WHERE b.id = a.id ORDER BY t LIMIT 1)) FROM a"
        return await outcome(session, wide)

    assert run_async(run()) == [(20000,)] * 80


def test_volatile_calls_and_row_locks_are_not_shared():
    async def run():
        session = await Database().session()
        for sql in (*schema("plain"), "CREATE SEQUENCE s", "SET enable_seqscan = off"):
            await session.execute(sql)
        for rest in ("nextval('s') FROM b WHERE b.id = a.id", "v FROM b WHERE b.id = a.id FOR UPDATE"):
            plan = await outcome(session, f"EXPLAIN ANALYZE SELECT ARRAY(SELECT {rest}) FROM a")
            assert "SubPlan" in str(plan) and "Shared Loops" not in str(plan)
        return await outcome(session, "SELECT currval('s')")

    assert run_async(run()) == [(80,)]


@pytest.mark.parametrize("level", ["SERIALIZABLE", "READ COMMITTED"])
def test_cascade_searches_for_the_children_of_all_parents_together(level, monkeypatch):
    world = LeaseWorld()
    world.at(
        1,
        "CREATE TABLE p (id int PRIMARY KEY)",
        "CREATE TABLE c (id int PRIMARY KEY, p int REFERENCES p ON DELETE CASCADE)",
        "CREATE INDEX ON c (p)",
        "INSERT INTO p SELECT generate_series(1, 101)",
        "INSERT INTO c SELECT g, 1 + g % 101 FROM generate_series(1, 202) g",
    )
    session = world.connect(2)
    requests = []
    call = world.node(2).call
    monkeypatch.setattr(world.node(2), "call", lambda *request: requests.append(request) or call(*request))
    world.execute(session, f"BEGIN ISOLATION LEVEL {level}", "DELETE FROM p WHERE id <= 100", "COMMIT")
    assert len(requests) < 20
    assert world.at(1, "SELECT p FROM c") == [(101,), (101,)]
