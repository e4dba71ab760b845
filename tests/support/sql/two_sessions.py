"""Sessions on different nodes of a simulated cluster, for tests of concurrent transactions."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager

import psycopg

import txndb
from txndb.testing.world import SimulatedCluster


class Client:
    """An autocommit connection to txndb or PostgreSQL with a short `lock_timeout`."""

    def __init__(self, connection) -> None:
        self.connection = connection
        self("SET lock_timeout = '40ms'")

    def __call__(self, *statements: str):
        """Run the statements. Return the first column of the last one's rows, or the SQLSTATE of the first error."""
        with self.connection.cursor() as cursor:
            try:
                for statement in statements:
                    cursor.execute(statement)
            except (txndb.Error, psycopg.Error) as error:
                return error.sqlstate
            return [row[0] for row in cursor.fetchall()] if cursor.description else None

    def prepare(self, *statements: str) -> None:
        """Run setup statements with `lock_timeout` disabled, and assert that they succeed."""
        assert not isinstance(self("SET lock_timeout = 0", *statements, "SET lock_timeout = '40ms'"), str)


@contextmanager
def clients(world: SimulatedCluster, *nodes: int) -> Iterator[list[Client]]:
    """Yield one client for each of the given nodes."""
    made = [Client(world.connect(node, autocommit=True)) for node in nodes]
    try:
        yield made
    finally:
        for client in made:
            with closing(client.connection):
                client("ROLLBACK")
