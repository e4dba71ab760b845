"""The work of DDL follows what it changes. Calls are counted at three sizes, so no timing is involved."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from functools import partial
from unittest.mock import Mock

import pytest

from tests.support.calls import count_calls, counted_calls
from tests.support.sql.harness import Database, outcome, run_async
from txndb.cluster.catalogleases.requests import LockRequests
from txndb.sql import bridge
from txndb.sql.catalog import store, uses
from txndb.sql.ddl.partitioning import attach
from txndb.sql.statistics.refresh import Refresher
from txndb.testing.world import SimulatedCluster
from txndb.upgrades import texts

pytestmark = pytest.mark.slow

SIZES = SMALL, MEDIUM, LARGE = 2, 10, 18
SCHEMA = """
CREATE TABLE kinds (id int PRIMARY KEY); INSERT INTO kinds VALUES (1);
CREATE TABLE orders (id int PRIMARY KEY, kind int REFERENCES kinds) PARTITION BY RANGE (id);
CREATE TABLE lines (id int REFERENCES orders, amount int, kind int) PARTITION BY RANGE (id)
"""
NEXT = "FOR VALUES FROM (1000) TO (1001)"
OF_ONE_OBJECT = [
    f"CREATE TABLE new_orders PARTITION OF orders {NEXT}",
    f"CREATE TABLE new_lines PARTITION OF lines {NEXT}",
    "ALTER TABLE lines DETACH PARTITION new_lines",
    f"ALTER TABLE lines ATTACH PARTITION new_lines {NEXT}",
    "DROP TABLE new_lines",
    "CREATE TABLE loose (id int PRIMARY KEY, kind int)",
    "ALTER TABLE orders ATTACH PARTITION loose FOR VALUES FROM (1001) TO (1002)",
]
OF_HIERARCHY = [
    "CREATE INDEX by_kind ON lines (kind)",
    "ALTER TABLE lines ADD CHECK (amount > 0)",
    "ALTER TABLE lines ADD other_id int REFERENCES orders",
    "ALTER TABLE lines ALTER kind SET NOT NULL",
    "ALTER TABLE lines ALTER amount TYPE bigint",
    "REINDEX INDEX by_kind",
    "ALTER TABLE orders DETACH PARTITION loose",
    "ANALYZE lines",
    "TRUNCATE orders, lines",
    "DROP TABLE orders, lines",
]


def setup_of(count):
    statements = [
        f"CREATE TABLE {table}_{number} PARTITION OF {table} FOR VALUES FROM ({number}) TO ({number + 1})"
        for table in ("orders", "lines")
        for number in range(count)
    ]
    return (
        SCHEMA,
        ";".join(statements),
        f"INSERT INTO orders SELECT generate_series(0, {count - 1}), 1",
        "INSERT INTO lines SELECT id, 1, 1 FROM orders",
        "SET default_transaction_isolation = 'read committed'",
    )


async def with_partitions(count):
    database = Database()
    session = await database.session()
    for sql in setup_of(count):
        assert not (await outcome(session, sql)).error
    return database, session


@pytest.fixture(scope="module")
def costs():
    """Map each statement to its calls and its requests for metadata locks, at each size."""
    calls_of = defaultdict(list)
    requests_of = defaultdict(list)
    requests = []
    request = LockRequests.request

    def measure(world, count):
        connection = world.connect(autocommit=True)
        for sql in setup_of(count):
            connection.execute(sql)
        for sql in (*OF_ONE_OBJECT, *OF_HIERARCHY):
            requests.clear()
            with counted_calls() as calls:
                connection.execute(sql)
                connection.execute("TABLE kinds")  # This loads the new version.
            calls_of[sql].append(calls.count)
            requests_of[sql].append(len(requests))

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Refresher, "_round", lambda self: asyncio.sleep(3600))
        patch.setattr(LockRequests, "request", lambda *a, **k: requests.append(a) or request(*a, **k))
        for count in SIZES:
            with SimulatedCluster(nodes=1, error_bound_us=0) as world:
                measure(world, count)
    return calls_of, requests_of


@pytest.mark.parametrize("sql", OF_ONE_OBJECT)
def test_statement_on_one_object_costs_the_same_among_more_partitions(costs, sql):
    small, _, large = costs[0][sql]
    assert large <= 1.1 * small


@pytest.mark.parametrize("sql", OF_HIERARCHY)
def test_statement_on_a_hierarchy_is_linear_and_makes_no_more_lock_requests(costs, sql):
    small, medium, large = costs[0][sql]
    assert large - medium <= 1.08 * (medium - small)
    assert len(set(costs[1][sql])) == 1


@pytest.mark.parametrize("sql", ["TRUNCATE orders, lines", "DROP TABLE orders, lines"])
def test_foreign_keys_to_a_parent_are_listed_once_for_all_its_partitions(sql, monkeypatch):
    async def check():
        _, session = await with_partitions(SMALL)
        referring = Mock(wraps=attach.referring)
        monkeypatch.setattr(attach, "referring", referring)
        assert not (await outcome(session, sql)).error
        assert [call.args[1].name for call in referring.call_args_list].count("orders") == 1

    run_async(check())


def test_each_step_of_a_long_migration_costs_the_same(monkeypatch):
    monkeypatch.setattr(Refresher, "_round", lambda self: asyncio.sleep(3600))
    with SimulatedCluster(nodes=1, error_bound_us=0, compatibility="postgres18") as world:
        connection = world.connect(autocommit=True)
        connection.execute(";".join(f"CREATE TABLE t{number} (id int PRIMARY KEY)" for number in range(30)))
        connection.execute("BEGIN")
        step = "ALTER TABLE t{0} ADD v int; UPDATE t{0} SET v = id; CREATE INDEX ON t{0} (v)"
        calls = [count_calls(partial(connection.execute, step.format(number))) for number in range(30)]
    assert min(calls[-3:]) <= 1.1 * min(calls[1:4])


@pytest.mark.quick
def test_table_that_one_transaction_creates_and_drops_reloads_no_other(monkeypatch):
    async def check():
        database, session = await with_partitions(SMALL)
        sql = "CREATE TEMP TABLE scratch (id int) ON COMMIT DROP"
        assert not (await outcome(session, sql)).error
        await database.services.leases.catch_up(None)
        encode = Mock(wraps=store.encode_descriptor)
        monkeypatch.setattr(store, "encode_descriptor", encode)
        assert not (await outcome(session, sql)).error
        await database.services.leases.catch_up(None)
        assert {call.args[0].name for call in encode.call_args_list} == {"scratch"}

    run_async(check())


@pytest.fixture
def short_turns(monkeypatch):
    monkeypatch.setattr(bridge, "STATEMENT_TURN_STEPS", 100)
    monkeypatch.setattr(bridge._BridgeGreenlet, "next_turn", 100)
    for module in (store, uses, texts):
        monkeypatch.setattr(module, "CHANGES_PER_TURN", 2)


def test_ddl_on_a_hierarchy_lets_other_tasks_run(short_turns):
    async def check():
        database, session = await with_partitions(LARGE)

        async def run(sql):
            assert not (await outcome(session, sql)).error
            await database.services.leases.catch_up(None)

        for sql in (
            "ALTER TABLE lines ADD note text",
            "CREATE TABLE loose PARTITION OF orders DEFAULT; ALTER TABLE orders DETACH PARTITION loose",
            "VACUUM lines",
            "DROP TABLE orders, lines",
        ):
            with counted_calls() as calls:
                running = asyncio.create_task(run(sql))
                longest = 0
                while not running.done():
                    before = calls.count
                    await asyncio.sleep(0)
                    longest = max(longest, calls.count - before)
            await running
            assert longest < calls.count / 3, sql

    run_async(check())


def test_ddl_that_never_waits_is_canceled_in_its_course_and_leaves_nothing(short_turns, monkeypatch):
    async def check():
        _, session = await with_partitions(MEDIUM)
        written = []
        encode = store.encode_descriptor

        def cancel_at_first(descriptor):
            if not written:
                asyncio.get_running_loop().call_soon(session.cancel)
            written.append(descriptor)
            return encode(descriptor)

        monkeypatch.setattr(store, "encode_descriptor", cancel_at_first)
        assert (await outcome(session, "ALTER TABLE lines ADD note text")).error == "57014"
        assert len(written) < MEDIUM
        assert (await outcome(session, "SELECT note FROM lines_0")).error == "42703"

    run_async(check())
