"""Tests of a node's resource limits: parsing `--limit`, and the error that a client gets for exceeding each limit.

The limits are listed in `docs/reference/limits.md`.
"""

from __future__ import annotations

import socket
import struct
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import psycopg
import pytest

from txndb.cluster.placement.values import SETTINGS, ZONE_OPTIONS, read_value
from txndb.resources.limits import CEILINGS, NodeLimits
from txndb.server.config import ConfigError, parse_limits, parse_settings, parse_size
from txndb.tools.localcluster import LocalCluster

TIMEOUT_S = 30
SMALL_LIMITS = {
    "connections": "4",
    "startup": "300ms",
    "unread": "300ms",
    "message_bytes": "256kB",
    "statement_bytes": "64kB",
    "parameters": "10",
    "prepared_statements": "5",
    "transaction_bytes": "100kB",
    "transaction_locks": "500",
    "transaction_keys": "600",
    "lock_wait": "100ms",
}


@pytest.fixture(scope="module")
def small(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Yield the URL of a node that runs with low resource limits (`SMALL_LIMITS`) and has a table of 450 rows."""
    options = [f"--limit={name}={value}" for name, value in SMALL_LIMITS.items()]
    options.append("--set=idle_in_transaction_session_timeout=20s")
    with LocalCluster(tmp_path_factory.mktemp("limits"), 1, options) as cluster:
        with psycopg.connect(cluster.nodes[0].url, autocommit=True) as connection:
            connection.execute("CREATE TABLE t (k INT PRIMARY KEY, v TEXT)")
            connection.execute("INSERT INTO t SELECT k, 'v' FROM generate_series(1, 450) AS k")
        yield cluster.nodes[0].url


@pytest.fixture
def client(small: str) -> Iterator[psycopg.Connection]:
    with psycopg.connect(small, autocommit=True) as connection:
        yield connection


def _refused(connection: psycopg.Connection, sql: str, sqlstate: str, parameters: list[object]) -> str:
    with pytest.raises(psycopg.Error) as caught:
        connection.execute(sql, parameters or None)
    assert caught.value.sqlstate == sqlstate
    assert connection.execute("SELECT 1").fetchone() == (1,), "the connection must stay usable"
    return str(caught.value)


def test_oversized_statement_is_rejected(client: psycopg.Connection) -> None:
    text = "x" * 70_000
    assert "more than the 65536 allowed" in _refused(client, f"SELECT '{text}'", "54000", [])
    assert "more than the 65536 allowed" in _refused(client, f"SELECT '{text}', %s", "54000", [1])


def test_oversized_protocol_message_is_rejected(client: psycopg.Connection) -> None:
    assert "more than the 262144 allowed" in _refused(client, "SELECT %s", "54000", ["x" * 300_000])


def test_oversized_copy_data_message_fails_the_copy(client: psycopg.Connection) -> None:
    with pytest.raises(psycopg.Error) as caught, client.cursor().copy("COPY t FROM STDIN") as copy:
        client.pgconn.put_copy_data(b"1000\t" + b"x" * 300_000 + b"\n")
        copy.write(b"1001\tv\n")
    assert caught.value.sqlstate == "54000"
    assert client.execute("SELECT count(*) FROM t WHERE k >= 1000").fetchone() == (0,)


def test_statement_with_too_many_parameters_is_rejected(client: psycopg.Connection) -> None:
    sql = f"SELECT {', '.join(['%s::int'] * 11)}"
    assert "at most 10 parameters" in _refused(client, sql, "54000", list(range(11)))
    assert client.execute("SELECT %s::int, %s::int", [1, 2]).fetchone() == (1, 2)


def test_preparing_too_many_statements_fails(client: psycopg.Connection) -> None:
    with pytest.raises(psycopg.Error) as caught:
        for i in range(6):
            client.execute(f"SELECT {i}", prepare=True)
    assert caught.value.sqlstate == "54000"


def test_transaction_that_writes_too_many_bytes_fails(client: psycopg.Connection) -> None:
    sql = "UPDATE t SET v = repeat('x', 1000)"
    assert "may write at most 102400 bytes" in _refused(client, sql, "54000", [])
    assert client.execute("SELECT count(*) FROM t WHERE v = 'v'").fetchone() == (450,)


@pytest.mark.slow
@pytest.mark.parametrize(
    "sql",
    [
        "INSERT INTO t SELECT k, repeat('x', 100000) || k FROM generate_series(1001, 4000) AS k",
        "UPDATE t SET v = repeat('x', 600000) || k",
    ],
    ids=["insert", "update"],
)
def test_huge_write_hits_the_size_limit_before_buffering_all_rows(
    client: psycopg.Connection, sql: str
) -> None:
    assert "may write at most 102400 bytes" in _refused(client, sql, "54000", [])
    assert client.execute("SELECT count(*), max(v) FROM t").fetchone() == (450, "v")


def test_value_shared_by_all_rows_counts_once_toward_the_memory_limit(client: psycopg.Connection) -> None:
    one = "(SELECT repeat('v', 1000000) AS doc OFFSET 0) AS one"
    sql = f"UPDATE t SET v = left(doc, 1) FROM {one}, generate_series(1, 20)"
    assert client.execute(sql).rowcount == 450


def test_transaction_that_writes_too_many_keys_fails(client: psycopg.Connection) -> None:
    client.execute("CREATE TABLE narrow (b bool)")
    sql = "INSERT INTO narrow SELECT true FROM generate_series(1, {})"
    assert "at most 600 rows and index entries" in _refused(client, sql.format(601), "54000", [])
    client.execute(sql.format(600))
    assert client.execute("SELECT count(*) FROM narrow").fetchone() == (600,)
    client.execute("DROP TABLE narrow")


def test_transaction_that_takes_too_many_locks_fails(client: psycopg.Connection) -> None:
    with client.transaction():
        client.execute("SELECT k FROM t WHERE k < 400 FOR UPDATE")
    sql = "INSERT INTO t SELECT k, 'v' FROM generate_series(1001, 1600) AS k"
    assert "at most 500 locks" in _refused(client, sql, "54000", [])
    assert client.execute("SELECT count(*) FROM t").fetchone() == (450,)


@pytest.mark.slow
def test_node_limit_on_lock_wait_time_applies_unless_the_session_sets_lock_timeout(
    small: str, client: psycopg.Connection
) -> None:
    with psycopg.connect(small) as holder:
        holder.execute("UPDATE t SET v = 'w' WHERE k = 1")
        assert client.execute("SHOW lock_timeout").fetchone() == ("0",)
        _refused(client, "UPDATE t SET v = 'x' WHERE k = 1", "55P03", [])
        client.execute("SET lock_timeout = '10s'")  # overrides the node's limit, even if longer
        with client.transaction(), pytest.raises(psycopg.errors.QueryCanceled):
            client.execute("SET LOCAL statement_timeout = '400ms'")
            client.execute("UPDATE t SET v = 'x' WHERE k = 1")
        holder.rollback()


@pytest.mark.slow
def test_connection_over_the_limit_is_rejected_until_another_closes(tmp_path: Path) -> None:
    """With `--limit=connections=4`, a fifth connection is rejected, and is admitted once one of the four has closed.

    The test starts its own node, because on a shared node the connections that other tests have just closed may still
    count toward the limit.
    """
    with LocalCluster(tmp_path, 1, ["--limit=connections=4"]) as cluster, ExitStack() as stack:
        url = cluster.nodes[0].url
        open_ones = [stack.enter_context(psycopg.connect(url)) for _ in range(4)]
        with pytest.raises(psycopg.OperationalError, match="sorry, too many clients already"):
            psycopg.connect(url)
        open_ones.pop().close()
        _until_admitted(url).close()


def _until_admitted(url: str) -> psycopg.Connection:
    """Return a new connection, retrying while the node rejects it, as a node at its connection limit does."""
    for _ in range(1000):
        try:
            return psycopg.connect(url)
        except psycopg.OperationalError:
            continue
    raise AssertionError("the node never freed a connection slot")


def _sockets(url: str, count: int) -> list[socket.socket]:
    address = url.split("@")[1].split("/")[0].split(":")
    sockets = [
        socket.create_connection((address[0], int(address[1])), timeout=TIMEOUT_S) for _ in range(count)
    ]
    for sock in sockets:
        sock.settimeout(TIMEOUT_S)
    return sockets


def _read_until_eof(sock: socket.socket) -> bytes:
    return b"".join(iter(lambda: sock.recv(65536), b""))


def test_incomplete_startup_message_times_out(small: str) -> None:
    (silent,) = _sockets(small, 1)
    with silent:
        silent.sendall(b"\0\0")
        reply = _read_until_eof(silent)
    assert b"C57014\0" in reply and b"canceling authentication due to timeout" in reply


def test_oversized_startup_message_is_rejected(small: str) -> None:
    (large,) = _sockets(small, 1)
    with large:
        large.sendall(struct.pack("!ii", 10_001, 196608))
        reply = _read_until_eof(large)
    assert b"SFATAL\0" in reply and b"C08P01\0" in reply


def test_number_of_unauthenticated_connections_is_limited(small: str) -> None:
    silent = _sockets(small, 30)
    refused = [reply for reply in map(_read_until_eof, silent) if b"C53300\0" in reply]
    for sock in silent:
        sock.close()
    assert len(refused) >= 6  # the node accepts 2 * 4 + 16 of the 30
    _until_admitted(small).close()


def test_client_that_does_not_read_its_result_loses_its_locks(small: str, client: psycopg.Connection) -> None:
    """A client that stops reading its result is disconnected, which releases its locks.

    The node disconnects it once its socket buffers have stayed full for longer than the `unread` limit, and
    another session waits for it.
    """
    (sock,) = _sockets(small, 1)
    with sock:
        body = b"user\0root\0database\0defaultdb\0\0"
        sock.sendall(struct.pack("!ii", 8 + len(body), 196608) + body)
        sql = b"BEGIN; UPDATE t SET v = 'mine' WHERE k = 1; SELECT repeat('x', 10000) FROM generate_series(1, 5000)\0"
        sock.sendall(b"Q" + struct.pack("!i", 4 + len(sql)) + sql)
        received = b""
        while b"UPDATE 1" not in received:  # The client has its lock after this.
            chunk = sock.recv(1024)
            assert chunk
            received += chunk
        client.execute("SET lock_timeout = '20s'")
        client.execute("UPDATE t SET v = 'v' WHERE k = 1")
        assert client.execute("SELECT v FROM t WHERE k = 1").fetchone() == ("v",)


@pytest.mark.slow
def test_slow_reader_that_blocks_nobody_keeps_its_connection(small: str, client: psycopg.Connection) -> None:
    with psycopg.connect(small) as slow:
        slow.execute("UPDATE t SET v = 'v' WHERE k = 2")
        with slow.cursor().copy(
            "COPY (SELECT repeat('x', 10000) FROM generate_series(1, 5000)) TO STDOUT"
        ) as copy:
            client.execute("SELECT pg_sleep(1)")  # The pause is the subject: it outlasts the limit `unread`.
            assert sum(1 for _ in copy) == 5000


def test_command_line_set_flag_provides_the_default_of_a_session_parameter(
    client: psycopg.Connection,
) -> None:
    name = "idle_in_transaction_session_timeout"
    assert client.execute(f"SHOW {name}").fetchone() == ("20s",)
    client.execute(f"SET {name} = 0")
    client.execute(f"RESET {name}")
    assert client.execute(f"SHOW {name}").fetchone() == ("20s",)


def test_command_line_limit_flag_accepts_size_and_time_units() -> None:
    parsed = parse_limits(["connections=7", "message_bytes=1MB", "lock_wait=1.5s", "transaction_bytes=2048"])
    assert parsed == NodeLimits(
        connections=7, message_bytes=1 << 20, lock_wait_us=1_500_000, transaction_bytes=2048
    )
    assert parse_limits(["lock_wait=0"]).lock_wait_us == 0
    assert parse_limits(["columnar_bytes=0"]).columnar_bytes == 0
    assert parse_limits([]) == NodeLimits()
    for name, ceiling in CEILINGS.items():
        assert getattr(NodeLimits(), name) <= ceiling


@pytest.mark.parametrize(("text", "size_bytes"), [("1GiB", 1 << 30), ("1.5 mb", 3 << 19), ("1TB", 1 << 40)])
def test_sizes_have_one_grammar(text: str, size_bytes: int) -> None:
    assert parse_size("--memory", text) == size_bytes
    assert parse_limits([f"columnar_bytes={text}"]).columnar_bytes == size_bytes
    assert read_value(SETTINGS, "snapshot_rate", text) == size_bytes
    assert read_value(ZONE_OPTIONS, "range_max_bytes", text) == size_bytes


@pytest.mark.parametrize(("text", "seconds"), [("7d", 604_800), ("1.5 hours", 5400), ("2min", 120)])
def test_durations_have_one_grammar(text: str, seconds: int) -> None:
    assert parse_limits([f"idle_slot={text}"]).idle_slot_us == seconds * 1_000_000
    assert read_value(SETTINGS, "node_dead_after", text) == seconds * 1_000_000


@pytest.mark.parametrize(
    "text",
    [
        *("colour=3", "connections", "connections=0", "connections=3s", "lock_wait=5", "lock_wait=-1s"),
        *("message_bytes=1TB", "message_bytes=10GB", "parameters=65536", "transaction_bytes=2048GB"),
    ],
)
def test_command_line_limit_flag_rejects_invalid_names_and_values(text: str) -> None:
    with pytest.raises(ConfigError, match=f"--limit {text}"):
        parse_limits([text])


@pytest.mark.parametrize("text", ["no_such=1", "statement_timeout", "statement_timeout=soon", "jit=maybe"])
def test_command_line_set_flag_rejects_invalid_names_and_values(text: str) -> None:
    with pytest.raises(ConfigError, match=f"--set {text}"):
        parse_settings([text])


@pytest.mark.slow
def test_starting_a_node_with_an_invalid_limit_flag_prints_a_one_line_error(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "txndb.server", "start", "--data", str(tmp_path / "d")]
    done = subprocess.run(
        [*command, "--limit", "connections=0"], capture_output=True, text=True, timeout=TIMEOUT_S, check=False
    )
    assert (done.returncode, done.stderr) == (
        1,
        "txndb: --limit connections=0: expected a value of at least 1.\n",
    )
