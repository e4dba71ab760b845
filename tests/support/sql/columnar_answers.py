"""Query results in a form that can be compared between the row and columnar engines."""

from __future__ import annotations

import txndb


def answer(connection, setting, query):
    connection.execute(f"SET txndb.columnar = {setting}")
    try:
        return connection.execute(query).fetch_text()
    except txndb.DatabaseError as error:
        return error.sqlstate
