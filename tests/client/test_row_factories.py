"""Tests of row factories in the styles of psycopg and sqlite3."""

import copy
import sqlite3
from types import SimpleNamespace

import psycopg.rows
import pytest

import txndb

QUERY = 'SELECT 1 AS id, NULL AS "Größe"'
NAMED = {"id": 1, "Größe": None}


@pytest.fixture
def conn(embedded):
    with embedded() as connection:
        yield connection


@pytest.mark.parametrize("module", [txndb, psycopg.rows], ids=["txndb", "psycopg"])
def test_factories_of_psycopgs_style_shape_the_rows(conn, module):
    def fetch(factory):
        return conn.cursor(row_factory=factory).execute(QUERY).fetchone()

    assert fetch(module.dict_row) == fetch(module.namedtuple_row)._asdict() == NAMED
    assert fetch(module.class_row(SimpleNamespace)) == SimpleNamespace(**NAMED)
    assert fetch(module.tuple_row) == (1, None)
    assert list(conn.cursor(row_factory=module.scalar_row).execute("VALUES (NULL), (1)")) == [None, 1]


@pytest.mark.parametrize("row_class", [txndb.Row, sqlite3.Row], ids=["txndb", "sqlite3"])
def test_row_is_indexed_by_name_and_position(conn, row_class):
    conn.row_factory = row_class
    [row] = conn.execute(QUERY)
    assert isinstance(row, row_class)
    assert (row["ID"], row[0], row[:1], dict(row)) == (1, 1, (1,), NAMED)
    with pytest.raises(IndexError):
        row["missing"]


def test_factory_follows_each_result_and_can_be_changed_on_a_cursor(conn):
    conn.row_factory = lambda cursor, row: {cursor.description[0].name: row[0]}
    cursor = conn.execute("SELECT 1 a; SELECT generate_series(1, 3) b")
    assert cursor.fetchall() == [{"a": 1}]
    cursor.nextset()
    assert cursor.fetchmany(1) == [{"b": 1}]
    cursor.row_factory = txndb.Row
    assert copy.deepcopy(cursor.fetchone())["b"] == 2
    cursor.row_factory = None
    assert cursor.fetchall() == [(3,)]


def test_other_objects_are_refused_as_factories(conn):
    for factory in (dict, list, "dict", lambda: None):
        with pytest.raises(txndb.ProgrammingError, match="not a row factory"):
            conn.row_factory = factory
