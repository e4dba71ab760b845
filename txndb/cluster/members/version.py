"""The cluster version: what every member's binary understands. Log commands, messages and formats change with it.

A binary supports `PREVIOUS_VERSION` and `BINARY_VERSION`, and announces that with its address. When all members
support a newer version than the cluster's, the member that leads range 1 raises it, in two steps:

1. Every member *promises* it: it syncs to its store that older binaries can no longer open the store, and
   refuses their connections.
2. When all have, each takes the version *into use*: it may now write and send what the version introduced.

So nodes of two releases serve together, a feature is used only when every member understands it, and a downgrade is
possible until the last node runs the new binary. A member that is down prevents the raise. Older clusters
get to `PREVIOUS_VERSION` without these steps (`txndb.cluster.members.old_clusters`).

Invariants:
1. On each member, `in use` <= `promised` <= its binary's version, and neither ever decreases.
2. If a version is in use on one member, every member has promised it, or is shut out until it has.
3. A member syncs both to its identity before it answers.

A raise may fail at any step, and be repeated. If a member is admitted during a raise, either a step reaches a member
that knows it and fails, or its admission carries what the admitting member had promised.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import Any, Final, Protocol

import msgspec

from txndb.cluster.environment import Environment
from txndb.cluster.identity import Identity
from txndb.cluster.wire.member_calls import RAW, Call, MemberCalls
from txndb.cluster.wire.messages import Member
from txndb.exceptions import ProtocolError, StoreError, UnavailableError
from txndb.primitives.ids import NodeId
from txndb.releases.versions import BINARY_VERSION

CALL_TIMEOUT_US: Final = 3_000_000


class VersionCall(msgspec.Struct, frozen=True, array_like=True):
    """A request that one member perform one step of raising the cluster version."""

    version: int
    in_use: bool
    """True to start using the version. False to record only that older binaries may no longer open the store."""
    nodes: list[NodeId]
    """The members that the raise covers."""
    to: NodeId
    """The intended recipient, since addresses get reused."""


STEP: Final = Call("cluster-version", VersionCall, RAW, CALL_TIMEOUT_US, is_bare=True)


class VersionNode(Protocol):
    """The part of a node that `ClusterVersion` uses."""

    env: Environment
    node: NodeId
    member_calls: MemberCalls

    @property
    def identity(self) -> Identity:
        """The node's identity. Raises `UnavailableError` before the node has one."""

    def spawn(self, work: Coroutine[Any, Any, Any], name: str) -> asyncio.Task[Any]:
        """Run a coroutine as a task of the node."""

    async def remember(self, identity: Identity) -> None:
        """Replace the node's identity, and return when it is synced."""

    def all_members(self) -> list[Member]:
        """Every member, this one included."""


class ClusterVersion:
    """Tracks and raises the cluster version on one member."""

    def __init__(self, node: VersionNode, binary_version: int = BINARY_VERSION) -> None:
        self.binary_version = binary_version
        """The newest version that this member's binary supports."""
        self._node = node

    @property
    def in_use(self) -> int:
        """The newest version whose commands, messages and formats this member may use."""
        return self._node.identity.version

    def is_due(self) -> bool:
        """Whether every member supports a newer version than the cluster's."""
        return self._common_version() > self._node.identity.version

    def _common_version(self) -> int:
        return min((member.binary_version for member in self._node.all_members()), default=0)

    async def raise_to_common(self) -> None:
        """Raise the version to the newest that all members support."""
        version = self._common_version()
        await self._raise(version)
        self._node.env.event(f"raised the cluster version to {version}")

    async def _raise(self, version: int) -> None:
        members = self._node.all_members()
        nodes = [member.node for member in members]
        for in_use in (False, True):
            for member in members:
                call = VersionCall(version, in_use, nodes, member.node)
                await self._node.member_calls.call(member.node, STEP, call)

    async def on_call(self, call: VersionCall) -> bytes:
        """Apply one step of a version raise that another member runs."""
        if call.to != self._node.node:
            raise UnavailableError(f"expected node {call.to} at this address, found node {self._node.node}")
        await self._apply_step(call)
        return b"ok"

    async def _apply_step(self, call: VersionCall) -> None:
        if call.version > self.binary_version:
            raise StoreError(
                f"cannot upgrade to cluster version {call.version}: the release on node {self._node.node} "
                f"supports only versions up to {self.binary_version}"
            )
        if call.in_use and self._node.identity.promised_version < call.version:
            raise ProtocolError(
                f"cannot activate cluster version {call.version}: this node has not agreed to the upgrade yet"
            )
        await self._remember(call.version, call.version if call.in_use else 0)
        for member in self._node.all_members():  # after the step: members admitted later learn of it
            if member.node not in call.nodes:
                raise UnavailableError(
                    f"node {member.node} joined while the cluster version was being raised"
                )

    async def learn(self, promised: int, in_use: int) -> None:
        """Adopt the cluster version from a join response: `promised` is the oldest binary allowed, `in_use` the active
        one.

        Raise `StoreError` if this binary is too old.
        """
        if promised > self.binary_version:
            raise StoreError(
                f"the cluster is at version {promised}, but this node's release supports only versions up "
                f"to {self.binary_version}",
                hint="Start the node with the release that the other members run.",
            )
        await self._remember(promised, in_use)

    async def _remember(self, promised: int, in_use: int) -> None:
        """Store both versions, never lowering either, and return when they are synced."""

        async def remember() -> None:
            identity = self._node.identity
            if promised > identity.promised_version or in_use > identity.version:
                await self._node.remember(
                    msgspec.structs.replace(
                        identity,
                        promised_version=max(identity.promised_version, promised),
                        version=max(identity.version, in_use),
                    )
                )

        # The caller may be cancelled meanwhile.
        await asyncio.shield(self._node.spawn(remember(), "cluster version"))

    def must_support(self, binary_version: int) -> None:
        """Raise `StoreError` if a binary is too old to be a member."""
        promised = self._node.identity.promised_version
        if binary_version < promised:
            raise StoreError(
                f"this cluster is at version {promised}, but the joining node's release supports only "
                f"versions up to {binary_version}",
                hint="Start it with the release that the members run.",
            )
