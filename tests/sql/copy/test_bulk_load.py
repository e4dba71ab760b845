"""COPY into a table that the same transaction created or truncated is a bulk load: it stores the rows as they arrive
instead of at commit. The load must still be atomic.
"""

from random import Random

import psycopg
import pytest

from txndb.tools.localcluster import LocalCluster

pytestmark = [pytest.mark.process, pytest.mark.slow]
ROWS = 6000
LINES = "".join(f"{n}\t{-n}\n" for n in range(ROWS))
CREATE_TABLE = "CREATE TABLE t (k int PRIMARY KEY, v int UNIQUE CHECK (v <= 0))"


@pytest.fixture(scope="module")
def url(tmp_path_factory):
    """Start a node whose limit on locks per transaction is too low to insert `ROWS` rows normally, and yield its URL.

    A COPY of that many rows therefore succeeds only if it runs as a bulk load.
    """
    with LocalCluster(tmp_path_factory.mktemp("fresh"), 1, [f"--limit=transaction_locks={ROWS}"]) as cluster:
        yield cluster.nodes[0].url


@pytest.fixture
def client(url):
    with psycopg.connect(url) as connection:
        connection.execute("DROP TABLE IF EXISTS t")
        connection.commit()
        connection.execute(CREATE_TABLE)
        yield connection
        connection.rollback()


def load(connection, lines=LINES):
    with connection.cursor().copy("COPY t FROM STDIN") as copy:
        copy.write(lines)


def counts(connection):
    """Count the rows twice: through the table and through its index."""
    return connection.execute("SELECT count(*), (SELECT count(v) FROM t WHERE v <= 0) FROM t").fetchone()


def test_bulk_loaded_rows_survive_vacuum_except_those_deleted_before_commit(client, url):
    load(client)
    client.execute("DELETE FROM t WHERE k < 10")
    with psycopg.connect(url, autocommit=True) as other:
        other.execute("VACUUM")
        client.commit()
        other.execute("VACUUM")
        assert counts(other) == (ROWS - 10, ROWS - 10)


def test_rollback_of_truncate_and_copy_restores_the_old_rows(client):
    client.execute("INSERT INTO t VALUES (1, -1)")
    client.commit()
    client.execute("TRUNCATE t")
    load(client)
    assert counts(client) == (ROWS, ROWS)
    client.rollback()
    assert counts(client) == (1, 1)


def test_rollback_to_savepoint_removes_the_loaded_rows(client):
    client.execute("SAVEPOINT s")
    load(client, "".join(LINES.splitlines(True)[:2500]))
    client.execute("ROLLBACK TO s")
    assert counts(client) == (0, 0)


@pytest.mark.parametrize("before", ["7\t-7\n", LINES], ids=["buffered", "stored"])
def test_copy_detects_duplicates_of_rows_loaded_earlier(client, before):
    load(client, before)
    with pytest.raises(psycopg.errors.UniqueViolation):
        load(client)


@pytest.mark.parametrize(
    ("more", "constraint"),
    [("3\t-9999\n", "t_pkey"), ("9999\t-3\n3\t-9999\n", "t_v_key"), ("9999\t1\n3\t-3\n", "t_v_check")],
)
def test_error_reports_the_first_line_that_violates_a_constraint(client, more, constraint):
    with pytest.raises(psycopg.IntegrityError) as caught:
        load(client, LINES + more)
    assert caught.value.diag.constraint_name == constraint
    assert f"line {ROWS + 1}" in caught.value.diag.context


@pytest.mark.parametrize(("end", "left"), [("rollback", 10), ("commit", 1500)])
def test_copy_does_not_write_to_a_preexisting_index_before_commit(client, url, end, left):
    """COPY must not bulk-load into an index that existed before the transaction, because a rollback could not undo
    that.

    Creating an expression index can move the table's rows to a new primary index, so that the table looks newly
    created. Its older secondary indexes are not rebuilt, though: they keep their ids and their committed entries.
    """
    lines = LINES.splitlines(True)
    load(client, "".join(lines[:10]))
    client.commit()
    client.execute("DELETE FROM t")
    client.execute("CREATE INDEX ON t (abs(v))")
    load(client, "".join(lines[:1500]))
    getattr(client, end)()
    with psycopg.connect(url, autocommit=True) as other:
        other.execute("VACUUM")
        assert counts(other) == (left, left)


def test_rows_without_a_primary_key_get_unique_row_ids(client):
    client.execute("DROP TABLE t; CREATE TABLE t (k int, v int); INSERT INTO t VALUES (0, 0)")
    load(client)
    client.execute("INSERT INTO t VALUES (0, 0)")
    load(client, "1\t-1\n")
    assert counts(client) == (ROWS + 3, ROWS + 3)
    client.execute("TRUNCATE t")
    load(client)
    assert client.execute("SELECT k FROM t").fetchall() == [(n,) for n in range(ROWS)]


def test_hash_sharded_table_supports_copy_and_concurrent_index_creation(client):
    client.execute("ALTER INDEX t_pkey SET (bucket_count = 3); ALTER INDEX t_v_key SET (bucket_count = 2)")
    with client.cursor().copy("COPY t FROM STDIN") as copy:
        copy.write(LINES)
    client.commit()
    client.autocommit = True
    client.execute("CREATE UNIQUE INDEX CONCURRENTLY ON t (abs(v)) USING HASH WITH (bucket_count = 2)")
    client.execute("SET enable_sort = off")
    for order in ("k", "v DESC", "abs(v)"):
        assert client.execute(f"SELECT k FROM t ORDER BY {order}").fetchall() == [(n,) for n in range(ROWS)]
    client.execute("SET txndb.columnar = on; RESET enable_sort")
    assert client.execute("SELECT k FROM t WHERE v % 1000 = 0 ORDER BY k LIMIT 2").fetchall() == [
        (0,),
        (1000,),
    ]


def test_duplicate_among_keys_that_have_spilled_is_reported_with_its_line(tmp_path):
    keys = Random(1).sample(range(10**6), 3 * ROWS)
    lines = [f'{key},"two\nlines"\n' if at % 1000 == 0 else f"{key},one\n" for at, key in enumerate(keys)]
    lines.insert(2 * ROWS + 500, lines[2 * ROWS - 500])
    with (
        LocalCluster(tmp_path, 1, ["--limit=write_buffer_bytes=100kB"]) as cluster,
        psycopg.connect(cluster.nodes[0].url) as connection,
    ):
        connection.execute("CREATE TABLE t (k int PRIMARY KEY, v text)")
        with (
            pytest.raises(psycopg.errors.UniqueViolation) as caught,
            connection.cursor().copy("COPY t FROM STDIN CSV") as copy,
        ):
            copy.write("".join(lines))
    assert caught.value.diag.message_detail == f"Key (k)=({keys[2 * ROWS - 500]}) already exists."
    assert caught.value.diag.context == f"COPY t, line {2 * ROWS + 501 + 13}"
