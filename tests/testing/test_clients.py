"""Ordinary functions run as concurrent clients of a simulated cluster."""

import asyncio
import gc
import queue
import random
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from time import sleep
from time import sleep as nap

import pytest
from sqlalchemy import text
from sqlalchemy.orm import scoped_session, sessionmaker

import txndb
from txndb.sqlalchemy import run_transaction, run_transaction_async
from txndb.testing.errors import UsageError
from txndb.testing.virtual import scheduler
from txndb.testing.world import SimulatedCluster

pytestmark = pytest.mark.slow

INCREMENT = "UPDATE counter SET n = n + 1 RETURNING n"


def new_world(seed):
    world = SimulatedCluster(seed=seed)
    world.connect(autocommit=True).execute("CREATE TABLE counter AS SELECT 0 AS n")
    return world


@pytest.fixture
def world():
    with new_world(1) as made:
        yield made


def count(world):
    with world.connect() as conn:
        return conn.execute("SELECT n FROM counter").fetchone()[0]


def interleaving(seed):
    def blocking():
        conn = world.connect(random.choice(world.nodes))
        return [txndb.run_transaction(conn, lambda txn: txn.execute(INCREMENT).fetchone()) for _ in range(4)]

    async def with_asyncio():
        async with await world.connect_async(autocommit=True) as conn:
            return [await (await conn.execute(INCREMENT)).fetchone() for _ in range(4)]

    with new_world(seed) as world:
        results = world.run(blocking, with_asyncio, blocking, with_asyncio)
        assert sorted(n for rows in results for (n,) in rows) == list(range(1, 17))
        return results, world.now_s


def test_the_seed_decides_the_interleaving():
    first = interleaving(1)
    assert interleaving(1) == first
    assert interleaving(2)[0] != first[0]


def test_clients_sleep_in_virtual_time(world):
    def timed(wait):
        began = time.monotonic()
        wait(2)
        return time.monotonic() - began

    async def napping():
        began = time.time()
        await asyncio.sleep(1)
        await asyncio.to_thread(time.sleep, 1)
        return time.time() - began

    def waiting_for_nothing(seconds):
        with pytest.raises(queue.Empty):
            queue.Queue().get(timeout=seconds)

    real = time.sleep, threading.Lock, random.getstate()
    began_s = world.now_s
    slept = world.run(
        lambda: timed(sleep), partial(timed, world.wait), partial(timed, waiting_for_nothing), napping
    )
    assert [*slept, world.now_s - began_s] == pytest.approx([2] * 5, abs=0.02)
    assert (time.sleep, threading.Lock, random.getstate()) == real


def test_client_waits_for_the_row_lock_and_the_event_of_another(world):
    is_locked = threading.Event()

    def holder():
        with world.connect(1) as conn:
            conn.execute(INCREMENT)
            is_locked.set()
            world.wait(0.5)

    def follower():
        is_locked.wait()
        with world.connect(2) as conn:
            return conn.execute(INCREMENT).fetchone()

    assert world.run(follower, holder) == [(2,), None]


def test_clients_share_a_small_pool_and_have_their_own_scoped_sessions(world):
    factory = sessionmaker(world.create_engine(pool_size=2, max_overflow=0))
    sessions = scoped_session(factory)

    def client():
        run_transaction(factory, lambda session: session.execute(text(INCREMENT)))
        return sessions()

    assert len(set(world.run(*[client] * 5))) == count(world) == 5


def test_async_clients_share_an_engine(world):
    engine = world.create_async_engine(pool_size=2, max_overflow=0)
    client = partial(run_transaction_async, engine, lambda conn: conn.scalar(text(INCREMENT)))
    assert sorted(world.run(*[client] * 5)) == [1, 2, 3, 4, 5]


def test_canceled_statement_leaves_its_connection_usable(world):
    async def client():
        conn = await world.connect_async(autocommit=True)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(conn.execute("SELECT pg_sleep(100)"), 1)
        return await (await conn.execute("SELECT 7")).fetchone()

    assert world.run(client, timeout=3) == [(7,)]


def test_async_client_leaves_a_paused_node(world):
    async def client():
        conn = await world.connect_async(2)
        world.pause(2)
        await txndb.aio.run_transaction(conn, lambda txn: txn.execute(INCREMENT))

    world.run(client)
    assert count(world) == 1


def test_first_exception_stops_the_other_clients_and_their_transactions(world):
    def stuck():
        with world.connect() as conn:
            conn.execute(INCREMENT)
            world.wait(1000)

    def failing():
        world.wait(1)
        pytest.fail("on purpose")

    with pytest.raises(pytest.fail.Exception, match="on purpose"):
        world.run(stuck, failing)
    assert world.connect().execute(INCREMENT).fetchone() == (1,)


def test_timeout_names_the_lines_where_clients_wait(world):
    async def spinning():
        for _ in range(10**9):
            await asyncio.sleep(0)

    with pytest.raises(TimeoutError, match=r"client 1 is still at .*test_clients.py.*client 2 is still at"):
        world.run(lambda: threading.Event().wait(), spinning, timeout=0.05)


def test_dropped_connection_of_a_client_releases_its_locks(world):
    def forgetful():
        return world.connect().execute(INCREMENT).fetchone()

    assert world.run(forgetful, timeout=2) == world.run(forgetful, timeout=2) == [(1,)]


def test_real_second_thread_is_refused_and_leaves_the_connection_usable(world):
    conn = world.connect()
    with ThreadPoolExecutor(1) as pool, pytest.raises(UsageError, match=r"another thread.*run\(\)"):
        world.run(lambda: pool.submit(conn.execute, "SELECT 1").result())
    assert conn.execute("SELECT 2").fetchone() == (2,)


def test_client_that_waits_for_a_real_lock_is_reported(world, monkeypatch):
    monkeypatch.setattr(scheduler, "BLOCKED_S", 0.3)
    lock = threading.Lock()
    with lock, pytest.raises(UsageError, match="blocked outside the simulation"):
        world.run(lock.acquire)


SUSPENDED = """
import os
from txndb.testing.virtual import scheduler
from txndb.testing.world import SimulatedCluster

scheduler.BLOCKED_S = 1.0
with SimulatedCluster(nodes=1) as world:
    print(world.run(lambda: os.system("kill -STOP $PPID; sleep 1.2; kill -CONT $PPID; sleep 0.1")))
"""


def test_suspension_of_the_process_is_not_taken_for_a_blocked_client():
    assert (
        subprocess.run([sys.executable, "-c", SUSPENDED], capture_output=True, text=True, check=True).stdout
        == "[0]\n"
    )


def test_misuse_is_explained(world):
    with pytest.raises(UsageError, match="its own event loop"):
        asyncio.run(world.connect_async())
    with pytest.raises(UsageError, match="cannot call run"):
        world.run(world.run)
    with pytest.raises(TypeError, match="must be a function"):
        world.run([print])


def test_async_test_is_told_what_to_do(world):
    async def test():
        world.run(print)

    with pytest.raises(UsageError, match="a test that is not async"):
        asyncio.run(test())


def test_interrupt_during_the_start_of_a_thread_is_raised(world, monkeypatch):
    starts = []

    def start(thread):
        starts.append(thread)
        raise KeyboardInterrupt

    monkeypatch.setattr(scheduler.ClientThread, "start", start)
    with pytest.raises(KeyboardInterrupt):
        world.run(print)
    assert len(starts) == 1


@pytest.mark.quick
def test_time_passes_while_a_client_reconnects_without_sleeping():
    def impatient():
        world.kill(1)
        for _ in range(10_000):
            with suppress(txndb.OperationalError):
                return world.connect().execute("SELECT 1").fetchone()
        return None

    with SimulatedCluster(nodes=1) as world:
        assert world.run(impatient, lambda: world.wait(0.1) or world.heal()) == [(1,), None]


def test_endless_loop_is_reported_and_stopped(world, monkeypatch):
    monkeypatch.setattr(scheduler, "BLOCKED_S", 0.5)
    monkeypatch.setattr(scheduler, "SPINNING_S", 0.3)
    threads = []

    def polling():
        threads.append(threading.current_thread())
        while world.now_s:
            pass

    with pytest.raises(UsageError, match=r"(?s)endless loop.*in polling"):
        world.run(polling)
    threads[0].join(30)
    assert not threads[0].is_alive()


def test_garbage_collector_does_not_change_a_run():
    def forgetful():
        cycle = [world.connect()]
        cycle.append(cycle)
        cycle[0].execute(INCREMENT)

    thresholds = gc.get_threshold()
    ends_s = set()
    try:
        for threshold in (700, 10**8):
            gc.set_threshold(threshold)
            with SimulatedCluster(nodes=1, compatibility="postgres18") as world:
                world.connect(autocommit=True).execute("CREATE TABLE counter AS SELECT 0 AS n")
                world.run(forgetful, forgetful, timeout=3)
                ends_s.add(world.now_s)
    finally:
        gc.set_threshold(*thresholds)
    assert len(ends_s) == 1


def test_clocks_continue_in_the_next_run(world):
    def now_after(seconds):
        world.wait(seconds)
        return time.monotonic()

    (first,) = world.run(partial(now_after, 3))
    assert 0 < world.run(partial(now_after, 0))[0] - first < 0.1


def test_real_lock_is_still_a_lock_for_a_client(world):
    lock = threading.Lock()
    assert world.run(lambda: isinstance(lock, threading.Lock)) == [True]


def test_sleep_that_was_imported_under_another_name_is_virtual(world):
    began_s = world.now_s
    world.run(lambda: nap(0.2))
    assert world.now_s - began_s >= 0.2
