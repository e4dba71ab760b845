"""Embedded databases to back up from and restore into."""

import pytest

import txndb


@pytest.fixture
def one():
    """Yield a connection to a new in-memory database. The fixture `other` gives a second, separate database."""
    with txndb.connect(":memory:", autocommit=True) as conn:
        yield conn


other = one


def rows(conn, sql):
    return conn.execute(sql).fetchall()


def code(conn, sql):
    """Run a statement that is expected to fail, and return its SQLSTATE."""
    with pytest.raises(txndb.Error) as raised:
        conn.execute(sql)
    return raised.value.sqlstate


def now(conn):
    """Return the clause that reads the present state later."""
    return f"AS OF SYSTEM TIME '{rows(conn, 'SELECT clock_timestamp()')[0][0]}'"
