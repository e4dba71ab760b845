"""Measures a node's start time, memory, idle cost and failover time, and inserts into the embedded database.

Run it as `python bench/cluster/run.py`. Missed goals are marked. `ratios.py` measures throughput.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import time

from bench.support.clusters import pids_of, temporary_cluster
from bench.support.postgres import program
from bench.support.processor import processor_ms
from bench.support.transactions import PGBENCH, load, run
from txndb.client import connect
from txndb.host.platform import resident_bytes_of
from txndb.tools.localcluster import LocalCluster

IDLE_S = 10.0
CLIENTS = 18
Row = tuple[str, str, str]


def process_rows(cluster: LocalCluster) -> list[Row]:
    """Measure the start time, idle processor use and memory of newly started nodes."""
    pids = pids_of(cluster.nodes)
    before_ms = processor_ms(pids)
    time.sleep(IDLE_S)
    idle = (processor_ms(pids) - before_ms) / 10 / IDLE_S
    start = max(node.info.start_s for node in cluster.nodes)
    return [
        row("node start to ready, s", start, 2, at_most=True),
        row("idle cluster, % of one core", idle, 5, at_most=True),
        memory_row("resident memory a node, just started, MB", cluster),
    ]


def memory_row(title: str, cluster: LocalCluster) -> Row:
    """Return a table row with the highest resident memory of any node."""
    memory = max(resident_bytes_of(node.info.pid) for node in cluster.nodes) / 1e6
    return row(title, memory, 150, at_most=True)


def row(title: str, value: float, floor: float, *, at_most: bool) -> Row:
    """Format a table row, and mark a value that misses the goal `floor`."""
    missed = value > floor if at_most else value < floor
    return (
        title,
        f"{number(value)}{' **missed**' if missed else ''}",
        f"{'<=' if at_most else '>='} {floor:,g}",
    )


def number(value: float) -> str:
    """Format a value with four significant digits, or as a whole number from 1,000 up."""
    return f"{value:,.0f}" if value >= 1000 else f"{value:.4g}"


def table(rows: list[Row], heading: str) -> str:
    """Format the rows as a Markdown table."""
    lines = [heading, "", "| Figure | txndb | Floor |", "|---|---|---|"]
    return "\n".join(lines + [f"| {' | '.join(cells)} |" for cells in rows]) + "\n"


def failover_row(seconds: float) -> Row:
    """Measure the time from killing a leader to the next commit by running `txndb demo`, and return the table row."""
    command = [sys.executable, "-m", "txndb.server", "demo", "--json", "--seconds", str(seconds)]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode not in (0, 1) or not done.stdout:
        raise SystemExit(f"the demo failed: {done.stderr.strip()}")
    result = json.loads(done.stdout)
    if not result["ok"]:
        raise SystemExit(f"the demo found a fault: {done.stdout}")
    title = "leader SIGKILL to next commit, s"
    return row(title, result["failover_gap_ms"] / 1000, 3, at_most=True)


def embedded_row(seconds: float) -> Row:
    """Measure the insert rate of an embedded in-memory database."""
    connection = connect(autocommit=True)
    cursor = connection.cursor()
    cursor.execute("CREATE TABLE bench_insert (id BIGINT PRIMARY KEY, value TEXT NOT NULL)")
    count, began_s = 0, time.perf_counter()
    while time.perf_counter() - began_s < seconds:
        cursor.execute("INSERT INTO bench_insert VALUES (%s, %s)", (count, "v" * 100))
        count += 1
    rate = count / (time.perf_counter() - began_s)
    connection.close()
    return row("embedded :memory: insert, /s", rate, 3000, at_most=False)


def measure(seconds: int) -> str:
    """Run all measurements, and return the table of results."""
    with temporary_cluster(3, ["--cache", "16MB"], replicated=False) as cluster:
        rows = process_rows(cluster)
        if program("pgbench") is not None:
            urls, workloads = [node.url for node in cluster.nodes], list(PGBENCH.values())
            load(urls[0], workloads)
            for workload in workloads:
                run(workload, urls, CLIENTS, seconds)
            rows.append(memory_row("resident memory a node, after pgbench's workloads, MB", cluster))
    rows += [failover_row(15), embedded_row(seconds)]
    return table(rows, f"Three nodes, {os.cpu_count()} cores, clients on the same machine.")


def main() -> None:
    """Run the benchmark and print the results."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=int, default=4)
    options = parser.parse_args()
    print(measure(options.seconds))


if __name__ == "__main__":
    main()
