"""A Parse message may declare a parameter as `unknown` or as a domain."""

from __future__ import annotations

import struct
from collections.abc import Iterator

import psycopg
import pytest
from psycopg import pq

pytestmark = pytest.mark.process

UNKNOWN, INT4, TEXT = 705, 23, 25
TEXT_FORMAT, BINARY_FORMAT = 0, 1


@pytest.fixture
def conn(node_url: str) -> Iterator[psycopg.Connection]:
    with psycopg.connect(node_url, autocommit=True) as connection:
        connection.execute("""CREATE SCHEMA declared; SET search_path = declared;
            CREATE DOMAIN grams AS int NOT NULL CHECK (VALUE > 0);
            CREATE DOMAIN light AS grams CHECK (VALUE < 100);
            CREATE DOMAIN price AS numeric(5, 2);
            CREATE DOMAIN code AS varchar(3);
            CREATE TABLE parcel (id int PRIMARY KEY)""")
        yield connection
        connection.execute("ROLLBACK; DROP SCHEMA declared CASCADE")


def oid_of(conn: psycopg.Connection, type_name: str) -> int:
    return conn.execute(f"SELECT '{type_name}'::regtype::oid").fetchone()[0]


def answer(result: pq.abc.PGresult) -> str | None:
    """Return the SQLSTATE of an error, or else the first value or the command tag."""
    if result.status == pq.ExecStatus.FATAL_ERROR:
        return result.error_field(pq.DiagnosticField.SQLSTATE).decode()
    value = result.get_value(0, 0) if result.ntuples else result.command_status
    return value and value.decode()


def test_unknown_parameter_gets_its_type_from_its_use(conn: psycopg.Connection) -> None:
    sql = b"SELECT $1 + 1, $2"
    conn.pgconn.prepare(b"sum", sql, [UNKNOWN, UNKNOWN])
    described = conn.pgconn.describe_prepared(b"sum")
    assert [described.param_type(0), described.param_type(1)] == [INT4, TEXT]
    for value, wire_format in ((b"4", TEXT_FORMAT), (struct.pack("!i", 4), BINARY_FORMAT)) * 2:
        assert answer(conn.pgconn.exec_params(sql, [value, None], [UNKNOWN] * 2, [wire_format] * 2)) == "5"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("type_name", "value", "wire_format", "expected"),
    [
        ("grams", b"250", TEXT_FORMAT, "250"),
        ("grams", struct.pack("!i", 250), BINARY_FORMAT, "250"),
        ("grams", b"0", TEXT_FORMAT, "23514"),
        ("grams", struct.pack("!i", -1), BINARY_FORMAT, "23514"),
        ("grams", None, TEXT_FORMAT, "23502"),
        ("grams", b"x", TEXT_FORMAT, "22P02"),
        ("light", b"0", TEXT_FORMAT, "23514"),
        ("light", b"100", TEXT_FORMAT, "23514"),
        ("price", b"1.005", TEXT_FORMAT, "1.01"),
        ("price", None, TEXT_FORMAT, None),
        ("price[]", b"{1.005}", TEXT_FORMAT, "{1.01}"),
        ("code", b"abcd", TEXT_FORMAT, "22001"),
        ("grams[]", b"{1,2}", TEXT_FORMAT, "{1,2}"),
        ("grams[]", b"{1,0}", TEXT_FORMAT, "23514"),
    ],
)
def test_domain_parameter_is_checked(
    conn: psycopg.Connection, type_name: str, value: bytes | None, wire_format: int, expected: str | None
) -> None:
    oids = [oid_of(conn, type_name)]
    for _ in range(2):  # The second time, the plan is cached.
        assert answer(conn.pgconn.exec_params(b"SELECT $1", [value], oids, [wire_format])) == expected


def test_binary_array_names_the_domain_as_its_element_type(conn: psycopg.Connection) -> None:
    array = struct.pack("!iiIiiii", 1, 0, oid_of(conn, "grams"), 1, 1, 4, 7)
    result = conn.pgconn.exec_params(b"SELECT $1[1]", [array], [oid_of(conn, "grams[]")], [BINARY_FORMAT])
    assert answer(result) == "7"


def test_prepared_statement_checks_the_current_constraints_of_its_domain(conn: psycopg.Connection) -> None:
    grams = oid_of(conn, "grams")
    conn.pgconn.prepare(b"add", b"INSERT INTO parcel VALUES ($1)", [grams])
    assert conn.pgconn.describe_prepared(b"add").param_type(0) == grams

    def add(weight: bytes) -> str | None:
        return answer(conn.pgconn.exec_prepared(b"add", [weight]))

    assert [add(b"1"), add(b"20"), add(b"0")] == ["INSERT 0 1", "INSERT 0 1", "23514"]
    conn.execute("BEGIN; ALTER DOMAIN grams ADD CHECK (VALUE < 10); ALTER DOMAIN grams RENAME TO weight")
    assert [add(b"2"), add(b"30"), add(b"3")] == ["INSERT 0 1", "23514", "25P02"]
    conn.execute("ROLLBACK")
    assert conn.execute("SELECT id FROM parcel ORDER BY id").fetchall() == [(1,), (20,)]
