"""Mutation testing for the simulator: `python -m txndb.sim.canaries`.

A canary is a deliberate bug that switches off one rule of the protocol. This command injects each in its scene, which
forces the situation that the rule is about, and runs seeds until the check that the canary names has failed. That
proves that the check can fail. No other failure counts, because a patch that no longer fits the code fails too.
"""

from __future__ import annotations

import itertools
import statistics
import sys
import time
from collections import Counter
from collections.abc import Iterable, Iterator
from concurrent.futures import ProcessPoolExecutor
from functools import cache, partial
from typing import Final

import click
import msgspec
from msgspec.structs import replace

from txndb.sim.canaries.canary import Canary as Canary
from txndb.sim.canaries.catalog import CANARIES as CANARIES
from txndb.sim.canaries.checks import CHECK_MESSAGES as CHECK_MESSAGES
from txndb.sim.canaries.checks import check_of
from txndb.sim.options import SQL_WORKLOADS, WORKLOADS, WorldOptions
from txndb.sim.processes import exit_with_parent
from txndb.sim.run import Request, commit, run_options

SEEDS_MAX: Final = 1_000


def must_be_known(rules: tuple[str, ...]) -> tuple[str, ...]:
    """Return the rule ids unchanged, or raise `click.BadParameter` if one is not listed in `CANARIES`."""
    known = [canary.rule for canary in CANARIES]
    unknown = sorted(set(rules).difference(known))
    if unknown:
        raise click.BadParameter(f"unknown rule {', '.join(unknown)}; the known rules are {', '.join(known)}")
    return rules


class CanaryResult(msgspec.Struct, frozen=True):
    """The result of searching many seeds for failures caused by one canary (a deliberately injected bug).

    `caught_by` counts the failures by the check that reported them. `distances` holds, for each failure, the number of
    seeds since the previous one, including the failing seed.
    """

    rule: str
    broken: str
    caught_by: dict[str, int]
    distances: list[int]
    seeds: int

    @property
    def median(self) -> float | None:
        """The median number of seeds that it took to detect the injected bug, or None if it was never detected."""
        return statistics.median(self.distances) if self.distances else None


class SeedResult(msgspec.Struct, frozen=True):
    """The result of running one seed with an injected bug. `by` names the check that detected it, if any did."""

    seed: int
    by: str = ""
    violation: str = ""


@cache
def _passes(options: WorldOptions, parts: str) -> bool:
    """Return whether a run passes without a bug. Runs are deterministic, so canaries share the answer."""
    return run_options(options, parts)[0].ok


def hunt(canary: Canary, request: Request, seeds: Iterable[int], catches: int) -> Iterator[SeedResult]:
    """Run seeds with the canary's bug injected and yield their results, until `catches` seeds have detected it.

    The runs are those of the canary's scene, or else of `request`. One that also fails without the bug proves nothing.
    """
    found = 0
    for seed in seeds:
        if found >= catches:
            return
        options = (canary.scene or request).options(seed)
        if not canary.may_show(options):
            yield SeedResult(seed)
            continue
        report, _ = run_options(replace(options, canaries=(canary.rule, *canary.besides)), request.parts)
        check = check_of(report.violation, options.workload)
        is_caught = not report.ok and canary.is_caught_by(check) and _passes(options, request.parts)
        found += is_caught
        yield SeedResult(seed, check if is_caught else "", report.violation)


def judge(canary: Canary, looks: Iterable[SeedResult]) -> CanaryResult:
    """Summarize the per-seed results for an injected bug: which checks detected it, and after how many seeds."""
    caught: Counter[str] = Counter()
    distances = []
    seeds = since = 0
    for look in looks:
        seeds += 1
        since += 1
        if look.by:
            caught[look.by] += 1
            distances.append(since)
            since = 0
    rule = " with ".join((canary.rule, *canary.besides))
    return CanaryResult(rule, canary.broken, dict(caught.most_common()), distances, seeds)


def within(seeds: Iterable[int], wall_s: float) -> Iterator[int]:
    """Yield from `seeds` until `wall_s` seconds of real time have passed."""
    end = time.monotonic() + wall_s
    return itertools.takewhile(lambda _: time.monotonic() < end, seeds)


def line_of(finding: CanaryResult) -> str:
    """Format a canary's result as a row of the Markdown table."""
    by = ", ".join(finding.caught_by) or "**not caught**"
    median = f"{finding.median:g}" if finding.median is not None else f"> {finding.seeds}"
    return f"| {finding.rule} | {finding.broken} | {by} | {median} |"


def _search(
    request: Request, seeds: range, wall_seconds: float, catches: int, canary: Canary
) -> CanaryResult:
    return judge(canary, hunt(canary, request, within(seeds, wall_seconds), catches))


@click.command()
@click.option(
    "--rule",
    multiple=True,
    callback=lambda context, parameter, rules: must_be_known(rules),
    help="Run only these canaries. One that has no scene is searched for in ordinary seeds.",
)
@click.option(
    "--workload",
    type=click.Choice([*WORKLOADS, *SQL_WORKLOADS]),
    help="Run this workload in ordinary seeds instead of the scenes, to see what its checker detects.",
)
@click.option("--first-seed", type=int, default=1, show_default=True)
@click.option("--seeds-max", type=click.IntRange(1), default=SEEDS_MAX, show_default=True)
@click.option("--catches", type=click.IntRange(1), default=3, show_default=True, help="Catches per canary.")
@click.option(
    "--seconds",
    type=click.FloatRange(min=0.1),
    help="The seconds with faults, instead of those of the scenes.",
)
@click.option(
    "--wall-seconds", type=click.FloatRange(min=1), default=86_400.0, help="The time limit for each canary."
)
@click.option("--jobs", type=click.IntRange(1), default=1, show_default=True, help="Processes to use.")
@click.option("--json", "as_json", is_flag=True)
def main(
    rule: tuple[str, ...],
    workload: str | None,
    first_seed: int,
    seeds_max: int,
    catches: int,
    seconds: float | None,
    wall_seconds: float,
    jobs: int,
    as_json: bool,
) -> None:
    """Switch off each rule in turn, and print which check caught it after how many seeds. Exit with 1 if any is
    missed.
    """
    missed = 0
    if not as_json:
        click.echo(
            f"commit {commit()}\n| rule | what happens without it | caught by | median seeds |\n|---|---|---|---|"
        )
    request = Request(seconds=seconds or 10.0, workload=workload or "")
    chosen = [canary for canary in CANARIES if (canary.rule in rule if rule else canary.scene)]
    if workload is not None:
        chosen = [replace(canary, scene=None, caught_by="") for canary in chosen]
    elif seconds is not None:
        chosen = [
            replace(canary, scene=canary.scene and canary.scene.but(seconds=seconds)) for canary in chosen
        ]
    search = partial(_search, request, range(first_seed, first_seed + seeds_max), wall_seconds, catches)
    with ProcessPoolExecutor(jobs, initializer=exit_with_parent) as pool:
        for finding in (map if jobs == 1 else pool.map)(search, chosen):
            missed += not finding.distances
            click.echo(msgspec.json.encode(finding).decode() if as_json else line_of(finding))
    sys.exit(1 if missed else 0)


if __name__ == "__main__":
    main()
