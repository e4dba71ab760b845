"""Measures the cost of a transaction on each node: `make ledger`, or `python bench/ledger.py [WORKLOAD[:CLIENTS] …]`.

Three node processes have one role each: the first holds all leases, the clients connect to the second, and the third
only follows. Python calls on the event loop's thread are counted in a second run, because the profiler slows a node.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import signal
import sys
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from bench.support.clusters import pids_of, read_metrics, temporary_cluster
from bench.support.processor import processor_ms, settle
from bench.support.transactions import PGBENCH, SPLIT, WORKLOADS, execute, load, run
from txndb.tools.localcluster import LocalCluster, LocalNode

BENCH = Path(__file__).resolve().parent
ROLES = ("leaseholder", "gateway", "follower")
COLUMNS = {
    "processor µs": "processor_us",
    "Python calls": "calls",
    "messages": "messages",
    "frames": "frames",
    "log entries": "txndb_raft_entries_applied_total",
    "syncs": "txndb_raft_log_flushes_total",
    "wake-ups": "wakeups",
}
STATEMENTS = "txndb_statements_total"
TIMEOUT_S = 60


@contextmanager
def counted_cluster(source: Path) -> Iterator[list[LocalNode]]:
    """Run three instrumented nodes (see `support/counted_node.py`) from the checkout `source`, and yield them.

    They are in the order of `ROLES`: the first one holds all leases.
    """

    def define_node(cluster: LocalCluster, number: int) -> LocalNode:
        counters = cluster.directory / f"node{number}" / "counters"
        return cluster.define_node(
            ["--locality", f"role={ROLES[number - 1]}"],
            prefix=[sys.executable, str(BENCH / "support" / "counted_node.py"), str(counters)],
            environment={"PYTHONPATH": str(source)},
        )

    with temporary_cluster(len(ROLES), define_node=define_node) as cluster:
        execute(
            cluster.nodes[0].url,
            "ALTER RANGE default CONFIGURE ZONE USING lease_preferences = '[[+role=leaseholder]]'",
            "SET CLUSTER SETTING range_split_load = 0",
        )
        yield cluster.nodes


def read_counters(node: LocalNode, request: signal.Signals = signal.SIGUSR1) -> Counter[str]:
    """Signal a node to write its counters, and return them."""
    path, pid = node.directory / "counters", node.info.pid
    path.unlink(missing_ok=True)
    os.kill(pid, request)
    deadline_s = time.monotonic() + TIMEOUT_S
    while not path.exists():
        if time.monotonic() > deadline_s:
            raise SystemExit(f"node {node.number} wrote no counters: {node.last_log_line()}")
        time.sleep(0.005)
    counts = json.loads(path.read_text()) | read_metrics(node, "txndb_raft", STATEMENTS)
    threads = Path(f"/proc/{pid}/task").glob("*/status")
    wakeups = sum(
        int(status.read_text().partition("\nvoluntary_ctxt_switches:")[2].split()[0]) for status in threads
    )
    return Counter(counts | {"processor_us": 1000 * processor_ms([pid]), "wakeups": wakeups})


def measure(nodes: list[LocalNode], name: str, clients: int, options: argparse.Namespace) -> str:
    """Run a workload, and return its line of the table."""
    urls = [node.url for node in (nodes if options.spread else [nodes[0 if options.local else 1]])]

    def costs(seconds: int, request: signal.Signals) -> tuple[float, list[dict[str, float]]]:
        before = [read_counters(node, request) for node in nodes]
        outcome = run(WORKLOADS[name], urls, clients, seconds)
        used = [read_counters(node, request) - old for node, old in zip(nodes, before, strict=True)]
        return outcome.per_second, [
            {key: counters[key] / outcome.count for key in (*COLUMNS.values(), "requests", STATEMENTS)}
            for counters in used
        ]

    rate, plain = costs(options.seconds, signal.SIGUSR1)
    _, profiled = costs(max(1, options.seconds // 2), signal.SIGUSR2)
    if options.profiles is not None:
        options.profiles.mkdir(parents=True, exist_ok=True)
        for node, role in zip(nodes, ROLES, strict=True):
            shutil.copy(node.directory / "counters.prof", options.profiles / f"{name}-{clients}-{role}.prof")
    cells = [
        " / ".join(figure(counters[key]) for counters in (profiled if key == "calls" else plain))
        for key in COLUMNS.values()
    ]
    total = figure(sum(counters["processor_us"] for counters in plain))
    requests, statements = (sum(counters[key] for counters in plain) for key in ("requests", STATEMENTS))
    return (
        f"| {name} | {clients} | {rate:,.0f} | {total} | {requests / statements:.2f} | {' | '.join(cells)} |"
    )


def figure(value: float) -> str:
    return f"{value:,.0f}" if value >= 10 else f"{round(value, 2):.2g}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("workloads", nargs="*", default=list(PGBENCH), help=", ".join(WORKLOADS))
    parser.add_argument("--clients", type=int, default=18, help="for workloads given without :CLIENTS")
    parser.add_argument("--seconds", type=int, default=3)
    parser.add_argument("--spread", action="store_true", help="connect clients to all three nodes")
    parser.add_argument("--local", action="store_true", help="connect clients to the leaseholder")
    parser.add_argument("--source", type=Path, default=BENCH.parent, help="run the nodes from this checkout")
    parser.add_argument("--profiles", type=Path, help="keep each node's profile here, for pstats")
    options = parser.parse_args()
    cases = []
    for name, _, clients in (argument.partition(":") for argument in options.workloads):
        if name not in WORKLOADS or not (clients or "1").isdecimal():
            parser.error(f"expected WORKLOAD[:CLIENTS] with one of {', '.join(WORKLOADS)}")
        cases.append((name, int(clients or options.clients)))
    with counted_cluster(options.source.resolve()) as nodes:
        load(nodes[0].url, [WORKLOADS[name] for name, _ in cases])
        print(f"Per transaction; triples are {' / '.join(ROLES)}.\n")
        print(
            f"| Workload | Clients | Per second | All nodes, µs | Range requests a statement | {' | '.join(COLUMNS)} |"
        )
        print("|---" * (len(COLUMNS) + 5) + "|")
        for name, clients in sorted(cases, key=lambda case: WORKLOADS[case[0]].split):
            if WORKLOADS[name].split:
                execute(nodes[0].url, SPLIT)
            settle(pids_of(nodes), quiet_s=1)
            print(measure(nodes, name, clients, options), flush=True)


if __name__ == "__main__":
    main()
