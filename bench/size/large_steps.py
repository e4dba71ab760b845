"""The statements of `large.py`, and the measurement of their processor time, peak memory and longest stall."""

from __future__ import annotations

import base64
import random
import re
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack
from itertools import islice
from pathlib import Path
from threading import Event
from typing import NamedTuple

import psycopg

from bench.support.processor import main_thread_ms, processor_ms

SAMPLE_S = 0.03
QUIET_S = 0.5
QUIET_SHARE = 0.05
"""A server is quiet when it uses less than this share of a core for `QUIET_S`."""
SETTLE_S_MAX = 120
LULL_S = 5.0
"""After a bulk write, a node may be quiet for this long before it compacts or analyzes."""


class Step(NamedTuple):
    name: str
    sql: str
    copied_ids: range = range(0)
    sessions: int = 1
    may_be_refused: bool = False
    """Whether the step builds one value that may be too large."""


class Measurement(NamedTuple):
    processor_s: float
    peak_mb: int
    stall_s: float
    """The most processor time that the server's main thread spent while another session's SELECT 1 waited."""
    error: str


def customer_count(rows: int) -> int:
    return max(rows // 100, 1)


def tables(rows: int) -> str:
    return f"""
        CREATE TABLE customers (id int PRIMARY KEY);
        INSERT INTO customers SELECT generate_series(1, {customer_count(rows)});
        CREATE TABLE orders (id bigint NOT NULL, customer int, amount int, note text);
        CREATE TABLE archive (LIKE orders, PRIMARY KEY (id));
        CREATE TABLE documents (body text)"""


def load_steps(rows: int) -> Iterator[Step]:
    """Yield the statements with which a plain dump restores a table."""
    yield Step("load: COPY", "COPY orders FROM STDIN", range(rows))
    yield Step("load: ADD PRIMARY KEY", "ALTER TABLE orders ADD PRIMARY KEY (id)")
    yield Step("load: CREATE INDEX", "CREATE INDEX ON orders (customer)")
    yield Step("load: ADD FOREIGN KEY", "ALTER TABLE orders ADD FOREIGN KEY (customer) REFERENCES customers")
    yield Step("load: ANALYZE", "ANALYZE orders")


def query_steps(rows: int) -> Iterator[Step]:
    yield Step("query: sort", f"SELECT * FROM orders ORDER BY reverse(note) OFFSET {rows - 1}")
    yield Step("query: count(DISTINCT)", "SELECT count(DISTINCT reverse(note)) FROM orders")
    lag = "lag(reverse(note)) OVER (ORDER BY amount)"
    yield Step("query: window", f"SELECT max(n) FROM (SELECT {lag} n FROM orders) s")
    yield Step("query: json_agg", "SELECT json_agg(orders) IS NULL FROM orders", may_be_refused=True)
    yield Step("query: cursor WITH HOLD", "BEGIN; DECLARE held CURSOR WITH HOLD FOR TABLE orders; COMMIT")
    yield Step("query: FOR UPDATE", "SELECT count(*) FROM (SELECT id FROM orders FOR UPDATE) s")
    tenth = f"FROM orders WHERE id < {rows // 10}"
    yield Step("query: 20 sorts", f"SELECT * {tenth} ORDER BY reverse(note) OFFSET {rows}", sessions=20)
    yield Step("query: 20 count(DISTINCT)", f"SELECT count(DISTINCT reverse(note)) {tenth}", sessions=20)
    wide = "repeat('x', 20000) || g"
    series = f"generate_series(1, {rows // 10}) g"
    yield Step("query: wide DISTINCT", f"SELECT count(DISTINCT {wide}) FROM {series}")
    yield Step("query: wide NOT IN", f"SELECT 'y' NOT IN (SELECT {wide} FROM {series})")
    yield Step(
        "query: wide recursion",
        f"WITH RECURSIVE r (g, t) AS (SELECT g, {wide} FROM {series} UNION ALL SELECT 0, t FROM r WHERE g = 1)"
        " SELECT max(length(t)) FROM r",
    )


def value_steps() -> Iterator[Step]:
    for megabytes in (7, 10, 50):
        insert = f"INSERT INTO documents VALUES (repeat('x', {megabytes}000000))"
        yield Step(f"value: store {megabytes} MB", insert, may_be_refused=megabytes > 8)
    document = """('[' || repeat('{"a": 12},', 1000000) || '0]')::jsonb"""
    yield Step("value: parse 10 MB of JSON", f"SELECT jsonb_array_length({document})")


def backup_steps(directory: Path) -> Iterator[Step]:
    yield Step("backup: BACKUP", f"BACKUP DATABASE large INTO '{directory}' WITH no_hold")
    yield Step(
        "backup: RESTORE",
        f"RESTORE DATABASE large FROM LATEST IN '{directory}' WITH new_db_name = 'restored'",
    )


def change_steps(rows: int) -> Iterator[Step]:
    yield Step("change: ALTER COLUMN TYPE", "ALTER TABLE orders ALTER amount TYPE numeric(12, 2)")
    yield Step("change: INSERT SELECT", "INSERT INTO archive SELECT * FROM orders")
    yield Step("change: UPDATE", "UPDATE orders SET amount = amount + 1")
    yield Step("change: COPY, table not empty", "COPY orders FROM STDIN", range(rows, 2 * rows))
    yield Step("change: DELETE", f"DELETE FROM orders WHERE id < {rows}")


def orders(ids: range, width: int) -> Iterator[tuple[int, int, int, bytes]]:
    """Yield rows of the table `orders`, always the same ones. Their notes have about `width` random characters."""
    rng = random.Random(ids.start)
    customers = customer_count(len(ids))
    for number in ids:
        yield (
            number,
            number * 7919 % customers + 1,
            number % 1000,
            base64.b64encode(rng.randbytes(width * 3 // 4)),
        )


def connect(url: str, database: str = "large") -> psycopg.Connection:
    return psycopg.connect(url, dbname=database, autocommit=True)


def create_database(url: str, rows: int) -> None:
    with psycopg.connect(url, autocommit=True) as connection:
        connection.execute("CREATE DATABASE large")
    with connect(url) as connection:
        connection.execute(tables(rows))


def execute(connection: psycopg.Connection, step: Step, width: int) -> str:
    """Run a step's statement, and return its error, or "" if it succeeded."""
    try:
        if step.copied_ids:
            lines = (b"%d\t%d\t%d\t%s\n" % row for row in orders(step.copied_ids, width))
            with connection.cursor().copy(step.sql) as copy:
                while chunk := b"".join(islice(lines, 1000)):
                    copy.write(chunk)
        else:
            connection.execute(step.sql)
    except psycopg.Error as error:
        return f"{error.sqlstate} {str(error).splitlines()[0]}"
    return ""


def memory_mb(pid: int, field: str) -> int:
    """Read a size from the status of a process."""
    return int(re.findall(rf"{field}:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())[0]) // 1024


def _longest_stall_s(url: str, node_pid: int | None, finished: Event) -> float:
    longest_ms = 0.0
    with connect(url) as connection:
        pid = node_pid or connection.info.backend_pid
        while not finished.wait(0.1):
            before_ms = main_thread_ms(pid)
            connection.execute("SELECT 1")
            longest_ms = max(longest_ms, main_thread_ms(pid) - before_ms)
    return longest_ms / 1000


def _background_ms(pids: list[int], lull_s: float) -> Iterator[float]:
    """Yield the processor time of each period until a server has been quiet for `lull_s`.

    Of the quiet periods in a row, only the first counts, because it may have the end of the work.
    """
    quiet_s = 0.0
    for _ in range(int(SETTLE_S_MAX / QUIET_S)):
        earlier_ms = processor_ms(pids)
        time.sleep(QUIET_S)
        used_ms = processor_ms(pids) - earlier_ms
        quiet_s = quiet_s + QUIET_S if used_ms < 1000 * QUIET_S * QUIET_SHARE else 0.0
        yield used_ms if quiet_s <= QUIET_S else 0.0
        if quiet_s >= lull_s:
            return


def measure(url: str, node_pid: int | None, step: Step, width: int) -> Measurement:
    """Run a step, with the background work that follows it. `node_pid` is None for PostgreSQL.

    For PostgreSQL, only the sessions' own processes count, without the shared buffers.
    """
    with ExitStack() as stack:
        connections = [stack.enter_context(connect(url)) for _ in range(step.sessions)]
        pids = [node_pid] if node_pid else [connection.info.backend_pid for connection in connections]
        for connection in () if node_pid else connections:
            connection.execute(
                "SET max_parallel_workers_per_gather = 0; SET max_parallel_maintenance_workers = 0"
            )

        def resident_mb() -> int:
            return sum(memory_mb(pid, "VmRSS" if node_pid else "RssAnon") for pid in pids)

        began_ms = processor_ms(pids)
        peak_mb = resident_mb()
        finished = Event()
        pool = stack.enter_context(ThreadPoolExecutor(step.sessions + 1))
        stack.callback(finished.set)
        stall = pool.submit(_longest_stall_s, url, node_pid, finished)
        running = [pool.submit(execute, connection, step, width) for connection in connections]
        while wait(running, timeout=SAMPLE_S).not_done:
            peak_mb = max(peak_mb, resident_mb())
        used_ms = processor_ms(pids) - began_ms
        may_defer_work = node_pid is not None and not step.name.startswith(("query", "value"))
        for background_ms in _background_ms(pids, LULL_S if may_defer_work else QUIET_S):
            used_ms += background_ms
            peak_mb = max(peak_mb, resident_mb())
        finished.set()
        error = max(statement.result() for statement in running)
        return Measurement(used_ms / 1000, peak_mb, stall.result(), error)
