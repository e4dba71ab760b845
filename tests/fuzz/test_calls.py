"""Calls and snapshots between members whose content is damaged and whose checksum is right: a refusal, not a crash.

No wire does that; a member of another version may, and one with a fault. Real calls and snapshots of a small cluster
are recorded, harmed inside of their envelopes and handed to a node again. Some harm makes another valid message, a lie
that no decoder finds: it is answered, and as with frames (`test_frames`) the table is still as it was.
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
from tests.support.fuzz.baseline import MAKE, kept
from tests.support.fuzz.budget import budget
from tests.support.fuzz.damage import damaged
from txndb.cluster.members.membership import decode_join_response, encode_join
from txndb.cluster.node import Node
from txndb.cluster.replicas.snapshots import SnapshotHeader
from txndb.cluster.wire.envelopes import Chain
from txndb.cluster.wire.messages import JoinRequest
from txndb.errors import ProtocolError, TxndbError
from txndb.ids import NodeId

pytestmark = pytest.mark.fuzz

ONE_HOST, HOSTS_APART = 1, 3
"""Seeds of a world: nodes that share a clock ask each other where they are, others how far their clocks may be off."""


class Recorder:
    """A cluster, with the calls and snapshots that made it."""

    def __init__(self, hosts: int = ONE_HOST) -> None:
        self.calls: list[tuple[int, str, bytes]] = []
        """Who was asked, for what, and with what content."""
        self.join_answers: list[bytes] = []
        self.snapshots: list[tuple[int, NodeId, list[bytes]]] = []
        """Receiver, sender, and what the envelopes held, the header first."""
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
            self.world.at(1, *MAKE)
            self.kept = kept(self.world)
            self.world.restart(2)
            self.world.wait(1)


async def sealed(bodies: Sequence[bytes], chain: Chain) -> AsyncIterator[bytes]:
    for body in bodies:
        yield chain.seal(body)


async def refused_or_answered(node: Node, method: str, payload: bytes) -> None:
    try:
        await node.on_call(method, payload)
    except TxndbError as error:
        assert error.message


async def offered(node: Node, sender: NodeId, bodies: Sequence[bytes]) -> bytes:
    """A snapshot with checksums that match its content; the node's answer."""
    chain = Chain()
    header = chain.seal(bodies[0])
    return await node.on_snapshot(sender, header, sealed(bodies[1:], chain))


async def refused_or_taken(node: Node, sender: NodeId, bodies: Sequence[bytes]) -> None:
    try:
        await offered(node, sender, bodies)
    except TxndbError as error:
        assert error.message


@pytest.mark.parametrize("hosts", [ONE_HOST, HOSTS_APART])
@budget(2, by_seed=True)
@given(seed=st.integers(0, 2**32))
def test_no_call_makes_a_handler_raise(hosts: int, seed: int) -> None:
    rng = Random(seed)
    made = Recorder(hosts)
    for _ in range(40):
        number, method, payload = rng.choice(made.calls)
        made.world.run(refused_or_answered(made.world.node(number), method, damaged(rng, payload)))
    assert kept(made.world) == made.kept


@budget(3, by_seed=True)
@given(st.integers(0, 2**32))
def test_no_snapshot_makes_a_node_stop(seed: int) -> None:
    rng = Random(seed)
    made = Recorder()
    for _ in range(40):
        number, sender, bodies = rng.choice(made.snapshots)
        changed = list(bodies)
        at = rng.randrange(len(changed))
        changed[at] = damaged(rng, changed[at])
        made.world.run(refused_or_taken(made.world.node(number), sender, changed))
        made.world.wait(0.05)
    assert kept(made.world) == made.kept


@pytest.mark.parametrize(
    "lie",
    [
        lambda head: replace(head, range_id=0),
        lambda head: replace(head, range_id=-1),
        lambda head: replace(head, message=replace(head.message, index=1_000)),
        lambda head: replace(head, applied=b"?"),
    ],
    ids=["another range", "no range", "another index", "no state"],
)
def test_a_snapshot_that_contradicts_itself_is_refused(
    lie: Callable[[SnapshotHeader], SnapshotHeader],
) -> None:
    """Found by the test above: under another range's id an old state replaced the data of the range that it is of."""
    made = Recorder()
    number, sender, (header, *chunks) = made.snapshots[0]
    changed = msgspec.msgpack.encode(lie(msgspec.msgpack.decode(header, type=SnapshotHeader)))
    with pytest.raises(ProtocolError):
        made.world.run(offered(made.world.node(number), sender, [changed, *chunks]))
    assert kept(made.world) == made.kept


def test_nobody_joins_under_a_number_that_is_no_node() -> None:
    made = Recorder()
    joins = [
        msgspec.msgpack.decode(payload, type=JoinRequest)
        for _, method, payload in made.calls
        if method == "join"
    ]
    lie = encode_join(replace(joins[-1], node=NodeId(-1)))
    made.world.run(refused_or_answered(made.world.node(1), "join", lie))
    assert -1 not in made.world.node(1).membership.members


@cache
def join_answers() -> list[bytes]:
    """What newcomers were told."""
    return Recorder().join_answers


@budget(4, by_seed=True)
@given(st.integers(0, 2**32))
def test_a_newcomer_understands_its_answer_or_says_so(seed: int) -> None:
    rng = Random(seed)
    for answer in join_answers():
        for _ in range(40):
            try:
                decode_join_response(damaged(rng, answer))
            except ProtocolError as error:
                assert error.message
