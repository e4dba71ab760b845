"""Recall and latency of nearest-neighbor searches on one node, for every distance.

Clustered vectors lie around random centers, with as much noise as the centers have spread. Unclustered ones have random
directions and log-normal lengths. Sentences come from the docstrings of Python's standard library, and are embedded
with all-MiniLM-L6-v2, which needs `pip install onnxruntime 'tokenizers<1'`. The queries are drawn alike.
Recall is the share of the ten nearest rows, as NumPy finds them, that a search returns.
"""

from __future__ import annotations

import argparse
import ast
import re
import statistics
import sysconfig
import time
from itertools import groupby
from pathlib import Path
from typing import Any

import numpy as np
import psycopg

from bench.support.clusters import temporary_cluster
from txndb.sql.types import embeddings

CLUSTERS = 200
QUERIES = 70
WARM_UP_QUERIES = 20
LIMIT = 10
MODEL = "Xenova/all-MiniLM-L6-v2"
LOADED_AT_ONCE = 10_000


def load(connection: psycopg.Connection[Any], vectors: Any) -> None:
    header = vectors.shape[1].to_bytes(2) + bytes(2)
    for first in range(0, len(vectors), LOADED_AT_ONCE):
        with connection.cursor().copy("COPY items FROM STDIN (FORMAT BINARY)") as copy:
            copy.set_types(["int4", "bytea"])
            for number, vector in enumerate(vectors[first : first + LOADED_AT_ONCE].astype(">f4"), first):
                copy.write_row((number, header + vector.tobytes()))


def clustered(rng: Any, count: int, dimensions: int) -> Any:
    centers = rng.normal(size=(CLUSTERS, dimensions))
    return centers[rng.integers(CLUSTERS, size=count)] + rng.normal(size=(count, dimensions))


def unclustered(rng: Any, count: int, dimensions: int) -> Any:
    return rng.normal(size=(count, dimensions)) * rng.lognormal(sigma=0.5, size=(count, 1))


def library_sentences() -> list[str]:
    root = Path(sysconfig.get_path("stdlib"))
    texts = set()
    for path in (*root.glob("*.py"), *root.glob("[!t]*/*.py")):
        for node in ast.walk(ast.parse(path.read_bytes())):
            if isinstance(node, ast.Module | ast.ClassDef | ast.FunctionDef):
                texts.update(re.split(r"(?<=\.) ", " ".join((ast.get_docstring(node) or "").split())))
    return sorted(text for text in texts if 20 <= len(text) <= 200)


def sentences(rng: Any, count: int, _dimensions: int) -> Any:
    from huggingface_hub import hf_hub_download
    from onnxruntime import InferenceSession, SessionOptions
    from tokenizers import Tokenizer

    tokenizer = Tokenizer.from_file(hf_hub_download(MODEL, "tokenizer.json"))
    options = SessionOptions()
    options.intra_op_num_threads = 1
    model = InferenceSession(hf_hub_download(MODEL, "onnx/model.onnx"), options)
    tokenizer.no_padding()
    texts = rng.permutation(library_sentences())[:count].tolist()
    token_lists = sorted((encoding.ids for encoding in tokenizer.encode_batch(texts)), key=len)
    batches = []
    for _, equally_long in groupby(token_lists, key=len):
        ids = np.array(list(equally_long))
        inputs = {"input_ids": ids, "attention_mask": np.ones_like(ids), "token_type_ids": np.zeros_like(ids)}
        means = model.run(None, inputs)[0].mean(axis=1)
        batches.append(means / np.linalg.norm(means, axis=1, keepdims=True))
    return rng.permutation(np.concatenate(batches))


DATA = {make.__name__: make for make in (clustered, unclustered, sentences)}


def measure(
    connection: psycopg.Connection[Any], operator: str, vectors: Any, queries: Any
) -> tuple[float, float]:
    """Search for each query vector, and return the recall and the mean latency in milliseconds.

    The mean includes the searches that fall back to the exact search. The first queries only warm the caches.
    """
    sql = f"SELECT id FROM items ORDER BY v {operator} %s LIMIT {LIMIT}"
    for query in queries[:WARM_UP_QUERIES]:
        connection.execute(sql, (str(query.tolist()),))
    times = []
    hits = 0
    for query in queries[WARM_UP_QUERIES:]:
        text = str(query.tolist())
        began = time.perf_counter()
        rows = connection.execute(sql, (text,)).fetchall()
        times.append(time.perf_counter() - began)
        nearest = embeddings.measure(operator, vectors, query).argpartition(LIMIT)[:LIMIT]
        hits += len({number for (number,) in rows} & set(nearest.tolist()))
    return hits / LIMIT / len(times), 1000 * statistics.mean(times)


def main() -> None:
    """Run the benchmark and print the results."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=100_000)
    parser.add_argument("--dimensions", type=int, default=128)
    parser.add_argument("--data", choices=DATA, default="clustered")
    parser.add_argument("--method", choices=("hnsw", "ivfflat"), default="hnsw")
    options = parser.parse_args()
    points = DATA[options.data](np.random.default_rng(1), options.rows + QUERIES, options.dimensions)
    queries, vectors = np.split(points.astype("f4"), [QUERIES])
    with (
        temporary_cluster(1) as cluster,
        psycopg.connect(cluster.nodes[0].url, autocommit=True) as connection,
    ):
        connection.execute(f"CREATE TABLE items (id int PRIMARY KEY, v vector({vectors.shape[1]}))")
        load(connection, vectors)
        connection.execute("ANALYZE items")
        title = f"{options.data.capitalize()}: {len(vectors):,} vectors of {vectors.shape[1]} dimensions"
        print(f"| {title} | Recall | Index, ms | Exact search, ms |\n|---|---|---|---|")
        for operator, metric in embeddings.DISTANCES.items():
            _, exact_ms = measure(connection, operator, vectors, queries)
            connection.execute(
                f"CREATE INDEX nearest ON items USING {options.method} (v vector_{metric}_ops)"
            )
            recall, index_ms = measure(connection, operator, vectors, queries)
            connection.execute("DROP INDEX nearest")
            print(f"| {metric} | {recall:.3f} | {index_ms:.1f} | {exact_ms:.1f} |", flush=True)


if __name__ == "__main__":
    main()
