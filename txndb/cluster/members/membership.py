"""The members of the cluster, and the admission of new ones.

A node that starts without an identity either bootstraps a cluster or asks any member to join, in two calls. The first
gives it an id, by a transaction on a row of range 1 (through consensus, never reused). The second, made as that node
once the id is synced, makes it a member and writes its row there. So if a response is lost or the new node dies, a
repeated call creates no second member; at most an id is skipped.

Members send each other the member list whenever a connection comes up. The first to learn of a change sends the list to
all, and each receiver passes it on to a few more, in case a message was lost. The higher incarnation of a node wins.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Protocol

import msgspec

from txndb.cluster.clocks.bound import ClockBound
from txndb.cluster.environment import Environment
from txndb.cluster.identity import Identity
from txndb.cluster.members import advertised
from txndb.cluster.members.addresses import parse_address
from txndb.cluster.members.version import ClusterVersion
from txndb.cluster.policy import DecommissionStage, Policy
from txndb.cluster.wire.envelopes import PROTOCOL_VERSION
from txndb.cluster.wire.messages import JoinRequest, JoinResponse, Member, Members
from txndb.encoding.keys import SYSTEM
from txndb.exceptions import ProtocolError, StoreError
from txndb.primitives.ids import NodeId
from txndb.ranges.descriptor import RangeDescriptor
from txndb.txn.api import KV, Lock, Txn
from txndb.txn.run import run

JOIN_ATTEMPTS_MAX = 50
RELAYS = 4

NEXT_NODE_KEY = SYSTEM + b"cluster\0next-node"
NEXT_RANGE_KEY = SYSTEM + b"cluster\0next-range"

_encode = msgspec.msgpack.Encoder().encode


def member_key(node: NodeId) -> bytes:
    """Return the key of a member's row."""
    return SYSTEM + b"cluster\0member\0" + node.to_bytes(4, "big")


def decommissioned(node: NodeId) -> StoreError:
    """Return the error with which a decommissioned node refuses to start."""
    hint = "To use this machine again, start it with an empty data directory and --join."
    return StoreError(f"node {node} is decommissioned", hint=hint)


class MembershipNode(Protocol):
    """The part of a node that `Membership` uses."""

    env: Environment
    node: NodeId
    cluster_id: bytes
    version: ClusterVersion

    @property
    def identity(self) -> Identity:
        """The node's identity, including the clock error bound. Raises `UnavailableError` before the node has one."""

    @property
    def policy(self) -> Policy:
        """The cluster-wide placement settings, which include the members that are being or have been decommissioned."""

    def send_members(self, to: NodeId, message: Members) -> None:
        """Send the member list to a peer."""

    def on_members(self, members: list[Member]) -> None:
        """Connect to members whose addresses changed, and store the member list."""

    def descriptors(self) -> list[RangeDescriptor]:
        """Range descriptors for a newcomer's routing cache."""


class Membership:
    """The members as this node knows them."""

    def __init__(self, node: MembershipNode) -> None:
        self._node = node
        self.members: dict[NodeId, Member] = {}
        self._ordered: tuple[list[Member], dict[NodeId, Member]] | None = None

    def add(self, member: Member) -> None:
        """Record a member, or its new incarnation, without notifying peers."""
        self.members[member.node] = member
        self._ordered = None

    def remove(self, node: NodeId) -> None:
        """Forget a member that has left."""
        self.members.pop(node, None)
        self._ordered = None

    def merge(self, members: list[Member], *, is_relayed: bool = False) -> bool:
        """Merge a received member list into this node's, and send any changes on to peers. Return whether there were
        any.
        """
        changed: list[Member] = []
        for member in members:
            known = self.members.get(member.node)
            if known == member or self._node.policy.stage(member.node) is DecommissionStage.DECOMMISSIONED:
                continue
            if known is None or member.incarnation > known.incarnation:
                self.add(member)
                changed.append(member)
        if changed:
            self._node.on_members(changed)
            self.broadcast_members(RELAYS if is_relayed else len(self.members))
        return bool(changed)

    def set_sql_address(self, node: NodeId, address: str) -> None:
        """Record and store the address at which a member listens for clients."""
        known = self.members.get(node)
        if known is not None and known.sql_address != address:
            self.add(msgspec.structs.replace(known, sql_address=address))
            self._node.on_members([])

    def learn_sql_address(self, sender: NodeId, members: list[Member]) -> None:
        """Take a peer's SQL address from the member list that it has sent itself.

        `merge` cannot do this, because a node chooses its SQL port only after it has announced its incarnation.
        """
        known = self.members.get(sender)
        for member in members:
            if (
                member.node == sender
                and member.sql_address
                and known
                and known.incarnation == member.incarnation
            ):
                self.set_sql_address(sender, member.sql_address)

    def snapshot(self) -> list[Member]:
        """All members, by node id. The caller must not change the list."""
        return (self._ordered or self._sort_members())[0]

    def others(self) -> Mapping[NodeId, Member]:
        """All members but this one, by node id."""
        return (self._ordered or self._sort_members())[1]

    def _sort_members(self) -> tuple[list[Member], dict[NodeId, Member]]:
        members = [self.members[node] for node in sorted(self.members)]
        self._ordered = members, {member.node: member for member in members if member.node != self._node.node}
        return self._ordered

    def send_members_to(self, to: NodeId) -> None:
        """Send the member list to one peer."""
        self._node.send_members(to, Members(self.snapshot()))

    def broadcast_members(self, count: int | None = None) -> None:
        """Send the member list to all other members, or only to the next `count` by node id, wrapping around."""
        for node in sorted(self.others(), key=lambda peer: peer < self._node.node)[:count]:
            self.send_members_to(node)

    async def admit(self, kv: KV, clock_bound: ClockBound, request: JoinRequest) -> JoinResponse:
        """Answer a join request (a unary call). Raises `StoreError` for another cluster or protocol, and for an invalid
        address, which every member would store but none could dial."""
        if request.version != PROTOCOL_VERSION:
            raise StoreError(
                f"the joining node uses peer protocol version {request.version}, but this cluster uses "
                f"version {PROTOCOL_VERSION}"
            )
        if request.cluster_id and request.cluster_id != self._node.cluster_id:
            raise StoreError(
                f"the data directory belongs to cluster {request.cluster_id.hex()}, "
                f"but this is cluster {self._node.cluster_id.hex()}"
            )
        try:
            parse_address(request.address)
        except ProtocolError as e:
            raise StoreError(
                f"a node that joins must be reachable: {e.message}", hint="See --advertise."
            ) from None
        if self._node.policy.stage(request.node) >= DecommissionStage.STOPPING:
            raise decommissioned(request.node)
        self._node.version.must_support(request.binary_version)
        clock_bound.check_host_known()
        if request.id_only:
            return self._response(await self._new_node_id(kv))
        known = self.members.get(request.node)
        if known is None and request.node:  # An older version, which sends node 0, answers no calls yet.
            await advertised.check(self._node.env.transport, request)
            known = self.members.get(request.node)
        # Record the new address first: a raise of the clock error bound must reach the node there.
        if known is not None:
            self.merge(
                [
                    msgspec.structs.replace(
                        known,
                        incarnation=request.incarnation,
                        address=request.address,
                        sql_address=request.sql_address,
                        locality=request.locality,
                        binary_version=request.binary_version,
                    )
                ]
            )
        await clock_bound.admit(request)
        node = request.node or await self._new_node_id(kv)  # an older version sends node 0
        member = Member(
            node=node,
            incarnation=request.incarnation,
            address=request.address,
            sql_address=request.sql_address,
            locality=request.locality,
            host_id=request.host_id,
            binary_version=request.binary_version,
        )
        self.merge([member])
        await self.write_row(kv, member)
        # The response is built after the merge, from which point a raise of the clock error bound that omits the new
        # node fails on this member.
        return self._response(node)

    async def _new_node_id(self, kv: KV) -> NodeId:
        """Allocate a node id above all known ones: the counter may have lost commits in a recovery (G13)."""
        highest = max([self._node.node, *self.members, *self._node.policy.stages])
        return NodeId(await take_number(kv, NEXT_NODE_KEY, highest + 1))

    def _response(self, node: NodeId) -> JoinResponse:
        identity = self._node.identity
        return JoinResponse(
            cluster_id=self._node.cluster_id,
            node=node,
            error_bound_us=identity.error_bound_us,
            latest_bound_us=identity.latest_bound_us,
            members=self.snapshot(),
            descriptors=self._node.descriptors(),
            off_host=identity.left_host,
            settled_us=identity.settled_bound_us,
            promised_version=identity.promised_version,
            version=identity.version,
            time_offset_us=identity.time_offset_us,
            time_offset_changed_us=identity.time_offset_changed_us,
            bound_number=identity.bound_number,
        )

    @staticmethod
    async def write_row(kv: KV, member: Member) -> None:
        """Record a member in range 1."""
        await change_row(kv, member_key(member.node), lambda _: _encode(member))


async def take_number(kv: KV, key: bytes, minimum: int) -> int:
    """Allocate the next number, at least `minimum`, from the counter stored at `key`, in a transaction of its own."""
    taken = minimum

    def next_value(old: bytes | None) -> bytes:
        nonlocal taken
        taken = max(int.from_bytes(old or b"", "big"), minimum)
        return (taken + 1).to_bytes(8, "big")

    await change_row(kv, key, next_value)
    return taken


class RowUpdate(Protocol):
    """Computes a row's new value from its old one. None leaves the row unchanged."""

    def __call__(self, old: bytes | None, /) -> bytes | None: ...


async def change_row(kv: KV, key: bytes, change: RowUpdate) -> None:
    """Change one row in a transaction of its own. Raises `RetryError` after `JOIN_ATTEMPTS_MAX` conflicts."""

    async def write(txn: Txn) -> None:
        (old,) = await txn.get([key], Lock.EXCLUSIVE)
        new = change(old)
        if new is not None:
            txn.put(key, new)
            await txn.commit()

    exhausted_message = f"a system row stayed contended for {JOIN_ATTEMPTS_MAX} attempts"
    await run(kv, write, attempts_max=JOIN_ATTEMPTS_MAX, exhausted_message=exhausted_message)
