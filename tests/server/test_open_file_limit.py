"""Tests that clients cannot use up the file descriptors that a node needs for its Raft log and storage engine."""

from __future__ import annotations

import contextlib
import resource
import socket
from collections.abc import Iterator
from pathlib import Path

import psycopg
import pytest

from txndb.exceptions import StoreError
from txndb.resources.limits import CANCELS_MAX, HTTP_CONNECTIONS_MAX, NodeLimits
from txndb.server.disk import descriptors
from txndb.server.main import ReadyInfo
from txndb.server.peers.handshake import MAGIC
from txndb.tools.localcluster import LocalNode

pytestmark = [pytest.mark.process, pytest.mark.slow]

CONNECTIONS = 10
FILES = descriptors.RESERVED + CANCELS_MAX + 2 * CONNECTIONS
HTTP2_OPENING = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + bytes(3) + b"\x04" + bytes(5)
"""The HTTP/2 preface and an empty SETTINGS frame (RFC 9113, §3.4)."""


@contextlib.contextmanager
def _node(directory: Path, ulimit: str) -> Iterator[LocalNode]:
    """Run a node with the given `ulimit` options."""
    node = LocalNode(1, directory, [], prefix=["sh", "-c", f'ulimit {ulimit}; exec "$@"', "sh"])
    try:
        node.spawn()
        node.wait_ready()
        yield node
    finally:
        node.stop()


def _open_idle_connections(
    stack: contextlib.ExitStack, address: str, count: int, opening: bytes = b""
) -> list[socket.socket]:
    host, port = address.split(":")
    sockets = [
        stack.enter_context(socket.create_connection((host, int(port)), timeout=30)) for _ in range(count)
    ]
    for sock in sockets:
        sock.sendall(opening)
    return sockets


def _fill_all_listeners(stack: contextlib.ExitStack, info: ReadyInfo) -> None:
    """Open far more idle RPC, HTTP and SQL connections than the node allows, and wait until it rejects the last one."""
    for caller in _open_idle_connections(stack, info.rpc, 150, HTTP2_OPENING):
        with contextlib.suppress(ConnectionResetError):
            caller.recv(1)
    _open_idle_connections(stack, info.rpc, 150, MAGIC)
    _open_idle_connections(stack, info.rpc, 150)
    _open_idle_connections(stack, info.http, 150)
    assert b"53300" in _open_idle_connections(stack, info.sql, 150)[-1].recv(1000)


def test_idle_connections_do_not_exhaust_file_descriptors(tmp_path: Path) -> None:
    with _node(tmp_path, f"-n {FILES}") as node, contextlib.ExitStack() as stack:
        assert f"SQL connections are limited to {CONNECTIONS}:" in node.log_path.read_text()
        clients = [
            stack.enter_context(psycopg.connect(node.url, autocommit=True)) for _ in range(CONNECTIONS)
        ]
        with pytest.raises(psycopg.OperationalError, match="sorry, too many clients already"):
            psycopg.connect(node.url)
        _fill_all_listeners(stack, node.info)
        clients[0].execute("CREATE TABLE t (k INT PRIMARY KEY, v TEXT)")
        for k in range(20):  # write more than one log segment
            clients[k % CONNECTIONS].execute("INSERT INTO t VALUES (%s, repeat('x', 1000000))", [k])
        assert clients[0].execute("SELECT count(*) FROM t").fetchone() == (20,)
        assert node.status()["node"] == 1


def test_node_raises_its_soft_limit_on_open_files_as_needed(tmp_path: Path) -> None:
    with _node(tmp_path, "-Sn 256") as node:
        limits = Path(f"/proc/{node.info.pid}/limits").read_text().splitlines()
        (files,) = [line.split()[3] for line in limits if line.startswith("Max open files")]
        needed = descriptors.RESERVED + CANCELS_MAX + 2 * NodeLimits().connections
        assert int(files) == min(
            needed + descriptors.FURTHER_PEERS + descriptors.FURTHER_DATA_FILES,
            resource.getrlimit(resource.RLIMIT_NOFILE)[1],
        )
        assert "connections are limited" not in node.log_path.read_text()


def test_node_refuses_to_start_if_the_open_file_limit_is_too_low(tmp_path: Path) -> None:
    with (
        pytest.raises(StoreError, match="the limit of 300 open files is too low"),
        _node(tmp_path, "-n 300"),
    ):
        pass


def test_oldest_idle_http_connection_is_closed_when_the_connection_limit_is_exceeded(tmp_path: Path) -> None:
    with _node(tmp_path, "-Sn 1024") as node, contextlib.ExitStack() as stack:
        first, *others = _open_idle_connections(stack, node.info.http, HTTP_CONNECTIONS_MAX + 1)
        with contextlib.suppress(ConnectionResetError):
            assert first.recv(1) == b""
        others[0].sendall(b"GET /healthz HTTP/1.1\r\nHost: x\r\n\r\n")
        assert b"200 OK" in others[0].recv(1000)


@pytest.mark.quick
def test_data_files_get_half_of_the_spare_descriptors_and_a_store_with_too_many_is_reported(
    tmp_path, monkeypatch
):
    needed = descriptors.RESERVED + CANCELS_MAX + 2 * NodeLimits().connections
    monkeypatch.setattr(descriptors, "raise_open_files_limit", lambda wanted: needed + 100)
    events = []
    assert descriptors.fit(NodeLimits(), events.append) == (NodeLimits(), descriptors.DATA_FILES_MIN + 50)
    for number in range(30):
        (tmp_path / f"{number:06}.sst").touch()
    descriptors.warn_of_data_files(tmp_path, 40, events.append)
    assert not events
    descriptors.warn_of_data_files(tmp_path, 39, events.append)
    assert "the store has 30 data files, and this process can keep only 39 of them open" in events[0]
