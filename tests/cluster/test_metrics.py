"""The metrics of transactions and latency, and `log_min_duration_statement`."""

import re

import pytest

from tests.support.cluster.lease_world import leased
from txndb.exceptions import TxndbError
from txndb.primitives.histogram import Histogram
from txndb.primitives.metric_labels import labeled, split_labels

pytestmark = pytest.mark.slow

UPDATE = "UPDATE t SET v = v + 1 WHERE k = 1"


@pytest.fixture
def world():
    return leased()


def total(world, name):
    return sum(world.node(number).metrics()[name] for number in (1, 2, 3))


def aborts(world):
    """Return the causes of the aborts on node 2, with their counts."""
    return {
        split_labels(key)[1]["cause"]: count
        for key, count in world.node(2).metrics().items()
        if key.startswith("txndb_transaction_aborts_total") and count
    }


def attempt(world, session, *statements):
    """Run statements regardless of errors, and return the SQLSTATEs of those that failed."""
    codes = []
    for statement in statements:
        try:
            world.execute(session, statement)
        except TxndbError as error:
            codes.append(error.code)
    return codes


@pytest.mark.quick
def test_histogram_has_cumulative_buckets_that_include_their_upper_bounds():
    histogram = Histogram([700])
    histogram.observe(600)
    histogram.observe(1000, count=2)
    histogram.observe(10**8)
    samples = histogram.samples("h")
    bounds = ("0.0005", "0.001", "60.0", "+Inf")
    assert [samples[labeled("h_bucket", le=bound)] for bound in bounds] == [0, 3, 3, 4]
    assert (samples["h_count"], samples["h_sum"]) == (4, 100.0026)
    assert histogram.cumulative_counts([700]) == [1, 4]


@pytest.mark.parametrize("batching", ["on", "off"])
def test_each_transaction_counts_once_and_only_writers_have_a_commit_latency(world, batching):
    sessions = [world.connect(2) for _ in range(4)]
    for session in sessions:
        world.execute(session, f"SET txndb.batch_statements = {batching}", UPDATE, UPDATE)
    before = world.node(2).metrics()
    for task in [world.start(session.execute(UPDATE)) for session in sessions]:
        world.finish(task)
    world.execute(sessions[0], "BEGIN", UPDATE, UPDATE, "COMMIT", "TABLE t", "BEGIN", "TABLE t", "COMMIT")
    growth = {key: value - before[key] for key, value in world.node(2).metrics().items()}
    assert (growth["txndb_statements_batched_total"] > growth["txndb_statement_batches_total"]) == (
        batching == "on"
    )
    assert growth["txndb_statement_duration_seconds_count"] == growth["txndb_statements_total"] == 12
    assert growth["txndb_transaction_commits_total"] == 7
    assert growth["txndb_commit_duration_seconds_count"] == 5
    assert 0 < growth["txndb_commit_duration_seconds_sum"] < growth["txndb_statement_duration_seconds_sum"]
    assert sum(aborts(world).values()) == growth["txndb_transaction_retries_total"]


@pytest.mark.parametrize(
    ("script", "expected"),
    [
        ("BEGIN; TABLE t; ROLLBACK", {"rollback": 1}),
        ("INSERT INTO t VALUES (1, 1); " * 3 + "SELECT 1 / (v - v) FROM t", {"constraint": 3, "error": 1}),
        ("BEGIN; SAVEPOINT s; INSERT INTO t VALUES (1, 1); TABLE t; COMMIT", {"constraint": 1}),
        ("BEGIN; SAVEPOINT s; INSERT INTO t VALUES (1, 1); ROLLBACK TO s; ROLLBACK", {"rollback": 1}),
        ("SET statement_timeout = 50; SELECT pg_sleep(1); BEGIN; SELECT pg_sleep(1); END", {"canceled": 2}),
    ],
)
def test_abort_is_counted_by_the_error_that_ended_the_transaction(world, script, expected):
    attempt(world, world.connect(2), *script.split("; "))
    assert aborts(world) == expected


def test_conflicts_are_counted_as_lock_waits_and_as_aborts(world):
    older, younger = world.connect(1), world.connect(2)
    world.execute(older, "BEGIN", "INSERT INTO t VALUES (2, 0)")
    world.execute(younger, "BEGIN", UPDATE)
    world.execute(older, UPDATE)
    assert attempt(world, younger, "COMMIT", "SET lock_timeout = 50", UPDATE) == ["40001", "55P03"]
    assert aborts(world) == {"serialization_failure": 1, "lock_timeout": 1}
    world.wait(0.1)
    waited_s = total(world, "txndb_lock_wait_duration_seconds_sum")
    waiting = world.start(world.connect(3).execute(UPDATE))
    world.wait(0.5)
    assert total(world, "txndb_lock_waiters") == 1
    world.execute(older, "COMMIT")
    world.finish(waiting)
    assert total(world, "txndb_lock_waiters") == 0
    assert 0.4 < total(world, "txndb_lock_wait_duration_seconds_sum") - waited_s < 0.7


def test_deadlock_of_a_single_statement_is_not_counted_as_a_cancellation(world):
    sessions = [world.connect(2), world.connect(2)]
    for key, session in enumerate(sessions):
        world.execute(session, f"SELECT pg_advisory_lock({key})")
    tasks = [world.start(sessions[key].execute(f"SELECT pg_advisory_lock({1 - key})")) for key in (0, 1)]
    world.wait(5)
    assert [task.exception().code for task in tasks if task.done()] == ["40P01"]
    assert aborts(world) == {"deadlock": 1}


def test_pause_appears_in_the_delay_of_the_event_loop(world):
    world.wait(0.2)
    world.pause(2)
    world.wait(0.4)
    world.resume(2)
    world.wait(0.2)
    metrics = world.node(2).metrics()
    name = "txndb_event_loop_delay_seconds_bucket"
    assert metrics[labeled(name, le="+Inf")] - metrics[labeled(name, le="0.25")] == 1


def test_log_min_duration_statement_logs_successful_statements_of_its_session_without_constants(world):
    lines = []
    world.node(2).sql.services.statements.log = lines.append
    session = world.connect(2)
    world.execute(session, "SET log_min_duration_statement = '200ms'", "SELECT pg_sleep(0.1)")
    world.at(2, "SELECT pg_sleep(0.3)")
    assert attempt(world, session, "SELECT 1 / length(pg_sleep(0.3)::text)") == ["22012"]
    assert not lines
    world.execute(session, "SELECT pg_sleep(0.3),\n'secret'")
    assert re.fullmatch(
        r"duration: 3\d\d\.\d{3} ms  statement: SELECT pg_sleep\(\S+\), (\?|\$\d)", lines.pop()
    )
    world.execute(session, "SET log_min_duration_statement = 0", UPDATE, UPDATE, "BEGIN", UPDATE, "COMMIT")
    world.execute(session, "RESET log_min_duration_statement", UPDATE)
    assert [line.split()[4] for line in lines] == ["SET", "UPDATE", "UPDATE", "BEGIN", "UPDATE", "COMMIT"]
