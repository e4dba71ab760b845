"""Compares the processor time of what applications send with PostgreSQL 18's: `python bench/applications/run.py`.

The operations of `operations.toml` are prepared, and run at two sizes. Those of `everyday.py` are not prepared. txndb
runs with `txndb.compatibility = postgres18`. On several nodes, each index is split into as many parts, and the calls go
to the nodes in turn. PostgreSQL is always a single server that does not flush.

A figure covers all processes of the servers, less their idle cost. The benchmark needs Linux, skips the operations on
vectors if PostgreSQL lacks pgvector, and fails if an answer or a changed table differs.
"""

from __future__ import annotations

import argparse
import re
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing
from pathlib import Path
from random import Random
from statistics import geometric_mean

from bench.applications.operations import Operation, draw_values, prepared_operations, unprepared_operations
from bench.applications.servers import Server
from bench.support.clusters import pids_of, temporary_cluster
from bench.support.postgres import find_postgres, temporary_postgres
from bench.support.rounds import alternate, mean_ratio_of, positive, ratio_of

POSTGRES_VERSION = 18
RATIO_MAX = 30.0
NODE_OPTIONS = ("--set=txndb.compatibility=postgres18", "--memory=2GB")

Costs = list[list[float]]
"""For each server, the mean cost of a call in each round. PostgreSQL comes first."""


def measure(servers: Sequence[Server], operation: Operation, rounds: int) -> Costs:
    """Run an operation on all servers. A first round fills the caches, and is not timed."""
    rng = Random(f"{operation.name} {operation.size}")
    calls = [[draw_values(rng, operation.size) for _ in range(operation.calls)] for _ in range(1 + rounds)]
    results = alternate(servers, len(calls), lambda server, turn: server.run_round(operation, calls[turn]))
    answers = [
        ([answers for _, answers in result], operation.check and server.digest(operation.check))
        for server, result in zip(servers, results, strict=True)
    ]
    if any(other != answers[0] for other in answers):
        raise SystemExit(f"txndb and PostgreSQL give different answers for {operation.name}")
    costs = [[spent_ms for spent_ms, _ in result[1:]] for result in results]
    means = " ".join(f"{geometric_mean(server_costs):8.2f}" for server_costs in costs)
    print(f"{operation.name:<42}{operation.size:>6} {means} ms", file=sys.stderr)
    return costs


def table(title: str, costs: dict[tuple[str, int], Costs], node_counts: Sequence[int]) -> Iterator[str]:
    """Yield a Markdown table with a line for each operation, in which a slash separates the sizes."""
    yield f"| {title} | Size | PostgreSQL, ms | " + " | ".join(f"Ratio, {n}-node" for n in node_counts) + " |"
    yield "|---" * (3 + len(node_counts)) + "|"
    sides = range(1, 1 + len(node_counts))
    for name in dict.fromkeys(name for name, _ in costs):
        by_size = {size: cost for (other, size), cost in costs.items() if other == name}
        cells = [name.replace("_", " "), " / ".join(map(str, by_size))]
        cells.append(" / ".join(f"{geometric_mean(cost[0]):.2f}" for cost in by_size.values()))
        for side in sides:
            ratios = [ratio_of(cost[side], cost[0]).mean for cost in by_size.values()]
            cells.append(
                " / ".join(f"{ratio:.1f}" for ratio in ratios) + " **missed**" * (max(ratios) > RATIO_MAX)
            )
        yield f"| {' | '.join(cells)} |"
    means = (mean_ratio_of((cost[side], cost[0]) for cost in costs.values()) for side in sides)
    yield "| geometric mean | | | " + " | ".join(f"{mean:.1f}" for mean in means) + " |\n"


def start_postgres(stack: ExitStack) -> Server:
    url = stack.enter_context(temporary_postgres(POSTGRES_VERSION, autovacuum=False))
    with closing(Server([url], [])) as asking:
        (directory,) = asking.connections[0].execute("SHOW data_directory").fetchone()
    return Server([url], [int(Path(directory, "postmaster.pid").read_text().split()[0])])


def start_txndb(stack: ExitStack, node_count: int) -> Server:
    nodes = stack.enter_context(temporary_cluster(node_count, NODE_OPTIONS)).nodes
    return Server([node.url for node in nodes], pids_of(nodes))


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--nodes", type=positive, nargs="+", default=[1, 3], help="the sizes of the clusters")
    parser.add_argument("--only", default="", help="a regular expression for the names of the operations")
    parser.add_argument("--rounds", type=positive, default=3)
    options = parser.parse_args()
    if find_postgres(POSTGRES_VERSION) is None:
        raise SystemExit(f"PostgreSQL {POSTGRES_VERSION}'s server is not installed.")
    with ExitStack() as stack:
        servers = [start_postgres(stack), *(start_txndb(stack, count) for count in options.nodes)]
        extension = (
            servers[0].connections[0].execute("SELECT FROM pg_available_extensions WHERE name = 'vector'")
        )
        for server in servers:
            stack.callback(server.close)
            server.load(with_vectors=extension.rowcount == 1)
        for server in servers:
            server.measure_idle_cost()
        for title, operations in (
            ("Prepared", prepared_operations()),
            ("Unprepared", unprepared_operations()),
        ):
            costs = {
                (operation.name, operation.size): measure(servers, operation, options.rounds)
                for operation in operations
                if re.search(options.only, operation.name)
                and (extension.rowcount or not operation.name.startswith("vector"))
            }
            if costs:
                print("\n".join(table(title, costs, options.nodes)))


if __name__ == "__main__":
    main()
