"""A table and a set of queries for checking that a fuzz test has not damaged existing data.

The queries read the table, its index and the catalog. They must return the same rows before and after fuzzing.
"""

from __future__ import annotations

from typing import Any, Final

from tests.support.cluster.lease_world import LeaseWorld

BASELINE_SETUP: Final = (
    "CREATE TABLE kept (a INT PRIMARY KEY, b TEXT)",
    "CREATE INDEX kept_b ON kept (b)",
    "INSERT INTO kept SELECT g, 'x' || g FROM generate_series(1, 10) g",
)
BASELINE_QUERIES: Final = (
    "SELECT a, b FROM kept ORDER BY a",
    "SELECT b, a FROM kept WHERE b > '' ORDER BY b",
    "SELECT c.relname, a.attname, a.atttypid FROM pg_class c JOIN pg_attribute a ON a.attrelid = c.oid"
    " WHERE c.oid >= 16384 ORDER BY c.relname, a.attnum",
    "SELECT datname FROM pg_database ORDER BY datname",
    "SELECT rolname FROM pg_roles ORDER BY rolname",
)


def read_baseline(world: LeaseWorld) -> list[list[tuple[Any, ...]]]:
    """Return the results of `BASELINE_QUERIES` on every node of a simulated cluster."""
    return [world.at(number, sql) for number in (1, 2, 3) for sql in BASELINE_QUERIES]
