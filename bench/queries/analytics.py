"""Benchmarks the side effects of columnar copies (the DuckDB copies of tables for analytics) on one node.

It measures how much they slow down transactions, and how quickly a long analytical query can be canceled.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from contextlib import suppress
from statistics import quantiles

import psycopg

from bench.support.clusters import temporary_cluster
from bench.support.processor import processor_ms, settle
from bench.support.transactions import WORKLOADS, execute, load, run
from txndb.tools.localcluster import LocalNode

REPORT = "SELECT aid % 1000, sum(abalance), avg(abalance), count(*) FROM pgbench_accounts GROUP BY 1"
ENDLESS = "SELECT sum((a.aid::bigint * b.aid) % 7) FROM pgbench_accounts a, pgbench_accounts b"
SECONDS = 10
TURNS = 8
TURN_S = 4


def connect(node: LocalNode) -> psycopg.Connection[tuple[object, ...]]:
    return psycopg.connect(node.url, autocommit=True, options="-c txndb.columnar=on")


def latency_during_reports(node: LocalNode) -> None:
    """Print the p99 latency of single-row SELECTs and UPDATEs while another session repeats an analytical query."""
    stop, reports = threading.Event(), []

    def report() -> None:
        with connect(node) as connection:
            while not stop.is_set():
                reports.append(connection.execute(REPORT).rowcount)

    thread = threading.Thread(target=report)
    thread.start()
    texts = {
        "select": "SELECT abalance FROM pgbench_accounts WHERE aid = %s",
        "update": "UPDATE pgbench_accounts SET abalance = abalance + 1 WHERE aid = %s",
    }
    times: dict[str, list[float]] = {name: [] for name in texts}
    with psycopg.connect(node.url, autocommit=True) as connection:
        end_s, key = time.monotonic() + SECONDS, 1
        while time.monotonic() < end_s:
            for name, text in texts.items():
                began_s, key = time.monotonic(), key * 7919 % 199_999 + 1
                connection.execute(text, [key])
                times[name].append(time.monotonic() - began_s)
    stop.set()
    thread.join()
    for name, latencies in times.items():
        p99_ms = quantiles(latencies, n=100)[-1] * 1000
        print(
            f"| p99 of a point {name} beside {len(reports) / SECONDS:.0f} reports a second | {p99_ms:.1f} ms | 20 ms |"
        )


def write_overhead(node: LocalNode, plain: LocalNode) -> None:
    """Print the processor time of an update with a columnar copy, relative to a node without a copy."""
    spent, counts = [processor_ms([server.info.pid]) for server in (node, plain)], [0, 0]
    for turn in range(2 * TURNS):
        counts[turn % 2] += run(WORKLOADS["update"], [(node, plain)[turn % 2].url], 18, TURN_S).count
    with connect(node) as connection:
        connection.execute("SELECT count(*) FROM pgbench_accounts")  # applies pending changes to the copy
    copy_ms, plain_ms = (
        (processor_ms([server.info.pid]) - before) / count
        for server, before, count in zip((node, plain), spent, counts, strict=True)
    )
    print(
        f"| processor time of an update, relative to a table without a copy | {copy_ms / plain_ms:.2f} | 1.1 |"
    )


def time_to_interrupt(
    node: LocalNode, name: str, end: Callable[[psycopg.Connection[tuple[object, ...]]], object]
) -> None:
    """Start a very long analytical query, call `end` a second later, and print how long the query then
    takes to fail.
    """
    with connect(node) as connection:
        timer = threading.Timer(1.0, end, [connection])
        began_s = time.monotonic()
        timer.start()
        with suppress(psycopg.OperationalError):
            connection.execute(ENDLESS)
        print(
            f"| time until {name} ends a report | {(time.monotonic() - began_s - 1) * 1000:.0f} ms | 500 ms |"
        )
        timer.join()


def main() -> None:
    with temporary_cluster(1) as copied, temporary_cluster(1) as plain:
        node, other = copied.nodes[0], plain.nodes[0]
        for server, option in ((node, "on"), (other, "off")):
            load(server.url, [WORKLOADS["update"]])
            execute(server.url, f"ALTER TABLE pgbench_accounts SET (columnar = {option})", "ANALYZE")
        settle([node.info.pid, other.info.pid], quiet_s=2)
        print("| Figure | Measured | Goal |\n|---|---|---|")
        write_overhead(node, other)
        latency_during_reports(node)
        time_to_interrupt(node, "a cancel", lambda connection: connection.cancel())
        time_to_interrupt(node, "SIGTERM", lambda _: node.stop())


if __name__ == "__main__":
    main()
