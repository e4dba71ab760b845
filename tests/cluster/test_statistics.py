"""Table statistics in a simulated cluster: automatic refresh, propagation to other nodes, and pg_stat_statements."""

import asyncio

import pytest

from tests.support.cluster.lease_world import LeaseWorld, dispose_worlds
from txndb.encoding.keys import STATISTICS
from txndb.exceptions import SnapshotTooOldError, TxndbError
from txndb.resources.scheduler import Scheduler
from txndb.sql.statistics import service

pytestmark = pytest.mark.slow

FILL = "INSERT INTO t SELECT g, g % 5 FROM generate_series({}, {}) g"


@pytest.fixture
def world():
    cluster = LeaseWorld()
    cluster.at(1, "CREATE TABLE t (k int PRIMARY KEY, v int)")
    yield cluster
    dispose_worlds()


def planner_stats(world, number, name="t"):
    """Return the statistics that a node's planner has for a table."""
    statistics = world.node(number).sql.services.statistics
    return statistics.cache.of(world.run(statistics.reading()).catalog.table(100, name))


def counters(world, number, columns, name="t"):
    return world.at(number, f"SELECT {columns} FROM pg_stat_user_tables WHERE relname = '{name}'")[0]


def stored_keys(world):
    async def scan():
        return [
            key
            async for batch in world.node(1).snapshot().scan(STATISTICS, STATISTICS + b"\xff")
            for key, _ in batch
        ]

    return world.run(scan())


def test_table_statistics_reach_every_node_and_are_dropped_with_their_table(world):
    world.hosts[2].kill()
    world.at(1, "ALTER TABLE t SET (autovacuum_enabled = off)", FILL.format(1, 200), "ANALYZE t")
    assert planner_stats(world, 1).columns[1].distinct == 5
    world.wait(1)
    assert planner_stats(world, 2).columns[1].distinct == 5
    world.join(3)
    world.wait(3)
    assert planner_stats(world, 3).rows == 200 and planner_stats(world, 3).columns[1].distinct == 5
    world.at(2, "DROP TABLE t")
    world.wait(3)
    assert len(stored_keys(world)) == 1  # Only the sequence number remains.
    assert [world.node(number).sql.services.statistics.cache.summaries for number in (1, 2, 3)] == [{}] * 3


def test_a_table_is_analyzed_exactly_once_when_changes_summed_over_nodes_reach_the_threshold(world):
    world.at(1, FILL.format(1, 1200))
    world.wait(3)
    assert counters(world, 2, "n_live_tup, n_tup_ins, n_mod_since_analyze, autoanalyze_count") == (
        1200,
        1200,
        0,
        1,
    )
    first = planner_stats(world, 3)
    world.at(2, "UPDATE t SET v = 9 WHERE k <= 100")
    world.at(2, "BEGIN", "DELETE FROM t", "ROLLBACK")
    world.wait(8)
    assert counters(world, 3, "n_tup_upd, n_tup_del, n_mod_since_analyze, autoanalyze_count") == (
        100,
        0,
        100,
        1,
    )
    assert planner_stats(world, 3) is first
    world.at(3, "DELETE FROM t WHERE k > 1100")
    world.wait(8)
    assert counters(world, 1, "n_live_tup, n_mod_since_analyze, autoanalyze_count") == (1100, 0, 2)
    assert 9 in planner_stats(world, 1).columns[1].common_values


def test_new_tables_and_expression_indexes_are_analyzed_promptly(world):
    world.at(1, "CREATE TABLE c AS SELECT generate_series(1, 100) AS n")
    world.at(1, "CREATE TABLE p (n int) PARTITION BY LIST (n)", "CREATE TABLE p1 PARTITION OF p DEFAULT")
    world.at(1, "INSERT INTO p TABLE c")
    world.wait(4)
    assert [planner_stats(world, 2, name).columns[0].distinct for name in ("c", "p", "p1")] == [-1] * 3
    world.at(2, "CREATE INDEX ON c ((n % 3))", "ALTER TABLE c ADD later int")
    world.wait(3)
    assert planner_stats(world, 3, "c").columns[3].distinct == 3
    world.at(3, "TRUNCATE c")
    world.wait(3)
    assert planner_stats(world, 1, "c").rows == 1
    before = world.node(1).sql.services.statistics.cache.summaries.copy()
    world.wait(40)
    assert world.node(1).sql.services.statistics.cache.summaries == before


def test_add_primary_key_keeps_the_statistics_unless_the_rows_were_replaced(world):
    for name in ("kept", "emptied"):
        world.at(1, f"CREATE TABLE {name} AS SELECT g AS k, g % 5 AS v FROM generate_series(1, 200) g")
    world.wait(4)
    world.at(1, "BEGIN", "ALTER TABLE kept ADD PRIMARY KEY (k, v)", "ROLLBACK")
    world.at(1, "ALTER TABLE kept ADD PRIMARY KEY (k)")
    world.at(1, "BEGIN", "TRUNCATE emptied", "ALTER TABLE emptied ADD PRIMARY KEY (k)", "COMMIT")
    world.wait(8)
    assert counters(world, 2, "n_live_tup, n_mod_since_analyze, autoanalyze_count", "kept") == (200, 0, 1)
    assert planner_stats(world, 2, "kept").columns[1].distinct == 5
    assert (
        world.at(2, "SELECT relpages, reltuples FROM pg_class WHERE relname LIKE 'kept%'") == [(1, 200)] * 2
    )
    assert counters(world, 2, "n_live_tup", "emptied") == (0,)


def test_a_restored_table_is_analyzed(world):
    world.at(1, FILL.format(1, 100), "BACKUP TABLE t INTO '/backups'", "DROP TABLE t")
    world.at(1, "RESTORE TABLE t FROM LATEST IN '/backups'")
    world.wait(3)
    assert counters(world, 2, "n_live_tup, autoanalyze_count") == (100, 1)


@pytest.mark.quick
def test_pg_stat_statements_sums_the_counters_of_all_nodes(world):
    listed = (
        "SELECT query, calls, rows FROM pg_stat_statements WHERE query LIKE 'SELECT v%' OR query LIKE '<%'"
    )
    world.at(1, "CREATE EXTENSION pg_stat_statements", "CREATE ROLE other", FILL.format(1, 9))
    for number in (1, 2, 3):
        world.at(number, f"SELECT v FROM t WHERE k IN ({', '.join('123'[:number])}) AND v < 7")
    with pytest.raises(TxndbError):
        world.at(1, "SELECT v FROM nosuch")
    assert world.at(2, listed) == [("SELECT v FROM t WHERE k IN ($1 /*, ... */) AND v < $2", 3, 6)]
    assert {row[0] for row in world.at(2, "SET ROLE other", listed)} == {"<insufficient privilege>"}
    with pytest.raises(TxndbError, match="superuser"):
        world.at(2, "SET ROLE other", "SELECT pg_stat_statements_reset()")
    world.at(
        3,
        "SELECT public.pg_stat_statements_reset(0, 0, queryid) FROM pg_stat_statements(true) WHERE calls = 3",
    )
    assert world.at(2, listed) == []
    assert world.at(1, "SELECT rows FROM pg_stat_statements WHERE query LIKE 'INSERT%'") == [(9,)]


def test_small_tables_are_analyzed_in_one_transaction_without_fetching_range_sizes(world, monkeypatch):
    world.at(1, *(f"CREATE TABLE small{n} AS SELECT 1 AS v" for n in range(10)))
    world.wait(3)
    statistics, batches, store_events = world.node(2).sql.services.statistics, [], service.store_events
    monkeypatch.setattr(statistics, "range_sizes", None)
    monkeypatch.setattr(
        service, "store_events", lambda kv, events: batches.append(len(events)) or store_events(kv, events)
    )
    world.at(2, "ANALYZE")
    assert batches == [11]


def test_failed_auto_analyze_backs_off_to_stay_within_its_time_budget(world, monkeypatch):
    attempts = []

    async def fail_late(*args):
        attempts.append(args)
        await asyncio.sleep(1)
        raise SnapshotTooOldError("the snapshot is too old")

    monkeypatch.setattr(service, "analyze", fail_late)
    monkeypatch.setattr("txndb.sql.statistics.refresh.INTERVAL_US_MAX", 1_000_000)
    world.wait(3)
    world.at(1, FILL.format(1, 100))
    world.wait(18)
    assert len(attempts) == 1
    world.wait(8)
    assert len(attempts) == 2


@pytest.mark.parametrize(("is_busy", "gap_s_min", "gap_s_max"), [(False, 0, 5), (True, 20, 30)])
def test_busy_node_pauses_between_automatic_analyses(world, monkeypatch, is_busy, gap_s_min, gap_s_max):
    world.at(1, "CREATE TABLE u (LIKE t)", FILL.format(1, 200), "INSERT INTO u TABLE t", "ANALYZE")
    world.wait(10)
    began_s = []
    analyze = service.StatisticsService.analyze

    async def analyze_for_a_second(*args, **options):
        began_s.append(world.loop.now_us / 1e6)
        await asyncio.sleep(1)
        return await analyze(*args, **options)

    monkeypatch.setattr(service.StatisticsService, "analyze", analyze_for_a_second)
    monkeypatch.setattr(Scheduler, "foreground_us", lambda _: world.loop.now_us * is_busy)
    for number in (2, 3):
        monkeypatch.setattr(world.node(number).sql.statistics.refresher, "refresh", lambda: None)
    world.wait(2)
    world.at(1, "UPDATE t SET v = v + 1", "UPDATE u SET v = v + 1")
    world.wait(50)
    first_s, second_s = began_s
    assert gap_s_min <= second_s - first_s < gap_s_max
