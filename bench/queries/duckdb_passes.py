"""Measures the speed-up from each of DuckDB's optimizer passes on TPC-H, by default for the passes that txndb enables.

Each query runs alternately with and without the pass. The figures are ratios of DuckDB's processor times.
"""

from __future__ import annotations

import argparse
import tempfile
import threading
import time
from contextlib import suppress
from statistics import geometric_mean

import duckdb

import txndb
from bench.queries.suite import Query
from bench.queries.tpch import tpch
from tests.support.sql.duckdb_probe import DuckProbe, probing
from txndb.storage.duck import OPTIMIZER_PASSES, Statement

ROUNDS = 5
QUERY_S_MAX = 0.5
FURTHER_QUERIES = (
    Query("top ten", "SELECT * FROM lineitem ORDER BY l_extendedprice DESC LIMIT 10"),
    Query("long IN list", f"SELECT count(*) FROM lineitem WHERE l_partkey IN {tuple(range(1, 3500, 7))}"),
)


def processor_s(probe: DuckProbe, statement: Statement, passes: frozenset[str]) -> float:
    """Return the processor time of a statement, which is interrupted after `QUERY_S_MAX`."""
    timer = threading.Timer(QUERY_S_MAX, probe.database._connection.interrupt)
    with probe.with_passes(passes):
        timer.start()
        began_s = time.thread_time()
        with suppress(duckdb.InterruptException, duckdb.OutOfMemoryException):
            probe.execute(statement)
        timer.cancel()
        timer.join()
        return time.thread_time() - began_s


def gain(probe: DuckProbe, statement: Statement, name: str) -> float:
    """Return a statement's time without the named pass divided by its time with the pass."""
    with_pass = []
    without_pass = []
    for _ in range(ROUNDS):
        with_pass.append(processor_s(probe, statement, OPTIMIZER_PASSES | {name}))
        without_pass.append(processor_s(probe, statement, OPTIMIZER_PASSES - {name}))
    return min(without_pass) / min(with_pass)


def main() -> None:
    """Load the data, and print a row for each pass."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("passes", nargs="*", default=sorted(OPTIMIZER_PASSES))
    options = parser.parse_args()
    suite = tpch(0.1)
    with (
        tempfile.TemporaryDirectory() as directory,
        probing() as probe,
        txndb.connect(directory, autocommit=True) as connection,
    ):
        for table in suite.tables:
            connection.execute(f"CREATE TABLE {table.name} ({table.columns})")
            connection.copy_in(f"COPY {table.name} FROM STDIN (FORMAT csv)", table.csv())
        connection.execute("ANALYZE; SET txndb.columnar = on")
        statements = {}
        for query in (*suite.queries, *FURTHER_QUERIES):
            connection.execute(query.text)
            statements[query.name] = probe.answered[-1]
        print("| Pass | Mean gain | Largest gain |\n| --- | --- | --- |")
        for name in options.passes:
            gains = {query: gain(probe, statement, name) for query, statement in statements.items()}
            best = max(gains, key=gains.__getitem__)
            print(
                f"| `{name}` | {geometric_mean(gains.values()):.2f} | {gains[best]:.1f} ({best}) |",
                flush=True,
            )


if __name__ == "__main__":
    main()
