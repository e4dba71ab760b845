"""Tests that bulk statements on CPU-starved nodes finish without causing Raft elections or blocking other clients.

`make busy ROWS=100000` runs these tests with a realistic number of rows.
"""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from urllib.request import urlopen

import psycopg
import pytest

from tests.support.waiting import wait_until
from txndb.cluster.loop_watch import PUNCTUAL_US
from txndb.host.platform import resident_bytes_of
from txndb.resources.limits import BUSY_US_MAX, HEARTBEAT_US
from txndb.tools.localcluster import LocalCluster, LocalNode, wait_replicated

pytestmark = [pytest.mark.process, pytest.mark.alone]

ROWS = int(os.environ.get("TXNDB_BUSY_ROWS", "10000"))
RUNS_S, STOPS_S = 0.02, 0.06
LOADS = 7
CHUNK_ROWS = 1000
"""The number of rows that `load` sends in each write to COPY."""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    with LocalCluster(tmp_path_factory.mktemp("busy"), 3) as running:
        wait_replicated(running.nodes)
        with psycopg.connect(running.nodes[0].url, autocommit=True) as connection:
            connection.execute(
                "SET CLUSTER SETTING rebalance = off"
            )  # A lease transfer also raises the term.
        yield running


def waited_s(pids: list[int]) -> float:
    """Return the longest time that any of the processes has spent waiting for a CPU, or 0 if that is unknown."""
    try:
        return max(int(Path(f"/proc/{pid}/schedstat").read_text().split()[1]) for pid in pids) / 1e9
    except OSError:
        return 0.0


@contextmanager
def throttled(pids: list[int]) -> Iterator[None]:
    """Starve the processes of CPU: alternate SIGSTOP and SIGCONT, so that they run for only a quarter of the time.

    If other load on the machine keeps them waiting for a CPU while they are allowed to run, the next SIGSTOP is
    postponed by that long, so that they are not slowed any further.
    """
    stop = threading.Event()

    def slices() -> None:
        while not stop.is_set():
            before_s = waited_s(pids)
            stop.wait(RUNS_S)
            stop.wait(min(waited_s(pids) - before_s, STOPS_S))
            for pid in pids:
                os.kill(pid, signal.SIGSTOP)
            stop.wait(STOPS_S)
            for pid in pids:
                os.kill(pid, signal.SIGCONT)

    thread = threading.Thread(target=slices)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


def terms(cluster: LocalCluster) -> dict[int, int]:
    """Return the highest Raft term of each range, by range id. A term that has grown shows that there was an
    election.
    """
    highest: dict[int, int] = {}
    for node in cluster.nodes:
        for replica in node.status()["ranges"]:
            highest[replica["range"]] = max(highest.get(replica["range"], 0), replica["term"])
    return highest


def loop_lag_us(node: LocalNode) -> float:
    with urlopen(f"http://{node.info.http}/metrics") as response:
        (seconds,) = re.findall(
            r"^txndb_event_loop_lag_seconds\S* (\S+)", response.read().decode(), re.MULTILINE
        )
    return float(seconds) * 1e6


def load(connection: psycopg.Connection, table: str, rows: int) -> None:
    """Load (id, number, note) rows with COPY."""
    with connection.cursor().copy(f"COPY {table} FROM STDIN".encode()) as copy:
        for first in range(0, rows, CHUNK_ROWS):
            numbers = range(first, min(first + CHUNK_ROWS, rows))
            copy.write("".join(f"{n}\t{n * 7919 % rows}\tnote {n}\n" for n in numbers))


def test_bulk_statements_on_cpu_starved_nodes_cause_no_raft_elections(cluster: LocalCluster) -> None:
    urls = [node.url for node in cluster.nodes]
    inserted: list[int] = []
    stop = threading.Event()

    def insert_repeatedly() -> None:
        with psycopg.connect(urls[1], autocommit=True) as other:
            while not stop.wait(0.05):
                other.execute("INSERT INTO beside DEFAULT VALUES")
                inserted.append(1)

    with psycopg.connect(urls[0], autocommit=True) as connection:
        connection.execute("CREATE TABLE beside (id bigserial PRIMARY KEY)")
        connection.execute("CREATE TABLE t (id int PRIMARY KEY, k int NOT NULL, note text)")
        before = terms(cluster)
        inserter = threading.Thread(target=insert_repeatedly)
        with throttled([node.info.pid for node in cluster.nodes]):
            inserter.start()
            load(connection, "t", ROWS)
            connection.execute("CREATE INDEX t_k ON t (k)")
            connection.execute("UPDATE t SET k = k + 1")
            nothing = connection.execute("SELECT id FROM t WHERE note LIKE '%zzz%'").fetchall()
            ordered = connection.execute("SELECT id FROM t ORDER BY note DESC, id").fetchall()
            stop.set()
            inserter.join()
        assert (nothing, len(ordered)) == ([], ROWS)
        assert connection.execute("SELECT min(k), max(k), count(*) FROM t").fetchone() == (1, ROWS, ROWS)
        assert connection.execute("SELECT count(*) FROM beside").fetchone() == (len(inserted),)
    assert {number: terms(cluster)[number] for number in before} == before


def test_pgbench_initialization_on_cpu_starved_nodes_causes_no_raft_elections(cluster: LocalCluster) -> None:
    """Like `pgbench -i`, truncate and fill a table in one transaction, and then add its primary key."""
    with psycopg.connect(cluster.nodes[0].url, autocommit=True) as connection:
        connection.execute("CREATE TABLE accounts (aid int NOT NULL, bid int, filler char(84))")
        before = terms(cluster)
        with throttled([node.info.pid for node in cluster.nodes]):
            with connection.transaction():
                connection.execute("TRUNCATE accounts")
                load(connection, "accounts", ROWS)
            connection.execute("VACUUM ANALYZE accounts")
            connection.execute("ALTER TABLE accounts ADD PRIMARY KEY (aid)")
        assert connection.execute("SELECT count(*), max(aid) FROM accounts").fetchone() == (ROWS, ROWS - 1)
    assert {number: terms(cluster)[number] for number in before} == before


@contextmanager
def busy_loops(count: int) -> Iterator[None]:
    """Run `count` CPU-bound processes in the background."""
    loops = [subprocess.Popen([sys.executable, "-c", "while True: pass"]) for _ in range(count)]
    try:
        yield
    finally:
        for loop in loops:
            loop.kill()
            loop.wait()


def test_concurrent_bulk_loads_on_a_busy_machine_cause_no_raft_elections(cluster: LocalCluster) -> None:
    def run(number: int) -> int:
        with psycopg.connect(cluster.nodes[number % 3].url, autocommit=True) as connection:
            connection.execute(f"CREATE TABLE load{number} (id int PRIMARY KEY, k int, note text)".encode())
            load(connection, f"load{number}", ROWS // 5)
            return connection.execute(f"SELECT count(*) FROM load{number}".encode()).fetchone()[0]

    before = terms(cluster)
    with busy_loops(2), ThreadPoolExecutor(LOADS) as pool:
        assert list(pool.map(run, range(LOADS))) == [ROWS // 5] * LOADS
    assert {number: terms(cluster)[number] for number in before} == before


def test_statement_timeout_cancels_a_cpu_bound_query(cluster: LocalCluster) -> None:
    """`statement_timeout` cancels a query that only computes, and would run for hours. While such a query runs, the
    node keeps answering another session.
    """
    endless = (
        "SELECT count(*) FROM generate_series(1, 500000) a"
        " WHERE NOT EXISTS (SELECT 1 FROM generate_series(1, 500000) b WHERE a + b = 0)"
    )
    running = (
        "SELECT 1 FROM pg_stat_activity WHERE state = 'active' AND query LIKE 'SELECT count(*) FROM gen%'"
    )
    url = cluster.nodes[0].url
    with psycopg.connect(url, autocommit=True) as long, psycopg.connect(url, autocommit=True) as other:
        with ThreadPoolExecutor(1) as pool:
            comparing = pool.submit(long.execute, endless)
            try:
                wait_until(lambda: other.execute(running).fetchall())
                assert all(other.execute(running).fetchall() for _ in range(10))
            finally:
                long.cancel()
            assert isinstance(comparing.exception(), psycopg.errors.QueryCanceled)
        long.execute("SET statement_timeout = '500ms'")
        with pytest.raises(psycopg.errors.QueryCanceled, match="statement timeout"):
            long.execute(endless)


def test_large_result_is_streamed_instead_of_buffered(cluster: LocalCluster) -> None:
    node = cluster.nodes[0]
    width, count = 1000, 100_000
    with psycopg.connect(node.url) as connection, connection.cursor() as cursor:
        before = highest = resident_bytes_of(node.info.pid)
        sql = f"SELECT repeat(chr(65 + g % 26), {width}) FROM generate_series(1, {count}) g"
        for number, _ in enumerate(cursor.stream(sql.encode())):
            if number % (10 * CHUNK_ROWS) == 0:
                highest = max(highest, resident_bytes_of(node.info.pid))
    assert highest - before < width * count // 2


def test_node_paused_for_a_second_keeps_its_leases(tmp_path: Path) -> None:
    """Pausing the Raft leader's process for 1.3 s causes no election. Once it is killed, writes resume.

    A slow machine can prolong the silence until an election is due, so the test measures it.
    `tests/cluster/replicas/test_busy_leader.py` checks the exact times in the simulator.
    """
    with LocalCluster(tmp_path, 3) as cluster:
        wait_replicated(cluster.nodes)
        leader = next(
            node
            for node in cluster.nodes
            if any(one["leader_node"] == node.info.node for one in node.status()["ranges"])
        )
        others = [node for node in cluster.nodes if node is not leader]
        with psycopg.connect(others[0].url, autocommit=True) as connection:
            connection.execute("CREATE TABLE t (id int PRIMARY KEY)")
            before = terms(cluster)
            for number in range(3):
                began_s = time.monotonic()
                os.kill(leader.info.pid, signal.SIGSTOP)
                threading.Timer(1.3, os.kill, (leader.info.pid, signal.SIGCONT)).start()
                connection.execute("INSERT INTO t VALUES (%s)", (number,))
                silent_us = (time.monotonic() - began_s) * 1e6 + HEARTBEAT_US
                after = terms(cluster)
                assert after == before or silent_us >= BUSY_US_MAX
                before = after
                # With one pause right after another, the node would be slow, and transfer its leases.
                wait_until(lambda: loop_lag_us(leader) < PUNCTUAL_US)
            leader.kill()
            connection.execute("INSERT INTO t VALUES (10)")
