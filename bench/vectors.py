"""Recall and latency of nearest-neighbor searches over clustered vectors, on one node.

The vectors lie around random centers, with as much noise as the centers have spread. The queries are drawn alike.
Recall is the share of the ten nearest rows, as NumPy finds them, that a search returns.
"""

from __future__ import annotations

import argparse
import statistics
import tempfile
import time
from pathlib import Path
from typing import Any

import numpy as np
import psycopg

from txndb.tools.localcluster import LocalCluster

CLUSTERS = 200
QUERIES = 50
LIMIT = 10
LOADED_AT_ONCE = 10_000


def load(connection: psycopg.Connection[Any], vectors: Any) -> None:
    header = vectors.shape[1].to_bytes(2) + bytes(2)
    for first in range(0, len(vectors), LOADED_AT_ONCE):
        with connection.cursor().copy("COPY items FROM STDIN (FORMAT BINARY)") as copy:
            copy.set_types(["int4", "bytea"])
            for number, vector in enumerate(vectors[first : first + LOADED_AT_ONCE].astype(">f4"), first):
                copy.write_row((number, header + vector.tobytes()))


def measure(
    connection: psycopg.Connection[Any], title: str, operator: str, vectors: Any, queries: Any
) -> None:
    """Run a nearest-neighbor search for each query vector, and print the recall and median latency as a table row."""
    if operator == "<=>":
        vectors = vectors / np.linalg.norm(vectors, axis=1, keepdims=True)
    squares, times, found = (vectors * vectors).sum(axis=1), [], 0
    for query in queries:
        sql, text = f"SELECT id FROM items ORDER BY v {operator} %s LIMIT {LIMIT}", str(query.tolist())
        began = time.perf_counter()
        rows = connection.execute(sql, (text,)).fetchall()
        times.append(time.perf_counter() - began)
        nearest = (squares - 2 * np.vecdot(vectors, query)).argpartition(LIMIT)[:LIMIT]
        found += len({number for (number,) in rows} & set(nearest.tolist()))
    print(
        f"| {title} | {found / LIMIT / len(queries):.3f} | {1000 * statistics.median(times):.1f} |",
        flush=True,
    )


def main() -> None:
    """Run the benchmark and print the results."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=100_000)
    parser.add_argument("--dimensions", type=int, default=128)
    options, rng = parser.parse_args(), np.random.default_rng(1)
    centers = rng.normal(size=(CLUSTERS, options.dimensions))
    points = centers[rng.integers(CLUSTERS, size=options.rows + QUERIES)]
    vectors, queries = np.split((points + rng.normal(size=points.shape)).astype("f4"), [options.rows])
    with (
        tempfile.TemporaryDirectory(prefix="txndb-vectors-") as directory,
        LocalCluster(Path(directory), 1) as cluster,
        psycopg.connect(cluster.nodes[0].url, autocommit=True) as connection,
    ):
        connection.execute(f"CREATE TABLE items (id int PRIMARY KEY, v vector({options.dimensions}))")
        connection.execute("CREATE INDEX nearest ON items USING hnsw (v vector_l2_ops)")
        load(connection, vectors)
        print("| search | recall | median ms |\n|---|---:|---:|")
        for title, operator, change in (
            ("hnsw, Euclidean, made on the empty table", "<->", "ANALYZE items"),
            ("the same after REINDEX", "<->", "REINDEX INDEX nearest"),
            ("ivfflat, cosine", "<=>", "CREATE INDEX ON items USING ivfflat (v vector_cosine_ops)"),
            ("exact, Euclidean", "<->", "SET enable_indexscan = off"),
        ):
            connection.execute(change)
            measure(connection, title, operator, vectors, queries)


if __name__ == "__main__":
    main()
