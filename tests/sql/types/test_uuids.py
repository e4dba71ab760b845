"""Tests of the UUID functions that PostgreSQL 15 lacks. The fixed values are the test vectors of RFC 9562."""

from datetime import UTC, datetime

import pytest

import txndb


@pytest.fixture(scope="module")
def conn():
    with txndb.connect(autocommit=True) as connection:
        yield connection


def test_uuidv7_values_increase_within_a_session(conn):
    conn.execute("CREATE TABLE t (n int, id uuid PRIMARY KEY DEFAULT uuidv7())")
    conn.execute("INSERT INTO t SELECT generate_series(0, 499)")
    conn.execute("INSERT INTO t VALUES (%s)", (500,))
    rows = conn.execute("SELECT n, id FROM t ORDER BY id").fetchall()
    assert [(n, value.version) for n, value in rows] == [(n, 7) for n in range(501)]


@pytest.mark.parametrize("function", ["uuidv7", "uuid_generate_v1"])
def test_time_based_uuid_holds_the_current_time(conn, function):
    (age,) = conn.execute(f"SELECT now() - uuid_extract_timestamp({function}())").fetchone()
    assert abs(age.total_seconds()) < 60


@pytest.mark.parametrize(
    ("value", "version", "time"),
    [
        ("C232AB00-9414-11EC-B3C8-9F6BDECED846", 1, datetime(2022, 2, 22, 19, 22, 22, tzinfo=UTC)),
        ("017F22E2-79B0-7CC3-98C4-DC0C0C07398F", 7, datetime(2022, 2, 22, 19, 22, 22, tzinfo=UTC)),
        ("919108f7-52d1-4320-9bac-f847db4148a8", 4, None),
        ("00000000-0000-0000-0000-000000000000", None, None),
    ],
)
def test_uuid_extract_functions_return_the_version_and_the_timestamp(conn, value, version, time):
    query = "SELECT uuid_extract_version(%s), uuid_extract_timestamp(%s)"
    assert conn.execute(query, (value, value)).fetchone() == (version, time)


def test_user_defined_uuidv7_function_needs_its_schema(conn):
    conn.execute("BEGIN; CREATE FUNCTION uuidv7() RETURNS text RETURN 'mine'")
    row = conn.execute("SELECT public.uuidv7(), uuid_extract_version(uuidv7())").fetchone()
    conn.rollback()
    assert row == ("mine", 7)


def test_uuidv7_shifts_its_timestamp_by_an_interval(conn):
    age = "extract(epoch FROM clock_timestamp() - uuid_extract_timestamp(uuidv7('-48 hours')))"
    assert conn.execute(f"SELECT round({age} / 3600), uuidv7(NULL)").fetchone() == (48, None)
    with pytest.raises(txndb.DataError, match="out of range"):
        conn.execute("SELECT uuidv7('-200 years')")
