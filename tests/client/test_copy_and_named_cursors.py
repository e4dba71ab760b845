"""`cursor.copy` and named cursors. The tests with the fixture `conn` also run with psycopg on PostgreSQL."""

from __future__ import annotations

import asyncio
import cProfile
import datetime
from contextlib import closing
from decimal import Decimal

import psycopg
import pytest

import txndb
from tests.support.client.fixtures import Connect
from txndb import aio
from txndb.sqlalchemy.connections import new_streaming_cursor

CREATE = "CREATE TEMP TABLE notes (id INT PRIMARY KEY, body TEXT)"
COUNT = "SELECT count(*) FROM notes"
SERIES = "SELECT generate_series(1, %s::int)"


@pytest.fixture
def own(embedded: Connect):
    with closing(embedded()) as connection:
        connection.executescript(CREATE)
        yield connection


@pytest.fixture(params=["txndb", pytest.param("psycopg", marks=pytest.mark.live_postgres)])
def conn(request: pytest.FixtureRequest):
    if request.param == "txndb":
        yield request.getfixturevalue("own")
        return
    with closing(psycopg.connect(request.getfixturevalue("postgres_url"))) as connection:
        connection.execute(CREATE)
        connection.commit()
        yield connection


@pytest.mark.slow
def test_copied_rows_keep_their_values(conn) -> None:
    types = ["int4", "text", "bytea", "numeric", "date", "text[]"]
    rows = [
        (1, "a\tb\nc\r\\N\\.\b\f\vé", b"\0\\\n", Decimal("1.50"), datetime.date(2024, 2, 29), ['"\\', None]),
        (2, "", b"", None, None, []),
        (3, "\\N", None, None, None, None),
    ]
    conn.execute("CREATE TEMP TABLE mixed (a int4, b text, c bytea, d numeric, e date, f text[])")
    cursor = conn.cursor()
    with cursor.copy("COPY mixed FROM STDIN") as copy:
        for row in rows:
            copy.write_row(row)
    assert cursor.rowcount == 3
    assert conn.execute("TABLE mixed ORDER BY a").fetchall() == rows
    with cursor.copy("COPY (TABLE mixed ORDER BY a) TO STDOUT") as copy:
        copy.set_types(types)
        assert list(copy.rows()) == rows
    assert cursor.rowcount == 3


@pytest.mark.slow
def test_data_is_written_and_read_in_chunks(conn) -> None:
    data = "".join(f"{key},{'x' * 100}\n" for key in range(1000))
    with conn.cursor().copy("COPY notes FROM STDIN (FORMAT csv)") as copy:
        copy.write(data[:7])
        copy.write(data[7:].encode())
    with conn.cursor().copy("COPY (TABLE notes ORDER BY id) TO STDOUT (FORMAT csv)") as copy:
        assert b"".join(copy) == data.encode()
    with conn.cursor().copy("COPY (SELECT 1, NULL) TO STDOUT") as copy:
        assert (copy.read_row(), copy.read_row()) == (("1", None), None)


def test_exception_in_the_block_stores_nothing(conn) -> None:
    conn.autocommit = True
    with pytest.raises(KeyError), conn.cursor().copy("COPY notes FROM STDIN") as copy:
        copy.write_row((1, "x" * 100_000))
        raise KeyError
    assert conn.execute(COUNT).fetchone() == (0,)


def test_errors_of_the_server_are_raised_at_the_start_and_the_end_of_the_block(conn) -> None:
    conn.autocommit = True
    for statement in ("COPY missing FROM STDIN", "COPY missing TO STDOUT", "SELECT 1"):
        with pytest.raises(conn.ProgrammingError), conn.cursor().copy(statement):
            pytest.fail("the block has begun")
    with pytest.raises(conn.IntegrityError), conn.cursor().copy("COPY notes FROM STDIN") as copy:
        copy.write("1\ta\n1\tb\n")
    with (
        pytest.raises(conn.DataError),
        conn.cursor().copy("COPY (SELECT 1 / (count(*)) FROM notes) TO STDOUT") as copy,
    ):
        list(copy)
    assert conn.execute(COUNT).fetchone() == (0,)


@pytest.mark.slow
@pytest.mark.parametrize("options", ["CSV", "(FORMAT 'csv')", "(NULL 'x')", "WITH (HEADER)"])
def test_rows_are_refused_in_another_format(own, options: str) -> None:
    copy = own.cursor().copy(f"COPY notes FROM STDIN {options}")
    with pytest.raises(txndb.ProgrammingError, match="default text format"), copy:
        copy.write_row((1, None))


def test_connection_refuses_other_statements_during_a_copy_and_is_usable_afterward(own) -> None:
    with own.cursor().copy("COPY notes FROM STDIN WHERE id IS NOT NULL") as copy:
        copy.write_row((1, "a"))
        with pytest.raises(txndb.ProgrammingError, match="leave its block"):
            own.commit()
        with pytest.raises(txndb.ProgrammingError, match="cannot be read"):
            copy.read()
    with pytest.raises(txndb.ProgrammingError, match="inside its with block"):
        copy.write_row((2, "b"))
    with own.cursor().copy("COPY (SELECT generate_series(1, 5000)) TO STDOUT") as copy:
        copy.read_row()
    assert own.execute(COUNT).fetchone() == (1,)
    with (
        pytest.raises(txndb.ProgrammingError, match="rolled back"),
        own.cursor().copy("COPY notes FROM STDIN"),
    ):
        own.rollback()
    assert own.execute(COUNT).fetchone() == (0,)


def test_named_cursor_keeps_its_rows_on_the_server(conn) -> None:
    open_cursors = "SELECT name FROM pg_cursors WHERE name <> ''"
    with conn.cursor('a "cursor"', scrollable=True) as cursor:
        cursor.execute(SERIES, [250])
        assert cursor.description[0].name == "generate_series"
        assert (cursor.fetchone(), cursor.fetchmany(2), cursor.rownumber) == ((1,), [(2,), (3,)], 3)
        assert conn.execute('FETCH 0 FROM "a ""cursor"""').fetchall() == [(3,)]
        cursor.scroll(-2)
        assert [value for (value,) in cursor] == list(range(2, 251))
        cursor.scroll(248, mode="absolute")
        assert cursor.fetchall() == [(249,), (250,)]
        assert cursor.execute(SERIES, [1]).fetchall() == [(1,)]
    assert conn.execute(open_cursors).fetchall() == []


def test_only_a_held_cursor_outlives_its_transaction(own) -> None:
    with own.cursor("held", withhold=True) as held, own.cursor("plain") as plain:
        held.execute(SERIES, [2])
        plain.execute(SERIES, [2])
        own.commit()
        assert held.fetchall() == [(1,), (2,)]
        with pytest.raises(own.ProgrammingError, match="does not exist"):
            plain.fetchone()
        own.execute("INSERT INTO notes VALUES (1)")
    assert own.execute(COUNT).fetchone() == (1,)


def test_rows_that_iteration_has_fetched_ahead_are_not_skipped(own) -> None:
    with own.cursor("100%%", row_factory=txndb.scalar_row) as cursor:
        cursor.itersize = 3
        cursor.execute(SERIES, [9])
        assert (next(cursor), cursor.fetchone(), cursor.fetchmany(2), next(cursor)) == (1, 2, [3, 4], 5)
        cursor.scroll(1)
        assert (cursor.rownumber, cursor.fetchall()) == (6, [7, 8, 9])


def test_asyncio_driver_copies_and_streams() -> None:
    async def main() -> None:
        async with await aio.connect() as connection:
            await connection.execute(CREATE)
            async with connection.cursor().copy("COPY notes FROM STDIN") as copy:
                await copy.write_row((1, "a\tb"))
                await copy.write("2\t\\N\n")
            async with connection.cursor().copy("COPY notes TO STDOUT") as copy:
                assert [row async for row in copy.rows()] == [("1", "a\tb"), ("2", None)]
            async with connection.cursor("named") as cursor:
                await cursor.execute("SELECT id FROM notes ORDER BY id")
                assert [row async for row in cursor] == [(1,), (2,)]
            assert await (await connection.execute("TABLE pg_cursors")).fetchall() == []

    asyncio.run(main())


def test_fetchmany_with_a_negative_size_returns_all_remaining_rows(embedded):
    with embedded() as connection:
        for cursor in (connection.cursor(), connection.cursor("named"), new_streaming_cursor(connection)):
            cursor.execute("SELECT generate_series(1, 4)")
            assert cursor.fetchone() == (1,)
            assert cursor.fetchmany(-1) == [(2,), (3,), (4,)]


def count_calls(work) -> int:
    profile = cProfile.Profile(builtins=False)
    profile.runcall(work)
    return sum(entry.callcount for entry in profile.getstats())


@pytest.mark.slow
def test_copy_takes_few_calls_for_each_row(own) -> None:
    rows = [(key, f"note {key}") for key in range(500)]
    with own.cursor().copy("COPY notes FROM STDIN") as copy:
        assert count_calls(lambda: [copy.write_row(row) for row in rows]) < 5 * len(rows)
    with own.cursor().copy("COPY (TABLE notes ORDER BY id) TO STDOUT") as copy:
        copy.set_types(["int4", "text"])
        read = []
        assert count_calls(lambda: read.extend(copy.rows())) < 10 * len(rows)
    assert read == rows


def test_copy_writes_an_integer_of_any_length(own) -> None:
    with own.cursor().copy("COPY notes FROM STDIN") as copy:
        copy.write_row(iter((1, 10**5000)))
    assert own.execute("SELECT length(body) FROM notes").fetchall() == [(5001,)]
