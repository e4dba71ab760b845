"""Mutual TLS between nodes: only node certificates signed by the cluster's CA are accepted."""

import asyncio
import sys
from contextlib import asynccontextmanager

import pytest
import uvloop

from tests.support.server.recorder import Recorder
from txndb.client import connect
from txndb.exceptions import UnavailableError
from txndb.server.access.certificates import MutualTls
from txndb.server.peers.rpc import RpcClient
from txndb.server.peers.transport import ServerTransport
from txndb.tls.authority import new_authority, new_client, new_node
from txndb.tools.demo import replicas_agree
from txndb.tools.keyring import Keyring
from txndb.tools.localcluster import LocalCluster, wait_replicated

pytestmark = pytest.mark.slow


class EchoHandler(Recorder):
    async def on_call(self, method, payload):
        return payload


@asynccontextmanager
async def member(number, certificates):
    log_lines, handler = asyncio.Queue(), EchoHandler()
    transport = ServerTransport(log_lines.put_nowait, certificates and (lambda: certificates))
    port = await transport.listen("127.0.0.1", 0)
    transport.start(number, 1, b"c" * 16, handler)
    try:
        async with asyncio.timeout(30):
            yield transport, f"127.0.0.1:{port}", log_lines
    finally:
        await transport.close()


@pytest.mark.parametrize(
    ("make_certificate", "reason"),
    [
        (None, "does not use TLS"),
        (lambda authority: new_client(authority, "root", 1), "not a node's"),
        (lambda authority: new_node(authority, (), -0.5), "has expired"),
        (lambda _: new_node(new_authority(1), (), 1), "unable to get local issuer"),
    ],
)
def test_connections_to_and_from_a_peer_without_a_valid_node_certificate_are_rejected(
    tmp_path, make_certificate, reason
):
    ring, other = Keyring(tmp_path), None
    if make_certificate:
        other = ring.certificates()
        other.peers = MutualTls(make_certificate(ring.authority), other.peers.roots)

    async def scenario():
        async with (
            member(1, ring.certificates()) as (one, at_one, log),
            member(2, other) as (two, at_two, other_log),
        ):
            two.set_address(1, at_one)
            assert reason in await log.get()
            assert "cannot reach node 1" in await other_log.get()
            one.set_address(2, at_two)
            assert "cannot reach node 2" in await log.get()
            for caller, address in ((one, at_two), (two, at_one)):
                with pytest.raises(UnavailableError, match=r"no node answers|certificate"):
                    await caller.call(address, "echo", b"", 10_000_000)

    uvloop.run(scenario())


@pytest.mark.skipif(sys.platform != "linux", reason="the address is an abstract socket")
def test_rpc_works_over_tls_but_cannot_bypass_it_through_the_grpc_unix_socket(tmp_path):
    async def scenario():
        async with member(1, Keyring(tmp_path).certificates()) as (node, address, _):
            large = bytes(3_000_000)
            assert await node.call(address, "echo", large, 20_000_000) == large
            local = RpcClient()
            with pytest.raises(UnavailableError):
                await local.call(f"unix-abstract:{node._rpc_address[1:]}", "echo", b"", 10_000_000)
            await local.close()

    uvloop.run(scenario())


@pytest.mark.process
@pytest.mark.quick
def test_tls_cluster_survives_the_crash_of_its_leader(tmp_path):
    with LocalCluster(tmp_path, 3, keyring=Keyring(tmp_path)) as cluster:
        first, second, _ = cluster.nodes
        wait_replicated(cluster.nodes)
        with connect(second.url, autocommit=True) as conn:
            conn.execute("CREATE USER ann PASSWORD 'sesame'; CREATE TABLE t (k int)")
            first.kill()
            conn.execute("INSERT INTO t VALUES (1)")
        cluster.restart(first)
        connect(first.url, user="ann", password="sesame").close()
        assert asyncio.run(replicas_agree(cluster.nodes))
        for node in cluster.nodes:
            node.kill()


@pytest.mark.parametrize(
    ("cluster", "joiner", "message", "hint"),
    [
        ("ours", None, "requires TLS, and this node has no certificates", "txndb cert node"),
        (None, "ours", "does not speak TLS, and this node has --certs", "to all nodes"),
        ("ours", "client", "does not accept this node's certificate", "Its log says why"),
    ],
)
def test_joining_a_cluster_with_mismatched_tls_settings_fails_with_a_hint(
    tmp_path, cluster, joiner, message, hint
):
    ring = Keyring(tmp_path)
    kinds = {None: None, "ours": ring.certificates(), "client": ring.certificates()}
    kinds["client"].peers = MutualTls(new_client(ring.authority, "root", 1), kinds["ours"].peers.roots)

    async def scenario():
        async with member(1, kinds[cluster]) as (_, address, _), member(2, kinds[joiner]) as (two, _, _):
            with pytest.raises(UnavailableError, match=message) as raised:
                await two.call(address, "join", b"", 10_000_000)
            assert hint in raised.value.hint

    uvloop.run(scenario())
