"""Empty databases on a real PostgreSQL server, from which tests get their expected results."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import psycopg
from psycopg.adapt import Loader
from psycopg.conninfo import make_conninfo


class _Text(Loader):
    """A psycopg loader that returns every value as the string that the server sent, without conversion."""

    def load(self, data: bytes | bytearray | memoryview) -> str:
        return bytes(data).decode()


@contextmanager
def empty_database(url: str, name: str = "defaultdb") -> Iterator[str]:
    """Create a database, yield its connection string, and drop it."""
    with psycopg.connect(url, autocommit=True) as admin:
        admin.execute(f"CREATE DATABASE {name}")
        try:
            yield make_conninfo(url, dbname=name)
        finally:
            admin.execute(f"DROP DATABASE {name} WITH (FORCE)")


@contextmanager
def reference_database(url: str) -> Iterator[psycopg.Connection]:
    """Connect to an empty database. The connection returns all values as text."""
    with empty_database(url) as database, psycopg.connect(database, autocommit=True) as conn:
        conn.adapters.register_loader(0, _Text)
        for (oid,) in conn.execute("select oid from pg_type where typtype in ('b', 'p', 'd')").fetchall():
            conn.adapters.register_loader(int(oid), _Text)
        yield conn
