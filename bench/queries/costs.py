"""The processor time of each access method and operator, which calibrates the planner's cost model.

Each figure is the difference between a statement and a baseline that lacks the step, divided by the number of rows or
requests. The table has eight columns, and its pages are cached. The remote figures add the time of both nodes.

`--calls` instead counts the Python calls of twenty statements by key in a block, on three simulated nodes.
"""

from __future__ import annotations

import argparse
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from types import FrameType
from typing import NamedTuple

import psycopg

import txndb
from bench.support.clusters import pids_of, temporary_cluster
from bench.support.processor import processor_ms
from txndb.testing.world import SimulatedCluster

ROWS = 50_000
SAMPLE_ROWS = 2000
REPEATS = 5
SETUP = (
    "CREATE TABLE t (id int PRIMARY KEY, scattered int, tenth int, few int, n int, price numeric, day date, note text)",
    f"INSERT INTO t SELECT g, g::bigint * 7919 % {ROWS}, g / 10, g % 7, g * 31 % 1009, g % 9000 * 0.01,"
    f" date '2020-01-01' + g % 999, 'a note about row ' || g FROM generate_series(0, {ROWS - 1}) g",
    "CREATE INDEX t_scattered ON t (scattered)",
    "CREATE INDEX t_tenth ON t (tenth)",
    "ANALYZE t",
)
BY_INDEX = "enable_seqscan enable_hashjoin enable_mergejoin"
BY_HASH = "enable_nestloop enable_mergejoin enable_indexscan"


def drained(query: str) -> str:
    """Return a statement that produces all rows of a query at the gateway, but sends none to the client."""
    return f"{query} OFFSET {10 * ROWS}"


class Step(NamedTuple):
    """One executor operation whose cost is measured.

    `query` performs the operation `count` times, and `baseline` does the same work without it. `off` lists the planner
    settings to disable in order to get the intended plan.
    """

    title: str
    count: int
    query: str
    baseline: str = "SELECT 1"
    off: str = ""


SCAN = drained("SELECT id, n FROM t")
SPREAD = ", ".join(str(number * (ROWS // SAMPLE_ROWS)) for number in range(SAMPLE_ROWS))
ENTRIES = drained(f"SELECT id FROM t WHERE scattered < {5 * SAMPLE_ROWS}")
LEFT = f"FROM t a {{}} WHERE a.id >= 0 AND a.id < {SAMPLE_ROWS}"
OUTER = drained(f"SELECT a.scattered {LEFT.format('')}")
EACH = f"SELECT count(({{}})) FROM generate_series(1, {SAMPLE_ROWS}) g"
EACH_BASELINE = EACH.format("SELECT g * 7 OFFSET 0")
JOIN = "SELECT b.n FROM t a LEFT JOIN (SELECT id, n FROM t WHERE id < {}) b ON b.id = a.scattered + {} AND b.n >= 0"
REQUESTS = (
    Step("get request", SAMPLE_ROWS, EACH.format("SELECT n FROM t WHERE id = g * 7 OFFSET 0"), EACH_BASELINE),
    Step(
        "scan request",
        SAMPLE_ROWS,
        EACH.format("SELECT id FROM t WHERE scattered = g * 7 OFFSET 0"),
        EACH_BASELINE,
    ),
    Step("key of a get", SAMPLE_ROWS, drained(f"SELECT n FROM t WHERE id IN ({SPREAD})"), off=BY_INDEX),
    Step(
        "span with one entry",
        SAMPLE_ROWS,
        drained(f"SELECT id FROM t WHERE scattered IN ({SPREAD})"),
        off=BY_INDEX,
    ),
    Step("scanned row, 2 columns", ROWS, SCAN),
)
STEPS = (
    *REQUESTS,
    Step("scanned row, 8 columns", ROWS, drained("SELECT * FROM t")),
    Step("row filtered out", ROWS, "SELECT id FROM t WHERE n < 0"),
    Step("row aggregated in the scan", ROWS, "SELECT few, sum(price) FROM t GROUP BY few"),
    Step("row of a backward scan", ROWS, drained("SELECT id, n FROM t ORDER BY id DESC"), off="enable_sort"),
    Step("index entry", 5 * SAMPLE_ROWS, ENTRIES, off=BY_INDEX),
    Step("fetched row, with its entry", 5 * SAMPLE_ROWS, ENTRIES.replace("id", "n", 1), off=BY_INDEX),
    Step(
        "lookup join by key",
        SAMPLE_ROWS,
        drained(f"SELECT b.n {LEFT.format('LEFT JOIN t b ON b.id = a.scattered')}"),
        OUTER,
        BY_INDEX,
    ),
    Step(
        "lookup join by span, with one entry",
        SAMPLE_ROWS,
        drained(f"SELECT b.id {LEFT.format('LEFT JOIN t b ON b.scattered = a.scattered')}"),
        OUTER,
        BY_INDEX,
    ),
    Step(
        "merged pair, with its scan",
        ROWS,
        drained("SELECT b.n FROM t a JOIN t b USING (id)"),
        SCAN,
        "enable_nestloop enable_hashjoin",
    ),
    Step("run of a subquery", SAMPLE_ROWS, EACH_BASELINE),
    Step(
        "hash probe, with a match",
        ROWS,
        drained(JOIN.format(ROWS, 0)),
        drained(JOIN.format(ROWS, ROWS)),
        BY_HASH,
    ),
    Step("hash probe, without one", ROWS, drained(JOIN.format(1, 0)), SCAN, BY_HASH),
    Step(
        "hashed row, with its scan",
        ROWS,
        drained(JOIN.format(ROWS, ROWS)),
        drained(JOIN.format(1, 0)),
        BY_HASH,
    ),
    Step("sorted row", ROWS, "SELECT max(id) FROM (SELECT id, n FROM t ORDER BY n OFFSET 1) s", SCAN),
    Step("row of a top-10 sort", ROWS, "SELECT id, n FROM t ORDER BY n, id LIMIT 10", SCAN),
    Step(
        "grouped row",
        ROWS,
        drained("SELECT n, sum(id) FROM (SELECT id, n FROM t OFFSET 0) s GROUP BY n"),
        SCAN,
    ),
    Step(
        "group", ROWS, drained("SELECT id + 0, sum(n) FROM (SELECT id, n FROM t OFFSET 0) s GROUP BY 1"), SCAN
    ),
)


def measure(url: str, pids: Sequence[int], step: Step) -> float:
    """Return the processor time per row or request, in microseconds."""
    with psycopg.connect(url, autocommit=True) as connection:
        for setting in step.off.split():
            connection.execute(f"SET {setting} = off")

        def least_ms(query: str) -> float:
            times = []
            for _ in range(REPEATS):
                before = processor_ms(pids)
                connection.execute(query, prepare=True)
                times.append(processor_ms(pids) - before)
            return min(times)

        return 1000 * (least_ms(step.query) - least_ms(step.baseline)) / step.count


BLOCKS = 10
BY_KEY = ("SELECT n FROM t WHERE id = %s", "UPDATE t SET n = n + 1 WHERE id = %s") * 10
PACKAGE = Path(txndb.__file__).parent
OF_NODES = (str(PACKAGE), "<generated>")
NOT_OF_NODES = tuple(str(PACKAGE / name) for name in ("client", "sim", "testing", "tools"))


def count_calls(work: Callable[[], None]) -> int:
    """Count how often a function of a node starts or resumes. Comprehensions are not calls from Python 3.12 on."""
    count = 0
    client_frames = set()

    def on_event(frame: FrameType, event: str, _: object) -> None:
        nonlocal count
        path = frame.f_code.co_filename
        if event == "return":
            client_frames.discard(frame)
        elif event == "call" and path.startswith(OF_NODES) and not path.startswith(NOT_OF_NODES):
            caller = frame.f_back
            if caller in client_frames or is_of_client(path, caller.f_code.co_filename):
                client_frames.add(frame)
            else:
                count += not frame.f_code.co_name.endswith("comp>")

    sys.setprofile(on_event)
    try:
        work()
    finally:
        sys.setprofile(None)
    return count


def is_of_client(path: str, caller_path: str) -> bool:
    """Whether the client calls code that it shares with the nodes."""
    return Path(path).parent.name in ("pgwire", "text") and caller_path.startswith(NOT_OF_NODES)


def calls_of_block(level: str, gateway: int) -> int:
    """Return the calls from BEGIN to COMMIT, with the background work of that time. Node 1 has the lease."""
    with SimulatedCluster(error_bound_us=0) as world:
        world.connect(1, autocommit=True).execute(
            "CREATE TABLE t (id int PRIMARY KEY, n int NOT NULL) WITH (autovacuum_enabled = off);"
            "INSERT INTO t SELECT g, 0 FROM generate_series(0, 400) g; ANALYZE"
        )
        world.wait(3)
        connection = world.connect(gateway, autocommit=True)

        def run_blocks() -> None:
            for block in range(BLOCKS):
                connection.execute(f"BEGIN ISOLATION LEVEL {level}")
                for key, sql in enumerate(BY_KEY, block * len(BY_KEY)):
                    connection.execute(sql, (key,))
                connection.execute("COMMIT")

        run_blocks()
        return count_calls(run_blocks) // BLOCKS


def print_calls() -> None:
    print("| Calls of twenty statements by key | Local lease | Remote lease |\n|---|---:|---:|")
    for level in ("READ COMMITTED", "SERIALIZABLE"):
        print(f"| {level} | {calls_of_block(level, 1):,} | {calls_of_block(level, 2):,} |")


def main() -> None:
    """Run the benchmark and print the results."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--nodes", type=int, default=1, choices=(1, 3), help="3 measures remote requests")
    parser.add_argument("--calls", action="store_true", help="count the calls of statements by key instead")
    options = parser.parse_args()
    if options.calls:
        print_calls()
        return
    nodes = options.nodes
    with temporary_cluster(nodes, ["--set=txndb.columnar=off"]) as cluster:
        with psycopg.connect(cluster.nodes[0].url, autocommit=True) as connection:
            for statement in SETUP:
                connection.execute(statement)
        pids = pids_of(cluster.nodes)
        print(f"| {'Step' if nodes == 1 else 'Step, from the farthest gateway'} | µs |\n|---|---:|")
        for step in STEPS if nodes == 1 else REQUESTS:
            print(f"| {step.title} | {max(measure(node.url, pids, step) for node in cluster.nodes):.2f} |")


if __name__ == "__main__":
    main()
