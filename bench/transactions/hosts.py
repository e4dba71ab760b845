"""Measures a cluster as on several hosts: `python bench/transactions/hosts.py`.

A proxy adds a round trip of 1 ms between the nodes, and between PostgreSQL's primary and its standbys. Clients connect
directly. Three clusters run in turns: one whose nodes share a clock, and two whose nodes report a clock error of 1 ms
and 10 ms under a cluster-wide bound of 50 ms.
"""

from __future__ import annotations

import argparse
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from statistics import geometric_mean

from bench.support.clusters import temporary_cluster
from bench.support.delay import delayed
from bench.support.postgres import postgresql
from bench.support.processor import settle
from bench.support.rounds import positive, ratio_of
from bench.support.transactions import (
    SPLIT,
    TPCC,
    TPCC_CLIENTS,
    WORKLOADS,
    check_tpcc,
    execute,
    load,
    rates_in_turns,
)
from txndb.tools.localcluster import HOST, LocalCluster, LocalNode, free_port

ROUND_TRIP_S = 0.001
BOUND_US = 50_000
ERRORS_US = (0, 1_000, 10_000)
CLIENTS = 18
CASES = (
    *((name, TPCC_CLIENTS) for name in TPCC),
    ("update", 1),
    ("update", CLIENTS),
    ("tpcb", CLIENTS),
    ("transfer", 1),
    ("transfer", CLIENTS),
)
TPCC_ROUND_FACTOR = 4
"""TPC-C's rounds are this many times as long, because its rare and costly transactions make short rounds uneven."""
SHARE_AT_1_MS_MIN = 0.8
"""The goal for updates and transfers at an error of 1 ms, as a share of their throughput with a shared clock."""
WAIT_AT_10_MS_MAX = 1.3
"""The goal for the latency of an update with 18 clients at an error of 10 ms, relative to that with one client."""

Results = dict[tuple[str, int], list[list[float]]]
"""For each case, the throughput of each system in each round."""


@contextmanager
def cluster(error_us: int) -> Iterator[list[LocalNode]]:
    """Run three nodes behind delaying proxies. A cluster keeps the bound of its first start, so it is started twice."""
    with ExitStack() as stack:
        ports = [free_port() for _ in range(3)]
        addresses = [f"{HOST}:{stack.enter_context(delayed(port, ROUND_TRIP_S))}" for port in ports]

        def define_node(cluster: LocalCluster, number: int) -> LocalNode:
            return cluster.define_node(rpc=f"{HOST}:{ports[number - 1]}", advertise=addresses[number - 1])

        def clock(reported_us: int) -> list[str]:
            return ["--clock", f"fixed:{reported_us}" if error_us else "auto"]

        first = stack.enter_context(temporary_cluster(3, clock(BOUND_US), define_node=define_node))
        first.close()
        second = LocalCluster(first.directory, 0, clock(error_us))
        stack.callback(second.kill)
        for number in (1, 2, 3):
            second.spawn(define_node(second, number))
        for node in second.nodes:
            node.wait_ready()
        yield second.nodes


def measure(options: argparse.Namespace) -> Results | None:
    """Return each case's throughput at each of the errors and on PostgreSQL, or None if that is not installed."""
    with ExitStack() as stack:
        peer = stack.enter_context(postgresql(round_trip_s=ROUND_TRIP_S))
        if peer is None:
            return None
        clusters = [stack.enter_context(cluster(error_us)) for error_us in ERRORS_US]
        sides = [*([node.url for node in nodes] for nodes in clusters), [peer] * 3]
        for urls in sides:
            load(urls[0], [WORKLOADS[name] for name, _ in CASES])
        results = {}
        is_split = False
        for name, clients in CASES:
            workload = WORKLOADS[name]
            if workload.split and not is_split:
                is_split = True
                for nodes in clusters:
                    execute(nodes[0].url, SPLIT)
            settle([node.info.pid for nodes in clusters for node in nodes], quiet_s=1, bound_s=15)
            seconds = options.seconds * (TPCC_ROUND_FACTOR if workload.is_tpcc else 1)
            rates = rates_in_turns(workload, sides, clients, options.rounds, seconds)
            results[name, clients] = rates
            print(name, clients, [round(geometric_mean(side)) for side in rates], file=sys.stderr, flush=True)
        for urls in sides:
            check_tpcc(urls[0])
        return results


def format_results(results: Results) -> str:
    lines = [
        "| Workload, /s | Clients | Shared clock | Error of 1 ms | Error of 10 ms | PostgreSQL | 1 ms / shared "
        "| 1 ms / PostgreSQL |",
        "| --- " * 8 + "|",
    ]
    for (name, clients), rates in results.items():
        share = ratio_of(rates[1], rates[0])
        missed = " **missed**" if name in ("update", "transfer") and share.mean < SHARE_AT_1_MS_MIN else ""
        cells = " | ".join(f"{geometric_mean(side):,.0f}" for side in rates)
        lines.append(
            f"| {WORKLOADS[name].title} | {clients} | {cells} | {share:.2f}{missed} "
            f"| {ratio_of(rates[1], rates[-1]):.2f} |"
        )
    alone_ms = 1000 / geometric_mean(results["update", 1][2])
    together_ms = 1000 * CLIENTS / geometric_mean(results["update", CLIENTS][2])
    missed = " **missed**" if together_ms > WAIT_AT_10_MS_MAX * alone_ms else ""
    lines += [
        "",
        f"At an error of 10 ms, an update takes {alone_ms:.0f} ms with one client, and {together_ms:.0f} ms with "
        f"{CLIENTS}: {together_ms / alone_ms:.2f} times as long{missed}.",
    ]
    return "\n".join(lines) + "\n"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=positive, default=2)
    parser.add_argument("--rounds", type=positive, default=6)
    options = parser.parse_args()
    results = measure(options)
    if results is None:
        print("PostgreSQL's server is not installed, so nothing is measured.", file=sys.stderr)
        return
    print(format_results(results))


if __name__ == "__main__":
    main()
