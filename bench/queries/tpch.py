"""TPC-H's tables and 22 queries. They come from DuckDB's tpch extension, which the project does not depend on:

pip install duckdb-extension-tpch==1.5.5
"""

from __future__ import annotations

import importlib.metadata
import tempfile
from collections.abc import Iterator
from functools import partial
from typing import Any

from bench.queries.suite import Query, Suite, Table

KEYS = {
    "region": "r_regionkey",
    "nation": "n_nationkey",
    "supplier": "s_suppkey",
    "customer": "c_custkey",
    "part": "p_partkey",
    "partsupp": "ps_partkey, ps_suppkey",
    "orders": "o_orderkey",
    "lineitem": "l_orderkey, l_linenumber",
}
INDEXES = (
    "nation (n_regionkey)",
    "supplier (s_nationkey)",
    "customer (c_nationkey)",
    "partsupp (ps_suppkey)",
    "orders (o_custkey)",
    "lineitem (l_partkey, l_suppkey)",
    "lineitem (l_suppkey)",
)
"""Indexes for the foreign keys that are not a prefix of a primary key."""
CHANGES = (
    "UPDATE lineitem SET l_quantity = l_quantity + 1 WHERE l_partkey % 100 < {percent}",
    "UPDATE orders SET o_totalprice = o_totalprice + 1 WHERE o_custkey % 100 < {percent}",
    "UPDATE partsupp SET ps_availqty = ps_availqty + 1 WHERE ps_partkey % 100 < {percent}",
    "UPDATE part SET p_size = p_size + 1 WHERE p_partkey % 100 < {percent}",
    "UPDATE customer SET c_acctbal = c_acctbal + 1 WHERE c_custkey % 100 < {percent}",
)


def csv_chunks(duck: Any, name: str) -> Iterator[bytes]:
    """Yield a table as CSV."""
    with tempfile.NamedTemporaryFile(suffix=".csv") as file:
        duck.execute(
            f"COPY (FROM {name} ORDER BY {KEYS[name]}) TO '{file.name}' (HEADER false, USE_TMP_FILE false)"
        )
        while piece := file.read(1 << 18):
            yield piece


def tpch(scale: float) -> Suite:
    """Generate the data, and return the tables and queries."""
    try:
        duck = importlib.import_module("duckdb").connect(config={"autoinstall_known_extensions": False})
        files = importlib.metadata.files("duckdb-extension-tpch") or ()
    except ImportError:
        raise SystemExit(__doc__) from None
    duck.execute(f"LOAD '{next(file for file in files if file.name == 'tpch.duckdb_extension').locate()}'")
    duck.execute(f"CALL dbgen(sf = {scale})")
    tables = []
    for name, key in KEYS.items():
        columns = ", ".join(
            f"{row[0]} {row[1]} NOT NULL" for row in duck.execute(f"DESCRIBE {name}").fetchall()
        )
        tables.append(Table(name, f"{columns}, PRIMARY KEY ({key})", partial(csv_chunks, duck, name)))
    rows = duck.execute("SELECT query_nr, query FROM tpch_queries() ORDER BY 1").fetchall()
    queries = [Query(f"Q{number}", text) for number, text in rows]
    return Suite(tables, [f"CREATE INDEX ON {index}" for index in INDEXES], queries, CHANGES)
