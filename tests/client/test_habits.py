"""Habits from psycopg, sqlite3 and pandas work in both drivers, or give a message that names the way."""

from __future__ import annotations

import asyncio
import enum
import pickle
import socket
import sqlite3
import traceback
from contextlib import closing
from pathlib import Path

import psycopg
import pytest
from psycopg import sql

import txndb
from tests.support.client.fixtures import Connect
from txndb import aio, errors


@pytest.fixture
def conn(embedded: Connect):
    with closing(embedded()) as connection:
        connection.execute("CREATE TEMP TABLE notes (id INT PRIMARY KEY, body TEXT)")
        connection.commit()
        yield connection


# errors


def test_error_has_the_class_of_its_condition_and_shows_its_detail_as_a_note(conn) -> None:
    with pytest.raises(errors.UniqueViolation) as caught:
        conn.execute("INSERT INTO notes VALUES (1), (1)")
    for error in (caught.value, pickle.loads(pickle.dumps(caught.value))):
        assert type(error) is errors.lookup("23505") is errors.lookup("UNIQUE_VIOLATION")
        assert isinstance(error, txndb.IntegrityError)
        assert str(error) == 'duplicate key value violates unique constraint "notes_pkey"'
        assert traceback.format_exception_only(error)[1:] == ["DETAIL:  Key (id)=(1) already exists.\n"]
        assert (error.pgcode, error.diag.constraint_name, error.diag.message_hint) == (
            "23505",
            "notes_pkey",
            None,
        )
    with pytest.raises(errors.InFailedSqlTransaction):
        conn.commit()
    with pytest.raises(errors.UndefinedColumn, match="HINT:  Perhaps you meant"):
        conn.execute("SELECT bodi FROM notes")


def test_every_condition_of_psycopg_has_a_class_of_the_same_name() -> None:
    classes = [
        value for value in vars(psycopg.errors).values() if isinstance(getattr(value, "sqlstate", 0), str)
    ]
    conditions = {
        theirs.__name__: theirs.sqlstate for theirs in classes if not theirs.sqlstate.startswith("02")
    }
    assert len(conditions) > 200
    assert {name: getattr(errors, name)("message").sqlstate for name in conditions} == conditions
    assert issubclass(errors.SerializationFailure, txndb.TransactionRetryError)
    assert errors.IntegrityError is txndb.IntegrityError
    assert not hasattr(errors, "NoSuchCondition")


def test_sqlalchemy_classifies_conditions_and_warns_only_if_the_program_reads_lastrowid() -> None:
    sqlalchemy = pytest.importorskip("sqlalchemy")
    engine = sqlalchemy.create_engine("txndb://", connect_args={"timeout": 2})
    with engine.connect() as connection:
        connection.exec_driver_sql("CREATE TABLE t (id INT PRIMARY KEY)")
        assert connection.exec_driver_sql("SHOW lock_timeout").scalar() == "2s"
        result = connection.exec_driver_sql("INSERT INTO t VALUES (1)")
        with pytest.warns(txndb.ConnectionWarning, match="RETURNING"):
            assert result.lastrowid is None
        with pytest.raises(sqlalchemy.exc.IntegrityError) as caught:
            connection.exec_driver_sql("INSERT INTO t VALUES (1)")
        assert isinstance(caught.value.orig, errors.UniqueViolation)
    engine.dispose()


# attributes


def test_lastrowid_warns_once_the_cursor_has_inserted(conn) -> None:
    cursor = conn.execute("SELECT 1")
    assert cursor.lastrowid is None
    cursor.execute("INSERT INTO notes VALUES (1)").execute("SELECT 1")
    for inserter in (cursor, conn.executemany("INSERT INTO notes VALUES (%s)", [(2,)])):
        with pytest.warns(txndb.ConnectionWarning, match="RETURNING") as caught:
            assert inserter.lastrowid is None
        assert caught[0].filename == __file__


def test_notices_are_cleared_by_reading_them_but_not_by_testing_them(conn) -> None:
    conn.execute("DROP TABLE IF EXISTS missing")
    assert conn.notices and len(conn.notices) == 1
    assert "missing" in conn.notices[-1]
    assert conn.notices == []
    conn.execute("DROP TABLE IF EXISTS missing")
    assert conn.notices
    conn.execute("SELECT 1")
    assert not conn.notices


def test_only_a_lost_connection_is_broken(conn, embedded: Connect) -> None:
    with embedded() as clean, clean.cursor() as cursor:
        assert not cursor.closed
    assert cursor.closed and clean.closed and not clean.broken
    with pytest.raises(errors.AdminShutdown):
        conn.execute("SELECT pg_terminate_backend(pg_backend_pid())")
    conn.close()
    assert conn.broken


# parameters and statements


def test_enum_member_is_sent_by_name_unless_it_is_a_str_or_a_number(conn) -> None:
    mood = enum.Enum("Mood", {"sad": 1})
    color = enum.StrEnum("Color", {"RED": "red"})
    level = enum.IntEnum("Level", {"HIGH": 3})
    conn.execute("CREATE TYPE mood AS ENUM ('sad')")
    values = [mood.sad, [mood.sad], color.RED, level.HIGH]
    assert conn.execute("SELECT %s::mood, %s::mood[], %s, %s", values).fetchone() == (
        "sad",
        ["sad"],
        "red",
        3,
    )
    with pytest.raises(txndb.DataError, match="pass its value"):
        conn.execute("SELECT %s", [enum.Flag("Access", "READ WRITE")(0)])


@pytest.mark.slow
def test_missing_values_of_pandas_are_null(conn) -> None:
    pandas = pytest.importorskip("pandas")
    row = conn.execute("SELECT %s::int, %s::timestamp, %s::int[]", [pandas.NA, pandas.NaT, [1, pandas.NA]])
    assert row.fetchone() == (None, None, [1, None])


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("SELECT :a + :a, :b::text, ':a' -- :c", (4, "x", ":a")),
        ("SELECT 7 % :a, '%%', ARRAY[:a]", (1, "%%", [2])),
        ("SELECT (ARRAY[5, 6])[1:a], :b FROM (SELECT 1 AS a) t", ([5], "x")),
        ("SELECT (ARRAY[5, 6])[:n] FROM (SELECT 1 AS n) t", ([5],)),
        ("SELECT (ARRAY[5, 6])[:a], %(b)s FROM (SELECT 1 AS a) t", ([5], "x")),
    ],
)
def test_named_placeholders_leave_casts_slices_and_strings_alone(conn, query: str, expected: tuple) -> None:
    assert conn.execute(query, {"a": 2, "b": "x"}).fetchone() == expected


def test_named_placeholder_without_a_value_is_reported(conn) -> None:
    with pytest.raises(txndb.ProgrammingError, match="no value for parameter 'id'"):
        conn.execute("SELECT :id", {"key": 1})


def test_statement_may_be_composed_with_psycopg_or_be_bytes(conn) -> None:
    insert = sql.SQL("INSERT INTO {} VALUES ({}, {})").format(
        sql.Identifier("notes"), sql.Placeholder(), "it's \\"
    )
    conn.execute(insert, [1])
    conn.executemany(insert, [[2]])
    assert conn.execute(b"TABLE notes").fetchall() == [(1, "it's \\"), (2, "it's \\")]
    with pytest.raises(txndb.ProgrammingError, match="pass a str"):
        conn.execute(None)


# executescript


def test_script_commits_like_that_of_sqlite3(conn) -> None:
    script = "INSERT INTO notes VALUES (2, ';%'); -- ;\nINSERT INTO notes VALUES (1, ''); DELETE FROM notes"
    with closing(sqlite3.connect(":memory:")) as lite:
        lite.execute("CREATE TABLE notes (id INT PRIMARY KEY, body TEXT)")
        for connection in (lite, conn):
            connection.execute("INSERT INTO notes VALUES (1, 'a')")
            with pytest.raises(connection.IntegrityError):
                connection.executescript(script)
            assert not connection.in_transaction
            connection.executescript("BEGIN; DELETE FROM notes")
            connection.rollback()
            assert connection.execute("SELECT * FROM notes ORDER BY id").fetchall() == [(1, "a"), (2, ";%")]
    assert not conn.autocommit


def test_script_respects_read_only_and_cannot_commit_a_block_or_a_retried_transaction(conn) -> None:
    with conn.transaction(), pytest.raises(txndb.ProgrammingError, match="block"):
        conn.executescript("SELECT 1")
    with pytest.raises(txndb.ProgrammingError, match="retry"):
        txndb.run_transaction(conn, lambda inner: inner.executescript("SELECT 1"))
    conn.read_only = True
    with pytest.raises(errors.ReadOnlySqlTransaction):
        conn.executescript("CREATE TABLE refused (id INT)")
    conn.read_only = None
    assert conn.execute("SHOW transaction_read_only").fetchone() == ("off",)


# connecting


@pytest.mark.parametrize(("timeout", "setting"), [(0, "1ms"), (2.5, "2500ms")])
def test_timeout_limits_lock_waits(timeout: float, setting: str) -> None:
    with txndb.connect(timeout=timeout) as connection:
        assert connection.execute("SHOW lock_timeout").fetchone() == (setting,)


def test_mistaken_arguments_of_connect_get_advice(tmp_path: Path) -> None:
    with closing(sqlite3.connect(tmp_path / "lite.db")) as lite:
        lite.execute("CREATE TABLE t (id INT)")
    (tmp_path / "empty.db").touch()
    with pytest.raises(txndb.OperationalError, match="SQLite database"):
        txndb.connect(tmp_path / "lite.db")
    with pytest.raises(txndb.OperationalError, match="is a directory"):
        txndb.connect(tmp_path / "empty.db")
    with pytest.raises(TypeError, match="threads may share"):
        txndb.connect(check_same_thread=False)
    with pytest.raises(txndb.InterfaceError, match="seconds"):
        txndb.connect(timeout=-1)


def test_sqlalchemy_url_of_a_directory_gets_a_hint() -> None:
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        with pytest.raises(txndb.OperationalError, match=r"pass only its directory: 'app\.db'"):
            txndb.connect(f"txndb:///app.db?port={unused.getsockname()[1]}&connect_timeout=1")


def test_asyncio_driver_runs_scripts_and_named_placeholders() -> None:
    async def main() -> None:
        async with await aio.connect(timeout=1) as connection:
            await connection.executescript("CREATE TABLE t (id INT); INSERT INTO t VALUES (1)")
            assert not connection.in_transaction
            cursor = await connection.execute(sql.SQL("SELECT id + :n FROM t"), {"n": 1})
            assert await cursor.fetchall() == [(2,)]

    asyncio.run(main())
