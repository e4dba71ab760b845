"""Measures what reads cost on data with a long history: `make bench`, or `python bench/size/aged.py`.

One node gets the same rows twice. The schema "fresh" receives them at once. In the schema "aged", each account is
updated 20 times, one counter is incremented 100,000 times, and 100,000 jobs pass through a queue.

Each query runs with new parameters every time, after a write of a few rows. The figure is the geometric mean of the
processor time of the node's main thread during the query. The other threads are left out, because RocksDB may compact
the loaded data at any moment. All queries are measured again after a restart. The benchmark needs Linux, and fails if
the two schemas give different answers.
"""

from __future__ import annotations

import argparse
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from random import Random
from statistics import geometric_mean

import psycopg
from psycopg.rows import TupleRow
from psycopg.types.numeric import Int4

from bench.support.clusters import temporary_cluster
from bench.support.processor import main_thread_ms, settle
from bench.support.rounds import Ratio, mean_ratio_of, ratio_of
from txndb.tools.localcluster import LocalNode

ACCOUNTS = 60_000
UPDATES = 20
INCREMENTS = 100_000
JOBS = 100_000
WAITING_JOBS = 200
BATCH_ROWS = 500
CLIENTS = 10
WARM_UP_RUNS = 2
RUNS = 15
MEAN_RATIO_MAX = 1.3
RATIO_MAX = 3.0

Connection = psycopg.Connection[TupleRow]

TABLES = """
    CREATE TABLE accounts (id int PRIMARY KEY, branch int, balance int, changed int, note text);
    CREATE INDEX ON accounts (branch);
    CREATE INDEX ON accounts (changed);
    CREATE TABLE counters (id int PRIMARY KEY, n int);
    CREATE TABLE jobs (id int PRIMARY KEY, priority int, run_at int, failed bool, payload text);
    CREATE INDEX ON jobs (priority, run_at);
"""
# One job in a thousand fails and stays in the table.
NEW_JOBS = (
    "INSERT INTO jobs SELECT g, mod(g, 3), g, mod(g, 1000) = 1, md5(g::text) FROM generate_series({}, {}) g"
)
CLAIM = "LIMIT 1 FOR UPDATE SKIP LOCKED"

# A query has a name, the table that is written beside it, and its text. The parameter is a random account's id.
QUERIES = [
    ("row by key", "accounts", "SELECT * FROM accounts WHERE id = %(k)s"),
    ("100 rows by key", "accounts", "SELECT * FROM accounts WHERE id >= %(k)s ORDER BY id LIMIT 100"),
    ("100 rows backward", "accounts", "SELECT * FROM accounts WHERE id <= %(k)s ORDER BY id DESC LIMIT 100"),
    (
        "sum of 1,000 rows",
        "accounts",
        "SELECT sum(balance) FROM accounts WHERE id BETWEEN %(k)s AND %(k)s + 999",
    ),
    ("50 rows by a stable index", "accounts", "SELECT sum(balance) FROM accounts WHERE branch = %(k)s / 50"),
    (
        "20 most recently changed",
        "accounts",
        "SELECT id FROM accounts WHERE id <> %(k)s ORDER BY changed DESC LIMIT 20",
    ),
    (
        "20 least recently changed",
        "accounts",
        "SELECT id FROM accounts WHERE id <> %(k)s ORDER BY changed LIMIT 20",
    ),
    ("count(*)", "accounts", "SELECT count(*) FROM accounts"),
    ("search without an index", "accounts", "SELECT id FROM accounts WHERE note = md5(%(k)s::text)"),
    (
        "the same with FOR UPDATE",
        "accounts",
        "SELECT id FROM accounts WHERE note = md5(%(k)s::text) FOR UPDATE",
    ),
    ("read the hot counter", "counters", "SELECT n FROM counters WHERE id = 5"),
    ("sum of all counters", "counters", "SELECT sum(n) FROM counters"),
    ("queue: poll by id", "jobs", f"SELECT id FROM jobs WHERE NOT failed ORDER BY id {CLAIM}"),
    (
        "queue: poll by priority",
        "jobs",
        f"SELECT id FROM jobs WHERE NOT failed AND run_at <= %(k)s + 1000000000 ORDER BY priority, run_at {CLAIM}",
    ),
    ("queue: length", "jobs", "SELECT count(*) FROM jobs WHERE NOT failed"),
]


def connect(node: LocalNode, schema: str) -> Connection:
    connection = psycopg.connect(node.url, autocommit=True)
    connection.execute(f"SET search_path = {schema}")
    return connection


def create_tables(connection: Connection, *, updates: int, increments: int) -> None:
    """Create the tables, with the accounts and counters as they are after so many changes."""
    connection.execute(TABLES)
    connection.execute(
        f"INSERT INTO accounts SELECT g, mod(g, {ACCOUNTS // 50}), {updates}, g + {updates * ACCOUNTS}, md5(g::text)"
        f" FROM generate_series(1, {ACCOUNTS}) g"
    )
    connection.execute(
        f"INSERT INTO counters SELECT g, (g = 5)::int * {increments} FROM generate_series(1, 10) g"
    )


def update_accounts(connection: Connection, condition: str) -> None:
    connection.execute(
        f"UPDATE accounts SET balance = balance + 1, changed = changed + {ACCOUNTS} WHERE {condition}"
    )


def increment_counter(node: LocalNode) -> None:
    with connect(node, "aged") as connection:
        for _ in range(INCREMENTS // CLIENTS):
            connection.execute("UPDATE counters SET n = n + 1 WHERE id = 5")


def build(node: LocalNode) -> None:
    with connect(node, "fresh") as fresh, connect(node, "aged") as aged:
        fresh.execute("CREATE SCHEMA fresh; CREATE SCHEMA aged")
        create_tables(fresh, updates=UPDATES, increments=INCREMENTS)
        fresh.execute(NEW_JOBS.format(1, JOBS) + " WHERE mod(g, 1000) = 1")
        create_tables(aged, updates=0, increments=0)
        with ThreadPoolExecutor(CLIENTS) as pool:
            list(pool.map(increment_counter, [node] * CLIENTS))
        for _ in range(UPDATES):
            for first in range(1, ACCOUNTS, BATCH_ROWS):
                update_accounts(aged, f"id BETWEEN {first} AND {first + BATCH_ROWS - 1}")
        for first in range(1, JOBS, BATCH_ROWS):
            aged.execute(NEW_JOBS.format(first, first + BATCH_ROWS - 1))
            aged.execute(f"DELETE FROM jobs WHERE id >= {first} AND NOT failed")
        for connection in (fresh, aged):
            connection.execute(NEW_JOBS.format(JOBS + 1, JOBS + WAITING_JOBS))
            connection.execute("ANALYZE accounts, counters, jobs")
    settle([node.info.pid], quiet_s=1)


def write_a_little(connection: Connection, table: str, rng: Random) -> None:
    """Write what an application might write between two runs of a query."""
    if table == "accounts":
        ids = ", ".join(str(rng.randint(1, ACCOUNTS)) for _ in range(20))
        update_accounts(connection, f"id IN ({ids})")
    elif table == "counters":
        connection.execute("UPDATE counters SET n = n + 1 WHERE id = 5")
    else:
        ((job,),) = connection.execute("SELECT max(id) + 1 FROM jobs")
        connection.execute(NEW_JOBS.format(job, job))
        connection.execute(f"DELETE FROM jobs WHERE id = {job - WAITING_JOBS}")


def run_query(pid: int, connection: Connection, query: str, rng: Random) -> tuple[float, list[TupleRow]]:
    """Return the main thread's processor time for a query in milliseconds, and the answer."""
    parameters = {"k": Int4(rng.randint(100, ACCOUNTS - 1000))}
    time.sleep(0.02)  # Background work for the preceding write should not count.
    before_ms = main_thread_ms(pid)
    answer = connection.execute(query, parameters, prepare=True).fetchall()
    time.sleep(0.002)  # The kernel updates the clock when the process goes to sleep.
    return main_thread_ms(pid) - before_ms, answer


def measure(node: LocalNode, table: str, query: str) -> tuple[Sequence[float], Sequence[float]]:
    """Return a query's costs on the aged and on the fresh data. The runs alternate between them."""
    runs = []
    with connect(node, "fresh") as fresh, connect(node, "aged") as aged:
        for run in range(WARM_UP_RUNS + RUNS):
            results = []
            for connection in (fresh, aged):
                rng = Random(f"{query} {run}")
                write_a_little(connection, table, rng)
                results.append(run_query(node.info.pid, connection, query, rng))
            costs_ms, answers = zip(*results, strict=True)
            if answers[0] != answers[1]:
                raise SystemExit(f"The fresh and the aged data give different answers to {query}")
            runs.append(costs_ms)
    fresh_ms, aged_ms = zip(*runs[WARM_UP_RUNS:], strict=True)
    return aged_ms, fresh_ms


def format_ratio(ratio: Ratio, goal: float) -> str:
    return f"{ratio:.2f}{' **missed**' if ratio.mean > goal else ''}"


def main() -> None:
    argparse.ArgumentParser(description=__doc__).parse_args()
    with temporary_cluster(1) as cluster:
        (node,) = cluster.nodes
        build(node)
        running = [measure(node, table, query) for _, table, query in QUERIES]
        node.stop()
        cluster.restart(node)
        settle([node.info.pid], quiet_s=1)
        restarted = [measure(node, table, query) for _, table, query in QUERIES]
    columns = (running, restarted)
    lines = ["| Query | Fresh, ms | Aged, ms | Ratio | Ratio after a restart |", "|---" * 5 + "|"]
    for place, (aged_ms, fresh_ms) in enumerate(running):
        cells = " | ".join(format_ratio(ratio_of(*column[place]), RATIO_MAX) for column in columns)
        lines.append(
            f"| {QUERIES[place][0]} | {geometric_mean(fresh_ms):.2f} | {geometric_mean(aged_ms):.2f} | {cells} |"
        )
    means = " | ".join(format_ratio(mean_ratio_of(column), MEAN_RATIO_MAX) for column in columns)
    text = "\n".join([*lines, f"| geometric mean | | | {means} |"]) + "\n"
    print(text)


if __name__ == "__main__":
    main()
