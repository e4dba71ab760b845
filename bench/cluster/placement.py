"""Measures how a cluster of real processes repairs itself, grows and shrinks."""

from __future__ import annotations

import argparse
import asyncio
import math
import os
import signal
import statistics
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import count, pairwise
from pathlib import Path

import txndb
from bench.support.clusters import pids_of, temporary_cluster
from bench.support.processor import processor_ms
from txndb.tools.demo import Demo
from txndb.tools.grow import SPLITS, NodeLoad, is_even
from txndb.tools.localcluster import LocalCluster, LocalNode

Lines = Iterator[tuple[str, str, str]]
WINDOW_S = 2.0


def sql(node: LocalNode, *statements: str) -> list:
    with txndb.connect(node.url, autocommit=True) as conn:
        cursor = [conn.execute(statement) for statement in statements][-1]
        return cursor.fetchall() if cursor.description else []


def wait_until(done: Callable[[], object], timeout_s: float = 300.0) -> float:
    """Poll until `done` returns a true value, and return the elapsed seconds."""
    began_s = time.monotonic()
    while not done():
        if time.monotonic() - began_s > timeout_s:
            raise TimeoutError
        time.sleep(0.25)
    return time.monotonic() - began_s


def node_loads(node: LocalNode) -> list[NodeLoad]:
    return [
        NodeLoad(*row) for row in sql(node, f"SELECT {', '.join(NodeLoad._fields)} FROM txndb_internal.nodes")
    ]


def create_table(node: LocalNode, rows: int, ranges: int) -> None:
    sql(node, "CREATE TABLE t (k int PRIMARY KEY, v text)")
    for cut in range(rows // ranges, rows, rows // ranges):
        sql(node, f"ALTER TABLE t SPLIT AT VALUES ({cut})")
    sql(node, f"INSERT INTO t SELECT i, md5(i::text) FROM generate_series(1, {rows}) i")


@contextmanager
def committing(node: LocalNode) -> Iterator[list[float]]:
    """Update one row repeatedly in a thread. Yield a growing list of the times at which commits were acknowledged."""
    times: list[float] = []
    stop = threading.Event()

    def work() -> None:
        with txndb.connect(node.url, autocommit=True) as conn:
            for number in count():
                conn.execute("UPDATE t SET v = %s WHERE k = 1", (str(number),))
                times.append(time.monotonic())
                if stop.wait(0.002):
                    return

    thread = threading.Thread(target=work)
    thread.start()
    try:
        wait_until(lambda: times)
        yield times
        assert thread.is_alive(), "the client has failed"
    finally:
        stop.set()
        thread.join()


def longest_gap(times: list[float]) -> float:
    return max(later - earlier for earlier, later in pairwise(times))


def repair(cluster: LocalCluster) -> Lines:
    first, victim = cluster.nodes[:2]
    sql(first, "SET CLUSTER SETTING node_dead_after = '5s'", "SET CLUSTER SETTING rebalance = off")
    create_table(first, 100_000, 10)
    cluster.add()
    victim.kill()
    taken_s = wait_until(lambda: not node_loads(first)[victim.info.node - 1].replicas) - 5
    yield (
        "a lost node's 100,000 rows in 10 ranges are replaced, after `node_dead_after`",
        f"{taken_s:.1f} s",
        "<= 60",
    )


def grow(cluster: LocalCluster) -> Lines:
    first, lines = cluster.nodes[0], []

    def measure_change(demo: Demo, action: Callable[[], object]) -> tuple[float, float]:
        """Run `action`, a change of the cluster's size, and measure its effect on the running bank transfers.

        Return its duration in seconds, and the lowest throughput during it as a fraction of the median throughput
        before it.
        """

        def window() -> int:
            before = demo.tally.transfers
            time.sleep(WINDOW_S)
            return demo.tally.transfers - before

        usual = statistics.median(window() for _ in range(5))
        with ThreadPoolExecutor(1) as pool:
            began_s, work, windows = time.monotonic(), pool.submit(action), []
            while not work.done():
                windows.append(window())
            work.result()
        return time.monotonic() - began_s, min(*windows, window()) / usual

    def join() -> None:
        cluster.add(), cluster.add()
        wait_until(lambda: is_even(node_loads(first)))

    def leave() -> None:
        command = [str(Path(sys.executable).with_name("txndb")), "node", "decommission", "--url", first.url]
        subprocess.run([*command, str(cluster.nodes[1].info.node)], check=True, capture_output=True)
        cluster.nodes.pop(1).stop()

    def story(demo: Demo) -> None:
        wait_until(lambda: is_even(node_loads(first)))
        taken_s, share = measure_change(demo, join)
        lines.append(
            ("3 → 5 nodes under transfers: replicas and leases within ±1", f"{taken_s:.0f} s", "<= 120")
        )
        lines.append(("the slowest 2 s meanwhile, of the throughput before", f"{share:.0%}", ">= 50%"))
        lines.append(
            (
                "a node with clients is decommissioned under transfers",
                f"{measure_change(demo, leave)[0]:.0f} s",
                "–",
            )
        )

    demo = Demo(cluster, math.inf, kill=False, story=lambda it: asyncio.to_thread(story, it), splits=SPLITS)
    result = asyncio.run(demo.run(lambda _: None))
    assert result.ok, result
    yield from lines
    yield "commits left in doubt by that", str(result.ambiguous + result.resolved), "0"


def move(cluster: LocalCluster) -> Lines:
    first = cluster.nodes[0]
    sql(first, "ALTER RANGE default CONFIGURE ZONE USING range_max_bytes = '2GB'")
    create_table(first, 1, 1)
    with txndb.connect(first.url, autocommit=True) as conn:
        for low in range(2, 512 * 1024, 8192):
            rows = [f"{k}\t{os.urandom(512).hex()}\n".encode() for k in range(low, low + 8192)]
            conn.copy_in("COPY t FROM STDIN", rows)
    assert len(sql(first, "SHOW RANGES FROM TABLE t")) == 1
    gateway = cluster.add()
    with committing(gateway) as times:
        sql(first, "ALTER NODE 3 DECOMMISSION")
        taken_s = wait_until(lambda: not node_loads(first)[2].replicas)
    yield "a range of 512 MB moves", f"{taken_s:.0f} s", "–"
    yield "the longest gap between its commits meanwhile", f"{longest_gap(times):.2f} s", "< 1"


def idle(cluster: LocalCluster) -> Lines:
    first = cluster.nodes[0]
    create_table(first, 1000, 1000)
    wait_until(lambda: min(load.leases for load in node_loads(first)) > 300)
    time.sleep(75)  # wait for the first round of garbage collection
    before_ms = processor_ms(pids_of(cluster.nodes))
    time.sleep(60)
    yield (
        "1,000 idle ranges, all three nodes",
        f"{(processor_ms(pids_of(cluster.nodes)) - before_ms) / 60_000:.1%} of a core",
        "<= 5%",
    )
    for node in cluster.nodes:
        node.kill()
    began_s = time.monotonic()
    for node in cluster.nodes:
        node.spawn()
    for node in cluster.nodes:
        node.wait_ready()
    assert sql(first, "SELECT count(*) FROM t") == [(1000,)]
    yield (
        "all three restarted, until each of these ranges has answered",
        f"{time.monotonic() - began_s:.1f} s",
        "<= 10",
    )


def freeze(cluster: LocalCluster) -> Lines:
    gateway, _, victim = cluster.nodes
    create_table(gateway, 1000, 1000)
    wait_until(lambda: min(load.leases for load in node_loads(gateway)) > 300)

    def scan_idle_ranges_s(*, is_frozen: bool) -> float:
        time.sleep(15)  # the ranges become quiescent
        if is_frozen:
            os.kill(victim.info.pid, signal.SIGSTOP)
        began_s = time.monotonic()
        assert sql(gateway, "SELECT count(*) FROM t") == [(1000,)]
        return time.monotonic() - began_s

    usual_s = scan_idle_ranges_s(is_frozen=False)
    yield "a scan of 1,000 idle ranges", f"{usual_s:.1f} s", "–"
    try:
        frozen_s = scan_idle_ranges_s(is_frozen=True)
    finally:
        os.kill(victim.info.pid, signal.SIGCONT)
    yield "its delay if the leader of a third of them has just frozen", f"{frozen_s - usual_s:.1f} s", "<= 2"


def failover(cluster: LocalCluster) -> Lines:
    create_table(cluster.nodes[0], 1, 1)
    gaps = []
    for _ in range(20):
        leader = sql(cluster.nodes[0], "SHOW RANGES FROM TABLE t")[0][3]
        victim, gateway, _ = sorted(cluster.nodes, key=lambda node: node.info.node != leader)
        with committing(gateway) as times:
            victim.kill()
            wait_until(lambda enough=len(times) + 10: len(times) > enough)
        gaps.append(longest_gap(times))
        cluster.restart(victim)
    yield "leader killed with SIGKILL: the longest gap of 20", f"{max(gaps):.2f} s", "<= 1.5"


def main() -> None:
    """Run the benchmark and print the results."""
    measures = {measure.__name__: measure for measure in (repair, grow, move, idle, freeze, failover)}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", nargs="+", choices=measures, default=list(measures))
    options = parser.parse_args()
    print(f"{os.cpu_count()} cores, clients on the same machine.\n")
    print("| Figure | Measured | Floor |\n|---|---|---|")
    for name in options.only:
        with temporary_cluster(3) as cluster:
            for line in measures[name](cluster):
                print(f"| {' | '.join(line)} |", flush=True)


if __name__ == "__main__":
    main()
