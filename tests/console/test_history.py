"""Tests of the week of charts and statement statistics that the console keeps, and of its lock waits."""

import asyncio
import random
import re

import pytest

from tests.support.cluster.clients import OK, POSTGRES_18, WAITS, Client
from tests.support.cluster.lease_world import dispose_worlds
from tests.support.console import ConsoleWorld, MemoryFiles
from txndb.console.history import SAMPLE_LAYOUTS, WORKLOAD_LAYOUTS, History, Period, Sample
from txndb.console.plans import PLAN_LAYOUT
from txndb.console.rings import PAGE_BYTES_MAX, Layout, Ring, RingSaver
from txndb.server.disk.history_files import HistoryFiles
from txndb.sql.catalog.activity import StatementFilter, StatementKey, query_id_of
from txndb.sql.session.shared.statement_stats import KINDS_MAX, Statements
from txndb.sql.session.shared.statement_usage import Usage, Workload

pytestmark = pytest.mark.slow

HOUR_US = 3600 * 10**6


@pytest.fixture(autouse=True)
def _dispose_worlds():
    yield
    dispose_worlds()


def new_ring():
    return Ring("ring", Layout(10, 3), list[bytes], list.pop)


def lock_wait_of(world, search):
    """Return the column "lock wait" of the first statement that a search finds."""
    return world.text("statements", search=search).partition(" / ")[2].split(" | ")[8]


@pytest.mark.quick
def test_ring_keeps_its_newest_pages_within_its_budget():
    ring, files = new_ring(), MemoryFiles()
    noise = random.Random(1).randbytes(PAGE_BYTES_MAX)
    for number in range(5):
        ring.page_to_change(10 * number).extend([b"%d" % number, noise])
    ring.page_to_change(39).append(b"late")
    asyncio.run(ring.save(files))
    assert len(files.contents) == 3
    restarted = new_ring()
    asyncio.run(restarted.load(files, pytest.fail))
    assert list(restarted.pages(0, 99)) == [[b"2"], [b"3", b"late"], [b"4"]]
    assert list(restarted.pages(30, 40)) == [[b"3", b"late"]]


@pytest.mark.quick
def test_history_has_the_documented_budget_and_reaches_back_a_week():
    assert sum(layout.slots for layout in (*SAMPLE_LAYOUTS.values(), *WORKLOAD_LAYOUTS, PLAN_LAYOUT)) == 139
    for layout in (SAMPLE_LAYOUTS[HOUR_US], WORKLOAD_LAYOUTS[-1], PLAN_LAYOUT):
        assert (layout.slots - 1) * layout.page_us > 169 * HOUR_US
    now_us = 6000 * HOUR_US + 1
    pages_us = [Period.covering(now_us - hours * HOUR_US, now_us, now_us).page_us for hours in (1, 24, 168)]
    assert pages_us == [HOUR_US // 12, HOUR_US, 6 * HOUR_US]


def test_unwritable_directory_and_damaged_page_are_logged_and_cost_nothing_else(tmp_path):
    ring, directory, log = new_ring(), tmp_path / "history", []

    async def scenario():
        saver = RingSaver([ring], HistoryFiles(directory), log.append)
        directory.touch()
        for at_us in (0, 10):
            ring.page_to_change(at_us).append(b"kept")
            await saver.save()
        directory.unlink()
        await saver.save()
        (directory / "ring.0").write_bytes((directory / "ring.0").read_bytes()[:-1])
        restarted = new_ring()
        await restarted.load(HistoryFiles(directory), log.append)
        return list(restarted.pages(0, 99))

    assert asyncio.run(scenario()) == [[b"kept"]]
    for line, words in zip(log, ("stays in memory", "saved again", "unreadable page ring.0"), strict=True):
        assert words in line


def test_workload_has_each_execution_once_despite_evictions_and_resets():
    statements = Statements(10**9)
    statements.count(1, 1, "TABLE a", None, 900, failed=False)
    statements.take_workload()
    statements.count(1, 1, "TABLE a", None, 7, failed=True)
    statements.count(1, 1, "TABLE a", None, 5, failed=False)
    statements.reset_here(StatementFilter())
    (usage,) = statements.take_workload().usages.values()
    assert usage == Usage(StatementKey(1, 1, "TABLE a"), calls=2, failures=1, total_us=12, longest_us=7)
    for number in range(KINDS_MAX + 1):
        statements.count(1, 1, f"TABLE t{number}", None, 1, failed=False)
    assert len(statements.take_workload()) == KINDS_MAX + 1
    assert not statements.take_workload()


def test_trimming_keeps_the_costliest_the_slowest_and_the_most_frequent_statement():
    figures = [(2, 20, 10), (10, 900, 90), (1, 200, 200), (50, 50, 1)]
    workload = Workload()
    for number, (calls, total_us, longest_us) in enumerate(figures):
        workload.add_usage(
            number, Usage(StatementKey(1, 1, ""), calls, total_us=total_us, longest_us=longest_us)
        )
    workload.trim(3)
    assert (sorted(workload.usages), workload.omitted_calls) == ([1, 2, 3], 2)


def test_blocked_update_ranks_below_a_slow_query_and_can_be_searched():
    world = ConsoleWorld()
    holder = Client(world, 1, "BEGIN", "DELETE FROM t WHERE k = 1")
    update = world.start(world.connect(2).execute("UPDATE t SET v = 'y' WHERE k = 1"))
    world.at(3, "SELECT pg_sleep(0.5)")
    world.wait(1)
    holder.do("ROLLBACK")
    world.finish(update)
    assert " / SELECT pg_sleep" in world.text("statements")
    assert " / UPDATE t" in world.text("statements", sort="total time")
    assert re.fullmatch(r"1\.\d+ s", lock_wait_of(world, "update T"))
    assert "pg_sleep" not in world.text("statements", search="update T")
    assert "No statement matches" in world.text("statements", search='"><b>')


@pytest.mark.parametrize(
    ("holding", "waiting"),
    [
        ("SELECT pg_advisory_xact_lock(1)", "SELECT pg_advisory_lock(1)"),
        ("CREATE INDEX ON t (v)", "DELETE FROM t"),
        ("UPDATE t SET v = 'z' WHERE k = 5", "SELECT v FROM t FOR UPDATE"),
    ],
)
def test_waits_for_advisory_locks_metadata_locks_and_scanned_rows_are_lock_waits(holding, waiting):
    world = ConsoleWorld()
    world.at(1, POSTGRES_18)
    holder, waiter = Client(world, 2, POSTGRES_18, "BEGIN", holding), Client(world, 3)
    assert waiter.send(waiting) == WAITS
    world.wait(1)
    holder.do("COMMIT")
    assert waiter.outcome() != WAITS
    assert lock_wait_of(world, waiting[:22]).endswith(" s")


def test_charts_and_statements_survive_the_crash_of_all_nodes_and_can_be_chosen_by_time():
    world = ConsoleWorld()
    world.next_sample()
    world.record(2, 3000, 1000)
    for _ in range(6):
        world.wait(51)
    until = str(world.node(1).env.time.wall_us() // 10**6 // 300 * 300)
    world.at(1, "SELECT 1 AS later")
    for _ in range(2):
        world.wait(33)
    charts = {window: world.lines("Statements", window=window) for window in ("1h", "6h")}
    for host in world.hosts:
        host.kill()
    for number in (1, 2, 3):
        world.restart(number)
    world.wait(1)
    for window, before in charts.items():
        highest = max(float(value) for value in before["all nodes"] if value != "–")
        assert highest >= 10
        assert f"{highest:g}" in world.lines("Statements", window=window)["all nodes"]
    assert len(world.lines("Statements", window="7d")["all nodes"]) == 168
    row = f"SELECTQuery id {query_id_of('SELECT')} | 3,000 |"
    for window in ("1h", "6h", "1d", "7d"):
        assert row in (page := world.text("statements", window=window)) and "later" in page
    assert row in (page := world.text("statements", until=until)) and "later" not in page


def test_node_that_stops_while_its_history_is_loading_saves_its_statements():
    world = ConsoleWorld(ranges=1, rebalance=False)
    files = MemoryFiles()

    async def start_and_stop():
        await History(world.node(1), dict, files).save()

    world.record(1, 1, 1000)
    world.inside(1, start_and_stop())
    assert len(files.contents) == len([*WORKLOAD_LAYOUTS, PLAN_LAYOUT])


def test_long_charts_have_every_point_after_more_than_a_turn_of_the_rings():
    world = ConsoleWorld(ranges=1, rebalance=False)
    world.wait(1)
    step_us = HOUR_US // 12
    last_us = world.node(1).env.time.wall_us() // step_us * step_us
    for end_us in range(last_us - 300 * HOUR_US, last_us + 1, step_us):
        world.consoles[1].history.add_sample(9, Sample(end_us, 300, [600], 0, 0, 0, 0, 0, 0, 0))
    for window, points in (("6h", 72), ("1d", 144), ("7d", 168)):
        assert world.lines("Statements", window=window, by="node")["node 9"] == ["2"] * points


@pytest.mark.parametrize("isolation", ["SERIALIZABLE", "READ COMMITTED"])
@pytest.mark.parametrize("migration", ["ALTER TABLE t ADD COLUMN w int", "TRUNCATE t"])
def test_blocked_migration_shows_its_blocker_and_counts_as_a_lock_wait(migration, isolation):
    world = ConsoleWorld(ranges=1, rebalance=False)
    holder = Client(world, 2, f"BEGIN ISOLATION LEVEL {isolation}", "UPDATE t SET v = 'z' WHERE k = 5")
    migrator = Client(world, 3)
    assert migrator.send(migration, within_s=3) == WAITS
    assert world.sql(
        "SELECT pg_blocking_pids(pid), wait_event_type, "
        "EXISTS (SELECT FROM pg_locks l WHERE l.pid = a.pid AND NOT granted) "
        f"FROM pg_stat_activity a WHERE pid = {migrator.pid}"
    ) == [([holder.pid], "Lock", True)]
    for page in ("sessions", "contention"):
        assert re.search(
            rf"{migrator.pid} \| {migration} \| [^|]+ \| metadata \| {holder.pid} \| idle in",
            world.text(page),
        )
    holder.do("COMMIT")
    assert migrator.outcome(within_s=3) == OK
    assert re.fullmatch(r"[23](\.\d+)? s", lock_wait_of(world, migration))


def test_wait_that_is_under_way_counts_with_its_time_so_far():
    world = ConsoleWorld(ranges=1, rebalance=False)
    holder, waiter = Client(world, 2, "BEGIN", "DELETE FROM t WHERE k = 1"), Client(world, 3)
    assert waiter.send("UPDATE t SET v = 'y' WHERE k = 1", within_s=4) == WAITS
    row = r"t defaultdb\.public \| UPDATE t [^|]*\| DELETE [^|]*\| [34][.\d]* s \| [34][.\d]* s \| 1 \|"
    assert re.search(row, world.text("contention"))
    holder.do("ROLLBACK")
    assert waiter.outcome() == OK and re.search(row, world.text("contention"))


def test_wide_query_keeps_its_whole_text_and_its_plan_across_a_restart():
    world = ConsoleWorld(ranges=1, rebalance=False)
    columns = ", ".join(f"first.v AS customer_order_line_item_column_number_{number}" for number in range(50))
    world.at(1, f"SELECT {columns} FROM t first JOIN t second USING (k) WHERE first.v <> 'secret'")
    expected = r"JOIN t second USING \(k\) WHERE first.v <> \$1.*Scan.*plan on node 1"
    assert re.search(expected, world.text("statements", search="join t second"))
    world.inside(1, world.consoles[1].history.save())
    world.restart(1)
    page = world.text("statements", search="join t second")
    assert re.search(expected, page) and "secret" not in page


@pytest.mark.quick
def test_only_a_few_long_statements_keep_their_plans_in_memory():
    statements = Statements(10**9)
    for number in range(100):
        statements.count(1, 1, f"SELECT {'a, ' * 1000} z FROM t{number}", "a plan", 1, failed=False)
    assert [bool(stats.plan) for stats in statements.by_key.values()] == [False] * 68 + [True] * 32


def test_statement_is_found_as_it_was_typed():
    world = ConsoleWorld(ranges=1, rebalance=False)
    typed = "SELECT v FROM t\n  WHERE k IN (1, 2, 3) AND v <> 'it''s' AND k > -5 LIMIT 10;"
    world.at(1, typed)
    for search in (typed, "and k > 7 limit 1", "v <> $2"):
        assert "Statements of all nodes (1)" in world.text("statements", search=search)
    assert "No statement matches" in world.text("statements", search="AND k < 7")


def test_each_window_has_the_statements_of_its_time():
    world = ConsoleWorld(ranges=1, rebalance=False)
    world.wait(1)
    history, statements = world.consoles[1].history, world.node(1).sql.services.statements
    now_us = world.node(1).env.time.wall_us()
    for hours in (200, 160, 30, 22, 4, 0):
        statements.count(0, 0, f"TABLE aged_{hours}", None, 1000 + hours, failed=False)
        history._collect_statements(now_us - hours * HOUR_US)

    def ages(**options):
        return list(map(int, re.findall(r"aged_(\d+)", world.text("statements", **options))))

    assert [ages(window=window) for window in ("1h", "6h", "1d", "7d")] == [
        [0],
        [4, 0],
        [22, 4, 0],
        [160, 30, 22, 4, 0],
    ]
    assert ages(window="1d", until=str(now_us // 10**6 - 24 * 3600)) == [30]


def test_node_that_dies_within_a_step_does_not_inflate_the_totals():
    world = ConsoleWorld(ranges=1, rebalance=False)
    world.wait(1)
    end_us = (world.node(1).env.time.wall_us() // HOUR_US - 1) * HOUR_US
    for node, leases, start_us in ((8, 2, -HOUR_US // 2), (9, 3, -HOUR_US // 2), (9, 5, 0)):
        sample = Sample(end_us + start_us, 1800, [1800 * leases], 0, 0, 0, 0, 0, 0, leases)
        world.consoles[1].history.add_sample(node, sample)
    for title in ("Leases", "Statements"):
        assert world.lines(title, window="7d")["all nodes"][-2] == "5"


def test_table_of_nodes_shows_the_present_load_in_every_window():
    world = ConsoleWorld(ranges=1, rebalance=False)
    world.next_sample()
    world.record(2, 500, 1000)
    world.next_sample()
    for window in ("5m", "1h", "7d"):
        assert re.search(r"2 \| live \| [^|]+\| \d+ \| \d+ \| 100 \|", world.text("overview", window=window))
