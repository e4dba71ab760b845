"""`explore` finds planted bugs, shrinks and explains them, and passes correct programs."""

import asyncio
import bdb
import itertools
import logging
import re
import signal
import threading
import time
import warnings
from contextlib import suppress

import pytest
from sqlalchemy import text

import txndb
from tests.support.client.exploring import COUNTER, every_increment_counts, failure_of, increment
from tests.support.client.planted_bugs import BUGS, explore
from txndb.testing.clients import is_application
from txndb.testing.errors import UnrepeatableWarning, UsageError
from txndb.testing.explore.plans import NODE_FAULTS
from txndb.testing.explore.shortening import shorten
from txndb.testing.world import SimulatedCluster

pytestmark = pytest.mark.slow

MAIN_BUGS = ("lock order", "side effect", "blind retry")
FURTHER_BUGS = [name for name in BUGS if name not in MAIN_BUGS]


@pytest.fixture
def world():
    with SimulatedCluster(compatibility="postgres18") as made:
        yield made


@pytest.mark.parametrize("name", MAIN_BUGS)
def test_planted_bug_is_found_and_shrunk(world, name):
    report = str(failure_of(explore, world, name, fixed=False, shrink_seconds=600))
    assert BUGS[name].evidence in report
    assert int(re.search(r"shrunk to \d clients?, (\d+) operation", report)[1]) <= BUGS[name].operations_max


@pytest.mark.long(reason="The test above and the tutorial find other bugs.")
@pytest.mark.parametrize("name", FURTHER_BUGS)
def test_further_planted_bug_is_found_and_shrunk(world, name):
    test_planted_bug_is_found_and_shrunk(world, name)


@pytest.mark.parametrize("name", MAIN_BUGS)
def test_corrected_program_passes(world, name):
    assert explore(world, name, fixed=True, seeds=8).ok > 30


@pytest.mark.long(reason="The test above explores other programs.")
@pytest.mark.parametrize("name", FURTHER_BUGS)
def test_further_corrected_program_passes(world, name):
    test_corrected_program_passes(world, name)


@pytest.mark.parametrize("fault", NODE_FAULTS)
def test_node_faults_are_injected_and_shown(world, fault):
    def slow(conn):
        increment(conn)
        world.wait(0.1)

    options = {"faults": [fault], "seeds": [1, 2]}
    assert world.explore(COUNTER, [slow] * 3, every_increment_counts, **options).faults[fault]
    report = str(failure_of(world.explore, COUNTER, [slow], lambda: False, shrink_seconds=0, **options))
    assert re.search(r"\*\*\* node \d.* (killed|lost power|paused|isolated)", report)


def test_report_of_an_async_engine_has_source_lines_and_repeats_from_its_seed(world):
    engine = world.create_async_engine()

    async def racy():
        async with engine.begin() as conn:
            n = await conn.scalar(text("SELECT n FROM counter"))
            await conn.execute(text("UPDATE counter SET n = :n"), {"n": n + 1})

    program = COUNTER, [racy] * 2, every_increment_counts
    first = failure_of(world.explore, *program, faults=[], shrink_seconds=600)
    again = failure_of(world.explore, *program, faults=[], shrink_seconds=600, seeds=[first.seed])
    report = str(first)
    assert report.splitlines()[1:] == str(again).splitlines()[1:]
    assert re.search(r"ms \| client 1 +\| client 2\n", report)
    assert report.count("UPDATE counter SET n = 1") == report.count("→ (0)") == 2
    assert re.search(r"test_explore.py:\d+: n = await conn.scalar", report)


@pytest.mark.quick
def test_libraries_outside_the_environment_are_not_taken_for_the_application():
    assert not is_application("/opt/shared/lib/python3.11/site-packages/sqlalchemy/engine/default.py")
    assert not is_application("/usr/lib/python3/dist-packages/psycopg/waiting.py")
    assert is_application("/srv/shop/views.py")


def test_invariant_that_counts_on_all_operations_keeps_them(world):
    def is_complete(conn):
        return conn.execute("SELECT n FROM counter").fetchone() == (3,)

    report = str(failure_of(world.explore, COUNTER, [increment], is_complete, faults=["retry_error"]))
    assert "all operations were kept" in report and "ERROR 40001" in report


def test_failure_that_does_not_repeat_says_so(world):
    calls = itertools.count()
    report = str(failure_of(world.explore, COUNTER, [lambda: 1 / next(calls)], faults=[]))
    assert "did not fail in this way again" in report and "ZeroDivisionError" in report


def test_errors_fail_the_test_unless_they_are_allowed(world):
    program = "CREATE TABLE t (a int UNIQUE)", [lambda conn: conn.execute("INSERT INTO t VALUES (1)")]
    assert failure_of(world.explore, *program, shrink_seconds=0).error.sqlstate == "23505"
    passed = world.explore(*program, allow=["23505"], faults=[], seeds=1)
    assert (passed.ok, passed.failed) == (1, 2)


def test_client_that_never_ends_is_a_failure(world):
    clients = [lambda conn: conn.execute("SELECT pg_sleep(9)")]
    failure = failure_of(world.explore, COUNTER, clients, faults=[], timeout=1, shrink_seconds=0)
    assert "client 1 is still at" in str(failure)


def test_wrong_arguments_are_explained(world):
    with pytest.raises(ValueError, match="no fault 'kil'; the faults are"):
        world.explore(COUNTER, [increment], faults=["kil"])
    with pytest.raises(ValueError, match="SQLSTATEs"):
        world.explore(COUNTER, [increment], allow=[40001])
    with pytest.raises(TypeError, match="needs conn, amount"):
        world.explore(COUNTER, [lambda conn, amount: None])
    with pytest.raises(UsageError, match="returned a coroutine"):
        world.explore(COUNTER, [lambda: world.connect_async(1)])
    with pytest.raises(UsageError, match="nothing was tested"):
        world.explore(COUNTER, [lambda: 1 / 0], allow=[ZeroDivisionError], seeds=1)


def test_objects_and_connections_from_before_the_exploration_are_refused(world):
    conn = world.connect(autocommit=True)
    conn.execute(COUNTER)
    with pytest.raises(UsageError, match='relation "counter" would be lost'):
        world.explore(COUNTER, [increment])
    conn.execute("DROP TABLE counter")
    with pytest.raises(UsageError, match="opened before the current seed"):
        world.explore(COUNTER, [lambda: increment(conn)])


def test_errors_in_a_task_group_are_judged_and_shown_one_by_one(world):
    async def client(conn):
        await conn.execute("UPDATE counter SET n = n + 1")
        async with asyncio.TaskGroup() as group:
            group.create_task(conn.execute(last_statement))

    program = COUNTER, [client], every_increment_counts
    last_statement = "COMMIT"
    assert world.explore(*program, faults=["disconnect_after_commit"], seeds=3).unknown
    last_statement = "SELECT 1 / 0"
    assert "DataError: division by zero" in str(
        failure_of(world.explore, *program, faults=[], shrink_seconds=0)
    )


def test_allowed_exception_that_replaces_a_lost_connection_is_an_unknown_outcome(world):
    def client(conn):
        increment(conn)
        try:
            conn.commit()
        except txndb.Error:
            raise LookupError from None

    options = {"faults": ["disconnect_after_commit"], "allow": [LookupError], "seeds": 3}
    assert world.explore(COUNTER, [client], every_increment_counts, **options).unknown


def test_retry_error_in_a_nested_block_is_explained_by_its_fault(world):
    engine = world.create_engine()

    def client():
        with engine.begin() as conn, conn.begin_nested():
            for _ in range(4):
                conn.execute(text("SELECT 1"))

    assert world.explore(COUNTER, [client], faults=["retry_error"], seeds=3, operations=6).failed


@pytest.mark.parametrize(
    ("fault", "message"),
    [("retry_error", "transaction is aborted"), ("disconnect_before_commit", "cursor is closed")],
)
def test_fault_does_not_excuse_a_broken_error_handler(world, fault, message):
    def client(conn):
        cursor = conn.cursor()
        try:
            increment(cursor)
            conn.commit()
        except txndb.OperationalError:
            if fault != "retry_error":
                cursor.close()
            increment(cursor)

    assert message in str(
        failure_of(world.explore, COUNTER, [client], faults=[fault], shrink_seconds=0).error
    )


@pytest.mark.parametrize("ending", [pytest.skip.Exception, pytest.xfail.Exception, bdb.BdbQuit])
def test_client_can_end_the_test(world, ending):
    def client():
        raise ending

    with pytest.raises(ending):
        world.explore(COUNTER, [client], allow=[Exception], seeds=1)


def test_timeout_signal_that_a_node_swallows_still_ends_the_exploration(world):
    def in_a_node():
        with suppress(pytest.fail.Exception):
            signal.raise_signal(signal.SIGALRM)

    previous = signal.signal(signal.SIGALRM, lambda *_: pytest.fail("out of time"))
    try:
        with pytest.raises(pytest.fail.Exception, match="out of time"):
            world.explore(lambda: world._loop.call_soon(in_a_node), [lambda: None], seeds=2)
    finally:
        signal.signal(signal.SIGALRM, previous)


def test_operations_that_never_began_are_left_out(world):
    report = str(failure_of(world.explore, COUNTER, [lambda: 1 / 0], faults=[], shrink_seconds=600))
    assert "shrunk to 1 client, 1 operation" in report


def test_cluster_of_a_seed_takes_little_memory_for_its_disks(world):
    world.reset(1)
    assert sum(size for host in world._hosts for size in host.disk.sizes().values()) < 6 << 20


@pytest.mark.long(reason="Other tests find these bugs, and one through each driver.")
@pytest.mark.parametrize("driver", ["psycopg", "psycopg2", "asyncpg"])
@pytest.mark.parametrize("name", ["blind retry", "statement retry", "expired hold"])
def test_planted_bug_is_found_through_a_url(world, name, driver):
    report = str(failure_of(explore, world, name, fixed=False, driver=driver))
    assert BUGS[name].evidence in report and "same seed" not in report


def test_clients_that_never_reach_the_cluster_test_nothing(world):
    with pytest.raises(UsageError, match="no statement of a client reached the cluster"):
        world.explore(COUNTER, [lambda conn: None], lambda conn: increment(conn), seeds=1)


def test_thread_of_the_setup_that_only_polls_tests_nothing(world):
    def poll():
        with world.connect() as conn:
            for _ in range(50):
                conn.execute("SELECT 1")

    assert world.postgres_url
    with pytest.raises(UsageError, match="nothing was tested"):
        world.explore(lambda: threading.Thread(target=poll).start(), [lambda: world.wait(0.1)], seeds=1)


def test_shrinking_counts_runs_and_says_when_it_stops_early(world, monkeypatch):
    def fails_in_the_end(conn):
        assert conn.execute("UPDATE counter SET n = n + 1 RETURNING n").fetchone() < (4,)

    monkeypatch.setattr(time, "monotonic", itertools.count(step=1000).__next__)
    program = COUNTER, [fails_in_the_end] * 2
    assert "stopped early, after 2 runs" in str(failure_of(world.explore, *program, faults=[], shrink_runs=2))
    report = str(failure_of(world.explore, *program, faults=[]))
    assert "stopped early" not in report and "4 operations and 0 faults.\n" in report


def test_exploration_that_passes_but_does_not_repeat_says_so(world):
    calls = itertools.count()
    assert world.postgres_url
    with pytest.warns(UnrepeatableWarning, match=r'ran differently.* had "SELECT \d+" of client 1'):
        world.explore(COUNTER, [lambda conn: conn.execute(f"SELECT {next(calls)}")], seeds=1, faults=[])


def test_names_of_savepoints_and_cursors_do_not_make_a_seed_unrepeatable(world):
    numbers = itertools.count(8)

    def nest(conn):
        name = f'"s{next(numbers)}_x1"'
        conn.execute(f"SAVEPOINT {name}; DECLARE {name} CURSOR FOR SELECT 1")
        conn.execute(f"FETCH FORWARD 10 FROM {name}")
        conn.execute(f"ROLLBACK TO SAVEPOINT {name}")
        conn.execute(f"RELEASE {name}")

    assert world.postgres_url
    with warnings.catch_warnings(action="error"):
        assert world.explore(COUNTER, [nest] * 2, seeds=1, faults=[]).ok


def test_pytest_shows_only_the_output_of_the_reported_run(world, request):
    def count(conn):
        conn.execute("UPDATE counter SET n = n + 1")
        logging.getLogger("shop").warning("counted")

    def stays_zero(conn):
        return conn.execute("SELECT n FROM counter").fetchone() == (0,)

    logging.getLogger("shop").warning("before")
    sections = []
    request.node.add_report_section = lambda _when, name, text: sections.append((name, text))
    assert "1 operation and" in str(failure_of(world.explore, COUNTER, [count] * 2, stays_zero, faults=[]))
    logged = [line.split()[-1] for name, text in sections if name == "log" for line in text.splitlines()]
    assert logged == ["before", "counted"]


def test_setup_that_yields_goes_on_after_the_invariant(world):
    def setup():
        steps.append("setup")
        yield "state"
        steps.append("teardown")

    steps = []
    options = {"seeds": 1, "operations": 1, "faults": []}
    world.explore(setup, [lambda conn: conn.execute("SELECT")], lambda state: steps.append(state), **options)
    assert steps == ["setup", "state", "teardown"]


@pytest.mark.quick
@pytest.mark.parametrize(
    ("sql", "expected"),
    [
        (
            "SELECT posts.id AS posts_id, posts.likes AS posts_likes \nFROM posts \nWHERE posts.id = 1::INTEGER",
            "SELECT id, likes FROM posts WHERE id = 1",
        ),
        (
            'SELECT "t"."a", "t"."b", "t"."c", "t"."d", "t"."Mixed" FROM "t" WHERE "t"."a" = \'"t"."a"\'::VARCHAR',
            """SELECT a, b, c, d, "Mixed" FROM t WHERE a = '"t"."a"' """,
        ),
        ("SELECT t.a, t.b, t.c, t.d, t.e FROM t FOR UPDATE", "SELECT a, b, c, … FROM t FOR UPDATE"),
        (
            "UPDATE t SET at='2023-11-14'::TIMESTAMP WITH TIME ZONE, n=(t.n::bigint + 1)",
            "UPDATE t SET at='2023-11-14', n=(n::bigint + 1)",
        ),
        ("SELECT a.x FROM a JOIN b USING (k)", "SELECT a.x FROM a JOIN b USING (k)"),
        ("SELECT x FROM tenant.t", "SELECT x FROM tenant.t"),
        ("SELECT 'open", "SELECT 'open"),
    ],
)
def test_statements_of_an_orm_are_shortened(sql, expected):
    assert shorten(sql) == expected.strip()
