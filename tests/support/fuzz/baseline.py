"""What garbage must leave as it was: a table with rows and an index, and the catalog of its database."""

from __future__ import annotations

from typing import Any, Final

from tests.support.cluster.lease_world import LeaseWorld

MAKE: Final = (
    "CREATE TABLE kept (a INT PRIMARY KEY, b TEXT)",
    "CREATE INDEX kept_b ON kept (b)",
    "INSERT INTO kept SELECT g, 'x' || g FROM generate_series(1, 10) g",
)
LOOKS: Final = (
    "SELECT a, b FROM kept ORDER BY a",
    "SELECT b, a FROM kept WHERE b > '' ORDER BY b",
    "SELECT c.relname, a.attname, a.atttypid FROM pg_class c JOIN pg_attribute a ON a.attrelid = c.oid"
    " WHERE c.oid >= 16384 ORDER BY c.relname, a.attnum",
    "SELECT datname FROM pg_database ORDER BY datname",
    "SELECT rolname FROM pg_roles ORDER BY rolname",
)


def kept(world: LeaseWorld) -> list[list[tuple[Any, ...]]]:
    """What every node of a simulated cluster answers to `LOOKS`."""
    return [world.at(number, sql) for number in (1, 2, 3) for sql in LOOKS]
