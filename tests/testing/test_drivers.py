"""Other drivers use a simulated cluster through its URL, and take turns like txndb's own."""

import asyncio
import io
import multiprocessing
import select
import socket
import threading
import time
import uuid
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import asynccontextmanager, closing
from datetime import UTC, datetime, timedelta
from time import sleep
from urllib.parse import urlsplit

import asyncpg
import psycopg
import psycopg2
import psycopg_pool
import pytest
import sqlalchemy

import txndb
from tests.support.client.exploring import COUNTER, failure_of
from tests.support.client.other_drivers import SESSIONS, through_driver
from txndb.testing.virtual.scheduler import current_scheduler
from txndb.testing.world import SimulatedCluster

pytestmark = pytest.mark.slow

INCREMENT = "UPDATE counter SET n = n + 1 RETURNING n"
BLOCKING = {"psycopg": psycopg.connect, "psycopg2": psycopg2.connect, "txndb": txndb.connect}


def new_world(seed=1, nodes=1):
    world = SimulatedCluster(nodes, seed, compatibility="postgres18")
    world.connect(autocommit=True).execute(COUNTER)
    return world


@pytest.fixture
def world():
    with new_world() as cluster:
        yield cluster


def value(connection, sql):
    cursor = connection.cursor()
    cursor.execute(sql)
    return cursor.fetchone()[0]


def interleaving(seed):
    def increments(conn):
        for _ in range(3):
            order.append((type(conn).__name__, conn.execute(INCREMENT).fetchone(), uuid.uuid4()))
            conn.commit()

    order = []
    with new_world(seed) as world:
        clients = [
            through_driver(name, world.postgres_url, increments) for name in SESSIONS if name != "django"
        ]
        world.run(*[lambda client=client: client(None) for client in clients])
        assert sorted(n for _, (n,), _ in order) == list(range(1, 10))
        return order, world.now_s


def test_the_seed_decides_the_interleaving_of_all_drivers():
    first = interleaving(1)
    assert interleaving(1) == first
    assert interleaving(2)[0] != first[0]


@pytest.mark.parametrize("driver", BLOCKING)
def test_client_gives_up_its_turn_while_it_waits_for_a_lock(world, driver):
    def client():
        with closing(BLOCKING[driver](world.postgres_url)) as conn:
            n = value(conn, INCREMENT)
            world.wait(1)
            conn.commit()
            return n

    began_s = world.now_s
    assert sorted(world.run(client, client, client)) == [1, 2, 3]
    assert world.now_s - began_s > 3


@pytest.mark.parametrize("driver", BLOCKING)
def test_url_works_in_the_test_itself_and_its_connection_in_a_client(world, driver):
    with closing(BLOCKING[driver](world.postgres_url)) as conn:
        assert value(conn, INCREMENT) == 1
        assert world.run(lambda: value(conn, INCREMENT)) == [2]
        assert value(conn, "SELECT pg_sleep(2)::text") == ""
    assert world.connect().execute(INCREMENT).fetchone() == (1,)


def test_asyncpg_works_in_the_test_itself(world):
    async def main():
        conn = await asyncpg.connect(world.postgres_url)
        with pytest.raises(asyncpg.UndefinedTableError):
            await conn.fetch("TABLE nothing")
        await conn.copy_records_to_table("counter", records=[(1,), (2,)])
        total = await conn.fetchval("SELECT sum(n) + $1 FROM counter", 4)
        await conn.close()
        return total

    assert asyncio.run(main()) == world.run(main)[0] - 3 == 7


def test_large_copies_and_pipelines_pass_through(world):
    text = "".join(f"{n}\t{'x' * 50_000}\n" for n in range(200))

    def with_psycopg2():
        with closing(psycopg2.connect(world.postgres_url)) as conn:
            cursor = conn.cursor()
            cursor.execute("CREATE TABLE a (n int PRIMARY KEY, x text)")
            cursor.copy_expert("COPY a FROM STDIN", io.StringIO(text))
            cursor.copy_expert("COPY a TO STDOUT", copied := io.StringIO())
            return copied.getvalue()

    def with_psycopg():
        with psycopg.connect(world.postgres_url) as conn:
            conn.execute("CREATE TABLE b (n int PRIMARY KEY, x text)")
            conn.cursor().executemany("INSERT INTO b VALUES (%s, %s)", map(str.split, text.splitlines()))
            with conn.cursor().copy("COPY b TO STDOUT") as copy:
                return b"".join(copy).decode()

    assert [copied == text for copied in world.run(with_psycopg2, with_psycopg)] == [True, True]


def test_listeners_wait_in_virtual_time(world):
    def with_psycopg():
        with psycopg.connect(world.postgres_url, autocommit=True) as conn:
            conn.execute("LISTEN news")
            return [notify.payload for notify in conn.notifies(timeout=2)]

    def with_psycopg2():
        with closing(psycopg2.connect(world.postgres_url)) as conn:
            conn.autocommit = True
            conn.cursor().execute("LISTEN news")
            assert select.select([conn], [], [], 100)[0]
            conn.poll()
            return [notify.payload for notify in conn.notifies]

    def sender():
        world.wait(1)
        world.connect(autocommit=True).execute("NOTIFY news, 'hello'")

    assert world.run(with_psycopg, with_psycopg2, sender, timeout=5)[:2] == [["hello"]] * 2


def test_statements_can_be_canceled(world):
    async def with_asyncpg():
        conn = await asyncpg.connect(world.postgres_url)
        with pytest.raises(TimeoutError):
            await conn.execute("SELECT pg_sleep(100)", timeout=0.5)
        result = await conn.fetchval("SELECT 7")
        await conn.close()
        return result

    def blocking(connect):
        with closing(connect(world.postgres_url)) as conn:
            threading.Timer(0.5, conn.cancel).start()
            with pytest.raises(Exception, match="canceling statement due to user request"):
                value(conn, "SELECT pg_sleep(100)")
            conn.rollback()
            return value(conn, "SELECT 7")

    clients = [lambda connect=connect: blocking(connect) for connect in BLOCKING.values()]
    assert world.run(with_asyncpg, *clients, timeout=5) == [7] * 4


@pytest.mark.parametrize("driver", BLOCKING)
def test_first_exception_stops_a_client_that_waits_in_its_driver(world, driver):
    def stuck():
        with closing(BLOCKING[driver](world.postgres_url)) as conn:
            value(conn, INCREMENT)
            value(conn, "SELECT pg_sleep(1000)")

    def failing():
        world.wait(1)
        raise LookupError

    thread_count = threading.active_count()
    with pytest.raises(LookupError):
        world.run(stuck, failing)
    assert world.connect().execute(INCREMENT).fetchone() == (1,)
    assert threading.active_count() <= thread_count + 1


def test_connections_avoid_a_dead_node_and_its_own_url_refuses_them():
    with new_world(nodes=3) as world:
        conn = psycopg.connect(world.node_url(2))
        world.kill(2)
        with pytest.raises(psycopg.OperationalError):
            conn.execute("SELECT 1")
        with pytest.raises(psycopg.OperationalError, match="no simulated node is serving"):
            psycopg.connect(world.node_url(2))
        for expected in (1, 2, 3):
            with psycopg.connect(world.postgres_url) as conn:
                assert value(conn, INCREMENT) == expected


def test_next_cluster_has_the_same_url_and_a_closed_one_refuses_connections():
    originals = time.sleep, threading.Lock, threading.Thread.start, psycopg.waiting.wait, socket.socket.recv
    with SimulatedCluster(nodes=1) as world:
        url = world.postgres_url
    with pytest.raises(psycopg.OperationalError, match="refused"):
        psycopg.connect(url)
    with SimulatedCluster(nodes=1) as world, SimulatedCluster(nodes=1) as other:
        assert world.postgres_url == url != other.postgres_url
    assert originals == (
        time.sleep,
        threading.Lock,
        threading.Thread.start,
        psycopg.waiting.wait,
        socket.socket.recv,
    )


def test_garbage_on_the_port_ends_only_its_connection(world):
    with socket.create_connection(("127.0.0.1", urlsplit(world.postgres_url).port)) as sock:
        sock.sendall(b"GET / HTTP/1.1\r\n\r\n")
        assert sock.recv(1) == b""
    with psycopg.connect(world.postgres_url) as conn:
        assert value(conn, INCREMENT) == 1


def test_threads_executors_and_locks_of_the_application_take_turns(world):
    url = world.postgres_url
    lock = threading.Lock()
    executor = ThreadPoolExecutor(2)
    executor.submit(int).result()  # It has a real thread now.

    def increment(_=None):
        with lock, psycopg.connect(url) as conn:
            return value(conn, INCREMENT)

    def client():
        thread = threading.Thread(target=increment)
        thread.start()
        results = list(executor.map(increment, range(3)))
        thread.join()
        assert not thread.is_alive()
        return [*results, asyncio.run(asyncio.to_thread(increment))]

    with executor:
        assert world.run(client)[0][-1] == 5
        assert world.run(client)[0][-1] == 10
        assert executor.submit(increment).result() == 11


def test_all_clocks_show_the_time_of_the_database(world):
    def client():
        sleep(60)
        (database_time,) = world.connect().execute("SELECT now()").fetchone()
        times = datetime.now(UTC), datetime.fromtimestamp(time.time(), UTC), datetime.now().astimezone()
        assert all(abs(own - database_time) < timedelta(seconds=0.5) for own in times)
        assert time.strftime("%Y") == time.ctime()[-4:] == time.asctime()[-4:] == "2023"
        with ThreadPoolExecutor(1) as real:
            assert real.submit(time.time).result() >= real_s
        return database_time

    real_s = time.time()
    assert world.run(client)[0].replace(second=0, microsecond=0) == datetime(2023, 11, 14, 22, 14, tzinfo=UTC)
    assert time.time() >= real_s


def test_date_that_the_test_has_set_is_kept(world, time_machine):
    time_machine.move_to(datetime(1999, 5, 5, tzinfo=UTC))
    assert world.run(lambda: datetime.now(UTC).year) == [1999]


def test_psycopg_connects_without_its_wait_in_c(world, monkeypatch):
    """psycopg 3.3.11 has these two functions, and chooses the one in C. Version 3.3.9 has neither."""
    in_python = object()
    monkeypatch.setattr(psycopg.waiting, "wait_connect", object(), raising=False)
    monkeypatch.setattr(psycopg.waiting, "wait_connect_gen", in_python, raising=False)
    assert world.postgres_url
    assert psycopg.waiting.wait_connect is in_python


def test_pools_that_do_not_name_their_port_are_emptied_between_seeds(monkeypatch):
    def with_engine():
        with engine.begin() as conn:
            conn.exec_driver_sql(INCREMENT)

    def with_pool():
        with pool.connection() as conn:
            conn.execute(INCREMENT)

    with SimulatedCluster(nodes=1, compatibility="postgres18") as world:
        url = world.postgres_url
        engine = sqlalchemy.create_engine("postgresql+psycopg2://", creator=lambda: psycopg2.connect(url))
        monkeypatch.setenv("PGPORT", str(urlsplit(url).port))
        with psycopg_pool.ConnectionPool("host=127.0.0.1 user=root dbname=defaultdb", min_size=1) as pool:
            assert world.explore(COUNTER, [with_engine, with_pool], seeds=1, operations=1, faults=[]).ok == 2


def test_report_explains_a_connection_from_before_the_exploration():
    with SimulatedCluster(nodes=1) as world, closing(psycopg.connect(world.postgres_url)) as conn:
        failure = failure_of(
            world.explore, COUNTER, [lambda: value(conn, INCREMENT)], faults=[], shrink_runs=0
        )
    assert "so create them in the setup" in str(failure)


@pytest.mark.parametrize("driver", ["psycopg", "psycopg2"])
def test_thread_that_still_waits_in_its_driver_ends_quietly_with_the_run(world, driver, monkeypatch):
    def in_background():
        with closing(BLOCKING[driver](url)) as conn:
            value(conn, "SELECT pg_sleep(1000)")

    def client():
        threading.Thread(target=in_background).start()
        world.wait(0.1)

    url = world.postgres_url
    unhandled = []
    monkeypatch.setattr(threading, "excepthook", unhandled.append)
    world.run(client)
    assert not unhandled


@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded:DeprecationWarning")
def test_client_can_use_a_pool_of_processes_whose_workers_are_no_clients(world):
    assert world.postgres_url
    with ProcessPoolExecutor(1, multiprocessing.get_context("fork")) as pool:
        assert world.run(lambda: pool.submit(current_scheduler).result(), timeout=10_000) == [None]


def test_report_names_the_line_in_an_async_generator():
    @asynccontextmanager
    async def transaction():
        async with await psycopg.AsyncConnection.connect(world.postgres_url) as conn:
            yield conn
            await conn.commit()

    async def client():
        async with transaction() as conn:
            await conn.execute(INCREMENT)

    with SimulatedCluster(nodes=1) as world:
        assert world.postgres_url
        failure = failure_of(world.explore, COUNTER, [client], lambda: False, faults=[], shrink_runs=0)
    assert ": await conn.commit()" in str(failure)


def test_pool_of_the_test_works_in_a_run_and_stays_closed_afterwards(world):
    def client():
        with pool.connection() as conn:
            return value(conn, INCREMENT)

    with psycopg_pool.ConnectionPool(world.postgres_url, min_size=1, open=True) as pool:
        assert world.run(client) + world.run(client) == [1, 2]
    with pytest.raises(psycopg_pool.PoolClosed):
        pool.getconn()
