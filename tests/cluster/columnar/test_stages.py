"""Distributed queries: their exchanges, their memory, and how they survive their nodes (rules U1 to U6)."""

import asyncio
import re
from collections import Counter
from functools import partial
from itertools import pairwise
from random import Random

import pytest

from tests.support.cluster.columnar import (
    GROUPS,
    SPREAD,
    five_nodes,
    forced,
    on_columns,
    outcome,
    place,
    with_table,
)
from txndb.cluster.columnar import copies, copy, dispatch, messages, stages, tasks
from txndb.cluster.columnar.key_ranges import place_of, range_conditions
from txndb.cluster.columnar.outputs import Output
from txndb.cluster.columnar.pieces import Piece, share_out
from txndb.cluster.columnar.tasks import TaskRunner
from txndb.exceptions import ColumnarError, TxndbError
from txndb.memory.budget import MemoryKind
from txndb.resources.scheduler import TENANT
from txndb.sql.columnar import exchanges
from txndb.storage.duck import DuckConnection, DuckDatabase

pytestmark = pytest.mark.slow

JOIN = "SELECT a.w % 7, count(*), sum(b.k) FROM t a JOIN t b ON b.w = 99 - a.k GROUP BY 1 ORDER BY 1"
TOTAL = "SELECT v % 2, sum(v), avg(v), count(*) FROM t WHERE k > 1 GROUP BY 1 ORDER BY 1"
STAGE = re.compile(r"Stage \d+: (\w+) from (.*) \(nodes=(\S+) tasks=\d+ rows=(\d+) reruns=(\d+)\)")


def stages_of(world, connection, query):
    """Run a query, and return the exchange, the sources and the rows of each stage."""
    lines = world.execute(connection, f"EXPLAIN ANALYZE {query}")
    matches = filter(None, (STAGE.search(line) for (line,) in lines))
    return [(match[1], match[2], int(match[4])) for match in matches]


def spread(world, distribution, node=1):
    connection = forced(world, node)
    world.execute(connection, f"SET txndb.distribution = {distribution}")
    return connection


def held(world):
    """Return the runs, the memory of outputs and the scratch space that the running nodes hold."""
    nodes = [world.node(host.machine) for host in world.hosts if host.ready]
    return [
        sum(node.sql.columnar.tasks.run_count for node in nodes),
        sum(node.memory.bytes_by_kind[MemoryKind.QUERY] for node in nodes),
        sum(node.memory.scratch_bytes.total() for node in nodes),
    ]


@pytest.fixture
def stored_outputs(monkeypatch):
    """Make tasks keep even the smallest output, so that consumers have to pull it."""
    monkeypatch.setattr(stages, "REPLIES_BYTES", 0)
    monkeypatch.setattr(stages, "RESULT_REPLY_BYTES", 0)


@pytest.fixture
def before_tasks(monkeypatch):
    """Return a list of coroutine functions, which each node awaits with its id and the task before it runs one."""
    hooks, run = [], TaskRunner._run

    async def hooked(runner, query, request):
        for hook in hooks if request.task.sql is not None else ():
            await hook(runner._node.node, request.task)
        return await run(runner, query, request)

    monkeypatch.setattr(TaskRunner, "_run", hooked)
    return hooks


@pytest.fixture
def reads(monkeypatch):
    """Return a list that receives each read that runs in stages."""
    started, run = [], stages.StagedRead.run
    monkeypatch.setattr(
        stages.StagedRead, "run", lambda read, *rest: started.append(read) or run(read, *rest)
    )
    return started


@pytest.fixture
def cluster():
    world = five_nodes()
    place(world, *SPREAD)
    return world


# --- exchanges


def _with_split_tables():
    world = with_table(rows=60, started=1)
    world.at(
        1,
        "ALTER TABLE t SPLIT AT VALUES (20), (40)",
        "CREATE TABLE p (k int, v int) PARTITION BY RANGE (k)",
        "CREATE TABLE p1 PARTITION OF p FOR VALUES FROM (0) TO (30)",
        "CREATE TABLE p2 PARTITION OF p DEFAULT",
        "INSERT INTO p TABLE t",
        "CREATE TABLESPACE g WITH (bucket_count = 3)",
        "CREATE TABLE g1 (k int PRIMARY KEY, v int) TABLESPACE g",
        "CREATE TABLE g2 (k bigint, n int, PRIMARY KEY (k, n)) TABLESPACE g",
        "INSERT INTO g1 TABLE t",
        "INSERT INTO g2 SELECT k, n FROM t, generate_series(1, 2) n",
        "ANALYZE",
    )
    return world


@pytest.mark.parametrize(
    ("distribution", "query", "expected"),
    [
        ("on", "SELECT k FROM t ORDER BY v DESC LIMIT 2 OFFSET 1", [("gather", "t", 3)]),
        ("broadcast", "SELECT k FROM t ORDER BY v DESC LIMIT 2 OFFSET 1", [("gather", "t", 9)]),
        (
            "broadcast",
            "SELECT v / 2 FROM t ORDER BY 1 DESC FETCH FIRST 1 ROW WITH TIES",
            [("gather", "t", 5)],
        ),
        ("broadcast", "SELECT sum(v) FROM p", [("gather", "p1, p2", 2)]),
        ("shuffle", "SELECT count(*) FROM g1 JOIN g2 USING (k)", [("gather", "g1, g2", 3)]),
        ("shuffle", "SELECT k, sum(n) FROM g2 GROUP BY k ORDER BY k LIMIT 1", [("gather", "g2", 3)]),
        (
            "broadcast",
            "SELECT count(*) FROM t LEFT JOIN g2 ON g2.k = t.v",
            [("broadcast", "g2", 120), ("gather", "t, stage 1", 3)],
        ),
        (
            "shuffle",
            "SELECT t.v, count(*) FROM t LEFT JOIN g2 ON g2.k = t.v GROUP BY 1 ORDER BY 1 LIMIT 1",
            [("shuffle", "t", 60), ("shuffle", "g2", 120), ("gather", "stage 1, stage 2", 3)],
        ),
        ("shuffle", "SELECT count(DISTINCT v) FROM t", [("shuffle", "t", 60), ("gather", "stage 1", 3)]),
        (
            "shuffle",
            "SELECT count(*) FROM t WHERE k = 7 AND (v = 0 OR EXISTS (SELECT FROM g2 WHERE g2.k = t.v))",
            [("shuffle", "t", 1), ("shuffle", "g2, stage 1", 2), ("gather", "stage 1, stage 2", 3)],
        ),
    ],
)
def test_rows_move_as_little_as_possible(distribution, query, expected):
    world = _with_split_tables()
    connection = spread(world, distribution)
    on_columns(world, connection, query)
    assert stages_of(world, connection, query)[:-1] == expected


def test_tasks_aggregate_above_row_security():
    world = _with_split_tables()
    world.at(
        1,
        "ALTER TABLE t ENABLE ROW LEVEL SECURITY",
        "CREATE POLICY own ON t USING (k % 2 = 0)",
        "CREATE ROLE ann",
        "GRANT SELECT ON t TO ann",
    )
    connection = spread(world, "broadcast")
    query = "SELECT count(*) FROM t WHERE 100 / (v - 7) <> 1000"
    assert world.execute(connection, "SET ROLE ann", query) == [(30,)]
    assert stages_of(world, connection, query)[0] == ("gather", "t", 3)


def test_explain_shows_the_stages_without_running_them():
    world = _with_split_tables()
    lines = world.execute(spread(world, "shuffle"), "EXPLAIN SELECT v, count(*) FROM t GROUP BY v")
    assert [line.strip() for (line,) in lines if "Stage" in line] == [
        "Stage 1: shuffle from t",
        "Stage 2: gather from stage 1",
        "Stage 3: result from stage 2",
    ]


def test_only_a_query_with_much_work_is_spread_if_one_node_has_every_range(monkeypatch):
    world = with_table()
    world.at(1, "ALTER TABLE t SPLIT AT VALUES (7), (14)")
    connection, query = forced(world), "SELECT sum(v) FROM t"
    assert (outcome(world, connection, query), stages_of(world, connection, query)) == ([1], [])
    monkeypatch.setattr(dispatch, "STAGES_US", 0)
    assert outcome(world, connection, query) == [1, 2, 3]
    world.execute(connection, "SET txndb.distribution = off")
    assert outcome(world, connection, query) == [1]


def test_queries_over_five_nodes_match_the_row_engine(cluster, monkeypatch):
    monkeypatch.setattr(exchanges, "GATHERED_BYTES_MAX", 0)
    connection = spread(cluster, "on", 2)
    cluster.sql("ALTER TABLE t ADD n numeric", "UPDATE t SET n = round(k / 7.0, k / 30)")
    for query in (
        GROUPS,
        JOIN,
        "SELECT sum(n), max(n), avg(n), count(DISTINCT w % 7) FROM t",
        "SELECT DISTINCT round(n) FROM t WHERE k > 90 OR k < 5 ORDER BY 1",
        "SELECT a.k, b.n FROM t a JOIN t b ON a.k = 99 - b.k WHERE a.n > (SELECT avg(n) FROM t) ORDER BY 1",
        "SELECT count(*), sum(n) FROM t WHERE w < 0",
    ):
        on_columns(cluster, connection, query)
    assert outcome(cluster, connection, JOIN) == [1, 2, 3, 4, 5]


def test_node_with_another_version_of_duckdb_computes_no_hashes(cluster, reads):
    connection = spread(cluster, "shuffle", 2)
    expected = on_columns(cluster, connection, JOIN)
    other = reads[-1].reports[0].nodes[-1]
    cluster.node(other).sql.columnar.copies.workers.version = "0.0.0"
    assert cluster.execute(connection, JOIN) == expected
    shuffles = [stage for stage in reads[-1].reports if stage.exchange == "shuffle"]
    assert all(stage.nodes and other not in stage.nodes for stage in shuffles)


# --- memory


def test_exchanges_beyond_the_memory_of_a_statement_are_paged_and_spill(stored_outputs, monkeypatch):
    for name in ("PAGE_BYTES", "LOAD_BYTES", "FETCH_BYTES"):
        monkeypatch.setattr(tasks, name, 20_000)
    world = with_table(rows=600, started=1, memory_share_bytes=50_000)
    world.at(1, "CREATE TABLE wide AS SELECT k, repeat(md5(k::text), 30) AS note FROM t")
    connection, budget = spread(world, "shuffle"), world.node(1).memory
    query = "SELECT count(DISTINCT a.note), max(length(b.note)) FROM wide a JOIN wide b USING (k)"
    spills = budget.spills
    assert world.execute(connection, query) == [(600, 960)]
    assert budget.spills >= spills + 2
    assert outcome(world, connection, query) == [1]
    assert outcome(world, connection, "TABLE wide") == "the result is too large to hold in memory"
    world.wait(0.1)
    assert held(world) == [0, 0, 0]


def test_exchanges_are_background_work_so_that_transactions_go_first(stored_outputs, monkeypatch):
    world, read, tenants = _with_three_ranges(), Output.read, []
    monkeypatch.setattr(Output, "read", lambda *args: tenants.append(TENANT.get()) or read(*args))
    monkeypatch.setattr(stages, "REPLIES_BYTES", -1)  # Otherwise an empty output is read for its reply.
    on_columns(world, spread(world, "shuffle"), TOTAL)
    assert set(tenants) == {world.node(1).scheduler.background}


# --- faults


@pytest.mark.parametrize("fault", ["fails", "is slow"])
def test_only_the_task_of_a_failed_or_slow_node_runs_again(cluster, before_tasks, reads, fault):
    connection = forced(cluster, 2)
    expected = on_columns(cluster, connection, GROUPS)
    victim = next(node for node in reads[-1].reports[0].nodes if node != 2)

    async def disturb(node, task):
        if node == victim:
            if fault == "fails":
                raise ColumnarError("broken")
            await asyncio.sleep(60)

    before_tasks.append(disturb)
    began_us = cluster.loop.now_us
    assert cluster.execute(connection, GROUPS) == expected
    assert cluster.loop.now_us - began_us < 2_000_000
    assert [stage.reruns for stage in reads[-1].reports] == [1, 0]
    assert victim not in reads[-1].nodes
    cluster.wait(0.1)
    assert held(cluster) == [0, 0, 0]


def test_tasks_that_all_take_longer_than_estimated_do_not_run_again(cluster, before_tasks, reads):
    connection = forced(cluster, 2)
    expected = on_columns(cluster, connection, GROUPS)

    async def delay_scans(node, task):
        await asyncio.sleep(0 if task.inputs else 10)

    before_tasks.append(delay_scans)
    assert cluster.execute(connection, GROUPS) == expected
    assert [stage.reruns for stage in reads[-1].reports] == [0, 0]


@pytest.mark.parametrize("fault", ["kill", "pause"])
def test_query_survives_a_node_that_keeps_output(cluster, stored_outputs, before_tasks, reads, fault):
    connection = spread(cluster, "shuffle", 2)
    expected = on_columns(cluster, connection, JOIN)
    victim = next(node for node in reads[-1].reports[0].nodes if node != 2)
    strike = cluster.hosts[victim - 1].kill if fault == "kill" else partial(cluster.pause, victim)

    async def strike_once(node, task):
        if task.inputs and node != victim:
            before_tasks.clear()
            cluster.loop.call_soon(strike)

    before_tasks.append(strike_once)
    assert cluster.execute(connection, JOIN) == expected
    assert reads[-1].reports[0].reruns >= 1
    assert reads[-1].nodes
    assert victim not in reads[-1].reports[0].nodes


def test_all_consumers_read_the_same_run_of_a_task(cluster, stored_outputs, before_tasks, reads, monkeypatch):
    """One consumer has read the first run's output when it is lost, and the second run numbers the rows differently."""
    query = "SELECT count(*), sum(s.k) FROM (SELECT k, row_number() OVER () - 1 AS n FROM t) s JOIN t ON t.k = s.n"
    connection = spread(cluster, "shuffle", 2)
    assert on_columns(cluster, connection, query) == [(100, 4950)]
    input_of, consumers = stages.StagedRead._input, []

    def reversed_after_the_loss(read, source, partitions):
        rows = input_of(read, source, partitions)
        if consumers:
            rows.stored.reverse()
        return rows

    async def lose_output_after_the_first_consumers(node, task):
        if len(task.inputs) == 2:
            consumers.append(node)
            if len(consumers) == 3:
                await asyncio.sleep(0.2)
                _drop_outputs(cluster, 2)

    monkeypatch.setattr(stages.StagedRead, "_input", reversed_after_the_loss)
    before_tasks.append(lose_output_after_the_first_consumers)
    assert cluster.execute(connection, query) == [(100, 4950)]
    assert reads[-1].nodes
    assert reads[-1].reports[-2].reruns >= 4


def _drop_outputs(world, node):
    for query in world.node(node).sql.columnar.tasks._queries.values():
        for number in [number for number, run in query.runs.items() if run.output]:
            query.drop(number)


def test_statement_runs_on_rows_after_three_losses(stored_outputs, before_tasks, monkeypatch):
    world = five_nodes()
    world.sql("ALTER TABLE t CONFIGURE ZONE USING num_replicas = 5")
    world.until(lambda: world.holders().count([1, 2, 3, 4, 5]) == 3)
    connection = spread(world, "shuffle")
    expected = on_columns(world, connection, GROUPS)

    async def lose_an_input(node, task):
        for source in task.inputs:
            for stored in source.stored[:1]:
                _drop_outputs(world, stored.node)

    before_tasks.append(lose_an_input)
    assert outcome(world, connection, GROUPS) == "intermediate results were lost 3 times"
    assert world.execute(connection, GROUPS) == expected


async def _never_end_later_stages(node, task):
    if task.inputs:
        await asyncio.Event().wait()


def test_timeout_reaches_all_tasks_and_frees_their_output(cluster, stored_outputs, before_tasks):
    connection = spread(cluster, "shuffle", 2)
    on_columns(cluster, connection, JOIN)
    before_tasks.append(_never_end_later_stages)
    with pytest.raises(TxndbError) as raised:
        cluster.execute(connection, "SET statement_timeout = '2500ms'", JOIN)
    assert raised.value.code == "57014"
    cluster.wait(0.1)
    assert held(cluster) == [0, 0, 0]


def test_workers_drop_the_output_of_a_gateway_that_falls_silent(cluster, stored_outputs, before_tasks):
    connection = spread(cluster, "shuffle", 2)
    on_columns(cluster, connection, JOIN)
    before_tasks.append(_never_end_later_stages)
    abandoned = cluster.start(connection.execute(JOIN))
    cluster.wait(messages.SILENCE_US / 1e6 + 2)
    assert all(held(cluster)[:2])
    cluster.hosts[1].kill()
    cluster.wait(messages.SILENCE_US / 1e6 + 2)
    assert abandoned.exception()
    assert held(cluster) == [0, 0, 0]


def test_copies_keep_the_snapshot_of_a_running_query(cluster, before_tasks, reads, monkeypatch):
    monkeypatch.setattr(copies, "HISTORY_US", 1_500_000)
    monkeypatch.setattr(copy, "COMPACT_VERSIONS_MIN", 1)
    monkeypatch.setattr(copy, "PENDING_VERSIONS_MIN", 1)
    connection = forced(cluster, 2)
    expected = on_columns(cluster, connection, GROUPS)
    may_run = asyncio.Event()

    async def wait(node, task):
        await may_run.wait()

    before_tasks.append(wait)
    running = cluster.start(connection.execute(GROUPS))
    for _ in range(6):
        cluster.wait(1)
        cluster.sql("UPDATE t SET w = w + 1")
    cluster.loop.call_soon(may_run.set)
    cluster.until(running.done)
    assert running.result().rows == expected
    assert reads[-1].nodes


# --- subqueries, wide rows and busy nodes


def _with_three_ranges(rows=60):
    world = with_table(rows=rows, started=1)
    world.at(1, f"ALTER TABLE t SPLIT AT VALUES ({rows // 3}), ({2 * rows // 3})", "ANALYZE")
    return world


def _take_query_threads(workers):
    """Occupy the threads for queries, as long queries would, and return them."""
    return [workers._idle.get_nowait() for _ in range(workers._idle.qsize())]


def test_correlated_in_subquery_survives_the_shuffle_for_another_subquery():
    """The SQL of the IN subquery names the outer row's columns, which a later exchange renames."""
    world = _with_three_ranges()
    query = (
        "SELECT k FROM t a WHERE a.v IN (SELECT b.v + 1 FROM t b WHERE b.k = a.k) "
        "OR EXISTS (SELECT FROM t c WHERE c.k = a.v * 2) ORDER BY 1"
    )
    on_columns(world, spread(world, "shuffle"), query)


@pytest.mark.parametrize(
    ("distribution", "match"), [("on", "BETWEEN a.k AND a.k + 1"), ("broadcast", "= a.k")]
)
def test_tables_that_are_joined_only_through_the_outer_row_are_not_multiplied(
    distribution, match, monkeypatch
):
    """Each outer row matches at most two rows of each table, so no stage needs to send all pairs of their rows."""
    monkeypatch.setattr(exchanges, "GATHERED_BYTES_MAX", 0)
    world = _with_three_ranges(rows=300)
    query = f"SELECT sum((SELECT sum(b.v + c.v) FROM t b, t c WHERE b.k = a.v AND c.k {match})) FROM t a"
    stages = stages_of(world, spread(world, distribution), query)
    assert max((rows for _, _, rows in stages), default=0) <= 900


def test_task_takes_wide_rows_from_duckdb_in_parts_that_fit_its_buffer(monkeypatch):
    """The rows between these stages take 60 MB, although the table and the result are small."""
    world = with_table(rows=600, started=1)
    world.at(1, "CREATE TABLE wide AS SELECT repeat('x', 100000) AS note")
    sizes, fetch = [], DuckConnection.fetch

    def measured(connection, size):
        rows, has_ended = fetch(connection, size)
        sizes.append(rows.nbytes)
        return rows, has_ended

    monkeypatch.setattr(DuckConnection, "fetch", measured)
    query = (
        "SELECT max(n), max(length(note)) FROM (SELECT note, rank() OVER (ORDER BY k) AS n FROM t, wide) s"
    )
    assert world.execute(spread(world, "broadcast"), query) == [(600, 100000)]
    assert max(sizes) <= 2 * tasks.FETCH_BYTES


def test_waiting_task_begins_no_query_once_duckdb_is_stopping(monkeypatch):
    """Nothing would interrupt such a query, and closing the database waits for it to end."""
    world = _with_three_ranges()
    connection, workers = spread(world, "shuffle"), world.node(1).sql.columnar.copies.workers
    on_columns(world, connection, TOTAL)
    threads = _take_query_threads(workers)
    running = world.start(connection.execute(TOTAL))
    world.wait(0.2)
    late_queries, begin = [], DuckConnection.begin

    def recorded(duck, statement, string_bytes):
        if not workers.is_running and "hash(" in statement[0]:
            late_queries.append(statement)
        begin(duck, statement, string_bytes)

    async def stop():
        for thread in threads:  # Stopping interrupts the queries that had them.
            workers._idle.put_nowait(thread)
        await workers.stop()

    monkeypatch.setattr(DuckConnection, "begin", recorded)
    world.run(stop())
    world.wait(5)
    assert running.done()
    assert len(late_queries) == 0


@pytest.mark.parametrize("waiting_queries", [0, 2])
def test_spread_query_falls_back_to_rows_when_duckdb_is_busy(waiting_queries):
    """A query waits no longer than it would take on rows, however many tasks of other queries are ahead of it."""
    world = _with_three_ranges(rows=8000)
    world.at(1, "ALTER TABLE t SET (columnar = on)")
    world.execute(forced(world), TOTAL)
    connection = world.connect(1)
    world.execute(connection, "SET txndb.distribution = on", "SET statement_timeout = '20s'")
    assert outcome(world, connection, TOTAL) == [1]
    _take_query_threads(world.node(1).sql.columnar.copies.workers)
    for _ in range(waiting_queries):
        world.start(spread(world, "shuffle").execute(TOTAL))
    world.wait(0.2)
    assert "DuckDB is busy with other queries" in outcome(world, connection, TOTAL)


# --- pieces


@pytest.mark.quick
def test_pieces_are_shared_as_evenly_as_their_replicas_allow():
    rng = Random(1)
    for _ in range(50):
        homes = [node for node in range(5) for _ in range(2)]
        candidates = {Piece(()): [*rng.sample(range(5), 1), home] for home in homes}
        assert set(Counter(share_out(candidates, Counter()).values()).values()) == {2}


@pytest.mark.quick
def test_key_ranges_select_each_key_in_them_exactly_once():
    rng = Random(2)

    def draw():
        return bytes(rng.choice(b"\0\0\0\1") for _ in range(rng.choice((1, 3, 6, 7, 8, 9, 10))))

    database = DuckDatabase(None, 1 << 26, 0, in_memory=True)
    keys = sorted({draw() for _ in range(200)})
    assert sorted(map(place_of, keys)) == list(map(place_of, keys))
    duck = database._connection
    duck.execute(
        "CREATE TABLE t AS SELECT unnest(?) AS key, unnest(?::UBIGINT[]) AS place",
        [keys, [*map(place_of, keys)]],
    )
    for _ in range(30):
        bounds = [b"", *sorted({draw() for _ in range(6)}), None]
        ranges = rng.sample(list(pairwise(bounds)), 3)
        parameters = {}
        scans = [f"SELECT key FROM t WHERE {test}" for test in range_conditions(ranges, parameters)]
        selected = sorted(key for (key,) in duck.execute(" UNION ALL ".join(scans), parameters).fetchall())
        assert selected == [
            key for key in keys for low, high in ranges if low <= key and (high is None or key < high)
        ]
    database.close()
