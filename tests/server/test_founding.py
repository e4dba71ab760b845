"""A node that has lost its disk creates no second cluster, and no caller can stop an established one."""

import asyncio
import shutil
import socket
import subprocess

import pytest
import yaml

from tests.support.skips import ROOT
from txndb.cluster.members.addresses import parse_address
from txndb.exceptions import StoreError
from txndb.server import founding
from txndb.server.config import ConfigError, ServerConfig
from txndb.server.environment import EXIT_FATAL
from txndb.server.peers.handshake import VERSION, Hello, encode_hello
from txndb.tools.localcluster import LocalCluster, LocalNode, free_port

STRANGER = Hello(VERSION, bytes(16), node=2, incarnation=1, to=1)


def call_as_stranger(node):
    with socket.create_connection(parse_address(node.info.rpc), timeout=20) as sock:
        sock.sendall(encode_hello(STRANGER))
        while sock.recv(4096):
            pass


@pytest.mark.parametrize("option", ["sql", "rpc", "http"])
def test_node_that_other_machines_can_reach_needs_init_to_create_a_cluster(option):
    def check(**options):
        config = ServerConfig(None, insecure=True, **options)
        founding.must_be_asked_for(config, config.listeners({}).values())

    check()
    check(init=True, **{option: "0.0.0.0:7000"})
    with pytest.raises(ConfigError, match="only with --init"):
        check(**{option: "0.0.0.0:7000"})


@pytest.mark.slow
@pytest.mark.process
def test_first_node_without_its_disk_is_refused_until_it_joins(tmp_path):
    cluster = LocalCluster(tmp_path, 0)
    first = cluster.define_node(rpc=f"127.0.0.1:{free_port()}")
    cluster.define_node()
    with cluster:
        first.kill()
        shutil.rmtree(first.directory / "data")
        first.spawn()
        with pytest.raises(StoreError, match=f"cluster {first.info.cluster_id} expects its node 1.*--join"):
            first.wait_ready()
        cluster.kill()


@pytest.mark.slow
@pytest.mark.process
def test_new_cluster_stops_when_a_stranger_calls_but_not_after_a_restart(tmp_path):
    node = LocalNode(1, tmp_path, ["--init"], rpc=f"127.0.0.1:{free_port()}")
    try:
        node.spawn()
        cluster_id = node.wait_ready().cluster_id
        call_as_stranger(node)
        assert node.process.wait(20) == EXIT_FATAL and "start it with --join" in node.last_log_line()
        node.kill()
        node.spawn()
        with pytest.raises(StoreError, match="is quarantined: this node has just created a cluster"):
            node.wait_ready()
        node.kill()
        (tmp_path / "data/QUARANTINE").unlink()
        node.spawn()
        node.wait_ready()
        call_as_stranger(node)
        assert node.status()["cluster_id"] == cluster_id
    finally:
        node.kill()


@pytest.mark.parametrize(
    ("age_s", "has_grown", "is_address_chosen", "stops"),
    [(59, False, True, True), (61, False, True, False), (0, True, True, False), (0, False, False, False)],
)
def test_stranger_stops_only_a_young_cluster_of_one_node(age_s, has_grown, is_address_chosen, stops):
    now_s = 0.0
    errors = []
    guard = founding.FoundingGuard(is_address_chosen=is_address_chosen, monotonic_s=lambda: now_s)
    now_s += founding.LISTEN_S
    asyncio.run(guard.permit_founding(lambda: has_grown, errors.append))
    now_s += age_s
    guard.on_stranger(STRANGER)
    assert bool(errors) == stops


def compose_command():
    service = yaml.safe_load((ROOT / "cluster/compose/compose.yaml").read_text())["services"]["node1"]
    return [word.replace("$$", "$") for word in service["entrypoint"]] + service["command"].split()


def test_container_passes_init_only_until_its_node_has_been_ready(tmp_path):
    (tmp_path / "txndb").write_text('#!/bin/sh\necho "$@"\n')
    (tmp_path / "txndb").chmod(0o700)
    command = [word.replace("/backups", str(tmp_path)) for word in compose_command()]
    environment = {"PATH": f"{tmp_path}:/bin:/usr/bin"}
    first = subprocess.check_output(command, env=environment, text=True).split()
    assert first[0] == "start" and "--init" in first
    (tmp_path / first[first.index("--ready-file") + 1]).touch()
    later = subprocess.check_output(command, env=environment, text=True).split()
    assert "--join" in later and "--init" not in later
