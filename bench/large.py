"""Measures statements over large tables under a small memory budget. It needs Linux, and fails if it misses a goal.

By default it runs each step on one node and on PostgreSQL 15, for each number of rows. With --cluster, it restores a
plain dump on three nodes, updates it while a leader is killed during the commit, backs it up, and restores it.
"""

from __future__ import annotations

import argparse
import re
import sys
from collections.abc import Iterable, Iterator, Sequence
from itertools import pairwise
from pathlib import Path

import large_steps
from large_cluster import Goal, cluster_goals
from large_steps import Measurement, Step
from support.clusters import temporary_cluster
from support.postgres import find_postgres, temporary_postgres

from txndb.server.config import parse_size

PEAK_PER_BUDGET_MAX = 700 / 512
GROWTH_PER_ROW_MAX = 1.2
TIMED_S_MIN = 0.5
"""A shorter step is left out of the goal on growth, because its time is mostly noise."""
TIMES_POSTGRESQL_MAX = 4
STALL_S_MAX = 0.3
REFUSALS = ("53200", "54000")

Results = dict[str, Measurement]


def chosen_steps(rows: int, only: str, backups: Path | None) -> list[Step]:
    """Return the steps that load the table, and those of the others whose names match."""
    others = [
        *large_steps.query_steps(rows),
        *large_steps.value_steps(),
        *(large_steps.backup_steps(backups) if backups else ()),
        *large_steps.change_steps(rows),
    ]
    return [*large_steps.load_steps(rows), *(step for step in others if re.search(only, step.name))]


def on_postgresql(rows: int, options: argparse.Namespace) -> Results:
    if options.without_postgresql or find_postgres() is None:
        return {}
    with temporary_postgres(autovacuum=False) as url:
        large_steps.create_database(url, rows)
        steps = chosen_steps(rows, options.only, None)
        return {step.name: large_steps.measure(url, None, step, options.width) for step in steps}


def on_txndb(rows: int, options: argparse.Namespace, peer: Results) -> Results:
    """Run the steps on a new node, and print a line of a Markdown table for each."""
    print(
        f"\n| {rows:,} rows | Processor, s | Relative to PostgreSQL | Peak, MB | Longest stall, s | Error |"
    )
    print("| --- " * 6 + "|")
    results = {}
    with temporary_cluster(1, ["--memory", options.memory]) as cluster:
        (node,) = cluster.nodes
        large_steps.create_database(node.url, rows)
        for step in chosen_steps(rows, options.only, cluster.directory / "backups"):
            result = large_steps.measure(node.url, node.info.pid, step, options.width)
            results[step.name] = result
            theirs = peer.get(step.name)
            is_comparable = theirs is not None and not theirs.error and not result.error
            ratio = f"{result.processor_s / theirs.processor_s:.1f}" if theirs and is_comparable else ""
            print(
                f"| {step.name} | {result.processor_s:.1f} | {ratio} | {result.peak_mb} | {result.stall_s:.2f} "
                f"| {result.error[:60]} |",
                flush=True,
            )
    print()
    return results


def size_goals(results: Results, peer: Results, steps: Sequence[Step], memory: str) -> Iterator[Goal]:
    allowed_mb = round(parse_size("--memory", memory) / 2**20 * PEAK_PER_BUDGET_MAX)
    peak_mb, name = max((result.peak_mb, name) for name, result in results.items())
    yield f"The node stays within {allowed_mb} MB: {peak_mb} MB in {name}", peak_mb <= allowed_mb
    failed = [
        step.name
        for step in steps
        if (error := results[step.name].error) and not (step.may_be_refused and error.startswith(REFUSALS))
    ]
    yield f"Only oversized values are refused: {', '.join(failed) or 'no other step'} failed", not failed
    if stalls := [result.stall_s for name, result in results.items() if name.startswith("value")]:
        yield (
            f"A value stalls the node for at most {STALL_S_MAX} s: {max(stalls):.2f} s",
            max(stalls) <= STALL_S_MAX,
        )
    if writes := [name for name in peer if name.startswith(("load", "change"))]:
        ratio = sum(results[name].processor_s for name in writes) / sum(
            peer[name].processor_s for name in writes
        )
        goal = f"Loads and changes take at most {TIMES_POSTGRESQL_MAX} times PostgreSQL's processor time"
        yield f"{goal}: {ratio:.1f} times", ratio <= TIMES_POSTGRESQL_MAX


def growth_goal(smaller: Results, larger: Results, factor: float) -> Goal:
    allowed = factor * GROWTH_PER_ROW_MAX
    growths = {
        name: larger[name].processor_s / before.processor_s
        for name, before in smaller.items()
        if not before.error and not larger[name].error and larger[name].processor_s >= TIMED_S_MIN
    }
    over = [f"{name} {growth:.1f}" for name, growth in growths.items() if growth > allowed]
    figures = "; ".join(over) or f"{max(growths.values(), default=0):.1f} at most"
    return f"Time grows at most {allowed:g}-fold for {factor:g} times the rows: {figures}", not over


def node_goals(options: argparse.Namespace) -> Iterator[Goal]:
    results = {}
    for rows in sorted(options.rows):
        peer = on_postgresql(rows, options)
        results[rows] = on_txndb(rows, options, peer)
        yield from size_goals(results[rows], peer, chosen_steps(rows, options.only, Path()), options.memory)
    for smaller, larger in pairwise(results):
        yield growth_goal(results[smaller], results[larger], larger / smaller)


def report(goals: Iterable[Goal]) -> int:
    """Print each goal as soon as it is measured, and return the exit status."""
    status = 0
    for description, is_met in goals:
        print(f"{'met' if is_met else 'MISSED':7}{description}", flush=True)
        status |= not is_met
    return status


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--rows", type=int, nargs="+", help="the sizes of the table; by default 100000 and 1000000"
    )
    parser.add_argument(
        "--only", default="", metavar="REGEX", help="after the load, run only the matching steps"
    )
    parser.add_argument("--without-postgresql", action="store_true")
    parser.add_argument("--cluster", type=int, metavar="MB", help="use three nodes and a dump of this size")
    parser.add_argument("--memory", help="each node's budget; by default 512MB, or 1GB with --cluster")
    parser.add_argument(
        "--width", type=int, help="the length of a row's text; by default 100, or 1000 with --cluster"
    )
    options = parser.parse_args()
    if options.cluster:
        if options.rows or options.only:
            parser.error("--rows and --only cannot be used with --cluster")
        return report(cluster_goals(options.cluster, options.width or 1000, options.memory or "1GB"))
    options.rows = options.rows or (100_000, 1_000_000)
    options.memory = options.memory or "512MB"
    options.width = options.width or 100
    return report(node_goals(options))


if __name__ == "__main__":
    sys.exit(main())
