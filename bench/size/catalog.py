"""Measures the processor time of DDL in a small and in a large catalog, on txndb and on PostgreSQL 15.

The time covers all server processes and excludes the client. After each temporary table is created, another session
repeats a prepared query, which shows whether the DDL forces that session to plan again.
"""

from __future__ import annotations

import argparse
import os
from collections.abc import Sequence
from contextlib import ExitStack, closing
from statistics import fmean

import psycopg

from bench.support.clusters import pids_of, temporary_cluster
from bench.support.postgres import find_postgres, temporary_postgres
from bench.support.processor import processor_ms
from bench.support.rounds import alternate, ratio_of

SIZES = (100, 5000)
ROUNDS = 4
STATEMENTS_PER_ROUND = 10
REPEATS = ROUNDS * STATEMENTS_PER_ROUND
FILL_BATCH = 100
GROWTH_MAX = 1.5
TIMES_POSTGRESQL_MAX = 4
COLUMNS = "(id int PRIMARY KEY, name text NOT NULL, amount numeric, created timestamptz)"
QUERY = "SELECT a.name, sum(b.amount) FROM t0 a JOIN t1 b USING (id) WHERE a.id = 1 GROUP BY a.name"
TITLES = ("CREATE TABLE", "CREATE TEMP TABLE and the next query")

Costs = dict[tuple[str, int], list[list[float]]]
"""The milliseconds of each server in each round, keyed by an entry in `TITLES` and the number of tables."""


def postgresql_pids(connection: psycopg.Connection) -> list[int]:
    """Return PostgreSQL's backends and background processes, except autovacuum workers, which come and go."""
    query = "SELECT pid FROM pg_stat_activity WHERE backend_type <> 'autovacuum worker'"
    return [pid for (pid,) in connection.execute(query)]


class Server:
    """Two sessions of a server. `nodes` holds txndb's process ids, and is empty for PostgreSQL."""

    def __init__(self, url: str, nodes: Sequence[int] = ()) -> None:
        self._ddl = psycopg.connect(url, autocommit=True)
        self._other = psycopg.connect(url, autocommit=True)
        self._nodes = nodes
        self._tables = 0
        self._ddl.execute(f"CREATE TEMP TABLE first {COLUMNS}")  # This also creates the session's schema.

    def grow(self, size: int) -> None:
        while self._tables < size:
            batch = range(self._tables, min(size, self._tables + FILL_BATCH))
            self._ddl.execute(";".join(f"CREATE TABLE t{number} {COLUMNS}" for number in batch))
            self._tables = batch.stop
        self._other.execute(QUERY, prepare=True)

    def run_round(self, temporary: str) -> float:
        """Create some tables, and return the mean processor time in milliseconds."""
        pids = self._nodes or postgresql_pids(self._other)
        before_ms = processor_ms(pids)
        for _ in range(STATEMENTS_PER_ROUND):
            self._ddl.execute(f"CREATE {temporary} TABLE t{self._tables} {COLUMNS}")
            self._tables += 1
            if temporary:
                self._other.execute(QUERY, prepare=True)
        return (processor_ms(pids) - before_ms) / STATEMENTS_PER_ROUND

    def close(self) -> None:
        self._ddl.close()
        self._other.close()


def measure(servers: Sequence[Server], sizes: Sequence[int]) -> Costs:
    """Grow the catalogs to each size, and measure DDL on the servers in turns."""
    lasting, temporary = TITLES
    costs: Costs = {}
    for size in sizes:
        for server in servers:
            server.grow(size)
        costs[lasting, size] = alternate(servers, ROUNDS, lambda server, _: server.run_round(""))
        costs[temporary, size] = alternate(servers, ROUNDS, lambda server, _: server.run_round("TEMP"))
    return costs


def verdict(value: float, limit: float) -> str:
    return " **missed**" if value > limit else ""


def report(costs: Costs, sizes: Sequence[int]) -> list[str]:
    """Return the lines of a Markdown table."""
    small, large = sizes
    lines = [
        f"| Statement | Tables | txndb | PostgreSQL | Relative to PostgreSQL (goal: {TIMES_POSTGRESQL_MAX}) "
        f"| Relative to {small:,} tables (goal: {GROWTH_MAX}) |",
        "|---" * 6 + "|",
    ]
    for title in TITLES:
        for size in sizes:
            own_ms, *peers = costs[title, size]
            cells = [title, f"{size:,}", f"{fmean(own_ms):.2f} ms"]
            if peers:
                (peer_ms,) = peers
                missed = verdict(sum(own_ms) / sum(peer_ms), TIMES_POSTGRESQL_MAX)
                cells += [f"{fmean(peer_ms):.2f} ms", f"{ratio_of(own_ms, peer_ms):.1f}{missed}"]
            else:
                cells += ["–", "–"]
            growth = sum(own_ms) / sum(costs[title, small][0])
            cells.append(f"{growth:.1f}{verdict(growth, GROWTH_MAX)}" if size == large else "–")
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
    with temporary_cluster(options.nodes) as cluster, ExitStack() as stack:
        servers = [stack.enter_context(closing(Server(cluster.nodes[0].url, pids_of(cluster.nodes))))]
        if find_postgres() is not None:
            url = stack.enter_context(temporary_postgres())
            servers.append(stack.enter_context(closing(Server(url))))
        costs = measure(servers, options.tables)
    print(
        f"txndb nodes: {options.nodes}, cores: {os.cpu_count()}; mean processor time of {REPEATS} statements.\n"
    )
    print("\n".join(report(costs, options.tables)))


if __name__ == "__main__":
    main()
