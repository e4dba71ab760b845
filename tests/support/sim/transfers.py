"""A bank transfer, as a sample transaction of an application."""

from __future__ import annotations

from txndb.client import Connection


def transfer(connection: Connection) -> None:
    """Move an amount of 1 from account 1 to account 2 with two UPDATE statements. The caller must commit."""
    connection.execute("UPDATE account SET balance = balance - 1 WHERE id = 1")
    connection.execute("UPDATE account SET balance = balance + 1 WHERE id = 2")
