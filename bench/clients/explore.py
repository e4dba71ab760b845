"""Measures how quickly `explore` finds planted bugs with its default settings, and that it passes their corrections.

    python bench/clients/explore.py [--starts 10] [--seeds 200] [--driver psycopg]

The times are processor seconds, and include shrinking. The exit status is 1 if a goal is missed.
"""

from __future__ import annotations

import math
import statistics
import sys
import time

import click

from tests.support.client.other_drivers import SESSIONS
from tests.support.client.planted_bugs import BUGS, explore
from txndb.testing.errors import ExplorationError
from txndb.testing.world import SimulatedCluster

GOAL_S = 30
GOAL_SHARE = 0.9


def seconds_to_find(name: str, driver: str, start: int) -> float:
    began_s = time.process_time()
    with SimulatedCluster(seed=start, compatibility="postgres18") as world:
        try:
            explore(world, name, fixed=False, driver=driver)
        except ExplorationError:
            return time.process_time() - began_s
    return math.inf


@click.command()
@click.option("--first", default=1, help="The first starting seed.")
@click.option("--starts", default=10, help="The number of starting seeds for each bug.")
@click.option("--seeds", default=200, help="The number of seeds for each corrected program.")
@click.option("--driver", default="txndb", type=click.Choice(["txndb", *SESSIONS]))
@click.option("--bug", "bugs", multiple=True, default=list(BUGS), type=click.Choice(list(BUGS)))
def main(first: int, starts: int, seeds: int, driver: str, bugs: tuple[str, ...]) -> None:
    is_met = True
    for name in bugs:
        times_s = [seconds_to_find(name, driver, start) for start in range(first, first + starts)]
        hits = sum(seconds <= GOAL_S for seconds in times_s)
        is_met &= hits >= GOAL_SHARE * starts
        began_s = time.process_time()
        with SimulatedCluster(seed=first, compatibility="postgres18") as world:
            passed = explore(world, name, fixed=True, driver=driver, seeds=seeds)
        click.echo(
            f"{name:18} found from {hits} of {starts} starts in {statistics.median(times_s):.1f} s "
            f"({min(times_s):.1f} to {max(times_s):.1f}); the correction passed {passed.seeds} seeds "
            f"with {passed.ok} successful operations in {time.process_time() - began_s:.0f} s"
        )
    sys.exit(not is_met)


if __name__ == "__main__":
    main()
