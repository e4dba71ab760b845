"""Measures what a continuous schedule costs an idle cluster: `python bench/standby/idle_source.py`.

Three nodes get 10,000 tables, and a schedule that writes to a directory every two seconds. Rounds with the schedule
running alternate with rounds in which it is paused. A round is long enough to include a merge. The figure is the
processor time of all nodes together, as a part of one core. The benchmark needs Linux.
"""

from __future__ import annotations

import argparse
import tempfile
import time
from statistics import mean

import psycopg

from bench.support.clusters import pids_of, temporary_cluster
from bench.support.processor import processor_ms, settle
from bench.support.rounds import alternate, positive

GOAL_PERCENT = 2.0
BATCH_TABLES = 250
WARM_UP_S = 8
"""A resumed schedule reads the catalog once, and the ranges of a paused one become quiescent."""
FULL_BACKUPS = "SELECT count(*) FROM txndb_internal.jobs WHERE job_type = 'BACKUP' AND status = 'succeeded'"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--tables", type=positive, default=10_000)
    parser.add_argument("--rounds", type=positive, default=3)
    parser.add_argument("--seconds", type=positive, default=30, help="the length of a round")
    arguments = parser.parse_args()
    with (
        tempfile.TemporaryDirectory(prefix="txndb-bench-") as location,
        temporary_cluster(3) as cluster,
        psycopg.connect(cluster.nodes[0].url, autocommit=True) as connection,
    ):
        pids = pids_of(cluster.nodes)
        for first in range(0, arguments.tables, BATCH_TABLES):
            numbers = range(first, min(arguments.tables, first + BATCH_TABLES))
            connection.execute(";".join(f"CREATE TABLE t{n} (k int PRIMARY KEY, v text)" for n in numbers))
        connection.execute(f"CREATE SCHEDULE s FOR BACKUP INTO '{location}' RECURRING '2 seconds'")
        while connection.execute(FULL_BACKUPS).fetchall() == [(0,)]:
            time.sleep(0.5)
        settle(pids, quiet_s=3)

        def measure(verb: str, _round: int) -> float:
            connection.execute(f"{verb} SCHEDULE s")
            time.sleep(WARM_UP_S)
            before_ms = processor_ms(pids)
            time.sleep(arguments.seconds)
            return (processor_ms(pids) - before_ms) / arguments.seconds / 10

        running, paused = alternate(("RESUME", "PAUSE"), arguments.rounds, measure)
    added = [one - other for one, other in zip(running, paused, strict=True)]
    print("| Tables | Paused, % of a core | Running | Added | Range of the rounds | Goal |")
    print("|---" * 6 + "|")
    print(
        f"| {arguments.tables:,} | {mean(paused):.2f} | {mean(running):.2f} | {mean(added):.2f} "
        f"| {min(added):.2f} to {max(added):.2f} | {GOAL_PERCENT:.0f} |"
    )


if __name__ == "__main__":
    main()
