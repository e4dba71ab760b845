"""Frames and calls are taken from nodes of the cluster's authority, and from nobody else."""

import asyncio
import sys
from contextlib import asynccontextmanager

import pytest

from tests.support.server.recorder import Recorder
from txndb.client import connect
from txndb.errors import UnavailableError
from txndb.server.access.certificates import MutualTls
from txndb.server.peers.rpc import RpcClient
from txndb.server.peers.transport import ServerTransport
from txndb.tls.authority import new_authority, new_client, new_node
from txndb.tools.demo import replicas_agree
from txndb.tools.keyring import Keyring
from txndb.tools.localcluster import LocalCluster, wait_replicated


class Heard(Recorder):
    async def on_call(self, method, payload):
        return payload


@asynccontextmanager
async def member(number, certificates):
    said, heard = asyncio.Queue(), Heard()
    transport = ServerTransport(said.put_nowait, certificates and (lambda: certificates))
    port = await transport.listen("127.0.0.1", 0)
    transport.start(number, 1, b"c" * 16, heard)
    try:
        async with asyncio.timeout(30):
            yield transport, f"127.0.0.1:{port}", said
    finally:
        await transport.close()


@pytest.mark.parametrize(
    ("shown", "reason"),
    [
        (None, "speaks no TLS"),
        (lambda authority: new_client(authority, "root", 1), "not a node's"),
        (lambda authority: new_node(authority, (), -0.5), "has expired"),
        (lambda _: new_node(new_authority(1), (), 1), "unable to get local issuer"),
    ],
)
def test_others_are_neither_heard_nor_spoken_to(tmp_path, shown, reason):
    ring, other = Keyring(tmp_path), None
    if shown:
        other = ring.certificates()
        other.peers = MutualTls(shown(ring.authority), other.peers.roots)

    async def story():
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

    asyncio.run(story())


@pytest.mark.skipif(sys.platform != "linux", reason="the address is an abstract socket")
def test_calls_pass_through_the_port_and_not_round_it(tmp_path):
    async def story():
        async with member(1, Keyring(tmp_path).certificates()) as (node, address, _):
            large = bytes(3_000_000)
            assert await node.call(address, "echo", large, 20_000_000) == large
            local = RpcClient()
            with pytest.raises(UnavailableError):
                await local.call(f"unix-abstract:{node._rpc_address[1:]}", "echo", b"", 10_000_000)
            await local.close()

    asyncio.run(story())


@pytest.mark.process
def test_a_secured_cluster_survives_its_leader(tmp_path):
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
def test_a_node_that_cannot_join_is_told_why(tmp_path, cluster, joiner, message, hint):
    ring = Keyring(tmp_path)
    kinds = {None: None, "ours": ring.certificates(), "client": ring.certificates()}
    kinds["client"].peers = MutualTls(new_client(ring.authority, "root", 1), kinds["ours"].peers.roots)

    async def story():
        async with member(1, kinds[cluster]) as (_, address, _), member(2, kinds[joiner]) as (two, _, _):
            with pytest.raises(UnavailableError, match=message) as raised:
                await two.call(address, "join", b"", 10_000_000)
            assert hint in raised.value.hint

    asyncio.run(story())
