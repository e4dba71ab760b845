"""Shows how evenly the nodes share the processor time of large queries: `python bench/queries/spread.py orders|tpch`.

The suite runs on PostgreSQL, on one node and on a cluster, and the answers are compared. The nodes share this machine's
cores, so the busiest node's processor time stands for the time that a query would take if each had its own machine. The
txndb tables have no secondary indexes. The exit status is 1 if an answer differs, or a query runs on rows.
"""

from __future__ import annotations

import argparse
import hashlib
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from statistics import geometric_mean
from typing import NamedTuple

import psycopg

from bench.queries.queries import Server
from bench.queries.suite import Query, Suite, Table
from bench.queries.tpch import tpch
from bench.support.clusters import pids_of, temporary_cluster
from bench.support.postgres import temporary_postgres
from bench.support.processor import processor_ms, settle

ROUNDS = 2
ORDERS_AT_SCALE_1 = 3_000_000
ORDER_QUERIES = {
    "join": "SELECT region, sum(total) FROM orders o JOIN customers c ON c.id = o.customer GROUP BY 1 ORDER BY 1",
    "join of wide rows": "SELECT region, max(note || name) FROM orders o JOIN customers c ON c.id = o.customer "
    "GROUP BY 1 ORDER BY 1",
    "many groups": "SELECT customer, sum(total) FROM orders GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT 10",
    "distinct": "SELECT count(DISTINCT note) FROM orders",
}


class Measurement(NamedTuple):
    node_ms: list[float]
    answer: list[list[bytes | None]]
    is_on_rows: bool


def orders(scale: float) -> Suite:
    """Return two tables, and queries that join, group and deduplicate them."""
    count = int(ORDERS_AT_SCALE_1 * scale)

    def csv(rows: int, line: Callable[[int, str], str]) -> Iterator[bytes]:
        for first in range(1, rows + 1, 1000):
            numbers = range(first, min(first + 1000, rows + 1))
            yield "".join(
                line(number, hashlib.md5(b"%d" % number).hexdigest()) for number in numbers
            ).encode()

    customers = Table(
        "customers",
        "id int PRIMARY KEY, region int NOT NULL, name text NOT NULL",
        partial(csv, count // 4, lambda number, text: f"{number},{number % 25},{text}\n"),
    )
    ordered = Table(
        "orders",
        "id int PRIMARY KEY, customer int NOT NULL, total int NOT NULL, note text NOT NULL",
        partial(
            csv,
            count,
            lambda number, text: f"{number},{number * 7919 % (count // 4) + 1},{number % 997},{text * 6}\n",
        ),
    )
    return Suite([customers, ordered], [], [Query(*query) for query in ORDER_QUERIES.items()], ())


def build_copies(server: Server, suite: Suite, urls: Sequence[str]) -> None:
    """Wait until every node has a columnar copy of every table, and is idle."""
    for table in suite.tables:
        server.connection.execute(f"ALTER TABLE {table.name} SET (columnar = on)")
    for url in urls:  # A node reads the catalog when it first runs a statement.
        with psycopg.connect(url) as connection:
            connection.execute(f"SELECT FROM {suite.tables[0].name} LIMIT 1")
    ready = "SELECT count(*) FROM txndb_internal.columnar_copies WHERE state = 'ready'"
    while server.connection.execute(ready).fetchone()[0] < len(server.pids) * len(suite.tables):
        time.sleep(2)
    settle(server.pids, quiet_s=2)


def measure(server: Server, query: Query) -> Measurement:
    """Run a query a few times, and return the round in which the busiest node did the least."""
    plan = server.connection.execute(f"EXPLAIN ANALYZE {query.text}").fetchall()
    is_on_rows = not any("Columnar Nodes" in line for (line,) in plan)
    rounds = []
    for _ in range(ROUNDS):
        before = [processor_ms([pid]) for pid in server.pids]
        answer = answer_of(server, query)
        rounds.append([processor_ms([pid]) - ms for pid, ms in zip(server.pids, before, strict=True)])
    return Measurement(min(rounds, key=max), answer, is_on_rows)


def answer_of(server: Server, query: Query) -> list[list[bytes | None]]:
    result = server.connection.execute(query.text).pgresult
    return [
        [result.get_value(row, column) for column in range(result.nfields)] for row in range(result.ntuples)
    ]


def on_txndb(suite: Suite, nodes: int, memory: str) -> list[Measurement]:
    with temporary_cluster(nodes, [f"--memory={memory}"]) as cluster:
        server = Server(cluster.nodes[0].url, pids_of(cluster.nodes))
        server.load(Suite(suite.tables, [], suite.queries, ()))
        build_copies(server, suite, [node.url for node in cluster.nodes])
        server.connection.execute(
            "SET CLUSTER SETTING rebalance = off"
        )  # Moves would add to the nodes' times.
        return [measure(server, query) for query in suite.queries]


def table_of(
    queries: Sequence[Query], answers: list, single: list[Measurement], spread: list[Measurement]
) -> tuple[str, bool]:
    """Return the results as a Markdown table, and whether all queries ran on copies and gave the expected answers."""
    lines = [
        f"| Query | One node | Busiest of {len(spread[0].node_ms)} nodes | Relative to one node | Share of all nodes |",
        "| --- " * 5 + "|",
    ]
    ratios = []
    is_right = True
    for query, answer, alone, shared in zip(queries, answers, single, spread, strict=True):
        busiest_ms = max(shared.node_ms)
        ratios.append(busiest_ms / alone.node_ms[0])
        faults = " **wrong answer**" * (not answer == alone.answer == shared.answer)
        faults += " **on rows**" * shared.is_on_rows
        is_right &= not faults
        lines.append(
            f"| {query.name} | {alone.node_ms[0]:,.0f} ms | {busiest_ms:,.0f} ms{faults} | {ratios[-1]:.2f} | "
            f"{100 * busiest_ms / sum(shared.node_ms):.0f} % |"
        )
    lines.append(f"| **geometric mean** | | | **{geometric_mean(ratios):.2f}** | |")
    return "\n".join(lines), is_right


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("suite", choices=("orders", "tpch"))
    parser.add_argument("--scale", type=float, default=1.0, help="orders has three million rows at scale 1")
    parser.add_argument("--nodes", type=int, default=5)
    parser.add_argument("--memory", default="1GB", help="the option --memory of each node")
    options = parser.parse_args()
    suite = (orders if options.suite == "orders" else tpch)(options.scale)
    with temporary_postgres() as url:
        peer = Server(url)
        peer.load(suite)
        answers = [answer_of(peer, query) for query in suite.queries]
    single, spread = (on_txndb(suite, nodes, options.memory) for nodes in (1, options.nodes))
    text, is_right = table_of(suite.queries, answers, single, spread)
    print(text)
    return 0 if is_right else 1


if __name__ == "__main__":
    sys.exit(main())
