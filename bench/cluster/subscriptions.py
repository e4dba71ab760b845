"""Measures a subscription on three nodes: `python bench/cluster/subscriptions.py`.

PostgreSQL runs pgbench's TPC-B transactions while the subscription is disabled. The time to apply that backlog is then
compared with the rate at which the same cluster runs these transactions for clients.
"""

from __future__ import annotations

import argparse
import time

import psycopg

from bench.support.clusters import pids_of, temporary_cluster
from bench.support.postgres import temporary_postgres
from bench.support.processor import settle
from bench.support.transactions import WORKLOADS, execute, load, run
from bench.transactions.ratios import CLIENTS
from txndb.tools.localcluster import LocalNode

SPEEDUP_MIN = 2.0
POLL_S = 0.1
TABLES = "pgbench_accounts, pgbench_branches, pgbench_tellers, pgbench_history"


def seconds_until(url: str, statement: str, condition: str) -> float:
    """Run a statement, and measure the time until a condition on the subscription holds."""
    with psycopg.connect(url, autocommit=True) as connection:
        started_s = time.monotonic()
        connection.execute(statement.encode())
        query = f"SELECT {condition}, error FROM txndb_internal.subscriptions".encode()
        while True:
            ((is_done, error),) = connection.execute(query).fetchall()
            if error:
                raise SystemExit(f"the subscription has failed: {error}")
            if is_done:
                return time.monotonic() - started_s
            time.sleep(POLL_S)


def measure_applying(source: str, nodes: list[LocalNode], seconds: int) -> None:
    workload = WORKLOADS["tpcb"]
    target = nodes[0].url
    for url in (source, target):
        load(url, [workload])
    execute(source, "CREATE PUBLICATION everything FOR ALL TABLES")
    execute(target, f"TRUNCATE {TABLES}")
    subscribe = f"CREATE SUBSCRIPTION bench CONNECTION '{source}' PUBLICATION everything"
    print(f"The initial copy takes {seconds_until(target, subscribe, 'tables_copied = tables'):.1f} s.")
    execute(target, "ALTER SUBSCRIPTION bench DISABLE", "ANALYZE")
    backlog = run(workload, [source], CLIENTS, seconds).count
    execute(source, "INSERT INTO notes VALUES (0, 'the end')")
    settle(pids_of(nodes), quiet_s=1, bound_s=20)
    applied = backlog / seconds_until(target, "ALTER SUBSCRIPTION bench ENABLE", "EXISTS (TABLE notes)")
    execute(target, "DROP SUBSCRIPTION bench")
    served = run(workload, [node.url for node in nodes], CLIENTS, seconds).per_second
    print(
        f"The subscription applies {applied:,.0f} transactions a second, and {CLIENTS} clients run {served:,.0f}: "
        f"{applied / served:.1f} times as many (goal: {SPEEDUP_MIN})."
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=int, default=10)
    options = parser.parse_args()
    with temporary_postgres() as source, temporary_cluster(3) as cluster:
        measure_applying(source, cluster.nodes, options.seconds)


if __name__ == "__main__":
    main()
