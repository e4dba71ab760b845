"""Measures statements on large tables, and their effect on the latency of other clients.

In each round, the statements run in turns on three new txndb nodes and on PostgreSQL. Meanwhile three probe clients,
each connected to a different node, repeat `SELECT 1`, a single-row insert, and a read of a row that the statement uses.
"""

from __future__ import annotations

import argparse
import os
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from statistics import median

import psycopg

from bench.cluster.run import number
from bench.support.clusters import leases_lost, temporary_cluster
from bench.support.pgbench import ProgramFailed, load_pgbench_tables
from bench.support.postgres import postgresql
from bench.support.rounds import in_turn, positive, ratio_of
from txndb.host.platform import resident_bytes_of
from txndb.tools.bench import percentile
from txndb.tools.localcluster import LocalNode

ROWS = 300_000
MANY_ROWS = 1_000_000
ROUNDS = 3
NODE_OPTIONS = ("--cache", "16MB")
PAUSE_S = 0.005
"""The pause between two queries of a `Probe`, the background client whose latency is measured."""
INSERT_S = 0.1
"""The goal for the 99th percentile of insert latency during a bulk load or an index build."""
HEADING = (
    "Statement",
    "txndb",
    "Floor",
    "PostgreSQL",
    "Time / PostgreSQL's",
    "`SELECT 1`",
    "Insert",
    "Read of its rows",
    "Elections",
)


@dataclass
class Probe:
    """A client that repeats a query during the measured statement, and records the latencies."""

    url: str
    sql: str
    taken_s: list[float] = field(default_factory=list)
    error: str = ""

    def repeat_query(self, stop: threading.Event) -> None:
        """Repeat the query until `stop` is set or the query fails."""
        with psycopg.connect(self.url, autocommit=True) as connection:
            while not stop.is_set():
                began_s = time.perf_counter()
                try:
                    connection.execute(self.sql.encode())
                except psycopg.Error as e:
                    self.error = f"{e.sqlstate} {e}"
                    return
                self.taken_s.append(time.perf_counter() - began_s)
                time.sleep(PAUSE_S)

    def format_latency(self, share: float) -> str:
        """Format a latency percentile in milliseconds, or return the error that stopped the probe."""
        if self.error:
            return self.error.partition("\n")[0]
        return f"{number(1000 * percentile(sorted(self.taken_s), share))} ms"


@contextmanager
def running_probes(urls: list[str], table: str) -> Iterator[list[Probe]]:
    """Run three background clients that measure latency for the duration of the `with` block.

    They repeat `SELECT 1`, an insert into an unrelated table, and a read of one row of `table`.
    """
    queries = (
        "SELECT 1",
        "INSERT INTO beside (at) VALUES (now())",
        f"SELECT * FROM {table} WHERE id = 4711" if table else "SELECT 2",
    )
    probes = [Probe(urls[(i + 1) % len(urls)], sql) for i, sql in enumerate(queries)]
    stop = threading.Event()
    threads = [threading.Thread(target=probe.repeat_query, args=(stop,)) for probe in probes]
    for thread in threads:
        thread.start()
    try:
        yield probes
    finally:
        stop.set()
        for thread in threads:
            thread.join()


@dataclass(frozen=True)
class Statement:
    """A statement to benchmark, with its performance goal.

    `floor` is the longest acceptable time in seconds, or 0 for no goal. If `times` is set, it is a multiple of
    PostgreSQL's time instead.
    """

    title: str
    run: Callable[[str], None]
    floor: float
    table: str = "real"
    times: bool = False
    rows: int = 0
    """The number of rows that the statement loads, or 0.

    If it is set, the result is reported in rows per second, and `floor` is the lowest acceptable rate.
    """
    insert_s: float = 0
    """If not zero, the goal for the 99th percentile of the latency of concurrent inserts."""


def sql(text: str) -> Callable[[str], None]:
    """Return a function that runs a statement at a URL and fetches its rows."""

    def run(url: str) -> None:
        with psycopg.connect(url, autocommit=True) as connection:
            cursor = connection.execute(text.encode())
            if cursor.description is not None:
                cursor.fetchall()

    return run


def load(table: str, rows: int) -> Callable[[str], None]:
    """Return a function that loads a table with COPY. The rows are generated in advance, outside the measurement."""
    lines = [f"{i}\t{i * 7919 % rows}\t{i % 100}\tnote number {i} of this table\n" for i in range(rows)]
    pieces = ["".join(lines[i : i + 1000]).encode() for i in range(0, rows, 1000)]

    def run(url: str) -> None:
        copying = f"COPY {table} FROM STDIN".encode()
        with psycopg.connect(url, autocommit=True) as connection, connection.cursor().copy(copying) as copy:
            for piece in pieces:
                copy.write(piece)

    return run


def pgbench_tables(url: str) -> None:
    """Load a million accounts with `pgbench -i -s 10`."""
    load_pgbench_tables(url, 10)


COLUMNS = "(id int PRIMARY KEY, k int NOT NULL, g int NOT NULL, note text)"
PREPARE = ("CREATE TABLE beside (id bigserial PRIMARY KEY, at timestamptz)", f"CREATE TABLE real {COLUMNS}")


def statements(rows: int, many: int) -> list[Statement]:
    """Return the statements to measure, in the order in which they run."""
    return [
        Statement(f"COPY of {rows:,} rows, rows/s", load("real", rows), 35_000, "", rows=rows),
        # Without ANALYZE, the next measurement would include the rest of COPY's commit and an automatic analysis.
        Statement("ANALYZE of them", sql("ANALYZE real"), 0),
        Statement(
            "CREATE INDEX on them", sql("CREATE INDEX real_k ON real (k)"), 5, times=True, insert_s=INSERT_S
        ),
        Statement("count", sql("SELECT count(*) FROM real"), 0.4),
        Statement("filter and sum", sql("SELECT sum(k) FROM real WHERE g < 50"), 0.4),
        Statement("LIKE that finds nothing", sql("SELECT id FROM real WHERE note LIKE '%zzz%'"), 0),
        Statement("group by", sql("SELECT g, count(*), sum(k) FROM real GROUP BY g"), 0.4),
        Statement("join", sql("SELECT count(*) FROM real a JOIN real b ON a.id = b.k"), 1),
        Statement("sort", sql("SELECT id FROM real ORDER BY note DESC OFFSET 299000"), 1.5),
        Statement("pgbench -i -s 10", pgbench_tables, 3, "", times=True, insert_s=INSERT_S),
        Statement(
            f"UPDATE of {many:,} rows with an index",
            sql("UPDATE many SET k = k + 1"),
            120,
            "many",
        ),
    ]


@dataclass
class Outcome:
    """What all rounds have measured for one statement."""

    taken_s: list[float] = field(default_factory=list)
    peer_s: list[float] = field(default_factory=list)
    probes: list[list[Probe]] = field(default_factory=list)
    elections: int = 0
    failure: str = ""


def measure(statement: Statement, urls: list[str]) -> tuple[float, list[Probe]]:
    """Return a statement's duration in seconds, and the background clients that measured their latency meanwhile."""
    with running_probes(urls, statement.table) as probes:
        began_s = time.perf_counter()
        statement.run(urls[0])
        taken_s = time.perf_counter() - began_s
    return taken_s, probes


def measure_txndb(statement: Statement, nodes: list[LocalNode], outcome: Outcome) -> None:
    lost_before = leases_lost(nodes)
    try:
        taken_s, probes = measure(statement, [node.url for node in nodes])
    except (psycopg.Error, ProgramFailed) as error:
        outcome.failure = str(error).strip().splitlines()[-1]
    else:
        outcome.taken_s.append(taken_s)
        outcome.probes.append(probes)
        outcome.elections += leases_lost(nodes) - lost_before


def pooled(rounds: tuple[Probe, ...]) -> Probe:
    """Combine the latencies that one probe had in all rounds."""
    taken_s = [seconds for probe in rounds for seconds in probe.taken_s]
    return Probe(rounds[0].url, rounds[0].sql, taken_s, max(probe.error for probe in rounds))


def line(statement: Statement, outcome: Outcome) -> str:
    """Format a statement's table row, and mark missed goals."""
    if outcome.failure:
        return f"| {statement.title} | **failed**: {outcome.failure} |{' – |' * 7}"
    taken_s = median(outcome.taken_s)
    peer_s = median(outcome.peer_s) if outcome.peer_s else None
    probes = list(map(pooled, zip(*outcome.probes, strict=True)))
    value, peer = taken_s, peer_s
    if statement.rows:
        value, peer = statement.rows / taken_s, statement.rows / peer_s if peer_s else None
        missed = value < statement.floor
    else:
        missed = bool(statement.floor) and taken_s > statement.floor * (
            (peer_s or taken_s) if statement.times else 1
        )
    floor = f"{'>=' if statement.rows else '<='} {statement.floor:,g}{' times PostgreSQL' if statement.times else ''}"
    inserts = probes[1]
    is_slow = statement.insert_s and (
        inserts.error or percentile(sorted(inserts.taken_s), 0.99) >= statement.insert_s
    )
    cells = [
        statement.title,
        f"{number(value)}{'' if statement.rows else ' s'}{' **missed**' if missed else ''}",
        floor if statement.floor else "–",
        "–" if peer is None else f"{number(peer)}{'' if statement.rows else ' s'}",
        "–" if peer is None else f"{ratio_of(outcome.taken_s, outcome.peer_s):.1f}",
        probes[0].format_latency(0.99),
        f"{inserts.format_latency(0.99)}{' **missed**' if is_slow else ''}",
        probes[2].format_latency(1) if statement.table else "–",
        str(outcome.elections),
    ]
    return f"| {' | '.join(cells)} |"


def large_result(url: str, pid: int) -> str:
    """Measure the gateway's peak memory while a client streams a 1 GB result, and return the table row."""
    peak = 0
    with psycopg.connect(url) as connection, connection.cursor() as cursor:
        rows = cursor.stream(b"SELECT g, repeat('x', 10000) FROM generate_series(1, 100000) g")
        for count, _ in enumerate(rows):
            if count % 1000 == 0:
                peak = max(peak, resident_bytes_of(pid))
    missed = " **missed**" if peak > 300e6 else ""
    return f"| result of 1 GB, node's memory | {peak / 1e6:.0f} MB{missed} | <= 300 MB |{' – |' * 6}"


def run_round(outcomes: dict[Statement, Outcome], many: int, turn: int) -> None:
    """Run each statement on new servers of both systems, and add to its outcome."""
    with temporary_cluster(3, NODE_OPTIONS) as cluster, postgresql() as peer:
        urls = [url for url in (peer, cluster.nodes[0].url) if url]
        for url in urls:
            for text in PREPARE:
                sql(text)(url)
        for statement, outcome in outcomes.items():
            for url in urls if statement.table == "many" else ():
                sql(f"CREATE TABLE many {COLUMNS}")(url)
                sql("CREATE INDEX many_k ON many (k)")(url)
                load("many", many)(url)
            for url in in_turn(urls, turn):
                if url == peer:
                    outcome.peer_s.append(measure(statement, [url])[0])
                else:
                    measure_txndb(statement, cluster.nodes, outcome)
            print(line(statement, outcome), file=sys.stderr, flush=True)


def run(rows: int = ROWS, many: int = MANY_ROWS, only: str = "", rounds: int = ROUNDS) -> str:
    """Run all measurements, and return the table of results."""
    outcomes = {
        statement: Outcome()
        for statement in statements(rows, many)
        if not only or statement.title.split()[0] in ("COPY", "ANALYZE", *only.split(","))
    }
    for turn in range(rounds):
        run_round(outcomes, many, turn)
    lines = [f"| {' | '.join(HEADING)} |", "|---" * len(HEADING) + "|"]
    lines += [line(statement, outcome) for statement, outcome in outcomes.items()]
    with temporary_cluster(3, NODE_OPTIONS) as cluster:
        lines.append(large_result(cluster.nodes[0].url, cluster.nodes[0].info.pid))
    heading = f"Three nodes, {os.cpu_count()} cores, clients on the same machine; median of {rounds} rounds."
    return "\n".join([heading, "", *lines]) + "\n"


def main() -> None:
    """Run the benchmark and print the results."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=ROWS)
    parser.add_argument("--many", type=int, default=MANY_ROWS)
    parser.add_argument("--rounds", type=positive, default=ROUNDS)
    parser.add_argument(
        "--only",
        default="",
        help="comma-separated first words of the statements to run; COPY and ANALYZE always run",
    )
    options = parser.parse_args()
    print(run(options.rows, options.many, options.only, options.rounds))


if __name__ == "__main__":
    main()
