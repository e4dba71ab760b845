"""Operations on large values obey timeouts and the memory budget. Large cursor and function results spill to disk."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

import txndb

pytestmark = pytest.mark.slow

WIDE_ROWS = "SELECT g, repeat('x', 100000) || g AS x FROM generate_series(1, 800) g"
DOCUMENT = "[" + '{"a": 1},' * 1_000_000 + "0]"


@pytest.fixture(scope="module")
def conn() -> Iterator[txndb.Connection]:
    """Connect to a node with 64 MB of working memory."""
    with txndb.connect(memory="200MB", autocommit=True) as connection:
        connection.execute("CREATE EXTENSION hstore; CREATE TABLE t (k int PRIMARY KEY, n int, doc jsonb)")
        connection.execute("INSERT INTO t VALUES (1, 1000000, '0')")
        yield connection


def _sqlstate(conn: txndb.Connection, sql: str, *params: object) -> str | None:
    with pytest.raises(txndb.Error) as raised:
        conn.execute(sql, params or None)
    return raised.value.sqlstate


@pytest.mark.parametrize(
    "value",
    [
        "('[' || repeat('[1],', n) || '0]')::json",
        "('[[' || repeat('[1],', n) || '0]]')::jsonb",
        "('{' || repeat('1,', n) || '1}')::int[]",
        "repeat('a=>1,', n)::hstore",
        "repeat('a ', n)::tsvector",
        "('$' || repeat('.a', n))::jsonpath",
        "('{' || repeat('[1,2),', n) || 'empty}')::int4multirange",
        "repeat('\\001', n)::bytea",
        "('[' || repeat('\\1', n) || ',)')::numrange",
        "('(' || repeat('\\1', n) || ',,)')::t",
        "array_fill(now(), ARRAY[n])::text",
    ],
)
def test_statement_timeout_interrupts_an_operation_on_a_large_value(
    conn: txndb.Connection, value: str
) -> None:
    with conn.clone() as other:
        other.execute("SET statement_timeout = '30ms'")
        for _ in range(2):  # The second execution has a cached plan, and starts in a batch.
            assert _sqlstate(other, f"SELECT 1 / ({value} IS NULL)::int FROM t WHERE k = 1") == "57014"
        # This needs nearly all of the memory, so the interrupted statements must have released theirs.
        assert conn.execute("SELECT length(repeat('x', 66 * n)) FROM t").fetchall() == [(66_000_000,)]


def test_statement_timeout_interrupts_parsing_a_large_parameter_or_literal(conn: txndb.Connection) -> None:
    with conn.clone() as other:
        other.execute("SET statement_timeout = '200ms'")
        assert _sqlstate(other, "UPDATE t SET doc = %s WHERE k = 1", DOCUMENT + "!") == "57014"
        assert _sqlstate(other, f"UPDATE t SET doc = '{DOCUMENT}!' WHERE k = 1") == "57014"


def test_statement_timeout_interrupts_parsing_a_large_value_in_copy(conn: txndb.Connection) -> None:
    with conn.clone() as other:
        other.execute("SET statement_timeout = '400ms'")
        with pytest.raises(txndb.Error) as raised:
            other.copy_in("COPY t (k, doc) FROM STDIN", [f"2\t{DOCUMENT}!\n".encode()])
        assert raised.value.sqlstate == "57014"


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT ARRAY[repeat('a', 30 * n), repeat('b', 30 * n), repeat('c', 30 * n)] IS NULL FROM t",
        "SELECT array_fill(0, ARRAY[16 * n]) IS NULL FROM t",
        "SELECT string_to_array(repeat('ab,', 2 * n), ',') IS NULL FROM t",
        "SELECT ('[' || repeat('1e100000,', 1000) || '0]')::jsonb IS NULL",
        "UPDATE t SET doc = '[]'; UPDATE t SET doc[2000000000] = '1'",
        "SELECT length(max(repeat('x', g / 1000 * 100000))) FROM generate_series(0, 1999) g GROUP BY g % 1000",
        f"SELECT json_agg(x) IS NULL FROM ({WIDE_ROWS}) s",
        f"SELECT array_agg(x) OVER () IS NULL FROM ({WIDE_ROWS}) s",
        f"SELECT ARRAY(SELECT x FROM ({WIDE_ROWS}) s) IS NULL",
    ],
)
def test_oversized_value_is_refused_and_its_memory_is_released(conn: txndb.Connection, sql: str) -> None:
    assert _sqlstate(conn, sql) == "53200"
    assert conn.execute("SELECT length(repeat('x', 50 * n)) FROM t").fetchall() == [(50_000_000,)]


def test_cursor_holds_more_rows_than_fit_in_memory(conn: txndb.Connection) -> None:
    conn.execute(f"BEGIN; DECLARE held SCROLL CURSOR WITH HOLD FOR {WIDE_ROWS}; COMMIT")
    conn.execute("MOVE ALL held")
    assert [row[0] for row in conn.execute("FETCH BACKWARD 9 held")] == list(range(800, 791, -1))
    assert _sqlstate(conn, "FETCH BACKWARD ALL held") == "53200"
    conn.execute("CLOSE held")


def test_function_loops_over_and_returns_more_rows_than_fit_in_memory(conn: txndb.Connection) -> None:
    conn.execute(
        "CREATE FUNCTION f() RETURNS SETOF text LANGUAGE plpgsql AS $$ DECLARE r record;"
        f" BEGIN FOR r IN {WIDE_ROWS} LOOP RETURN NEXT r.x; END LOOP; END $$"
    )
    assert conn.execute("SELECT sum(ltrim(x, 'x')::int) FROM f() x").fetchall() == [(800 * 801 // 2,)]


@pytest.mark.quick
def test_running_statement_with_the_most_memory_fails_when_another_needs_room(conn: txndb.Connection) -> None:
    holder = "DO $$ DECLARE held text := repeat('x', 50000000); BEGIN PERFORM pg_sleep(60); END $$"
    is_held = "SELECT pid FROM txndb_internal.memory WHERE bytes > 4e7 AND pid <> pg_backend_pid()"
    with conn.clone() as other, ThreadPoolExecutor() as pool:
        outcome = pool.submit(_sqlstate, other, holder)
        while not outcome.done() and not conn.execute(is_held).fetchall():
            pass
        assert conn.execute("SELECT length(repeat('x', 20 * n)) FROM t").fetchall() == [(20_000_000,)]
        assert outcome.result() == "53200"
