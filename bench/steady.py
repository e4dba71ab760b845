"""Checks that a node does not slow down or grow under a steady load: `python bench/steady.py [--minutes N]`.

One node, which keeps old versions for a minute, runs a job queue and transfers between accounts at a fixed rate. The
amount of live data stays the same. For each interval, the benchmark reports the latencies, the node's processor time
and memory, and the mean sizes of its directories. It fails if a job is lost or the sum of the balances changes.
"""

from __future__ import annotations

import argparse
import time
from contextlib import suppress
from pathlib import Path
from random import Random
from statistics import mean, median, quantiles

import psycopg
from psycopg.rows import TupleRow
from support.clusters import temporary_cluster
from support.processor import processor_ms

from txndb.host.platform import resident_bytes_of
from txndb.tools.localcluster import LocalNode

ACCOUNTS = 10_000
WAITING_JOBS = 200
PAYLOAD_BYTES = 400
MB = 1024 * 1024
TABLES = f"""
    CREATE TABLE accounts (id int PRIMARY KEY, balance int, changed int);
    CREATE INDEX ON accounts (changed);
    CREATE TABLE jobs (id int PRIMARY KEY, run_at int, payload bytea);
    CREATE INDEX ON jobs (run_at);
    INSERT INTO accounts SELECT g, 0, 0 FROM generate_series(1, {ACCOUNTS}) g;
    INSERT INTO jobs SELECT g, g, '' FROM generate_series(1, {WAITING_JOBS}) g;
"""
HEADER = (
    "| Minute | Job, median ms | Job, p99 ms | Transfer, median ms | Transfer, p99 ms "
    "| Processor, ms a round | Memory, MB | Engine, MB | Raft log, MB |"
)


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


def directory_bytes(directory: Path) -> int:
    size = 0
    for path in directory.rglob("*"):
        with suppress(FileNotFoundError):  # The node has just deleted it.
            size += path.stat().st_size
    return size


def run_interval(node: LocalNode, workload: Workload, seconds: int, rate: int) -> str:
    """Run the workload for one interval, and return the cells of its table row."""
    began_s = time.monotonic()
    began_ms = processor_ms([node.info.pid])
    rounds = []
    sizes = []
    while (elapsed_s := time.monotonic() - began_s) < seconds:
        time.sleep(max(0, len(rounds) / rate - elapsed_s))
        rounds.append(workload.run_round())
        if len(sizes) < elapsed_s:
            sizes.append([directory_bytes(node.directory / "data" / name) for name in ("engine", "log")])
    cells = [f"{median(ms):.1f} | {quantiles(ms, n=100)[-1]:.1f}" for ms in zip(*rounds, strict=True)]
    cells.append(f"{(processor_ms([node.info.pid]) - began_ms) / len(rounds):.1f}")
    cells.append(f"{resident_bytes_of(node.info.pid) / MB:.0f}")
    cells += [f"{mean(samples) / MB:.0f}" for samples in zip(*sizes, strict=True)]
    workload.check()
    return " | ".join(cells)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--minutes", type=int, default=30)
    parser.add_argument("--interval", type=int, default=3, help="the minutes for each line of the report")
    parser.add_argument(
        "--rate", type=int, default=50, help="the rounds a second, each of three transactions"
    )
    options = parser.parse_args()
    print(HEADER, "|---" * 9 + "|", sep="\n")
    with (
        temporary_cluster(1, ["--limit", "versions=60s", "--memory", "512MB"]) as cluster,
        psycopg.connect(cluster.nodes[0].url, autocommit=True) as connection,
    ):
        workload = Workload(connection)
        for minute in range(options.interval, options.minutes + 1, options.interval):
            cells = run_interval(cluster.nodes[0], workload, 60 * options.interval, options.rate)
            print(f"| {minute} | {cells} |", flush=True)


if __name__ == "__main__":
    main()
