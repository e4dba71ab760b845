"""Measures statements over large tables under a small memory budget. It needs Linux, and fails if it misses a goal.

It runs each step on one node and on PostgreSQL 15, for each number of rows.
The steps change their table, so each round runs all of them on a new server of each system.
"""

from __future__ import annotations

import argparse
import re
import sys
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack
from functools import partial
from itertools import pairwise
from pathlib import Path
from statistics import median

from bench.size import large_steps
from bench.size.large_steps import Measurement, Step
from bench.support import ROOT
from bench.support.builds import BUILD_HELP, program_of
from bench.support.clusters import temporary_cluster
from bench.support.postgres import find_postgres, temporary_postgres
from bench.support.rounds import alternate, positive, ratio_of
from txndb.server.config import parse_size
from txndb.tools.localcluster import LocalCluster, LocalNode

PEAK_PER_BUDGET_MAX = 700 / 512
GROWTH_PER_ROW_MAX = 1.2
TIMED_S_MIN = 0.5
"""A shorter step is left out of the goal on growth, because its time is mostly noise."""
TIMES_POSTGRESQL_MAX = 4
STALL_S_MAX = 0.3
REFUSALS = ("53200", "54000")

Results = dict[str, Measurement]
Goal = tuple[str, bool]
"""A description with the measured figure, and whether the goal is met."""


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


def on_txndb(program: Sequence[str], rows: int, options: argparse.Namespace) -> Results:
    """Run the steps on a new node of a build."""

    def define_node(cluster: LocalCluster, number: int) -> LocalNode:
        return cluster.define_node(program=program)

    results = {}
    with temporary_cluster(1, ["--memory", options.memory], define_node=define_node) as cluster:
        (node,) = cluster.nodes
        large_steps.create_database(node.url, rows)
        for step in chosen_steps(rows, options.only, cluster.directory / "backups"):
            results[step.name] = large_steps.measure(node.url, node.info.pid, step, options.width)
            print(f"{step.name}: {results[step.name].processor_s:.2f} s", file=sys.stderr, flush=True)
    return results


def run_rounds(rows: int, options: argparse.Namespace) -> list[list[Results]]:
    """Return the rounds of this checkout, of PostgreSQL, and of each other build."""
    with ExitStack() as stack:
        ours, *others = (
            partial(on_txndb, stack.enter_context(program_of(build, ROOT)))
            for build in (str(ROOT), *options.against)
        )
        return alternate([ours, on_postgresql, *others], options.rounds, lambda side, _: side(rows, options))


def summary_of(rounds: list[Results]) -> Results:
    """Return each step's median time, and the worst of its other figures."""
    summary = {}
    for name in rounds[0]:
        times_s, peaks_mb, stalls_s, errors = zip(*(results[name] for results in rounds), strict=True)
        error = max(errors, key=lambda text: (bool(text), not text.startswith(REFUSALS)))
        summary[name] = Measurement(median(times_s), max(peaks_mb), max(stalls_s), error)
    return summary


def format_ratio(name: str, ours: list[Results], theirs: list[Results]) -> str:
    if any(name not in results or results[name].error for results in ours + theirs):
        return ""
    ours_s, theirs_s = ([results[name].processor_s for results in side] for side in (ours, theirs))
    return f"{ratio_of(ours_s, theirs_s):.2f}"


def print_table(rows: int, ours: list[Results], others: dict[str, list[Results]]) -> None:
    titles = " | ".join(f"Relative to {title}" for title in others)
    print(f"\n| {rows:,} rows | Processor, s | {titles} | Peak, MB | Longest stall, s | Error |")
    print("| --- " * (5 + len(others)) + "|")
    for name, result in summary_of(ours).items():
        ratios = " | ".join(format_ratio(name, ours, theirs) for theirs in others.values())
        print(
            f"| {name} | {result.processor_s:.1f} | {ratios} | {result.peak_mb} | {result.stall_s:.2f} "
            f"| {result.error[:60]} |"
        )
    print()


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
        ours, *others = run_rounds(rows, options)
        print_table(rows, ours, dict(zip(("PostgreSQL", *options.against), others, strict=True)))
        results[rows] = summary_of(ours)
        peer = summary_of(others[0])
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
    parser.add_argument("--rounds", type=positive, default=3, help="for each size")
    parser.add_argument(
        "--against", nargs="+", default=[], metavar="BUILD", help=f"also compare with {BUILD_HELP}"
    )
    parser.add_argument("--without-postgresql", action="store_true")
    parser.add_argument("--memory", default="512MB", help="the node's budget")
    parser.add_argument("--width", type=int, default=100, help="the length of a row's text")
    options = parser.parse_args()
    options.rows = options.rows or (100_000, 1_000_000)
    return report(node_goals(options))


if __name__ == "__main__":
    sys.exit(main())
