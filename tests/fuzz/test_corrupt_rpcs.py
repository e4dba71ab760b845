"""A node does not crash on RPCs or snapshots that have corrupt content but a valid checksum.

The network cannot cause this, but a buggy peer or one on another version can. The tests record the RPCs and snapshots
of a small cluster, corrupt their payloads, and deliver them again. If the result happens to be a valid message, the
node may answer it. Either way the stored data must not change.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Sequence
from functools import cache
from random import Random
from unittest.mock import patch

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from tests.support.cluster.lease_world import LeaseWorld
from tests.support.fuzz.baseline import BASELINE_SETUP, read_baseline
from tests.support.fuzz.budget import budget
from tests.support.fuzz.damage import damaged
from txndb.cluster.members.joining import JOIN
from txndb.cluster.node import Node
from txndb.cluster.replicas.snapshots import SnapshotHeader
from txndb.cluster.wire.envelopes import Chain
from txndb.cluster.wire.messages import JoinRequest
from txndb.exceptions import ProtocolError, TxndbError
from txndb.primitives.ids import NodeId

pytestmark = pytest.mark.fuzz

ONE_HOST, HOSTS_APART = 1, 3
"""Two values for the `seed` of a simulated cluster: one puts all nodes on one host, the other on separate hosts.

Both are tested because nodes that share a host's clock make different RPCs than nodes with separate clocks.
"""


class Recorder:
    """Starts a simulated cluster, and records the RPCs and Raft snapshots that its nodes receive during setup."""

    def __init__(self, hosts: int = ONE_HOST) -> None:
        self.calls: list[tuple[int, str, bytes]] = []
        """The receiving node, method and payload of each RPC."""
        self.join_answers: list[bytes] = []
        self.snapshots: list[tuple[int, NodeId, list[bytes]]] = []
        """Each Raft snapshot that was received, as (receiving node, sending node, messages).

        The first message is the header, and the others are data chunks. Their checksums have been stripped.
        """
        on_call, on_snapshot = Node.on_call, Node.on_snapshot

        async def call(node: Node, method: str, payload: bytes) -> bytes:
            answer = await on_call(node, method, payload)
            if payload:
                self.calls.append((node.node, method, payload))
            if method == "join":
                self.join_answers.append(answer)
            return answer

        async def snapshot(node: Node, sender: NodeId, header: bytes, chunks: AsyncIterator[bytes]) -> bytes:
            messages = [header]

            async def passed_on() -> AsyncIterator[bytes]:
                async for chunk in chunks:
                    messages.append(chunk)
                    yield chunk

            answer = await on_snapshot(node, sender, header, passed_on())
            chain = Chain()
            self.snapshots.append((node.node, sender, [chain.open(message) for message in messages]))
            return answer

        with patch.object(Node, "on_call", call), patch.object(Node, "on_snapshot", snapshot):
            self.world = LeaseWorld(seed=hosts)
            self.world.at(1, *BASELINE_SETUP)
            self.baseline = read_baseline(self.world)
            self.world.restart(2)
            self.world.wait(1)


async def sealed(bodies: Sequence[bytes], chain: Chain) -> AsyncIterator[bytes]:
    for body in bodies:
        yield chain.seal(body)


async def try_call(node: Node, method: str, payload: bytes) -> None:
    try:
        await node.on_call(method, payload)
    except TxndbError as error:
        assert error.message


async def send_snapshot(node: Node, sender: NodeId, bodies: Sequence[bytes]) -> bytes:
    """Deliver a Raft snapshot with valid checksums to `node`, and return the node's reply."""
    chain = Chain()
    header = chain.seal(bodies[0])
    return await node.on_snapshot(sender, header, sealed(bodies[1:], chain))


async def try_snapshot(node: Node, sender: NodeId, bodies: Sequence[bytes]) -> None:
    try:
        await send_snapshot(node, sender, bodies)
    except TxndbError as error:
        assert error.message


@pytest.mark.parametrize("hosts", [ONE_HOST, HOSTS_APART])
@budget(2, by_seed=True)
@given(seed=st.integers(0, 2**32))
def test_corrupt_rpc_does_not_crash_the_node_or_change_data(hosts: int, seed: int) -> None:
    rng = Random(seed)
    recorder = Recorder(hosts)
    for _ in range(40):
        number, method, payload = rng.choice(recorder.calls)
        recorder.world.run(try_call(recorder.world.node(number), method, damaged(rng, payload)))
    assert read_baseline(recorder.world) == recorder.baseline


@budget(3, by_seed=True)
@given(st.integers(0, 2**32))
def test_corrupt_raft_snapshot_does_not_crash_the_node_or_change_data(seed: int) -> None:
    rng = Random(seed)
    recorder = Recorder()
    for _ in range(40):
        number, sender, bodies = rng.choice(recorder.snapshots)
        changed = list(bodies)
        at = rng.randrange(len(changed))
        changed[at] = damaged(rng, changed[at])
        recorder.world.run(try_snapshot(recorder.world.node(number), sender, changed))
        recorder.world.wait(0.05)
    assert read_baseline(recorder.world) == recorder.baseline


@pytest.mark.parametrize(
    "corrupt_header",
    [
        lambda head: replace(head, range_id=0),
        lambda head: replace(head, range_id=-1),
        lambda head: replace(head, message=replace(head.message, index=1_000)),
        lambda head: replace(head, applied=b"?"),
    ],
    ids=["another range", "no range", "another index", "no state"],
)
def test_raft_snapshot_with_an_inconsistent_header_is_rejected(
    corrupt_header: Callable[[SnapshotHeader], SnapshotHeader],
) -> None:
    """A node must reject a snapshot whose header has a wrong range id, log index or applied state.

    Otherwise an old snapshot with a corrupt range id could overwrite newer data in the range that it was taken from.
    """
    recorder = Recorder()
    number, sender, (header, *chunks) = recorder.snapshots[0]
    changed = msgspec.msgpack.encode(corrupt_header(msgspec.msgpack.decode(header, type=SnapshotHeader)))
    with pytest.raises(ProtocolError):
        recorder.world.run(send_snapshot(recorder.world.node(number), sender, [changed, *chunks]))
    assert read_baseline(recorder.world) == recorder.baseline


def test_node_with_a_negative_id_cannot_join_the_cluster() -> None:
    recorder = Recorder()
    joins = [
        msgspec.msgpack.decode(payload, type=JoinRequest)
        for _, method, payload in recorder.calls
        if method == "join"
    ]
    invalid_request = JOIN.question.encode(replace(joins[-1], node=NodeId(-1)))
    recorder.world.run(try_call(recorder.world.node(1), "join", invalid_request))
    assert -1 not in recorder.world.node(1).membership.members


@cache
def join_answers() -> list[bytes]:
    """Return the replies that nodes received when they asked to join a simulated cluster."""
    return Recorder().join_answers


@budget(4, by_seed=True)
@given(st.integers(0, 2**32))
def test_decoding_a_corrupt_cluster_join_response_succeeds_or_raises_protocol_error(seed: int) -> None:
    rng = Random(seed)
    for answer in join_answers():
        for _ in range(40):
            try:
                JOIN.decode_answer(damaged(rng, answer))
            except ProtocolError as error:
                assert error.message
