"""Measures throughput at rising client counts, and a quiet tenant's latency while a greedy tenant overloads the
nodes.

Clients are pgbench with prepared statements, spread evenly over the nodes. The quiet tenant has one connection. Its
latency is measured per transaction, and excludes pgbench's schedule lag.
"""

from __future__ import annotations

import argparse
import os
import re
import subprocess
import tempfile
from pathlib import Path
from statistics import mean, median

from bench.support.clusters import leases_lost, pids_of, temporary_cluster
from bench.support.pgbench import Workload, finish, start_pgbench
from bench.support.processor import settle
from bench.support.transactions import PGBENCH, execute, load
from txndb.tools.localcluster import LocalNode

CLIENTS = (18, 63, 600)
GREEDY_CLIENTS = 200
QUIET_PER_SECOND = 100
PEAK_SHARE_MIN = 0.9
P99_FACTOR_MAX = 3
SUM = "SELECT sum(abalance) FROM pgbench_accounts WHERE aid BETWEEN :k AND :k + {};\n"
WORKLOADS = {name: PGBENCH[name] for name in ("select", "update", "tpcb")} | {
    "range": Workload("sum of 100 rows", "\\set k random(1, 190000)\n" + SUM.format(99)),
    "scan": Workload("sum of 10,000 rows", "\\set k random(1, 190000)\n" + SUM.format(9999)),
}
PAIRS = (
    "select:select",
    "select:range",
    "select:scan",
    "select:tpcb",
    "update:select",
    "update:update",
    "update:scan",
)


def url_of(node: LocalNode, role: str) -> str:
    return node.url_with(user=role)


def warm_up_s(clients: int) -> int:
    """Return the time in which clients connect and prepare their statements. It is not measured."""
    return 1 + clients // 100


def start_clients(
    nodes: list[LocalNode], workload: Workload, clients: int, seconds: int
) -> list[subprocess.Popen[str]]:
    total_s = warm_up_s(clients) + seconds
    return [
        start_pgbench(
            workload, url_of(node, "greedy"), "--progress=1", seconds=total_s, clients=clients // len(nodes)
        )
        for node in nodes
    ]


def per_second(running: list[subprocess.Popen[str]], clients: int) -> float:
    """Wait for clients, and return their throughput after the warm-up."""
    reports = [re.findall(r"progress: (\S+) s, (\S+) tps", finish(one)) for one in running]
    after_s = warm_up_s(clients) + 0.5
    return sum(mean([float(rate) for at_s, rate in one if float(at_s) > after_s] or [0]) for one in reports)


def throughput(nodes: list[LocalNode], name: str, options: argparse.Namespace) -> str:
    """Measure a workload's throughput at each client count, and return a Markdown table row with the medians."""
    workload, lost = WORKLOADS[name], leases_lost(nodes)
    rounds = [
        [
            per_second(start_clients(nodes, workload, clients, options.seconds), clients)
            for clients in options.clients
        ]
        for _ in range(options.rounds)
    ]
    rates = [median(runs) for runs in zip(*rounds, strict=True)]
    share = rates[-1] / max(rates)
    cells = [workload.title, *(f"{rate:,.0f}" for rate in rates)]
    cells += [f"{share:.0%}{' **missed**' * (share < PEAK_SHARE_MIN)}", str(leases_lost(nodes) - lost)]
    return f"| {' | '.join(cells)} |"


def quiet_ms(node: LocalNode, workload: Workload, seconds: int) -> tuple[float, float]:
    """Run one rate-limited client as the role "quiet", and return its median and p99 latency in milliseconds.

    Transactions during the warm-up are left out.
    """
    skipped_s = warm_up_s(GREEDY_CLIENTS) + 1
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        log = ["--log", f"--log-prefix={directory / 'log'}", f"--rate={QUIET_PER_SECOND}"]
        finish(start_pgbench(workload, url_of(node, "quiet"), *log, seconds=skipped_s + seconds))
        lines = [line.split() for path in directory.glob("log*") for line in path.read_text().splitlines()]
    ends_s = [int(fields[4]) + int(fields[5]) / 1e6 for fields in lines]
    times = sorted(
        (int(fields[2]) - int(fields[6])) / 1000
        for fields, end_s in zip(lines, ends_s, strict=True)
        if end_s > ends_s[0] + skipped_s or fields is lines[-1]
    )
    return times[len(times) // 2], times[len(times) * 99 // 100]


def isolation(nodes: list[LocalNode], pair: str, seconds: int) -> str:
    """Measure how much many busy clients of one role slow down a light client of another, and return the table row.

    `pair` names their workloads as "QUIET:GREEDY". The light client is measured alone, and then beside the busy ones.
    """
    quiet, greedy = (WORKLOADS[name] for name in pair.split(":"))
    alone = quiet_ms(nodes[0], quiet, seconds)
    running = start_clients(nodes, greedy, GREEDY_CLIENTS, seconds + 2)
    beside = quiet_ms(nodes[0], quiet, seconds)
    rate = per_second(running, GREEDY_CLIENTS)
    factor = beside[1] / alone[1]
    cells = [quiet.title, greedy.title, *(f"{p50:.2f} / {p99:.1f}" for p50, p99 in (alone, beside))]
    cells += [f"{factor:.1f}{' **missed**' * (factor > P99_FACTOR_MAX)}", f"{rate:,.0f}"]
    return f"| {' | '.join(cells)} |"


def report(nodes: list[LocalNode], options: argparse.Namespace) -> None:
    print(f"Nodes: {len(nodes)}, cores: {os.cpu_count()}, clients on the same machine.\n")
    if options.workloads:
        counts = " | ".join(map(str, options.clients))
        print(f"| Per second, by clients | {counts} | Last, as a share of the peak | Leases lost |")
        print("|---" * (len(options.clients) + 3) + "|")
    for name in options.workloads:
        print(throughput(nodes, name, options), flush=True)
    if options.pairs:
        print(
            "\n| Quiet tenant | Greedy tenant | Alone, median / p99 ms | Together | Ratio of the p99s | Greedy, /s |"
        )
        print("|---" * 6 + "|")
    for pair in options.pairs:
        print(isolation(nodes, pair, 2 * options.seconds), flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--nodes", type=int, default=1)
    parser.add_argument("--seconds", type=int, default=3, help="length of a run; doubled for latency runs")
    parser.add_argument(
        "--rounds", type=int, default=3, help="report the median throughput of this many runs"
    )
    parser.add_argument("--clients", type=int, nargs="+", default=CLIENTS)
    parser.add_argument("--workloads", nargs="*", choices=list(WORKLOADS), default=list(WORKLOADS))
    parser.add_argument("--pairs", nargs="*", default=PAIRS, metavar="QUIET:GREEDY")
    options = parser.parse_args()
    if options.seconds < 2 or options.rounds < 1 or min(options.clients) < options.nodes:
        parser.error("expected at least 2 seconds, 1 round, and a client for each node")
    if not all(pair.count(":") == 1 and set(pair.split(":")) <= set(WORKLOADS) for pair in options.pairs):
        parser.error(f"expected QUIET:GREEDY with two of {', '.join(WORKLOADS)}")
    with temporary_cluster(options.nodes, ["--set=txndb.columnar=off"]) as cluster:
        nodes = cluster.nodes
        load(nodes[0].url, [PGBENCH["select"]])
        execute(
            nodes[0].url,
            "SET CLUSTER SETTING range_split_load = 0",
            "CREATE ROLE greedy LOGIN",
            "CREATE ROLE quiet LOGIN",
            "GRANT ALL ON ALL TABLES IN SCHEMA public TO greedy, quiet",
        )
        settle(pids_of(nodes), quiet_s=1)
        report(nodes, options)


if __name__ == "__main__":
    main()
