"""Helpers that run a statement on a DB-API connection to a simulated cluster, and return its rows or SQLSTATE."""

from __future__ import annotations

import txndb


def run(connection, sql):
    with connection.cursor() as cursor:
        cursor.execute(sql)
        return cursor.fetchall() if cursor.description else []


def state_of(connection, sql) -> str | None:
    try:
        run(connection, sql)
    except txndb.Error as error:
        connection.rollback()
        return error.sqlstate
    return None
