"""`explore` finds the bugs of background workers, and the fault `client_crash` runs none of an application's handlers.

The outbox is the example of `docs/guides/testing-your-application.md`.
"""

import asyncio
import threading
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import asyncpg
import psycopg2
import pytest
from sqlalchemy import create_engine, text

import txndb
from tests.support.client.exploring import COUNTER, every_increment_counts, failure_of, increment
from txndb.testing.errors import ClientCrashed, NoOverlapWarning
from txndb.testing.explore.plans import FAULTS
from txndb.testing.world import SimulatedCluster

pytestmark = pytest.mark.slow

GUIDE = Path(__file__).parents[2] / "docs/guides/testing-your-application.md"
CRASHES = {"faults": ["client_crash"], "seeds": [9], "shrink_runs": 0}


@pytest.fixture
def world():
    with SimulatedCluster(compatibility="postgres18") as made:
        yield made


def setup(conn):
    conn.execute("CREATE TABLE outbox (id serial PRIMARY KEY, sent bool DEFAULT false)")
    return []


def order(conn):
    conn.execute("INSERT INTO outbox DEFAULT VALUES")


def relay_unsent(conn, state):
    for (id,) in conn.execute("SELECT id FROM outbox WHERE NOT sent ORDER BY id LIMIT 1").fetchall():
        state.append(id)
        conn.execute("UPDATE outbox SET sent = true WHERE id = %s", (id,))


def all_sent(conn, state):
    assert set(state) == {id for (id,) in conn.execute("SELECT id FROM outbox")}


def pay(world, state, *, has_idempotency_key):
    """Send a payment, and then retry until it is marked, which protects it from every fault but a crash."""
    with closing(world.connect(autocommit=True)) as conn:
        due = conn.execute("SELECT id FROM outbox WHERE NOT sent").fetchall()
    for (id,) in due:
        if not (has_idempotency_key and id in state):
            state.append(id)
        while True:
            with suppress(txndb.OperationalError), closing(world.connect(autocommit=True)) as conn:
                conn.execute("UPDATE outbox SET sent = true WHERE id = %s", (id,))
                break


def paid_once(conn, state):
    assert sorted(state) == [id for (id,) in conn.execute("SELECT id FROM outbox ORDER BY id")]


def explore_payments(world, *, has_idempotency_key, **options):
    worker = partial(pay, world, has_idempotency_key=has_idempotency_key)
    return world.explore(setup, [order] * 2, paid_once, background=[worker], **options)


def test_outbox_reader_of_the_guide_skips_a_row(world):
    code = (
        GUIDE.read_text("utf-8").partition("## Background workers")[2].split("```")[1].removeprefix("python")
    )
    names = {"pytest": pytest}
    exec(compile(code, "outbox.py", "exec"), names)
    pinned = SimpleNamespace(explore=partial(world.explore, seeds=[57597669], shrink_runs=0))
    report = str(failure_of(names["test_every_event_is_sent"], pinned))
    assert "the invariant failed" in report and "and 0 faults" in report


def test_payment_is_sent_twice_after_a_crash(world):
    report = str(failure_of(explore_payments, world, has_idempotency_key=False, operations=1, seeds=[3]))
    assert "shrunk to 1 client, 1 operation, 1 background call and 1 fault" in report
    # The length of pytest's explanation, which comes first, depends on its verbosity and on the variable CI.
    history = report.partition("The run had")[2]
    assert "FAULT: the application crashes" in history and len(history.splitlines()) < 40


def test_corrected_workers_pass(world):
    assert world.explore(setup, [order] * 2, all_sent, background=[relay_unsent], seeds=[8, 13]).ok
    assert explore_payments(world, has_idempotency_key=True, seeds=[3, 6]).faults["client_crash"]


@pytest.mark.quick
def test_clients_crash_by_default_only_beside_workers(world):
    assert set(world.explore(COUNTER, [increment], seeds=[3, 6], operations=1).faults) <= set(FAULTS)


@pytest.mark.parametrize("driver", ["txndb", "psycopg2", "asyncpg"])
def test_crashed_client_runs_no_handler_before_the_invariant_and_frees_its_locks(world, driver):
    url = driver != "txndb" and world.postgres_url
    connect = {
        "txndb": world.connect,
        "psycopg2": partial(psycopg2.connect, url),
    }
    statements = ("SELECT pg_advisory_lock(1)", "UPDATE counter SET n = n + 1", "COMMIT")
    crashes = []

    def start(conn):
        conn.execute(COUNTER)
        return []

    def blocking(state):
        try:
            with closing(connect[driver]()) as conn:
                for sql in statements:
                    conn.cursor().execute(sql)
        finally:
            state.append("finally")

    async def awaiting(state):
        try:
            conn = await asyncpg.connect(url)
            try:
                for sql in ("BEGIN", *statements):
                    await conn.execute(sql)
            finally:
                conn.terminate()
        finally:
            state.append("finally")

    def check(conn, state, outcomes):
        every_increment_counts(conn, outcomes)
        assert len(state) == len(outcomes.ok) == 4 - len(outcomes.unknown)
        crashes.extend(outcomes.unknown)

    world.explore(start, [awaiting if driver == "asyncpg" else blocking] * 2, check, operations=2, **CRASHES)
    assert crashes and all(isinstance(error, ClientCrashed) for error in crashes)


def test_crashed_client_gives_up_a_shared_lock_and_pool_but_never_reaches_the_database(world):
    engine = create_engine(
        world.postgres_url.replace("postgresql:", "postgresql+psycopg:"), pool_size=1, max_overflow=0
    )
    handlers = []

    def start(conn):
        conn.execute(COUNTER)
        return threading.Lock()

    def careful(state):
        with state:
            try:
                with engine.begin() as conn:
                    conn.execute(text("UPDATE counter SET n = n + 1"))
            except BaseException as error:  # noqa: BLE001 (An application may catch anything.)
                handlers.append(error)
                with engine.begin() as conn:
                    conn.execute(text("UPDATE counter SET n = -100"))

    world.explore(start, [careful], every_increment_counts, **CRASHES | {"seeds": [38]})
    assert handlers


def test_settle_lets_the_claim_of_a_crashed_worker_expire(world):
    def start(conn):
        conn.execute(
            "CREATE TABLE outbox (id serial PRIMARY KEY, sent bool DEFAULT false, until timestamptz)"
        )
        return []

    def claim_and_send(conn, state):
        conn.autocommit = True
        claim = "UPDATE outbox SET until = now() + '1s' WHERE NOT sent AND coalesce(until < now(), true) RETURNING id"
        for (id,) in conn.execute(claim).fetchall():
            state.append(id)
            conn.execute("UPDATE outbox SET sent = true WHERE id = %s", (id,))

    explore = partial(world.explore, start, [order], all_sent, background=[claim_and_send])
    options = CRASHES | {"seeds": [10]}
    assert "the application crashes" in str(failure_of(explore, **options))
    assert explore(**options, settle=1).ok


def test_async_worker_that_always_writes_ends_and_is_not_an_outcome(world):
    async def heartbeat(conn):
        await conn.execute("UPDATE counter SET n = n + 1")
        await asyncio.sleep(0)

    program = COUNTER, [lambda conn: conn.execute("SELECT 1")]
    options = {"background": [heartbeat], "faults": [], "seeds": 1, "shrink_runs": 0}
    assert world.explore(*program, **options).ok == 3
    report = str(failure_of(world.explore, *program, lambda: False, **options))
    assert report.count("heartbeat() is called") == 2 and "a worker repeated itself" in report


def test_client_that_never_overlaps_a_commit_gets_a_warning(world):
    def slow(conn):
        world.wait(0.1)
        increment(conn)

    def read(conn):
        conn.execute("SELECT n FROM counter")

    options = {"faults": [], "seeds": 10, "operations": 1}
    with pytest.warns(NoOverlapWarning, match=r"client 2, read\(\), never ran") as caught:
        world.explore(COUNTER, [slow, read, slow], **options)
    assert len(caught) == 1
