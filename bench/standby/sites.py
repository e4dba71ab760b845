"""Measures a standby with two clusters of three processes, under transfers and occasional DDL.

Each round kills the whole first site at a random moment, promotes the standby, and checks its total and its
indexes. Every second promotion is forced, as if the location were gone too. The exit status is 1 if a check fails.

It then compares the first site's processor time for a transfer in alternating phases with the schedule running and
paused, and the standby's processor time with the first site's.

The backups go to a temporary directory, or to a new prefix under `--location`. The nodes take the credentials for an
object store from this process's environment.
"""

from __future__ import annotations

import argparse
import asyncio
import random
import sys
import tempfile
import time
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from statistics import median

from bench.support.clusters import pids_of, temporary_cluster
from bench.support.processor import settle, trees_ms
from bench.support.rounds import Ratio, in_turn, positive, ratio_of
from txndb.tools.demo import connect, scalar
from txndb.tools.localcluster import LocalCluster
from txndb.tools.site_loss import SiteLossResult, TwoSites

NODES = 3
ROW_BYTES = 1000
ROWS_PER_STATEMENT = 20_000
CAUGHT_UP_S = 3


@contextmanager
def two_sites(location: str | None) -> Iterator[tuple[TwoSites, LocalCluster, LocalCluster]]:
    with (
        tempfile.TemporaryDirectory() as directory,
        temporary_cluster(NODES) as first,
        temporary_cluster(NODES) as second,
    ):
        yield TwoSites(first, second, f"{location or directory}/{uuid.uuid4().hex}"), first, second


async def add_ballast(cluster: LocalCluster, megabytes: int) -> None:
    """Fill a table with rows that compress to about half."""
    text = " || ".join(f"md5((id + {part})::text || 'x{part}')" for part in range(ROW_BYTES // 32))
    async with await connect(cluster.nodes[0]) as conn:
        await conn.execute("CREATE TABLE ballast (id int PRIMARY KEY, body text)")
        for first in range(0, megabytes * 1_000_000 // ROW_BYTES, ROWS_PER_STATEMENT):
            ids = f"generate_series({first}, {first + ROWS_PER_STATEMENT - 1})"
            await conn.execute(f"INSERT INTO ballast SELECT id, {text} FROM {ids} id")


async def catch_up(standby: LocalCluster) -> None:
    is_behind = f"SELECT count(*) FROM txndb_internal.standby WHERE lag > interval '{CAUGHT_UP_S} seconds'"
    async with await connect(standby.nodes[0]) as conn:
        while True:
            if not await scalar(conn, is_behind):
                return
            await asyncio.sleep(0.2)


async def lose_site(
    sites: TwoSites, first: LocalCluster, second: LocalCluster, megabytes: int, *, is_forced: bool
) -> SiteLossResult:
    if megabytes:
        await add_ballast(first, megabytes)
    await sites.start_backups()
    await sites.start_standby()
    await catch_up(second)
    async with sites.under_load():
        await asyncio.sleep(random.uniform(2, 11))
        return await sites.lose_first_site(is_forced=is_forced)


def spread(values: list[float]) -> str:
    if len(values) < 2:
        return f"{values[0]:.2f}" if values else "–"
    return f"{median(values):.2f} ({min(values):.2f} to {max(values):.2f})"


def measure_loss(location: str | None, megabytes: int, rounds: int) -> list[str]:
    """Return the lines of the table for one size."""
    results = []
    for turn in range(rounds):
        with two_sites(location) as (sites, first, second):
            results.append(asyncio.run(lose_site(sites, first, second, megabytes, is_forced=bool(turn % 2))))
        print(results[-1], file=sys.stderr)
        if not results[-1].ok:
            raise SystemExit("The promoted standby is wrong.")
    figures = {
        "Seconds of commits lost": [result.lost_s for result in results[::2]],
        "Seconds of commits lost, with force": [result.lost_s for result in results[1::2]],
        "Seconds from the command to the first commit": [result.first_commit_s for result in results],
    }
    return [f"| {name}, at {megabytes} MB | {spread(values)} |" for name, values in figures.items()]


async def compare_costs(
    sites: TwoSites, first: LocalCluster, second: LocalCluster, rounds: int, seconds: float
) -> list[str]:
    await sites.start_backups()
    await sites.start_standby()
    pids = pids_of(first.nodes), pids_of(second.nodes)
    await asyncio.to_thread(settle, pids[0], 1.0)
    first_ms: dict[str, list[float]] = {"RESUME": [], "PAUSE": []}
    standby_ms = []
    async with await connect(first.nodes[0]) as conn, sites.under_load(reads_standby=False):
        for turn in range(rounds):
            for verb in in_turn(list(first_ms), turn):
                await conn.execute(f"{verb} SCHEDULE continuous")
                await (catch_up(second) if verb == "RESUME" else asyncio.sleep(1))
                began_s, count, used_ms = time.monotonic(), len(sites.acknowledged), list(map(trees_ms, pids))
                await asyncio.sleep(seconds)
                count = len(sites.acknowledged) - count
                used_ms = [
                    (trees_ms(site) - before) / count for site, before in zip(pids, used_ms, strict=True)
                ]
                first_ms[verb].append(used_ms[0])
                if verb == "RESUME":
                    standby_ms.append(used_ms[1])
                rate = count / (time.monotonic() - began_s)
                print(
                    f"{verb:<6} {rate:5.0f} transfers/s, {used_ms[0]:.2f} and {used_ms[1]:.2f} ms each",
                    file=sys.stderr,
                )
    with_backups = ratio_of(first_ms["RESUME"], first_ms["PAUSE"])
    share = ratio_of(standby_ms, first_ms["RESUME"])
    return [
        f"| The first site's additional processor time, % | {Ratio(*(100 * (one - 1) for one in with_backups)):.1f} |",
        f"| The standby's processor time, as a share of the first site's | {share:.2f} |",
    ]


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--location", help="such as s3://bucket")
    parser.add_argument(
        "--megabytes", type=int, nargs="*", default=[100, 1000], help="the sizes of a further table"
    )
    parser.add_argument("--rounds", type=positive, default=2, help="the losses at each size")
    parser.add_argument("--phases", type=int, default=24, help="the pairs of phases that measure the costs")
    parser.add_argument("--seconds", type=float, default=6.0, help="the length of a phase")
    arguments = parser.parse_args()
    lines = ["| Figure | Measured |", "|---|---|"]
    for megabytes in arguments.megabytes:
        lines += measure_loss(arguments.location, megabytes, arguments.rounds)
    if arguments.phases:
        with two_sites(arguments.location) as (sites, first, second):
            lines += asyncio.run(compare_costs(sites, first, second, arguments.phases, arguments.seconds))
    print("\n".join(lines))


if __name__ == "__main__":
    main()
