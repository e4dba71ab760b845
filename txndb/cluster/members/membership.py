"""Who is in the cluster, and how one gets in.

A node that starts without an identity either bootstraps a cluster or asks any member to join, in two calls. The first
gives it an id, by a transaction on a row of range 1 (through consensus, never reused). The second, made as that node
once the id is synced, makes it a member, whose row is written there. So whichever answer is lost, and whenever the
newcomer dies: what it repeats makes nobody else a member, only a number may be left out.

Members tell each other what they know whenever a connection comes up and whenever it changes; the higher incarnation of
a node wins.
"""

from __future__ import annotations

from typing import Protocol

import msgspec

from txndb.cluster.clocks.bound import ClockBound
from txndb.cluster.identity import Identity
from txndb.cluster.members.addresses import parse_address
from txndb.cluster.members.version import ClusterVersion
from txndb.cluster.policy import Policy, Stage
from txndb.cluster.wire.envelopes import PROTOCOL_VERSION
from txndb.cluster.wire.messages import JoinRequest, JoinResponse, Member, Members
from txndb.encoding.keys import SYSTEM
from txndb.errors import ProtocolError, StoreError
from txndb.ids import NodeId
from txndb.ranges.descriptor import RangeDescriptor
from txndb.txn.api import KV, Lock, Txn
from txndb.txn.run import run

JOIN_ATTEMPTS_MAX = 50

NEXT_NODE_KEY = SYSTEM + b"cluster\0next-node"
NEXT_RANGE_KEY = SYSTEM + b"cluster\0next-range"

_encode = msgspec.msgpack.Encoder().encode
_decode_join = msgspec.msgpack.Decoder(JoinRequest).decode
_decode_response = msgspec.msgpack.Decoder(JoinResponse).decode


def member_key(node: NodeId) -> bytes:
    """The row of a member."""
    return SYSTEM + b"cluster\0member\0" + node.to_bytes(4, "big")


def decommissioned(node: NodeId) -> StoreError:
    """Why such a node does not start."""
    hint = "To use this machine again, start it with an empty data directory and --join."
    return StoreError(f"node {node} is decommissioned", hint=hint)


class MembershipNode(Protocol):
    """What membership needs of its node."""

    node: NodeId
    cluster_id: bytes
    version: ClusterVersion

    @property
    def identity(self) -> Identity:
        """Who the node is, with E; raises `UnavailableError` before it is anybody."""

    @property
    def policy(self) -> Policy:
        """Who has left, among other things."""

    def send_members(self, to: NodeId, message: Members) -> None:
        """Tell a peer what is known."""

    def on_members(self, members: list[Member]) -> None:
        """Addresses changed: connect, and remember."""

    def descriptors(self) -> list[RangeDescriptor]:
        """Range descriptors for a newcomer's routing cache."""


class Membership:
    """The members as this node knows them."""

    def __init__(self, node: MembershipNode) -> None:
        self._node = node
        self.members: dict[NodeId, Member] = {}

    def merge(self, members: list[Member]) -> bool:
        """Take in what a peer knows; whether anything was new (then everyone else is told)."""
        changed: list[Member] = []
        for member in members:
            if self._node.policy.stage(member.node) is Stage.DECOMMISSIONED:
                continue
            known = self.members.get(member.node)
            if known is not None and member.incarnation == known.incarnation and member.speaks > known.speaks:
                # A member of the first version passes others on without it.
                self.members[member.node] = member
            elif known is None or member.incarnation > known.incarnation:
                self.members[member.node] = member
                changed.append(member)
        if changed:
            self._node.on_members(changed)
            self.tell_all()
        return bool(changed)

    def snapshot(self) -> list[Member]:
        """All members, by node id."""
        return [self.members[node] for node in sorted(self.members)]

    def tell(self, to: NodeId) -> None:
        """Tell one peer."""
        self._node.send_members(to, Members(self.snapshot()))

    def tell_all(self) -> None:
        """Tell every other member."""
        for node in sorted(self.members):
            if node != self._node.node:
                self.tell(node)

    async def admit(self, kv: KV, clock_bound: ClockBound, payload: bytes) -> bytes:
        """Answer a join request (a unary call). Raises `StoreError` for another cluster or protocol, or an address that
        is none: every member would keep it, and could only leave it out."""
        request = _decode_join(payload)
        if request.version != PROTOCOL_VERSION:
            raise StoreError(
                f"this cluster speaks protocol version {PROTOCOL_VERSION}, not {request.version}"
            )
        if request.cluster_id and request.cluster_id != self._node.cluster_id:
            raise StoreError(
                f"the data directory belongs to cluster {request.cluster_id.hex()}, "
                f"this is {self._node.cluster_id.hex()}"
            )
        try:
            parse_address(request.address)
        except ProtocolError as e:
            raise StoreError(
                f"a node that joins must be reachable: {e.message}", hint="See --advertise."
            ) from None
        if self._node.policy.stage(request.node) >= Stage.STOPPING:
            raise decommissioned(request.node)
        self._node.version.must_speak(request.speaks)
        clock_bound.must_be_placed()
        if request.id_only:
            return self._answer(await self._new_node_id(kv))
        known = self.members.get(request.node)
        if known is not None:  # where it is now does not depend on E, and others ask it there
            self.merge(
                [
                    msgspec.structs.replace(
                        known,
                        incarnation=request.incarnation,
                        address=request.address,
                        speaks=request.speaks,
                    )
                ]
            )
        await clock_bound.admit(request)
        node = request.node or await self._new_node_id(kv)  # 0: of an older version
        member = Member(
            node,
            request.incarnation,
            request.address,
            request.sql_address,
            request.locality,
            request.host_id,
            request.speaks,
        )
        self.merge([member])
        await self.write_row(kv, member)
        # After the merge: a raise of E that does not count the newcomer yet has failed here.
        return self._answer(node)

    async def _new_node_id(self, kv: KV) -> NodeId:
        """Above all that are known: the counter may have lost commits in a recovery (G13)."""
        highest = max([self._node.node, *self.members, *self._node.policy.stages])
        return NodeId(await take_number(kv, NEXT_NODE_KEY, highest + 1))

    def _answer(self, node: NodeId) -> bytes:
        known = self._node.identity
        return _encode(
            JoinResponse(
                self._node.cluster_id,
                node,
                known.error_bound_us,
                known.latest_bound_us,
                self.snapshot(),
                self._node.descriptors(),
                known.left_host,
                known.settled_bound_us,
                known.promised_version,
                known.version,
            )
        )

    @staticmethod
    async def write_row(kv: KV, member: Member) -> None:
        """Record a member in range 1."""
        await change_row(kv, member_key(member.node), lambda _: _encode(member))


def encode_join(request: JoinRequest) -> bytes:
    """A join request's bytes."""
    return _encode(request)


def decode_join_response(payload: bytes) -> JoinResponse:
    """The answer to a join request; raises `ProtocolError` for bytes that are none."""
    try:
        return _decode_response(payload)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise ProtocolError(f"not an answer to a join: {error}") from error


async def take_number(kv: KV, key: bytes, least: int) -> int:
    """Take the next number of a counter row, through consensus."""
    taken = least

    def next_value(old: bytes | None) -> bytes:
        nonlocal taken
        taken = max(int.from_bytes(old or b"", "big"), least)
        return (taken + 1).to_bytes(8, "big")

    await change_row(kv, key, next_value)
    return taken


class Change(Protocol):
    """A row's new value from its old one; None: leave it."""

    def __call__(self, old: bytes | None, /) -> bytes | None: ...


async def change_row(kv: KV, key: bytes, change: Change) -> None:
    """Change one row in a transaction of its own. Raises `RetryError` if it has lost `JOIN_ATTEMPTS_MAX` times."""

    async def write(txn: Txn) -> None:
        (old,) = await txn.get([key], Lock.EXCLUSIVE)
        new = change(old)
        if new is not None:
            txn.put(key, new)
            await txn.commit()

    worn_out = f"a system row stayed contended for {JOIN_ATTEMPTS_MAX} attempts"
    await run(kv, write, attempts_max=JOIN_ATTEMPTS_MAX, worn_out=worn_out)
