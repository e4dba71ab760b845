"""Tests of the web console's pages on simulated clusters."""

from __future__ import annotations

import asyncio
import re
from asyncio import Task

import pytest

from tests.support.cluster.clients import POSTGRES_18, WAITS, Client
from tests.support.cluster.lease_world import dispose_worlds
from tests.support.console import ConsoleWorld
from txndb.cluster.columnar.tasks import TaskRunner
from txndb.console.console import PAGES
from txndb.console.history import SAMPLE_LAYOUTS, SAMPLE_US, Sample, Window, percentile_us, resample
from txndb.console.statements import _with_plan
from txndb.sql.catalog import store
from txndb.sql.catalog.activity import StatementKey
from txndb.sql.explain import describe
from txndb.sql.plan import physical
from txndb.sql.session.shared.statement_stats import BOUNDS_US

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def _dispose_worlds():
    yield
    dispose_worlds()


def test_console_charts_merge_all_nodes_histograms_and_keep_past_samples_from_a_dead_node():
    world = ConsoleWorld()
    world.next_sample()
    world.record(2, 995, 1000)
    world.record(3, 5, 2_000_000)
    world.next_sample()
    assert float(world.lines("Statements")["all nodes"][-1]) == pytest.approx(200, rel=0.01)
    # Only half a percent are slow, so the cluster's 99th percentile is about 1 ms, and not the mean of the nodes'.
    assert re.fullmatch(r"1\.\d+", world.lines("Latency, 99th percentile")["all nodes"][-1])
    by_node = {name: line[-1] for name, line in world.lines("Latency, 99th percentile", by="node").items()}
    assert re.fullmatch(r"– 1\.\d+ ms 2\.\d+", " ".join(by_node.values()))
    before = world.lines("Statements")["all nodes"][-1]
    world.hosts[1].kill()
    world.next_sample()
    assert world.lines("Statements")["all nodes"][-2:] == [before, "0"]
    assert world.lines("Statements", by="node")["node 2"][-1] == "–"
    assert len(world.lines("Statements", window="1h")["all nodes"]) == 120


@pytest.mark.quick
def test_console_retains_enough_metric_samples_for_a_one_hour_chart():
    now_us = 10**15 + 29_000_000
    page_us, slots = SAMPLE_LAYOUTS[SAMPLE_US]
    kept = (slots - 1) * page_us // SAMPLE_US
    ends_us = range(now_us // SAMPLE_US * SAMPLE_US, 0, -SAMPLE_US)[:kept][::-1]
    samples = [Sample(end_us, 5, [1, 2], 1, 0, 0, 0, end_us, 0, 0) for end_us in ends_us]
    window = Window.before(now_us, 3_600_000_000, 30_000_000)
    assert resample(samples, window) == [
        Sample(us, 30, [6, 12], 6, 0, 0, 0, pytest.approx(us - 12_500_000, abs=9), 0, 0)
        for us in window.ends_us
    ]


def test_percentile_handles_empty_histograms_and_the_first_and_last_bucket():
    assert percentile_us([], 0.5) is percentile_us([0, 0], 0.5) is None
    assert percentile_us([4], 0.5) == BOUNDS_US[0] / 2
    assert percentile_us([0] * len(BOUNDS_US) + [1], 0.99) == BOUNDS_US[-1]


def test_console_overview_shows_the_state_of_each_node():
    world = ConsoleWorld(5, rebalance=False)

    def wait_for_overview(pattern):
        world.until(lambda: re.search(pattern, world.text("overview", 3)), step_s=1)

    world.sql("ALTER NODE 2 DRAIN")
    wait_for_overview(r"2 \| drained \|")
    world.node(3).placement.store_pool.stopping = True  # As after SIGTERM.
    wait_for_overview(r"3 \| draining \|")
    world.node(3).placement.store_pool.stopping = False
    world.sql("SET CLUSTER SETTING node_dead_after = '8s'")
    world.hosts[3].kill()
    wait_for_overview(r"4 \| silent for \d s")
    wait_for_overview(r"4 of 5.*1 dead.*4 \| dead silent for")
    world.sql("ALTER NODE 5 DECOMMISSION")
    assert "5 | decommissioning |" in world.text("overview")
    wait_for_overview(r"3 of 4.*5 \| decommissioned \|")


def test_console_overview_shows_the_clock_error_and_the_share_of_commit_wait():
    world = ConsoleWorld(3, seed=3)
    for host in world.hosts:
        host.clock.pin(0, 5_000)
    for _ in range(5):
        world.sql("UPDATE t SET v = 'y' WHERE k = 1")
    cells = re.findall(r"\| 5(?:\.0+)? ms fixed \| (\S+) \|", world.text("overview"))
    assert 20 < int(cells[0].rstrip("%")) < 100
    assert cells[1:] == ["–", "–"]


def test_console_shows_data_from_all_nodes_with_sql_literals_redacted_and_html_escaped():
    world = ConsoleWorld(ranges=3, rebalance=False)
    world.wait(5)  # Let the load measured during setup decay.
    for number, calls in ((2, 40), (3, 20)):
        world.execute(world.connect(number), *["SELECT v FROM t WHERE k = 99 AND v <> 'secret'"] * calls)
    world.wait(1)
    assert re.search(r"Hot ranges.*?share / 4 \| /t/t_pkey/66 \| t defaultdb.public \|", world.text("ranges"))
    ((size,),) = world.sql("SELECT pg_total_relation_size('t')")
    assert f"t | defaultdb.public | healthy | 3 | 100 | 0 B | {size / 1024:.3g} kB" in world.text("tables")
    statements = world.text("statements", sort="calls")
    row = r"/ SELECT v FROM t [^|]*Index Scan[^|]*plan on node 2Query id -?\d+ \| 60 \| 0 \| 60 \|"
    assert re.search(row, statements)
    assert "secret" not in statements
    world.at(3, "EXPLAIN (ANALYZE, TRACE) UPDATE t SET v = 'secret' WHERE k = 1")
    assert "log round" in (traces := world.text("traces")) and "secret" not in traces
    assert re.findall(r"<b>hello from (\d)", world.text("logs")) == ["3", "2", "1"]
    assert re.findall(r"<b>hello from (\d)", world.text("logs", node="2")) == ["2"]
    for name in PAGES:
        for value in ("<b>", "²", "9" * 30, "-1", "0"):
            options = dict.fromkeys(
                ("page", "sort", "table", "by", "window", "node", "search", "until"), value
            )
            assert "<b>" not in world.html(name, **options).partition("<main>")[2].replace("</h2><b>", "")


def test_tables_page_decodes_no_unchanged_descriptor(monkeypatch):
    world = ConsoleWorld(ranges=1, rebalance=False)
    decoded = []
    decode = store.decode_descriptor
    monkeypatch.setattr(store, "decode_descriptor", lambda row: decoded.append(decode(row)) or decoded[-1])
    for name in ("first", "second"):
        world.sql(f"CREATE TABLE {name} (k int)")
        world.wait(5)
        decoded.clear()
        assert f"{name} | defaultdb.public" in world.text("tables")
    assert {found.name for found in decoded} <= {"first", "second"}


def test_console_lists_running_and_finished_index_build_jobs():
    world = ConsoleWorld()
    world.at(2, "CREATE INDEX CONCURRENTLY ON t (v)")
    assert world.refusal('CREATE UNIQUE INDEX CONCURRENTLY "<u>" ON t (v)')[0] == "23505"
    world.start(world.connect(3).execute("CREATE INDEX CONCURRENTLY ON t (v, k)")).add_done_callback(
        Task.exception
    )
    world.until(lambda: world.node(3).sql.services.jobs.claims, 1, 0.0002)
    world.hosts[2].kill()
    active, _, finished = world.text("jobs").partition("Finished (2)")
    assert re.search(r"ON t \(v, k\).* \| running \| root \|", active)
    assert re.search(r'"<u>" ON t \(v\)23505: .* \| failed \|.* ON t \(v\) \| succeeded \|', finished)
    world.until(lambda: "Finished (3)" in world.text("jobs"), step_s=2)
    world.hosts[1].kill()
    world.wait(6)
    assert re.search(r"last read at .*Finished \(3\)", world.text("jobs"))


def test_console_works_when_quorum_is_lost():
    world = ConsoleWorld(ranges=2)
    assert "t | defaultdb.public | healthy | 2 |" in world.text("tables")
    for host in world.hosts[1:]:
        host.incarnation.pause()
    for name in PAGES:
        world.text(name, 3.1)
    assert "nodes 2, 3 (no answer)" in world.text("statements")
    assert "not serving" in world.text("overview")
    assert "t | defaultdb.public | no quorum | 2 |" in world.text("tables")


def test_every_kind_of_plan_operator_can_be_described():
    kinds = [kind for kind in vars(physical).values() if isinstance(kind, type)]
    operators = {kind for kind in kinds if issubclass(kind, physical.Physical) and not kind.__subclasses__()}
    assert operators <= describe._DESCRIBERS.keys()


def test_contention_page_shows_a_wait_with_both_statements():
    world = ConsoleWorld(3)
    assert "No statement has waited" in world.text("contention")
    world.at(1, 'CREATE TABLE "<b>" AS SELECT 1 AS v')
    world.at(2, "SET txndb.reader_yield_after = 100", "BEGIN", 'TABLE "<b>"')
    world.at(3, 'DELETE FROM "<b>"')
    world.wait(1)
    assert '<b> defaultdb.public | DELETE FROM "<b>" | TABLE "<b>" | 10' in world.text(
        "contention", sort="aborts"
    )


def test_replication_page_and_metrics_show_slots_and_subscriptions():
    world = ConsoleWorld(3)
    assert "no replication slot" in world.text("replication")
    world.at(
        2,
        "SELECT pg_create_logical_replication_slot('search', 'pgoutput')",
        "CREATE SUBSCRIPTION \"<b>\" CONNECTION 'host=127.0.0.1 user=u' PUBLICATION p "
        "WITH (connect = false, slot_name = s)",
    )
    world.wait(12)
    text = world.text("replication")
    assert "search | defaultdb | inactive" in text and "no consumer is connected" in text
    assert "<b> | defaultdb | disabled" in text
    metrics = world.node(3).metrics()
    assert metrics['txndb_subscription_enabled{"database": "defaultdb", "subscription": "<b>"}'] == 0


def test_copies_page_draws_the_stages_of_a_running_query(monkeypatch):
    world, run = ConsoleWorld(3, 3), TaskRunner._run
    may_end = asyncio.Event()

    async def held_in_the_second_stage(runner, query, request):
        if request.task.inputs:
            await may_end.wait()
        return await run(runner, query, request)

    monkeypatch.setattr(TaskRunner, "_run", held_in_the_second_stage)
    connection = world.connect(2)
    world.execute(connection, "SET txndb.columnar = on", "SET txndb.distribution = shuffle")
    running = world.start(connection.execute("SELECT count(DISTINCT k) FROM t"))
    world.until(lambda: "3 running" in world.text("copies") and "rows: 100" in world.text("copies"))
    page = world.text("copies")
    assert "A query of node 2" in page
    assert "Stage 1: shuffle from t tasks: 3 done nodes: 1, 2, 3 rows: 100, reruns: 0" in page
    assert "Stage 3: result from stage 2 waiting" in page
    world.loop.call_soon(may_end.set)
    assert world.finish(running).rows == [(100,)]
    assert "Stage" not in world.text("copies")


def test_overview_counts_only_the_nodes_with_connections_and_ranges_have_distinct_start_keys():
    world = ConsoleWorld()
    assert "SQL connections0On 0 of 3 nodes" in world.text("overview")
    ranges = world.text("ranges")
    assert "1 | / |" in ranges and "2 | start of the tables |" in ranges


@pytest.mark.quick
def test_only_long_statements_are_folded_with_or_without_a_plan():
    for plan in (None, (1, "Result")):
        assert "folded" not in _with_plan(StatementKey(0, 0, "SELECT $1"), plan)
        cell = _with_plan(StatementKey(0, 0, "SELECT " + "a, " * 99 + "z"), plan)
        assert re.match(r'<details><summary id=[^>]+><code class="folded">SELECT.*z</code>', cell)


def test_sessions_page_shows_waits_for_metadata_locks_in_both_directions():
    world = ConsoleWorld()
    Client(world, 1, "CREATE TABLE a (k int)", "CREATE TABLE b (k int)", POSTGRES_18)
    builder, writer = Client(world, 2, "BEGIN", "CREATE INDEX ON a (k)"), Client(world, 3)
    reader, dropper = Client(world, 3, "BEGIN", "TABLE b"), Client(world, 2)
    waits = [(writer, "DELETE FROM a", builder), (dropper, "DROP TABLE b", reader)]
    for waiter, sql, blocker in waits:
        assert waiter.send(sql) == WAITS
        row = rf"{waiter.pid} \| {sql} \| [^|]+ \| metadata \| {blocker.pid} \| idle in transaction"
        assert re.search(row, world.text("sessions"))
        blocker.do("COMMIT")
        assert waiter.outcome() != WAITS
    assert "No session is waiting for a lock." in world.text("sessions")


def test_sessions_page_shows_how_far_an_index_build_is():
    world = ConsoleWorld()
    assert "No COPY, concurrent index build or backup is running." in world.text("sessions")
    slow = "BEGIN PERFORM pg_sleep(0.1); RETURN true; END"
    world.at(1, f"CREATE FUNCTION slow(int) RETURNS bool IMMUTABLE LANGUAGE plpgsql AS '{slow}'")
    building = world.start(world.connect(2).execute("CREATE INDEX CONCURRENTLY ON t (slow(k))"))
    world.until(
        lambda: re.search(r"CONCURRENTLY.* \| \d+ of about \d+ rows", world.text("sessions")), step_s=0.5
    )
    world.finish(building)


@pytest.mark.quick
def test_dropped_database_is_named_as_such():
    world = ConsoleWorld(ranges=1, rebalance=False)
    world.node(1).sql.services.statements.count(0, 4711, "TABLE gone", None, 1, failed=False)
    assert "| 4711 (dropped) |" in world.text("statements", search="gone")


def test_sessions_page_says_that_a_node_has_not_answered():
    world = ConsoleWorld(ranges=1, rebalance=False)
    world.hosts[2].incarnation.pause()
    for page in ("sessions", "memory"):
        assert "Missing: the sessions of" in world.text(page, 3.1)
