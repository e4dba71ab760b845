"""Tests of starting, stopping and restarting real node processes.

They include startup errors, the reuse of ports, and the JSON file that a node writes when it is ready.
"""

from __future__ import annotations

import os
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import urlopen

import msgspec
import pytest

from tests.support.skips import Capability, require
from tests.support.waiting import wait_until
from txndb.exceptions import StoreError
from txndb.server.main import ReadyInfo
from txndb.testing.cluster import free_port
from txndb.tools.localcluster import START_TIMEOUT_S, LocalCluster, LocalNode

pytestmark = [pytest.mark.process, pytest.mark.new_interpreter, pytest.mark.slow]


@pytest.fixture
def node(tmp_path: Path) -> Iterator[LocalNode]:
    """Yield the node of a new one-node cluster. The test may stop it."""
    with LocalCluster(tmp_path, 1) as cluster:
        yield cluster.nodes[0]


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalNode]:
    """Yield a node that all tests in this module share. Tests must not modify or stop it."""
    with LocalCluster(tmp_path_factory.mktemp("shared"), 1) as cluster:
        yield cluster.nodes[0]


@pytest.fixture(scope="module")
def stopped_template(tmp_path_factory: pytest.TempPathFactory) -> LocalNode:
    """Return a stopped node whose directory the `stopped` fixture copies."""
    with LocalCluster(tmp_path_factory.mktemp("left"), 1) as cluster:
        return cluster.nodes[0]


@pytest.fixture
def stopped(stopped_template: LocalNode, tmp_path: Path) -> LocalNode:
    """Return a stopped node with a private data directory that the test may modify."""
    shutil.copytree(stopped_template.directory, tmp_path / "node")
    copy = LocalNode(stopped_template.number, tmp_path / "node", [])
    copy.ready = stopped_template.ready
    return copy


def start(node: LocalNode, *options: str) -> subprocess.CompletedProcess[str]:
    """Start a node that is expected to fail, and wait for it to exit."""
    command = [
        sys.executable,
        "-m",
        "txndb.server",
        "start",
        "--data",
        str(node.directory / "data"),
        *options,
    ]
    return subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)


def page(node: LocalNode, path: str) -> str:
    host, port = node.info.http.split(":")
    with socket.create_connection((host, int(port)), timeout=10) as sock:
        sock.sendall(f"GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n".encode())
        return b"".join(iter(lambda: sock.recv(65536), b"")).decode()


def test_node_starts_serves_http_and_exits_with_status_zero(node: LocalNode) -> None:
    info = node.info
    assert info.node == 1
    assert info.pid == (node.process.pid if node.process else 0)
    assert 0 < info.start_s < START_TIMEOUT_S
    assert "200 OK" in page(node, "/healthz")
    assert "200 OK" in page(node, "/readyz")
    assert "txndb_serving 1.0" in page(node, "/metrics")
    assert f'"cluster_id":"{info.cluster_id}"' in page(node, "/status")
    assert node.stop() == 0
    assert "stopped" in node.last_log_line()


def test_node_that_cannot_join_says_why_on_its_health_checks_and_in_its_log(tmp_path: Path) -> None:
    with socket.socket() as silent:
        silent.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{free_port()}"
        node = LocalNode(1, tmp_path, [], http=address)
        node.spawn([f"127.0.0.1:{silent.getsockname()[1]}"])
        try:
            wait_until(lambda: "not ready yet: it has not joined a cluster" in node.log_path.read_text())
            for path in ("healthz", "readyz", "metrics"):
                with pytest.raises(HTTPError, match="503") as refusal:
                    urlopen(f"http://{address}/{path}")
                with refusal.value as body:
                    assert b"Check that the nodes in --join are running" in body.read()
        finally:
            node.kill()


def test_node_keeps_its_ports_and_ids_when_killed_and_restarted(node: LocalNode) -> None:
    before = node.info
    node.kill()
    node.spawn()
    after = node.wait_ready()
    assert (after.sql, after.rpc, after.http) == (before.sql, before.rpc, before.http)
    assert (after.node, after.cluster_id) == (before.node, before.cluster_id)
    assert after.pid != before.pid


def test_second_node_on_the_same_data_directory_is_refused(shared: LocalNode) -> None:
    done = start(shared)
    assert (done.returncode, done.stdout, done.stderr.count("\n")) == (1, "", 1)
    assert f"is in use by another node (process {shared.info.pid})" in done.stderr
    assert "200 OK" in page(shared, "/healthz")


def test_node_cannot_join_a_different_cluster(shared: LocalNode, stopped: LocalNode) -> None:
    done = start(stopped, "--join", shared.info.rpc)
    assert done.returncode == 1
    last = done.stderr.splitlines()[-1]
    assert last.startswith("txndb: the data directory belongs to cluster")
    assert stopped.info.cluster_id in last
    assert shared.info.cluster_id in last


def test_corrupt_raft_log_prevents_startup_and_is_not_modified(stopped: LocalNode) -> None:
    segment = next((stopped.directory / "data" / "log").glob("*.log"))
    damaged = bytearray(segment.read_bytes())
    damaged[200] ^= 0xFF
    segment.write_bytes(damaged)
    done = start(stopped)
    assert (done.returncode, done.stdout, done.stderr.count("\n")) == (1, "", 1)
    assert "log is damaged" in done.stderr
    assert segment.read_bytes() == damaged


def test_missing_raft_log_directory_prevents_startup(stopped: LocalNode) -> None:
    shutil.rmtree(stopped.directory / "data" / "log")
    done = start(stopped)
    assert (done.returncode, done.stderr.count("\n")) == (1, 1)
    assert done.stderr.startswith("txndb: ")


def test_start_on_a_full_disk_fails_with_a_one_line_error(tmp_path: Path) -> None:
    mount = ["mount", "-t", "tmpfs", "-o", "size=64k", "tmpfs", str(tmp_path)]
    require(Capability.MOUNTS)
    subprocess.run(mount, check=True)
    try:
        filler = tmp_path / "filler"
        with open(filler, "wb") as f:
            f.write(b"x" * (40 * 1024))
        done = start(LocalNode(1, tmp_path, []))
        assert (done.returncode, done.stdout, done.stderr.count("\n")) == (1, "", 1)
        assert "no space left" in done.stderr.lower()
    finally:
        subprocess.run(["umount", "-l", str(tmp_path)], check=True)


def test_unreachable_join_address_is_logged(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        address = f"127.0.0.1:{silent.getsockname()[1]}"
    node = LocalNode(1, tmp_path, [])
    node.spawn([address])
    try:
        while f"cannot join through {address} yet" not in node.last_log_line():
            with pytest.raises(StoreError, match="node 1 was not ready after"):
                node.wait_ready(1.0)
    finally:
        code = node.stop()
    assert code == 0


def test_spawned_node_has_its_own_process_group_so_that_ctrl_c_does_not_reach_it(shared: LocalNode) -> None:
    assert os.getpgid(shared.info.pid) != os.getpgid(0)


def test_ready_file_and_startup_banner_report_the_same_node_id_and_addresses(shared: LocalNode) -> None:
    data = (shared.directory / "ready.json").read_bytes()
    info = msgspec.json.decode(data, type=ReadyInfo)
    assert info == shared.info
    for part in (info.sql_url, info.http, info.rpc, info.data, f"node {info.node}"):
        assert part in info.line()


def test_node_stops_when_its_parent_closes_stdin(node: LocalNode) -> None:
    process = node.process
    assert process is not None and process.stdin is not None
    process.stdin.write(b"ignored")
    process.stdin.flush()
    assert "200 OK" in page(node, "/healthz")
    process.stdin.close()
    assert process.wait(30) == 0
    assert "stopped" in node.last_log_line()


def test_node_refuses_to_join_its_own_address_when_its_listen_options_omit_the_host(tmp_path: Path) -> None:
    port = str(free_port())
    done = start(
        LocalNode(1, tmp_path, []), "--sql", "0", "--http", "0", "--rpc", port, "--join", f"localhost:{port}"
    )
    assert done.returncode == 1 and "is this node's own address" in done.stderr


def test_automatically_chosen_ports_are_below_the_ephemeral_range(shared: LocalNode) -> None:
    assert all(
        int(one.rpartition(":")[2]) < 32768 for one in (shared.info.sql, shared.info.rpc, shared.info.http)
    )
