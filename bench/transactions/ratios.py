"""Measures throughput relative to PostgreSQL: `make bench`, or `python bench/transactions/ratios.py [WORKLOAD …]`.

Three txndb nodes and three PostgreSQL servers run on this machine. Runs alternate between the two systems, so that
background load affects both equally. Clients are spread over all gateways.

With `--minutes N`, one workload runs on txndb for that long, and the cluster is then compared with a new one.
"""

from __future__ import annotations

import argparse
import os
import shutil
import sys
from statistics import geometric_mean
from typing import NamedTuple

from bench.support.clusters import pids_of, temporary_cluster
from bench.support.postgres import postgresql, program
from bench.support.processor import settle
from bench.support.rounds import alternate, positive, ratio_of
from bench.support.transactions import (
    SPLIT,
    SYSBENCH,
    TPCC,
    TPCC_CLIENTS,
    WORKLOADS,
    check_tpcc,
    execute,
    load,
    rates_in_turns,
    run,
)
from txndb.tools.localcluster import LocalNode

CLIENTS = 18
STEADY_MIN = 0.9
"""The goal for a cluster's throughput after a long-running workload, as a fraction of a new cluster's throughput."""
TURN_S = 3


class Case(NamedTuple):
    workload: str
    clients: int
    goal: float | None = None


CASES = (
    *(Case(name, TPCC_CLIENTS, 0.4) for name in TPCC),
    Case("tpcc-simple", TPCC_CLIENTS, 0.42),
    Case("select", CLIENTS, 0.7),
    Case("select", 63, 1.0),
    Case("tpcb", CLIENTS, 0.4),
    Case("insert", CLIENTS, 0.7),
    Case("insert", 1, 0.4),
    Case("update", CLIENTS, 0.7),
    Case("update", 63, 1.0),
    Case("hot", CLIENTS, 1.3),
    Case("transfer", CLIENTS, 0.3),
    Case("transfer", 1, 0.2),
    Case("tpcb-split", CLIENTS, 0.2),
    *(Case(name, CLIENTS, 0.4 if "read_write" in name else None) for name in SYSBENCH),
)


def prepare(nodes: list[LocalNode], name: str) -> None:
    if WORKLOADS[name].split:
        execute(nodes[0].url, SPLIT)
    settle(pids_of(nodes), quiet_s=2)


def compare(case: Case, urls: list[str], peer: str, options: argparse.Namespace) -> str:
    """Measure a workload's throughput on txndb (`urls`) and on PostgreSQL (`peer`), and return the table row."""
    workload = WORKLOADS[case.workload]
    ours, theirs = rates_in_turns(
        workload, [urls, [peer] * len(urls)], case.clients, options.rounds, options.seconds
    )
    if workload.is_tpcc:
        check_tpcc(urls[0])
    ratio = ratio_of(ours, theirs)
    missed = " **missed**" if ratio.mean < (case.goal or 0) else ""
    return (
        f"| {workload.title} | {case.clients} | {geometric_mean(ours):,.0f} | {geometric_mean(theirs):,.0f} "
        f"| {ratio:.2f}{missed} | {case.goal or '–'} |"
    )


def ratios(cases: list[Case], options: argparse.Namespace) -> str | None:
    """Return the table of results, or None if PostgreSQL is not installed."""
    lines = [
        f"Three nodes, {os.cpu_count()} cores, clients on the same machine; "
        f"{options.rounds} rounds of {options.seconds} s, with geometric means and 95 % intervals.",
        "",
        "| Workload | Clients | txndb, /s | PostgreSQL, /s | Ratio | Goal |",
        "|---" * 6 + "|",
    ]
    with postgresql() as peer:
        if peer is None:
            return None
        with temporary_cluster(3) as cluster:
            nodes = cluster.nodes
            urls = [node.url for node in nodes]
            for url in (peer, urls[0]):
                load(url, [WORKLOADS[case.workload] for case in cases])
            for case in cases:
                prepare(nodes, case.workload)
                lines.append(compare(case, urls, peer, options))
                print(lines[-1], file=sys.stderr, flush=True)
    return "\n".join(lines) + "\n"


def run_sustained_load(name: str, minutes: int, range_size: str | None) -> None:
    """Run a workload for `minutes`, and then compare the cluster's throughput with a new cluster's.

    Each minute's throughput is printed too, but those figures are not comparable, because the machine's speed varies.
    """
    workload = WORKLOADS[name]

    def load_cluster(nodes: list[LocalNode]) -> list[str]:
        load(nodes[0].url, [workload])
        if range_size is not None:
            execute(
                nodes[0].url, f"ALTER RANGE default CONFIGURE ZONE USING range_max_bytes = '{range_size}'"
            )
        prepare(nodes, name)
        return [node.url for node in nodes]

    with temporary_cluster(3) as used, temporary_cluster(3) as new:
        sides = load_cluster(used.nodes), load_cluster(new.nodes)
        for minute in range(1, minutes + 1):
            print(f"minute {minute}: {run(workload, sides[0], CLIENTS, 60).per_second:,.0f}/s", flush=True)
        ours, theirs = alternate(
            sides, 60 // TURN_S, lambda urls, _: run(workload, urls, CLIENTS, TURN_S).per_second
        )
    print(
        f"then {geometric_mean(ours):,.0f}/s, and a new cluster {geometric_mean(theirs):,.0f}/s: "
        f"{ratio_of(ours, theirs):.2f} (goal {STEADY_MIN})"
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("workloads", nargs="*", help=f"{', '.join(WORKLOADS)}; by default all")
    parser.add_argument("--seconds", type=positive, default=2)
    parser.add_argument("--rounds", type=positive, default=6)
    parser.add_argument("--minutes", type=int, help="run the first workload, by default update, this long")
    parser.add_argument("--range-size", help="with --minutes, the size at which ranges split, such as 1GB")
    options = parser.parse_args()
    if unknown := set(options.workloads) - set(WORKLOADS):
        parser.error(f"unknown workload {min(unknown)}")
    cases = [case for case in CASES if case.workload in (options.workloads or WORKLOADS)]
    if shutil.which("sysbench") is None:
        print("sysbench is not installed, so its workloads are skipped.", file=sys.stderr)
        cases = [case for case in cases if case.workload not in SYSBENCH]
    if program("pgbench") is None:
        print("pgbench is not installed, so nothing is measured.", file=sys.stderr)
    elif options.minutes:
        run_sustained_load([*options.workloads, "update"][0], options.minutes, options.range_size)
    elif (text := ratios(cases, options)) is None:
        print("PostgreSQL's server is not installed, so nothing is measured.", file=sys.stderr)
    else:
        print(text)


if __name__ == "__main__":
    main()
