"""Compares the storage engines on one real node each: processor time, disk space, bytes written and pauses."""

from __future__ import annotations

import argparse
import random
import re
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path

import txndb
from bench.support.clusters import temporary_cluster
from bench.support.processor import processor_ms, settle
from txndb.tools.localcluster import LocalNode

MB = 1_000_000
STATEMENTS = 4000
PROBE_EVERY_S = 0.02
QUIET_S = 3.0
TIMEOUT_S = 600.0


def read_counter(node: LocalNode, file: str, name: str) -> int:
    return int(re.findall(rf"(?m)^{name}:\s+(\d+)", Path(f"/proc/{node.info.pid}/{file}").read_text())[0])


def engine_bytes(node: LocalNode) -> int:
    data = node.directory / "data"
    size_bytes = 0
    for path in (*data.glob("engine/*"), *data.glob("sqlite/*")):
        with suppress(FileNotFoundError):  # RocksDB deletes files in the background.
            size_bytes += path.stat().st_size
    return size_bytes


def wait_until_shrunk(node: LocalNode, size_bytes: int) -> None:
    deadline_s = time.monotonic() + TIMEOUT_S
    while engine_bytes(node) > size_bytes:
        if time.monotonic() > deadline_s:
            raise SystemExit(f"The engine has not returned the table's space within {TIMEOUT_S:g} s.")
        time.sleep(PROBE_EVERY_S)


@contextmanager
def probing(node: LocalNode) -> Iterator[list[float]]:
    """Collect the latencies of a small UPDATE that runs again and again during the block."""
    latencies_s: list[float] = []
    has_ended = threading.Event()

    def probe() -> None:
        with closing(txndb.connect(node.url, autocommit=True)) as conn:
            while not has_ended.wait(PROBE_EVERY_S):
                began_s = time.monotonic()
                conn.execute("UPDATE probe SET n = n + 1")
                latencies_s.append(time.monotonic() - began_s)

    thread = threading.Thread(target=probe)
    thread.start()
    try:
        yield latencies_s
    finally:
        has_ended.set()
        thread.join()


def measure(node: LocalNode, conn: txndb.Connection, rows: int) -> Iterator[tuple[str, float]]:
    """Yield the name and the value of each figure."""
    pids = [node.info.pid]
    conn.execute("CREATE TABLE probe AS SELECT 0 AS n; CREATE TABLE t (k int PRIMARY KEY, n int, v text)")
    began_ms = processor_ms(pids)
    for first in range(0, rows, 10_000):
        conn.execute(
            "INSERT INTO t SELECT k, 0, md5(k::text) || repeat(' ', 100) FROM generate_series(%s::int, %s::int) k",
            (first, min(rows, first + 10_000) - 1),
        )
    yield "Processor time of a loaded row, µs", (processor_ms(pids) - began_ms) / rows * 1000
    conn.execute("ANALYZE t")  # It would otherwise run in the background of a later measurement.
    settle(pids, QUIET_S)
    size_bytes = engine_bytes(node)
    yield "Size of the engine's files, MB", size_bytes / MB
    keys = random.Random(1).choices(range(rows), k=STATEMENTS)
    for name, statement in (
        ("SELECT", "SELECT v FROM t WHERE k = %s"),
        ("UPDATE", "UPDATE t SET n = n + 1 WHERE k = %s"),
    ):
        began_ms = processor_ms(pids)
        written_bytes = read_counter(node, "io", "wchar")
        for key in keys:
            conn.execute(statement, (key,))
        yield f"Processor time of a random {name}, µs", (processor_ms(pids) - began_ms) / STATEMENTS * 1000
    yield (
        "Written for each UPDATE, with the Raft log, kB",
        (read_counter(node, "io", "wchar") - written_bytes) / STATEMENTS / 1000,
    )
    with probing(node) as latencies_s:
        conn.execute("DROP TABLE t")
        conn.execute("VACUUM (PURGE_DROPPED)")
        wait_until_shrunk(node, size_bytes // 4)
    yield "Longest UPDATE while the dropped table is purged, ms", max(latencies_s) * 1000
    yield "Peak memory with `--memory 512MB`, MB", read_counter(node, "status", "VmHWM") * 1024 / MB


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=1_000_000)
    options = parser.parse_args()
    columns = []
    for store in ("rocksdb", "sqlite"):
        with temporary_cluster(1, ["--store", store, "--memory", "512MB"]) as cluster:
            (node,) = cluster.nodes
            with closing(txndb.connect(node.url, autocommit=True)) as conn:
                columns.append(dict(measure(node, conn, options.rows)))
    print("| | RocksDB | SQLite |\n|---|---|---|")
    for name in columns[0]:
        print(f"| {name} | {' | '.join(f'{column[name]:,.0f}' for column in columns)} |")


if __name__ == "__main__":
    main()
