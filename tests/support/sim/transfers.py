"""A bank transfer, as a sample transaction of an application."""

from __future__ import annotations

from txndb.client import Connection


def transfer(connection: Connection) -> None:
    """Two statements; COMMIT is the third."""
    connection.execute("UPDATE account SET balance = balance - 1 WHERE id = 1")
    connection.execute("UPDATE account SET balance = balance + 1 WHERE id = 2")
