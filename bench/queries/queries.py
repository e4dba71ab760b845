"""Runs a shop's queries or TPC-H on txndb and on PostgreSQL, compares the answers, and prints the processor times.

No query is prepared, so both servers can plan with the parameter values. The exit status is 1 if an answer differs.
"""

from __future__ import annotations

import argparse
import sys
import time
from collections.abc import Sequence
from statistics import median
from typing import NamedTuple

import psycopg

from bench.queries.shop import shop
from bench.queries.suite import Query, Suite
from bench.queries.tpch import tpch
from bench.support.clusters import pids_of, temporary_cluster
from bench.support.postgres import temporary_postgres
from bench.support.processor import processor_ms
from bench.support.rounds import Ratio, alternate, mean_ratio_of, ratio_of

SUITES = {"shop": (shop, 1.0), "tpch": (tpch, 0.1)}
"""Each suite with its default scale."""
MODES = {"auto": "extra", "on": "columns only", "off": "rows"}
"""The values of `txndb.columnar`, with their names in the table's head."""
ROUNDS = 4
ROUND_S = 0.1
"""The minimum length of a measurement round, in seconds.

A short query is repeated for this long, because the kernel updates a thread's processor time only periodically.
"""
IDLE_SHARE = 0.1
SETTLE_S_MAX = 120
BUILDING = "SELECT 1 FROM txndb_internal.columnar_copies WHERE state = 'building'"
POSTGRES_SETTINGS = ("max_parallel_workers_per_gather = 0", "jit = off", "work_mem = '64MB'")


class Server:
    """A connection and the server processes to measure. `pids` is empty for PostgreSQL."""

    def __init__(self, url: str, pids: Sequence[int] = ()) -> None:
        self.connection = psycopg.connect(url, autocommit=True, prepare_threshold=None)
        self.is_postgres = not pids
        self.pids = pids or [self.connection.info.backend_pid]
        for setting in ("timezone = 'UTC'", *(POSTGRES_SETTINGS if self.is_postgres else ())):
            self.connection.execute(f"SET {setting}")

    def load(self, suite: Suite) -> None:
        """Create and analyze the tables, and wait until the server has finished its work in the background."""
        for table in suite.tables:
            with self.connection.transaction():  # COPY is fastest into a table of the same transaction.
                self.connection.execute(f"CREATE TABLE {table.name} ({table.columns})")
                with self.connection.cursor().copy(f"COPY {table.name} FROM STDIN (FORMAT csv)") as copy:
                    for piece in table.csv():
                        copy.write(piece)
        for text in (*suite.definitions, "VACUUM ANALYZE" if self.is_postgres else "ANALYZE"):
            self.connection.execute(text)
        self.settle()

    def prepare(self, suite: Suite, changed_percent: int) -> None:
        """Run each query twice, so that txndb builds its automatic columnar copies, and then change some rows."""
        for query in () if self.is_postgres else suite.queries * 2:
            self.connection.execute(query.text, query.values)
        self.settle()
        for text in suite.changes if changed_percent else ():
            self.connection.execute(text.format(percent=changed_percent))

    def settle(self) -> None:
        """Wait for the background work. A node also looks idle during the pauses of a throttled build."""
        for _ in range(SETTLE_S_MAX):
            before_ms = processor_ms(self.pids)
            time.sleep(1)
            if processor_ms(self.pids) - before_ms < 1000 * IDLE_SHARE and not self._is_building_copies():
                return
        raise SystemExit(f"The server was still busy after {SETTLE_S_MAX} s.")

    def _is_building_copies(self) -> bool:
        return not self.is_postgres and bool(self.connection.execute(BUILDING).fetchall())

    def measure(self, query: Query) -> tuple[float, list[list[bytes | None]]]:
        """Run one round, and return the query's mean processor time in milliseconds, and the raw result rows."""
        began, before_ms, runs = time.monotonic(), processor_ms(self.pids), 0
        while not runs or time.monotonic() - began < ROUND_S:
            result = self.connection.execute(query.text, query.values).pgresult
            runs += 1
        mean_ms = (processor_ms(self.pids) - before_ms) / runs
        assert result is not None
        return mean_ms, [
            [result.get_value(r, c) for c in range(result.nfields)] for r in range(result.ntuples)
        ]


class Comparison(NamedTuple):
    ratio: Ratio
    peer_ms: float
    is_equal: bool
    rounds_ms: tuple[Sequence[float], Sequence[float]]

    def __str__(self) -> str:
        decimals = 2 if self.ratio.mean < 1 else 1
        return f"{self.ratio:.{decimals}f}{'' if self.is_equal else ' **wrong answer**'}"


def compare(server: Server, peer: Server, query: Query) -> Comparison:
    """Run a query on both servers in turns. The first round fills the caches, and is not timed."""
    ours, theirs = alternate([server, peer], 1 + ROUNDS, lambda side, _: side.measure(query))
    ours_ms, answers = zip(*ours, strict=True)
    theirs_ms, expected = zip(*theirs, strict=True)
    rounds_ms = ours_ms[1:], theirs_ms[1:]
    return Comparison(ratio_of(*rounds_ms), median(theirs_ms[1:]), answers == expected, rounds_ms)


def table_of(queries: Sequence[Query], columns: dict[str, list[Comparison]]) -> str:
    rows = [["Query", "PostgreSQL", *columns], ["---"] * (2 + len(columns))]
    for query, *cells in zip(queries, *columns.values(), strict=True):
        rows.append([query.name, f"{median(cell.peer_ms for cell in cells):,.2f} ms", *map(str, cells)])
    means = [mean_ratio_of(cell.rounds_ms for cell in column) for column in columns.values()]
    rows.append(["**geometric mean**", "", *(f"**{mean:.2f}**" for mean in means)])
    return "".join(f"| {' | '.join(cells)} |\n" for cells in rows)


def run(suite: Suite, sizes: Sequence[int], modes: Sequence[str], changed_percent: int) -> tuple[str, bool]:
    """Run a suite on PostgreSQL and on a txndb cluster of each size in `sizes`, in each of the columnar `modes`.

    Return a Markdown table of the processor times, and whether txndb's answers all matched PostgreSQL's.
    """
    with temporary_postgres() as url:
        peer = Server(url)
        peer.load(suite)
        peer.prepare(suite, changed_percent)
        columns = {}
        for size in sizes:
            with temporary_cluster(size) as cluster:
                server = Server(cluster.nodes[0].url, pids_of(cluster.nodes))
                server.load(suite)
                for mode in modes:
                    server.connection.execute(f"SET txndb.columnar = {mode}")
                    server.prepare(suite, changed_percent if mode == modes[0] else 0)
                    title = f"{size} node{'s' * (size > 1)}, {MODES[mode]}"
                    columns[title] = [compare(server, peer, query) for query in suite.queries]
    return table_of(suite.queries, columns), all(
        cell.is_equal for column in columns.values() for cell in column
    )


def main() -> int:
    """Run the benchmark and print the results."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("suite", choices=SUITES)
    parser.add_argument("--scale", type=float, help="1 for shop and 0.1 for tpch, if not given")
    parser.add_argument("--nodes", type=int, nargs="+", default=[1], help="the sizes of the clusters")
    parser.add_argument("--columnar", choices=MODES, nargs="+", default=["auto"], help="txndb.columnar")
    parser.add_argument("--change", type=int, default=0, metavar="PERCENT", help="change rows of tpch first")
    options = parser.parse_args()
    if options.change and options.suite != "tpch":
        parser.error("only tpch has --change")
    make, scale = SUITES[options.suite]
    text, all_equal = run(make(options.scale or scale), options.nodes, options.columnar, options.change)
    print(text)
    return 0 if all_equal else 1


if __name__ == "__main__":
    sys.exit(main())
