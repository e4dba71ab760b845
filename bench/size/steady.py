"""Checks that nodes do not slow down or grow under a steady load.

    python bench/size/steady.py [--nodes 3] [--minutes N]

The nodes keep old versions for a minute, and run a job queue and transfers between accounts at a fixed rate. Beside
these, clients reconnect, use temporary tables, replace partitions and take backups, and the last of several nodes
restarts. The amount of live data stays the same, and nothing is retried.

For each interval, the benchmark reports the latencies, and the resources of the nodes that never restart. It ends with
their growth from the second to the last quarter. It fails if a job is lost or the sum of the balances changes.
"""

from __future__ import annotations

import argparse
import os
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from random import Random
from statistics import mean, median, quantiles
from tempfile import TemporaryDirectory
from threading import Event

import psycopg
from psycopg.rows import TupleRow

from bench.support.clusters import pids_of, temporary_cluster
from bench.support.processor import processor_ms
from txndb.host.platform import resident_bytes_of
from txndb.tools.localcluster import LocalCluster, LocalNode

ACCOUNTS = 10_000
WAITING_JOBS = 200
PAYLOAD_BYTES = 400
MB = 1024 * 1024
KEPT_PARTITIONS = 5
NODE_OPTIONS = (
    "--limit=versions=60s",
    "--memory=512MB",
    "--cache=32MB",
    "--set=txndb.compatibility=postgres18",
)
"""The block cache is small enough to fill in the first quarter, after which all growth has another cause."""
TABLES = f"""
    CREATE TABLE accounts (id int PRIMARY KEY, balance int, changed int);
    CREATE INDEX ON accounts (changed);
    CREATE TABLE jobs (id int PRIMARY KEY, run_at int, payload bytea);
    CREATE INDEX ON jobs (run_at);
    CREATE TABLE events (period int, id bigserial, PRIMARY KEY (period, id)) PARTITION BY LIST (period);
    INSERT INTO accounts SELECT g, 0, 0 FROM generate_series(1, {ACCOUNTS}) g;
    INSERT INTO jobs SELECT g, g, '' FROM generate_series(1, {WAITING_JOBS}) g;
"""
LATENCIES = ("Job, median ms", "Job, p99 ms", "Transfer, median ms", "Transfer, p99 ms")
COSTS = ("Processor, ms a round", "Processor, relative to the client")
"""The client's work does not change, so the second figure leaves out most changes in the speed of the machine."""
SIZES = ("Memory, MB", "Engine, MB", "Raft log, MB", "Disk, MB", "File descriptors")


class Workload:
    """A client that adds a job, completes the oldest one, and makes a transfer in each round."""

    def __init__(self, connection: psycopg.Connection[TupleRow]) -> None:
        self._connection = connection
        self._rng = Random(1)
        self._round = 0
        connection.execute(TABLES)

    def run_round(self) -> tuple[float, float]:
        """Return how many milliseconds the completion of the job and the transfer took."""
        self._round += 1
        job = self._round + WAITING_JOBS
        self._connection.execute(
            "INSERT INTO jobs VALUES (%s, %s, %s)", (job, job, self._rng.randbytes(PAYLOAD_BYTES))
        )
        began_s = time.monotonic()
        self._complete_job()
        completed_s = time.monotonic()
        self._transfer()
        return 1000 * (completed_s - began_s), 1000 * (time.monotonic() - completed_s)

    def _complete_job(self) -> None:
        with self._connection.transaction():
            ((job,),) = self._connection.execute(
                "SELECT id FROM jobs ORDER BY run_at LIMIT 1 FOR UPDATE SKIP LOCKED"
            )
            self._connection.execute("DELETE FROM jobs WHERE id = %s", (job,))
        if job != self._round:
            raise SystemExit(f"The queue returned job {job} instead of job {self._round}.")

    def _transfer(self) -> None:
        with self._connection.transaction():
            for amount in (-10, 10):
                self._connection.execute(
                    "UPDATE accounts SET balance = balance + %s, changed = %s WHERE id = %s",
                    (amount, self._round, self._rng.randint(1, ACCOUNTS)),
                )

    def check(self) -> None:
        (totals,) = self._connection.execute("SELECT sum(balance), (SELECT count(*) FROM jobs) FROM accounts")
        if totals != (0, WAITING_JOBS):
            raise SystemExit(f"The sum of the balances and the number of jobs are {totals}.")


class Chores:
    """The rarer work of applications and operators, which runs in a thread of its own."""

    def __init__(self, cluster: LocalCluster, url: str, backups: str, restart_every_s: int) -> None:
        self.stopping = Event()
        self._cluster = cluster
        self._url = url
        self._backups = backups
        self._restart_every_s = restart_every_s

    def run(self) -> None:
        began_s = time.monotonic()
        second = 0
        while not self.stopping.wait(began_s + second - time.monotonic()):
            with psycopg.connect(self._url, autocommit=True) as connection:
                connection.execute("CREATE TEMP TABLE work (id serial PRIMARY KEY, v int CHECK (v >= 0))")
                connection.execute("INSERT INTO work (v) VALUES (%s)", (second,))
                if second % 10 == 0:
                    self._replace_partition(connection, second // 10)
                if second % 60 == 0:
                    target = "INTO LATEST IN" if second % 180 else "INTO"
                    connection.execute(f"BACKUP {target} '{self._backups}'")
            second += 1
            if len(self._cluster.nodes) > 1 and second % self._restart_every_s == self._restart_every_s // 3:
                self._cluster.nodes[-1].stop()
                self._cluster.restart(self._cluster.nodes[-1])

    def _replace_partition(self, connection: psycopg.Connection[TupleRow], period: int) -> None:
        connection.execute(f"CREATE TABLE events_{period} PARTITION OF events FOR VALUES IN ({period})")
        connection.execute("INSERT INTO events SELECT %s FROM generate_series(1, 100)", (period,))
        if period >= KEPT_PARTITIONS:
            connection.execute(f"DROP TABLE events_{period - KEPT_PARTITIONS}")


def directory_bytes(directory: Path) -> int:
    size = 0
    for path in directory.rglob("*"):
        with suppress(FileNotFoundError):  # The node has just deleted it.
            size += path.stat().st_size
    return size


def sizes_of(node: LocalNode) -> tuple[float, ...]:
    engine, log = (directory_bytes(node.directory / "data" / name) / MB for name in ("engine", "log"))
    descriptors = len(os.listdir(f"/proc/{node.info.pid}/fd"))
    return resident_bytes_of(node.info.pid) / MB, engine, log, engine + log, descriptors


def run_interval(nodes: list[LocalNode], workload: Workload, seconds: int, rate: int) -> list[float]:
    """Run the workload for one interval, and return the figures of its table row. Sizes are the means for a node."""
    began_s = time.monotonic()
    began_ms = processor_ms(pids_of(nodes))
    client_s = 0.0
    rounds = []
    sizes = []
    while (elapsed_s := time.monotonic() - began_s) < seconds:
        time.sleep(max(0, len(rounds) / rate - elapsed_s))
        round_began_s = time.thread_time()
        rounds.append(workload.run_round())
        client_s += time.thread_time() - round_began_s
        if len(sizes) < elapsed_s * len(nodes):
            sizes += map(sizes_of, nodes)
    used_ms = processor_ms(pids_of(nodes)) - began_ms
    workload.check()
    figures = [
        figure for ms in zip(*rounds, strict=True) for figure in (median(ms), quantiles(ms, n=100)[-1])
    ]
    return [*figures, used_ms / len(rounds), used_ms / client_s / 1000, *map(mean, zip(*sizes, strict=True))]


def print_row(*cells: object) -> None:
    print("|", " | ".join(map(str, cells)), "|", flush=True)


def print_growth(rows: list[list[float]]) -> None:
    if quarter := len(rows) // 4:
        ratios = [
            mean(column[-quarter:]) / mean(column[quarter : 2 * quarter])
            for column in zip(*rows, strict=True)
        ]
        print_row("Growth", *(f"{ratio - 1:+.0%}" for ratio in ratios))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--nodes", type=int, choices=(1, 3), default=1)
    parser.add_argument("--minutes", type=int, default=30)
    parser.add_argument(
        "--interval", type=int, default=3, help="the minutes for each line and for each restart"
    )
    parser.add_argument(
        "--rate", type=int, default=50, help="the rounds a second, each of three transactions"
    )
    options = parser.parse_args()
    titles = ("Minute", *LATENCIES, *COSTS, *SIZES)
    print_row(*titles)
    print_row(*["---"] * len(titles))
    with (
        TemporaryDirectory() as backups,
        temporary_cluster(options.nodes, NODE_OPTIONS) as cluster,
        psycopg.connect(cluster.nodes[0].url, autocommit=True) as connection,
        ThreadPoolExecutor(1) as pool,
    ):
        lasting = cluster.nodes[:2]
        workload = Workload(connection)
        chores = Chores(cluster, lasting[-1].url, backups, 60 * options.interval)
        running = pool.submit(chores.run)
        rows = []
        try:
            while len(rows) < options.minutes // options.interval and not running.done():
                rows.append(run_interval(lasting, workload, 60 * options.interval, options.rate))
                print_row(len(rows) * options.interval, *(f"{figure:.1f}" for figure in rows[-1]))
        finally:
            chores.stopping.set()
        running.result()
        print_growth(rows)


if __name__ == "__main__":
    main()
