"""Compares the throughput of `txndb start --processes 2` with a single process, in alternating pgbench runs."""

from __future__ import annotations

import time
from collections import Counter
from contextlib import ExitStack
from functools import partial
from statistics import geometric_mean

import psycopg

from bench.support.clusters import temporary_cluster
from bench.support.pgbench import Workload
from bench.support.rounds import alternate, ratio_of
from bench.support.transactions import run

ROWS, CLIENTS, SECONDS, ROUNDS = 20_000, 64, 2, 5
RANGES = 5
"""With the system range, this gives each of two processes three ranges."""
SPREAD_TIMEOUT_S = 30
KEY = f"\\set id random(0, {ROWS - 2000})\n"
REPORT = (
    "SELECT id % 10, sum(balance), string_agg(upper(name), ',' ORDER BY name DESC) "
    "FROM accounts WHERE id BETWEEN :id AND :id + "
)
WORKLOADS = {
    "500 hashes, without a table": "SELECT sum(length(md5(i::text))) FROM generate_series(1, 500) i",
    "2,000 rows, grouped and sorted": REPORT + "1999 GROUP BY 1 ORDER BY 1",
    "200 rows, grouped and sorted": REPORT + "199 GROUP BY 1 ORDER BY 1",
    "point select": "SELECT balance FROM accounts WHERE id = :id",
    "single-row update": "UPDATE accounts SET balance = balance + 1 WHERE id = :id",
}


def count_leases(connection: psycopg.Connection[tuple[object, ...]]) -> list[int]:
    """Return how many of the table's ranges each process serves."""
    ranges = connection.execute("SHOW RANGES FROM TABLE accounts")
    return list(Counter(leaseholder for _, _, _, leaseholder, *_ in ranges).values())


def load(url: str, processes: int) -> None:
    """Load the table, and wait until its ranges are spread evenly over the processes."""
    with psycopg.connect(url, autocommit=True) as connection:
        connection.execute("CREATE TABLE accounts (id int PRIMARY KEY, balance int, name text)")
        connection.execute(
            f"INSERT INTO accounts SELECT i, 0, md5(i::text) FROM generate_series(0, {ROWS}) i"
        )
        for key in range(ROWS // RANGES, ROWS, ROWS // RANGES):
            connection.execute(f"ALTER TABLE accounts SPLIT AT VALUES ({key})")
        connection.execute("ANALYZE")
        deadline_s = time.monotonic() + SPREAD_TIMEOUT_S
        while len(counts := count_leases(connection)) < processes or max(counts) - min(counts) > 1:
            if time.monotonic() > deadline_s:
                raise SystemExit(f"The table's ranges did not spread evenly over the processes: {counts}.")
            time.sleep(0.2)


def throughput(statement: str, url: str, _turn: int) -> float:
    return run(Workload("", f"{KEY}{statement};\n"), [url], CLIENTS, SECONDS).per_second


def main() -> None:
    with ExitStack() as stack:
        urls = []
        for processes in (1, 2):
            cluster = stack.enter_context(temporary_cluster(1, ["--processes", str(processes)]))
            urls.append(cluster.nodes[0].url)
            load(urls[-1], processes)
        print("| Workload | One process, /s | Two processes, /s | Ratio |\n|---|---|---|---|")
        for title, statement in WORKLOADS.items():
            one, two = alternate(urls, ROUNDS, partial(throughput, statement))
            print(
                f"| {title} | {geometric_mean(one):,.0f} | {geometric_mean(two):,.0f} | {ratio_of(two, one):.2f} |",
                flush=True,
            )


if __name__ == "__main__":
    main()
