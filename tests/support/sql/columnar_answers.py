"""Runs a query with the columnar engine on or off, and returns its rows as text or its SQLSTATE for comparison."""

from __future__ import annotations

import txndb


def answer(connection, setting, query):
    connection.execute(f"SET txndb.columnar = {setting}")
    try:
        return connection.execute(query).fetch_text()
    except txndb.DatabaseError as error:
        return error.sqlstate
