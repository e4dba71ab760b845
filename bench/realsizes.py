"""Statements over hundreds of thousands of rows, and what others notice meanwhile. `make bench` runs it.

Each statement runs once on a three-node txndb and once on PostgreSQL. Beside it three clients keep asking, on txndb
each at another gateway: `SELECT 1`, an insert of one row, and a read of a row that the statement works on.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from urllib.request import urlopen

import psycopg
from peer import postgresql, program
from publish import replace_between
from run import number

from txndb.platform import resident_bytes_of
from txndb.tools.bench import percentile
from txndb.tools.localcluster import LocalCluster, wait_replicated

ROWS = 300_000
MANY_ROWS = 1_000_000
PAUSE_S = 0.005
"""Between two questions of a client beside the statement."""
INSERT_S = 0.1
"""The most that 99 in 100 inserts may take beside a bulk load or an index build."""
HEADING = (
    "statement",
    "txndb",
    "floor",
    "PostgreSQL",
    "`SELECT 1`",
    "insert",
    "read of its rows",
    "elections",
)


@dataclass
class Beside:
    """A client beside the statement: how long its question took each time."""

    url: str
    sql: str
    taken_s: list[float] = field(default_factory=list)
    error: str = ""

    def ask(self, over: threading.Event) -> None:
        """Ask until the statement is over."""
        with psycopg.connect(self.url, autocommit=True) as connection:
            while not over.is_set():
                began_s = time.perf_counter()
                try:
                    connection.execute(self.sql.encode())
                except psycopg.Error as e:
                    self.error = f"{e.sqlstate} {e}"
                    return
                self.taken_s.append(time.perf_counter() - began_s)
                time.sleep(PAUSE_S)

    def told(self, share: float) -> str:
        """The percentile in milliseconds, or the error that ended it."""
        if self.error:
            return self.error.partition("\n")[0]
        return f"{number(1000 * percentile(sorted(self.taken_s), share))} ms"


@contextmanager
def bystanders(urls: list[str], table: str) -> Iterator[list[Beside]]:
    """Three clients that ask while the block runs."""
    questions = (
        "SELECT 1",
        "INSERT INTO beside (at) VALUES (now())",
        f"SELECT * FROM {table} WHERE id = 4711" if table else "SELECT 2",
    )
    crew = [Beside(urls[(i + 1) % len(urls)], sql) for i, sql in enumerate(questions)]
    over = threading.Event()
    threads = [threading.Thread(target=one.ask, args=(over,)) for one in crew]
    for thread in threads:
        thread.start()
    try:
        yield crew
    finally:
        over.set()
        for thread in threads:
            thread.join()


@dataclass(frozen=True)
class Statement:
    """A line of the table. `floor`: seconds, or so many times what PostgreSQL takes if `times` is set."""

    title: str
    run: Callable[[str], None]
    floor: float
    table: str = "real"
    times: bool = False
    rows: int = 0
    """Given: the figure is rows a second, and the floor is the least."""
    insert_s: float = 0
    """Given: the floor for the inserts beside it."""


def sql(text: str) -> Callable[[str], None]:
    """Run a statement and fetch what it gives."""

    def run(url: str) -> None:
        with psycopg.connect(url, autocommit=True) as connection:
            cursor = connection.execute(text.encode())
            if cursor.description is not None:
                cursor.fetchall()

    return run


def load(table: str, rows: int) -> Callable[[str], None]:
    """COPY of rows that lie ready."""
    lines = [f"{i}\t{i * 7919 % rows}\t{i % 100}\tnote number {i} of this table\n" for i in range(rows)]
    pieces = ["".join(lines[i : i + 1000]).encode() for i in range(0, rows, 1000)]

    def run(url: str) -> None:
        copying = f"COPY {table} FROM STDIN".encode()
        with psycopg.connect(url, autocommit=True) as connection, connection.cursor().copy(copying) as copy:
            for piece in pieces:
                copy.write(piece)

    return run


def pgbench_tables(url: str) -> None:
    """`pgbench -i -s 10`: a million accounts."""
    subprocess.run([str(program("pgbench")), "-i", "-q", "-s", "10", url], check=True, capture_output=True)


COLUMNS = "(id int PRIMARY KEY, k int NOT NULL, g int NOT NULL, note text)"
PREPARE = ("CREATE TABLE beside (id bigserial PRIMARY KEY, at timestamptz)", f"CREATE TABLE real {COLUMNS}")


def statements(rows: int, many: int) -> list[Statement]:
    """The table's lines in the order they run."""
    return [
        Statement(f"COPY of {rows:,} rows, rows/s", load("real", rows), 35_000, "", rows=rows),
        # Without it, the next statement would pay for the end of COPY's commit and for an automatic analysis.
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


def leases_lost(cluster: LocalCluster | None) -> int:
    """Each costs an election. Those that are handed over, for balance, are not among them."""
    count = 0
    for node in cluster.nodes if cluster is not None else ():
        with urlopen(f"http://{node.info.http}/metrics") as page:
            (line,) = (line for line in page if line.startswith(b"txndb_leases_lost_total"))
        count += int(float(line.split()[-1]))
    return count


def measure(one: Statement, urls: list[str], cluster: LocalCluster | None) -> tuple[float, list[Beside], int]:
    """(seconds, who asked beside it, elections)."""
    before = leases_lost(cluster)
    with bystanders(urls, one.table) as crew:
        began_s = time.perf_counter()
        one.run(urls[0])
        taken_s = time.perf_counter() - began_s
    return taken_s, crew, leases_lost(cluster) - before


def line(one: Statement, taken_s: float, crew: list[Beside], elections: int, peer_s: float | None) -> str:
    """The table's line; a missed floor is marked."""
    value, peer = taken_s, peer_s
    if one.rows:
        value, peer = one.rows / taken_s, one.rows / peer_s if peer_s else None
        missed = value < one.floor
    else:
        missed = bool(one.floor) and taken_s > one.floor * ((peer_s or taken_s) if one.times else 1)
    floor = f"{'>=' if one.rows else '<='} {one.floor:,g}{' times PostgreSQL' if one.times else ''}"
    inserts = crew[1]
    is_slow = one.insert_s and (inserts.error or percentile(sorted(inserts.taken_s), 0.99) >= one.insert_s)
    cells = [
        one.title,
        f"{number(value)}{'' if one.rows else ' s'}{' **missed**' if missed else ''}",
        floor if one.floor else "–",
        "–" if peer is None else f"{number(peer)}{'' if one.rows else ' s'}",
        crew[0].told(0.99),
        f"{inserts.told(0.99)}{' **missed**' if is_slow else ''}",
        crew[2].told(1) if one.table else "–",
        str(elections),
    ]
    return f"| {' | '.join(cells)} |"


def large_result(url: str, pid: int) -> str:
    """A result of a gigabyte: the gateway's memory while a client reads it row by row."""
    peak = 0
    with psycopg.connect(url) as connection, connection.cursor() as cursor:
        rows = cursor.stream(b"SELECT g, repeat('x', 10000) FROM generate_series(1, 100000) g")
        for count, _ in enumerate(rows):
            if count % 1000 == 0:
                peak = max(peak, resident_bytes_of(pid))
    missed = " **missed**" if peak > 300e6 else ""
    return f"| result of 1 GB, node's memory | {peak / 1e6:.0f} MB{missed} | <= 300 MB |{' – |' * 5}"


def run(rows: int = ROWS, many: int = MANY_ROWS, only: str = "") -> str:
    """Everything; the table."""
    lines = [f"| {' | '.join(HEADING)} |", "|---" * len(HEADING) + "|"]
    with tempfile.TemporaryDirectory(prefix="txndb-real-") as directory:
        base = Path(directory)
        with LocalCluster(base, 3, ["--cache", "16MB"]) as cluster, postgresql() as peer:
            wait_replicated(cluster.nodes)
            ours = [node.url for node in cluster.nodes]
            streamed = large_result(ours[0], cluster.nodes[0].info.pid)
            for url in (ours[0], peer):
                for text in PREPARE if url else ():
                    sql(text)(url)
            for one in statements(rows, many):
                if only and one.title.split()[0] not in ("COPY", "ANALYZE", *only.split(",")):
                    continue
                if one.table == "many":
                    for url in (ours[0], peer):
                        if url:
                            sql(f"CREATE TABLE many {COLUMNS}")(url)
                            sql("CREATE INDEX many_k ON many (k)")(url)
                            load("many", many)(url)
                peer_s = measure(one, [peer], None)[0] if peer else None
                try:
                    taken_s, crew, elections = measure(one, ours, cluster)
                except (psycopg.Error, subprocess.CalledProcessError) as e:
                    told = getattr(e, "stderr", b"") or str(e).encode()
                    failed = told.decode().strip().splitlines()[-1]
                    lines.append(f"| {one.title} | **failed**: {failed} |{' – |' * 6}")
                else:
                    lines.append(line(one, taken_s, crew, elections, peer_s))
                print(lines[-1], file=sys.stderr, flush=True)
            lines.append(streamed)
    heading = f"Three nodes, {os.cpu_count()} cores, clients on the same machine; each statement once."
    return "\n".join([heading, "", *lines]) + "\n"


def main() -> None:
    """Parse the options, measure, print."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=ROWS)
    parser.add_argument("--many", type=int, default=MANY_ROWS)
    parser.add_argument(
        "--only", default="", help="first words of the lines wanted, with commas; COPY and ANALYZE always run"
    )
    parser.add_argument("--write", type=Path, help="replace the table in this file, between its two markers")
    options = parser.parse_args()
    text = run(options.rows, options.many, options.only)
    print(text)
    if options.write is not None:
        replace_between(options.write, "real sizes", text)


if __name__ == "__main__":
    main()
