"""Measures on three real nodes how hash-sharded keys distribute ascending inserts, and how they slow ordered scans."""

from __future__ import annotations

import statistics
import time
from collections import Counter

import txndb
from bench.support.clusters import temporary_cluster

ROWS = 100_000
BUCKETS = 8
SETTLE_S = 30
QUERIES = {
    "INSERT of the next id": ("INSERT INTO {} (v) VALUES (0)", 200),
    "read by id": ("SELECT v FROM {} WHERE id = 5000", 200),
    "`ORDER BY id DESC LIMIT 10`": ("SELECT * FROM {} ORDER BY id DESC LIMIT 10", 200),
    "a page of 1,000 after an id": ("SELECT * FROM {} WHERE id > 5000 ORDER BY id LIMIT 1000", 50),
    "all 100,000 rows in order": ("SELECT sum(v) FROM (SELECT v FROM {} ORDER BY id OFFSET 0) ordered", 5),
    "all rows in any order": ("SELECT sum(v) FROM {}", 5),
}


def median_ms(conn: txndb.Connection, sql: str, runs: int) -> float:
    times = []
    for _ in range(runs):
        began_s = time.perf_counter()
        conn.execute(sql)
        times.append(time.perf_counter() - began_s)
    return 1000 * statistics.median(times)


def applied(conn: txndb.Connection) -> Counter[tuple[int, int]]:
    """Return the number of log entries that each range has applied, by range and leaseholder."""
    query = """SELECT range_id, node_id, applied_index
        FROM txndb_internal.replicas JOIN txndb_internal.leases USING (range_id, node_id)"""
    return Counter({(range_id, node): index for range_id, node, index in conn.execute(query).fetchall()})


def spread(conn: txndb.Connection, table: str) -> str:
    """Insert 1,000 rows one by one, and return the percentages that the busiest range and the busiest node received."""
    own = {
        row[0]
        for row in conn.execute(
            f"SELECT range_id FROM txndb_internal.ranges WHERE start_key LIKE '/{table}/%'"
        )
    }
    before = applied(conn)
    median_ms(conn, f"INSERT INTO {table} (v) VALUES (0)", 1000)
    entries = {place: count for place, count in (applied(conn) - before).items() if place[0] in own}
    nodes: Counter[int] = Counter()
    for (_, node), count in entries.items():
        nodes[node] += count
    total = sum(entries.values())
    return f"{max(entries.values()) / total:.0%} / {max(nodes.values()) / total:.0%}"


def main() -> None:
    tables = {"plain": "", "sharded": f"WITH (bucket_count = {BUCKETS})"}
    with temporary_cluster(3) as cluster, txndb.connect(cluster.nodes[0].url, autocommit=True) as conn:
        conn.execute("SET txndb.columnar = off")
        for table, clause in tables.items():
            conn.execute(f"CREATE TABLE {table} (id bigserial PRIMARY KEY {clause}, v int)")
            conn.execute(f"INSERT INTO {table} (v) SELECT generate_series(1, {ROWS})")
            conn.execute(f"ANALYZE {table}")
        conn.execute(
            f"ALTER TABLE plain SPLIT AT VALUES {', '.join(f'({n * ROWS // BUCKETS})' for n in range(BUCKETS))}"
        )
        time.sleep(SETTLE_S)  # wait for the leases to be rebalanced
        print(f"| Figure | Plain key, {BUCKETS} ranges | {BUCKETS} buckets |\n|---|---|---|")
        print(
            f"| share of inserts at the busiest range / node | {' | '.join(spread(conn, t) for t in tables)} |"
        )
        for name, (sql, runs) in QUERIES.items():
            print(
                f"| {name}, ms | {' | '.join(f'{median_ms(conn, sql.format(t), runs):.2f}' for t in tables)} |"
            )


if __name__ == "__main__":
    main()
