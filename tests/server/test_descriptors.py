"""A node has a limit of open files: what clients keep open leaves it enough for its log and engine."""

from __future__ import annotations

import contextlib
import resource
import socket
from collections.abc import Iterator
from pathlib import Path

import psycopg
import pytest

from txndb.errors import StoreError
from txndb.limits import CANCELS_MAX, HTTP_CONNECTIONS_MAX, NodeLimits
from txndb.server.disk import descriptors
from txndb.server.main import ReadyInfo
from txndb.server.peers.handshake import MAGIC
from txndb.tools.localcluster import LocalNode

pytestmark = pytest.mark.process

CONNECTIONS = 10
FILES = descriptors.RESERVED + CANCELS_MAX + 2 * CONNECTIONS
HTTP2_OPENING = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + bytes(3) + b"\x04" + bytes(5)
"""Preface and empty settings (RFC 9113, §3.4)."""


@contextlib.contextmanager
def _node(directory: Path, ulimit: str) -> Iterator[LocalNode]:
    """A node whose process has this limit of open files."""
    node = LocalNode(1, directory, [], prefix=["sh", "-c", f'ulimit {ulimit}; exec "$@"', "sh"])
    try:
        node.spawn()
        node.wait_ready()
        yield node
    finally:
        node.stop()


def _idle(stack: contextlib.ExitStack, address: str, count: int, opening: bytes = b"") -> list[socket.socket]:
    host, port = address.split(":")
    sockets = [
        stack.enter_context(socket.create_connection((host, int(port)), timeout=30)) for _ in range(count)
    ]
    for sock in sockets:
        sock.sendall(opening)
    return sockets


def _occupy(stack: contextlib.ExitStack, info: ReadyInfo) -> None:
    """Idle connections of every kind, each far more than the node keeps; it has seen all of them."""
    for caller in _idle(stack, info.rpc, 150, HTTP2_OPENING):
        with contextlib.suppress(ConnectionResetError):
            caller.recv(1)
    _idle(stack, info.rpc, 150, MAGIC)
    _idle(stack, info.rpc, 150)
    _idle(stack, info.http, 150)
    assert b"53300" in _idle(stack, info.sql, 150)[-1].recv(1000)


def test_idle_connections_leave_a_node_its_files(tmp_path: Path) -> None:
    with _node(tmp_path, f"-n {FILES}") as node, contextlib.ExitStack() as stack:
        assert f"room for {CONNECTIONS} SQL connections" in node.log_path.read_text()
        clients = [
            stack.enter_context(psycopg.connect(node.url, autocommit=True)) for _ in range(CONNECTIONS)
        ]
        with pytest.raises(psycopg.OperationalError, match="sorry, too many clients already"):
            psycopg.connect(node.url)
        _occupy(stack, node.info)
        clients[0].execute("CREATE TABLE t (k INT PRIMARY KEY, v TEXT)")
        for k in range(20):  # more than a segment of the log
            clients[k % CONNECTIONS].execute("INSERT INTO t VALUES (%s, repeat('x', 1000000))", [k])
        assert clients[0].execute("SELECT count(*) FROM t").fetchone() == (20,)
        assert node.status()["node"] == 1


def test_the_soft_limit_is_raised_as_far_as_is_needed(tmp_path: Path) -> None:
    with _node(tmp_path, "-Sn 256") as node:
        limits = Path(f"/proc/{node.info.pid}/limits").read_text().splitlines()
        (files,) = [line.split()[3] for line in limits if line.startswith("Max open files")]
        needed = descriptors.RESERVED + CANCELS_MAX + 2 * NodeLimits().connections
        assert int(files) == min(
            needed + descriptors.FURTHER_PEERS, resource.getrlimit(resource.RLIMIT_NOFILE)[1]
        )
        assert "room for" not in node.log_path.read_text()


def test_too_few_files_are_one_clear_line(tmp_path: Path) -> None:
    with (
        pytest.raises(StoreError, match="a node needs more than the 300 open files"),
        _node(tmp_path, "-n 300"),
    ):
        pass


def test_the_oldest_idle_page_connection_gives_way(tmp_path: Path) -> None:
    with _node(tmp_path, "-Sn 1024") as node, contextlib.ExitStack() as stack:
        first, *others = _idle(stack, node.info.http, HTTP_CONNECTIONS_MAX + 1)
        with contextlib.suppress(ConnectionResetError):
            assert first.recv(1) == b""
        others[0].sendall(b"GET /healthz HTTP/1.1\r\nHost: x\r\n\r\n")
        assert b"200 OK" in others[0].recv(1000)
