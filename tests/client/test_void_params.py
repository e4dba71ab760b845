"""Routines can be called as JDBC's CallableStatement does it, with a void parameter for each output."""

import psycopg
import pytest

from txndb.sql.types.core import INT4, VOID

ROUTINES = """
CREATE FUNCTION doubled(n int, OUT result int) LANGUAGE sql AS 'SELECT 2 * n';
CREATE PROCEDURE triple(OUT result int, n int) LANGUAGE plpgsql AS 'BEGIN result := 3 * n; END'
"""


@pytest.fixture(
    params=[
        pytest.param("node", marks=pytest.mark.process),
        pytest.param("postgres", marks=pytest.mark.live_postgres),
    ]
)
def client(request):
    url = request.getfixturevalue(f"{request.param}_url")
    with psycopg.connect(url) as connection, connection.transaction(force_rollback=True):
        yield connection


def test_void_parameter_stands_for_an_output(client):
    client.execute(ROUTINES)
    for statement, expected in (
        (b"SELECT * FROM abs($1, $2) AS result", b"7"),
        (b"SELECT * FROM generate_series($1, $2, 0) AS result", b"-7"),
        (b"SELECT * FROM doubled($2, $1) AS result", b"-14"),
        (b"SELECT doubled($1, $2)", b"-14"),
        (b"CALL triple($1, $2)", b"-21"),
    ):
        result = client.pgconn.exec_params(statement, [None, b"-7"], [VOID.oid, INT4.oid])
        assert (result.error_message, result.get_value(0, 0)) == (b"", expected)


def test_cast_to_void_removes_a_parameter_from_a_call_but_not_a_literal(client):
    result = client.pgconn.exec_params(b"SELECT abs($1::void, -7)", [b""], param_formats=[1])
    assert (result.error_message, result.get_value(0, 0)) == (b"", b"7")
    assert client.execute("SELECT num_nonnulls(''::void, 1)").fetchone() == (2,)


def test_void_parameter_is_not_removed_from_a_call_with_aggregate_syntax(client):
    result = client.pgconn.exec_params(b"SELECT mode($1) WITHIN GROUP (ORDER BY 1)", [None], [VOID.oid])
    assert result.error_field(psycopg.pq.DiagnosticField.SQLSTATE) == b"42883"
