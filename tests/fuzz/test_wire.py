"""Tests that a real node survives garbage on its SQL, RPC and HTTP ports.

The node may answer with an error or disconnect, but must not crash, hang, leak memory or change data.

Each SQL connection sends a valid or invalid startup message, followed by valid, mutated or random messages whose
lengths may be wrong. After each test, every node must accept a new client and stay within a memory bound. The test
database `vault`, in which no connection commits, must be unchanged.
"""

from __future__ import annotations

import contextlib
import os
import socket
import struct
from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import Any, NamedTuple

import msgspec
import psycopg
import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.support.fuzz.baseline import BASELINE_QUERIES, BASELINE_SETUP
from tests.support.fuzz.budget import budget
from txndb.cluster.wire.packets import encode_packet
from txndb.server.peers.handshake import VERSION, Hello, encode_hello
from txndb.tools.localcluster import LocalCluster

pytestmark = pytest.mark.fuzz

TIMEOUT_S = 20.0
SILENCE_S = 0.2
"""How many seconds the fuzzing client waits for a reply before it closes its side of the connection.

On a slow machine it may give up too early, which tests less but does not fail the test.
"""
GROWTH_BYTES_MAX = 60_000_000
_QUERIES = (
    b"SELECT 1", b"SELECT $1::int", b"BEGIN", b"COMMIT", b"ROLLBACK", b"COPY fuzz FROM STDIN", b"COPY fuzz TO STDOUT",
    b"CREATE TABLE IF NOT EXISTS fuzz (a INT)", b"SELECT 1; SELECT 2", b"", b"nonsense",
    b"INSERT INTO fuzz VALUES ($1)",
    b"SET client_encoding = 'SQL_ASCII'", b"SAVEPOINT s", b"SELECT '\xff'", b"PREPARE p AS SELECT 1", b"DEALLOCATE ALL",
)  # fmt: skip


def message(kind: bytes, body: bytes) -> bytes:
    return kind + struct.pack("!I", len(body) + 4) + body


def startup(rng: Random) -> bytes:
    draw = rng.random()
    body = b"user\0root\0database\0defaultdb\0\0"
    if draw < 0.75:
        return struct.pack("!II", len(body) + 8, 196608) + body
    if draw < 0.85:
        return struct.pack("!II", 8, rng.choice((80877103, 80877104, 80877102, 0, 131072)))
    if draw < 0.93:
        return struct.pack("!II", rng.randrange(2**32), 196608) + body
    return rng.randbytes(rng.randrange(200))


def random_message(rng: Random) -> bytes:
    name = rng.choice((b"", b"a", b"b"))
    query = rng.choice(_QUERIES)
    valid = rng.choice(
        (
            (b"Q", query + b"\0"),
            (b"P", name + b"\0" + query + b"\0" + struct.pack("!H", 0)),
            (b"P", name + b"\0" + query + b"\0" + struct.pack("!HI", 1, rng.choice((23, 25, 0, 4294967295)))),
            (
                b"B",
                name
                + b"\0"
                + name
                + b"\0"
                + struct.pack("!HHiH", 0, 1, 1, 0)[:8]
                + b"7"
                + struct.pack("!H", 0),
            ),
            (b"B", name + b"\0" + name + b"\0" + struct.pack("!HHH", 0, 0, 0)),
            (b"D", rng.choice(b"SP").to_bytes(1, "big") + name + b"\0"),
            (b"E", name + b"\0" + struct.pack("!i", rng.choice((0, 1, -1)))),
            (b"C", rng.choice(b"SP").to_bytes(1, "big") + name + b"\0"),
            (b"H", b""),
            (b"S", b""),
            (b"d", rng.randbytes(rng.randrange(40))),
            (b"c", b""),
            (b"f", b"no\0"),
            (b"F", rng.randbytes(20)),
            (b"p", b"secret\0"),
        )
    )
    kind, body = valid
    draw = rng.random()
    if draw < 0.6:
        return message(kind, body)
    if draw < 0.8:
        damaged = bytearray(body or b"\0")
        damaged[rng.randrange(len(damaged))] = rng.randrange(256)
        return message(kind, bytes(damaged))
    if draw < 0.9:
        return message(kind, body[: rng.randrange(len(body) + 1)])
    if draw < 0.96:
        return kind + struct.pack("!I", rng.choice((0, 3, 4, 2**31 - 1, 2**32 - 1, 100))) + body
    return rng.randbytes(rng.randrange(1, 60))


def uncommitted_delete(rng: Random) -> bytes:
    """Return messages that delete rows in the database `vault`, but never commit."""
    body = b"user\0root\0database\0vault\0\0"
    start = struct.pack("!II", len(body) + 8, 196608) + body
    delete = message(b"P", b"\0DELETE FROM kept\0\0\0") + message(b"B", bytes(8)) + message(b"E", bytes(5))
    draw = rng.randrange(3)
    if draw == 0:
        return start + delete  # and no Sync
    if draw == 1:
        return start + delete + message(b"B", b"\0nobody\0" + bytes(6)) + message(b"S", b"")
    garbage = [random_message(rng) for _ in range(rng.randrange(6))]
    ends = (b"COMMIT", b"ROLLBACK")  # after either, a valid statement may have an effect
    garbage = [data for data in garbage if not any(word in data for word in ends)]
    return start + message(b"Q", b"BEGIN\0") + delete + message(b"S", b"") + b"".join(garbage)


def send_bytes(host: str, port: int, data: bytes) -> int:
    """Send `data`, shut down the sending side, and return the number of bytes received until EOF."""
    with socket.create_connection((host, port), timeout=TIMEOUT_S) as sock:
        try:
            sock.sendall(data)
            sock.shutdown(socket.SHUT_WR)
        except ConnectionError:
            return 0
        return read_until_eof(sock)


def send_sql_messages(host: str, port: int, data: bytes) -> int:
    """Send `data` and then a PostgreSQL Terminate message, and return the number of bytes received.

    The socket stays open, because a node drops the queued requests of a disconnected client. If `data` has a wrong
    length field, the node may read Terminate as part of the previous message and wait for more bytes. The client
    therefore disconnects after `SILENCE_S` seconds without a reply.
    """
    with socket.create_connection((host, port), timeout=SILENCE_S) as sock:
        try:
            sock.sendall(data + message(b"X", b""))
            return read_until_eof(sock)
        except ConnectionError:
            return 0
        except TimeoutError:
            sock.settimeout(TIMEOUT_S)
            sock.shutdown(socket.SHUT_WR)
            return read_until_eof(sock)


def read_until_eof(sock: socket.socket) -> int:
    """Read until the peer disconnects, and return the number of bytes received."""
    answered = 0
    with contextlib.suppress(ConnectionError):
        while piece := sock.recv(65_536):
            answered += len(piece)
    return answered


def resident_bytes(pid: int) -> int:
    """Return the resident set size (RSS) of a process in bytes."""
    text = Path(f"/proc/{pid}/statm").read_text()
    return int(text.split()[1]) * os.sysconf("SC_PAGE_SIZE")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    """Yield a cluster with the database `vault`. It has two nodes, so that the fuzzed node has a real peer."""
    with LocalCluster(tmp_path_factory.mktemp("fuzz"), 2) as running:
        with psycopg.connect(running.nodes[0].url, autocommit=True) as connection:
            connection.execute("CREATE DATABASE vault")
        with psycopg.connect(running.nodes[0].url, autocommit=True, dbname="vault") as connection:
            for sql in BASELINE_SETUP:
                connection.execute(sql)
        yield running


class NodeState(NamedTuple):
    """A node's resident memory, and the contents of the database `vault` as read through that node."""

    resident_bytes: int
    vault: list[list[tuple[Any, ...]]]


def node_states(cluster: LocalCluster) -> list[NodeState]:
    """Return the current state of every node."""
    states = []
    for node in cluster.nodes:
        assert node.is_running, node.last_log_line()
        with psycopg.connect(node.url, autocommit=True, dbname="vault") as connection:
            vault = [connection.execute(sql).fetchall() for sql in BASELINE_QUERIES]
        states.append(NodeState(resident_bytes(node.info.pid), vault))
    return states


def assert_unharmed(cluster: LocalCluster, before: list[NodeState]) -> None:
    """Assert that every node still runs, serves the same data, has bounded memory, and logged no traceback."""
    for node, was, now in zip(cluster.nodes, before, node_states(cluster), strict=True):
        assert now.vault == was.vault
        assert now.resident_bytes < was.resident_bytes + GROWTH_BYTES_MAX
        assert "Traceback" not in node.log_path.read_text("utf-8", "replace")


def host_and_port(address: str) -> tuple[str, int]:
    host, _, port = address.rpartition(":")
    return host, int(port)


@pytest.mark.process
def test_node_survives_malformed_messages_on_the_sql_port(cluster: LocalCluster) -> None:
    before = node_states(cluster)
    host, port = host_and_port(cluster.nodes[0].info.sql)

    @budget(60, by_seed=True)
    @given(st.integers(0, 2**32))
    def attack(seed: int) -> None:
        rng = Random(seed)
        send_sql_messages(
            host, port, startup(rng) + b"".join(random_message(rng) for _ in range(rng.randrange(12)))
        )

    attack()
    assert_unharmed(cluster, before)


@pytest.mark.process
def test_uncommitted_delete_is_rolled_back_after_malformed_messages_or_a_disconnect(
    cluster: LocalCluster,
) -> None:
    before = node_states(cluster)
    host, port = host_and_port(cluster.nodes[0].info.sql)

    @budget(30, by_seed=True)
    @given(st.integers(0, 2**32))
    def attack(seed: int) -> None:
        send_sql_messages(host, port, uncommitted_delete(Random(seed)))

    attack()
    assert_unharmed(cluster, before)


def peer_bytes(rng: Random, cluster_id: bytes) -> bytes:
    """Return garbage for the RPC port: handshakes with wrong node ids, corrupt packets and random frames.

    The data never impersonates node 2. Without TLS, an impersonator that knows the cluster id can do real harm
    (`docs/reference/guarantees.md`).
    """
    node = rng.choice((1, 3, 77, 0, -1, 2**63 - 1))
    identity = cluster_id if rng.random() < 0.7 else rng.randbytes(16)
    data = encode_hello(
        Hello(rng.choice((VERSION, 0, 99)), identity, node, rng.randrange(2**40), rng.choice((1, 2)))
    )
    for _ in range(rng.randrange(5)):
        frames = [msgspec.msgpack.encode([[rng.randrange(12), rng.randrange(2**62), rng.randbytes(20)]])]
        frames += [rng.randbytes(rng.randrange(200)) for _ in range(rng.randrange(3))]
        packet = bytearray(encode_packet(frames))
        if rng.random() < 0.4:
            packet[rng.randrange(len(packet))] ^= 1 << rng.randrange(8)
        data += packet[: rng.randrange(len(packet))] if rng.random() < 0.2 else packet
    if rng.random() < 0.2:
        data = rng.choice(
            (b"TXNF", b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", b"GET / HTTP/1.1\r\n\r\n", b"")
        ) + rng.randbytes(300)
    return data


@pytest.mark.process
def test_node_survives_garbage_on_the_rpc_port(cluster: LocalCluster) -> None:
    before = node_states(cluster)
    target = cluster.nodes[0].info
    host, port = host_and_port(target.rpc)

    @budget(60, by_seed=True)
    @given(st.integers(0, 2**32))
    def attack(seed: int) -> None:
        send_bytes(host, port, peer_bytes(Random(seed), bytes.fromhex(target.cluster_id)))

    attack()
    assert_unharmed(cluster, before)


@pytest.mark.process
def test_node_survives_garbage_on_the_http_port(cluster: LocalCluster) -> None:
    before = node_states(cluster)
    host, port = host_and_port(cluster.nodes[0].info.http)
    for data in (
        b"GET / HTTP/9\r\n\r\n",
        b"\0" * 1000,
        b"GET /" + b"a" * 100_000 + b" HTTP/1.1\r\n\r\n",
        b"POST /healthz HTTP/1.1\r\nContent-Length: -1\r\n\r\n",
    ):
        send_bytes(host, port, data)
    assert_unharmed(cluster, before)
