"""Measures the processor time of DDL in a small and in a large catalog, on txndb and on PostgreSQL 15.

The time covers all server processes and excludes the client. After each temporary table is created, another session
repeats a prepared query, which shows whether the DDL forces that session to plan again.
"""

from __future__ import annotations

import argparse
import os
from collections.abc import Sequence

import psycopg
from support.clusters import pids_of, temporary_cluster
from support.postgres import find_postgres, temporary_postgres
from support.processor import processor_ms

SIZES = (100, 5000)
REPEATS = 40
FILL_BATCH = 100
GROWTH_MAX = 1.5
TIMES_POSTGRESQL_MAX = 4
COLUMNS = "(id int PRIMARY KEY, name text NOT NULL, amount numeric, created timestamptz)"
QUERY = "SELECT a.name, sum(b.amount) FROM t0 a JOIN t1 b USING (id) WHERE a.id = 1 GROUP BY a.name"
TITLES = ("CREATE TABLE", "CREATE TEMP TABLE and the next query")

Costs = dict[tuple[str, int], float]
"""The processor time of each measurement in milliseconds, keyed by its entry in `TITLES` and the number of tables."""


def postgresql_pids(connection: psycopg.Connection) -> list[int]:
    """Return PostgreSQL's backends and background processes, except autovacuum workers, which come and go."""
    query = "SELECT pid FROM pg_stat_activity WHERE backend_type <> 'autovacuum worker'"
    return [pid for (pid,) in connection.execute(query)]


def measure(url: str, sizes: Sequence[int], nodes: Sequence[int] = ()) -> Costs:
    """Grow the catalog to each size and measure DDL. `nodes` holds txndb's process ids, and is empty for PostgreSQL."""
    costs: Costs = {}
    tables = 0
    with psycopg.connect(url, autocommit=True) as ddl, psycopg.connect(url, autocommit=True) as other:
        ddl.execute(f"CREATE TEMP TABLE first {COLUMNS}")  # This also creates the session's schema.
        for size in sizes:
            while tables < size:
                batch = range(tables, min(size, tables + FILL_BATCH))
                ddl.execute(";".join(f"CREATE TABLE t{number} {COLUMNS}" for number in batch))
                tables = batch.stop
            other.execute(QUERY, prepare=True)
            pids = nodes or postgresql_pids(other)
            for title, temporary in zip(TITLES, ("", "TEMP"), strict=True):
                before_ms = processor_ms(pids)
                for number in range(tables, tables + REPEATS):
                    ddl.execute(f"CREATE {temporary} TABLE t{number} {COLUMNS}")
                    if temporary:
                        other.execute(QUERY, prepare=True)
                costs[title, size] = (processor_ms(pids) - before_ms) / REPEATS
                tables += REPEATS
    return costs


def ratio(value: float, limit: float) -> str:
    return f"{value:.1f}{' **missed**' if value > limit else ''}"


def report(ours: Costs, peer: Costs, sizes: Sequence[int]) -> list[str]:
    """Return the lines of a Markdown table."""
    small, large = sizes
    lines = [
        f"| Statement | Tables | txndb | PostgreSQL | Relative to PostgreSQL (goal: {TIMES_POSTGRESQL_MAX}) "
        f"| Relative to {small:,} tables (goal: {GROWTH_MAX}) |",
        "|---" * 6 + "|",
    ]
    for title in TITLES:
        for size in sizes:
            own_ms, peer_ms = ours[title, size], peer.get((title, size))
            cells = [title, f"{size:,}", f"{own_ms:.2f} ms"]
            cells += (
                [f"{peer_ms:.2f} ms", ratio(own_ms / peer_ms, TIMES_POSTGRESQL_MAX)] if peer_ms else ["–"] * 2
            )
            cells.append(ratio(own_ms / ours[title, small], GROWTH_MAX) if size == large else "–")
            lines.append(f"| {' | '.join(cells)} |")
    return lines


def main() -> None:
    """Run the benchmark and print the results."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--tables", type=int, nargs=2, default=SIZES, metavar=("SMALL", "LARGE"))
    parser.add_argument("--nodes", type=int, default=1, help="PostgreSQL is always a single server")
    options = parser.parse_args()
    if not 2 <= options.tables[0] <= options.tables[1] - 2 * REPEATS:
        parser.error(f"SMALL must be at least 2, and LARGE at least {2 * REPEATS} more")
    with temporary_cluster(options.nodes) as cluster:
        ours = measure(cluster.nodes[0].url, options.tables, pids_of(cluster.nodes))
    peer: Costs = {}
    if find_postgres() is not None:
        with temporary_postgres() as url:
            peer = measure(url, options.tables)
    print(
        f"txndb nodes: {options.nodes}, cores: {os.cpu_count()}; mean processor time of {REPEATS} statements.\n"
    )
    print("\n".join(report(ours, peer, options.tables)))


if __name__ == "__main__":
    main()
