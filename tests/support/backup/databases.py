"""Embedded databases to back up from and restore into."""

import pytest

import txndb


@pytest.fixture
def one():
    with txndb.connect(":memory:", autocommit=True) as conn:
        yield conn


other = one


def rows(conn, sql):
    return conn.execute(sql).fetchall()


def code(conn, sql):
    with pytest.raises(txndb.Error) as raised:
        conn.execute(sql)
    return raised.value.sqlstate
