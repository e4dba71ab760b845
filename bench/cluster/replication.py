"""Measures logical replication on three nodes: `python bench/cluster/replication.py`.

Two clusters take turns to run single-row updates. One of them publishes its tables to `pg_recvlogical`. The delay of
changes is then measured under the same load, from each commit timestamp to the arrival of its last line.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import datetime
from statistics import median, quantiles
from typing import IO

from bench.support.clusters import pids_of, temporary_cluster
from bench.support.postgres import program
from bench.support.processor import processor_ms, settle
from bench.support.transactions import WORKLOADS, execute, load, run
from bench.transactions.ratios import CLIENTS
from txndb.tools.localcluster import LocalNode

COST_MAX = 0.15
DELAY_MAX_S = 0.5
IDLE_RANGES = 100
IDLE_S = 5


@contextmanager
def consumer(url: str, plugin: str, *options: str) -> Iterator[IO[str]]:
    """Stream a new slot, and yield the output if it is text."""
    execute(url, f"SELECT pg_create_logical_replication_slot('{plugin}', '{plugin}')")
    command = [
        str(program("pg_recvlogical")),
        "-d",
        url,
        "-S",
        plugin,
        "--start",
        "--no-loop",
        "-s",
        "1",
        "-F",
        "1",
    ]
    command += [
        "-f",
        os.devnull if plugin == "pgoutput" else "-",
        *(f"--option={option}" for option in options),
    ]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        try:
            yield process.stdout
            if process.poll() is not None:
                raise SystemExit("pg_recvlogical has ended early")
        finally:
            process.kill()


def write(nodes: list[LocalNode], workload: str, seconds: int) -> tuple[float, float]:
    """Return the throughput, and the nodes' processor time for each transaction, including its delivery."""
    before_ms = processor_ms(pids_of(nodes))
    outcome = run(WORKLOADS[workload], [node.url for node in nodes], CLIENTS, seconds)
    time.sleep(DELAY_MAX_S)
    return outcome.per_second, (processor_ms(pids_of(nodes)) - before_ms) / outcome.count


def measure_cost(plain: list[LocalNode], publisher: list[LocalNode], options: argparse.Namespace) -> None:
    pairs = [
        [write(nodes, options.workload, options.seconds) for nodes in (plain, publisher)]
        for _ in range(options.rounds)
    ]
    loss = 1 - median(with_slot[0] / without[0] for without, with_slot in pairs)
    extra = median(with_slot[1] / without[1] for without, with_slot in pairs) - 1
    print(
        f"A slot costs {loss:.0%} of the throughput (goal: {COST_MAX:.0%}), and adds {extra:.0%} of processor time."
    )


def measure_idle(plain: list[LocalNode], publisher: list[LocalNode]) -> None:
    points = ", ".join(f"({number})" for number in range(1, IDLE_RANGES))
    for nodes in (plain, publisher):
        execute(nodes[0].url, f"ALTER TABLE notes SPLIT AT VALUES {points}")
    time.sleep(2 * IDLE_S)  # The new ranges become quiescent.
    before = [processor_ms(pids_of(nodes)) for nodes in (plain, publisher)]
    time.sleep(IDLE_S)
    without, with_slot = (
        (processor_ms(pids_of(nodes)) - before_ms) / (1000 * IDLE_S)
        for nodes, before_ms in zip((plain, publisher), before, strict=True)
    )
    print(
        f"With {IDLE_RANGES} idle ranges, the nodes use {without:.0%} of a core, and {with_slot:.0%} with a slot."
    )


def commit_delays(lines: IO[str]) -> list[float]:
    delays = []
    for line in lines:
        if "the end" in line:
            break
        if line.startswith("COMMIT"):
            committed = datetime.fromisoformat(line.partition("(at ")[2].rstrip(")\n"))
            delays.append(time.time() - committed.timestamp())
    return delays


def measure_delay(nodes: list[LocalNode], options: argparse.Namespace) -> None:
    with ThreadPoolExecutor() as pool, consumer(nodes[-1].url, "test_decoding", "include-timestamp") as lines:
        reading = pool.submit(commit_delays, lines)
        rate, _ = write(nodes, options.workload, 5 * options.seconds)
        execute(nodes[0].url, "INSERT INTO notes VALUES (0, 'the end')")
        percentiles = quantiles(reading.result(), n=100)
    print(
        f"At {rate:,.0f} transactions a second, a change arrives after {percentiles[49]:.2f} s in the median, "
        f"and {percentiles[98]:.2f} s at p99 (goal: {DELAY_MAX_S} s)."
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--workload", default="update", choices=("update", "insert", "tpcb", "hot"))
    parser.add_argument("--seconds", type=int, default=2)
    parser.add_argument("--rounds", type=int, default=9)
    options = parser.parse_args()
    with temporary_cluster(3) as first, temporary_cluster(3) as second:
        plain, publisher = first.nodes, second.nodes
        for nodes in (plain, publisher):
            load(nodes[0].url, [WORKLOADS[options.workload]])
        execute(publisher[0].url, "CREATE PUBLICATION everything FOR ALL TABLES")
        settle(pids_of(plain + publisher), quiet_s=1, bound_s=20)
        with consumer(publisher[-1].url, "pgoutput", "proto_version=1", "publication_names=everything"):
            measure_cost(plain, publisher, options)
            measure_idle(plain, publisher)
        measure_delay(publisher, options)


if __name__ == "__main__":
    main()
