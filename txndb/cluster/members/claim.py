"""Prevents a node from starting on an outdated or duplicate copy of a data directory (P7).

A copied directory has the node's identity, but lacks its later Raft votes and log entries. Running as that node, it
could vote twice in one term, or count toward a quorum for entries that it does not have. So before a process assumes an
identity that it found on disk, it asks every member that the directory knows, including its own previous address:

1. Does a process answer *as this node*? Then the original is running, and this is a copy.
2. Does a member know of a later incarnation of this node than the directory does? Then this is an old copy.

It asks before it increments its incarnation, so being refused once does not make the next try look newer. It cannot
detect a copy of a node that is down, or unreachable, and was not started since. A restored backup of a single node must
be started under a new node id instead.
"""

from __future__ import annotations

import asyncio

import msgspec

from txndb.cluster.environment import Environment
from txndb.cluster.identity import Identity
from txndb.cluster.wire.member_calls import Call
from txndb.cluster.wire.messages import Member
from txndb.exceptions import DamagedError, StoreError, TxndbError, log_if_internal
from txndb.primitives.ids import NodeId
from txndb.releases.versions import BINARY_VERSION, UNANNOUNCED_RELEASE

CLAIM_TIMEOUT_US = 1_000_000


class NodeClaim(msgspec.Struct, frozen=True, array_like=True):
    """A starting process's question to a member: is this node already running, and what is its latest incarnation?"""

    cluster_id: bytes
    node: NodeId


class ClaimAnswer(msgspec.Struct, frozen=True, array_like=True):
    """The node that answers, and the latest incarnation of the claimed node that it knows (0 if none)."""

    cluster_id: bytes
    node: NodeId
    incarnation: int
    release: int = UNANNOUNCED_RELEASE
    """The `BINARY_VERSION` of the node that answers, whichever version it holds."""


CLAIM = Call("claim", NodeClaim, ClaimAnswer, CLAIM_TIMEOUT_US, is_bare=True)


def answer(cluster_id: bytes, node: NodeId, members: dict[NodeId, Member], claim: NodeClaim) -> ClaimAnswer:
    """Answer a starting process's `NodeClaim` with this member's id and the latest known incarnation of that node."""
    member = members.get(claim.node)
    return ClaimAnswer(cluster_id, node, member.incarnation if member is not None else 0, BINARY_VERSION)


async def check_sole_process(
    env: Environment, identity: Identity, members: list[Member]
) -> dict[str, ClaimAnswer]:
    """Raise `StoreError` when another process runs, or has run since, as the node of this directory.

    `identity` is as the directory has it, before this start. Takes at most `CLAIM_TIMEOUT_US`. Return the answers
    of the running members by their addresses.
    """
    claim = NodeClaim(identity.cluster_id, identity.node)

    async def ask(address: str) -> ClaimAnswer | None:
        deadline_us = env.time.monotonic_us() + CLAIM_TIMEOUT_US
        while (left_us := deadline_us - env.time.monotonic_us()) > 0:
            try:
                return await CLAIM.send(env.transport.call, address, claim, left_us)
            except DamagedError:
                continue  # some process listens there, and it may be the original
            except TxndbError as error:
                log_if_internal(error)
                return None  # it is down, starting, or of another version
        return None

    addresses = [member.address for member in members if member.address]
    answers = await asyncio.gather(*[ask(address) for address in addresses])
    running = {
        address: answer
        for address, answer in zip(addresses, answers, strict=True)
        if answer is not None and answer.cluster_id == identity.cluster_id
    }
    for address, answer in running.items():
        if answer.node == identity.node:
            raise StoreError(
                f"another process runs as node {identity.node} at {address}",
                hint="This data directory is a copy. Start an empty one to add a node.",
            )
        if answer.incarnation > identity.incarnation:
            raise StoreError(
                f"node {identity.node} was started again after this data directory was copied",
                hint="The copy lacks the node's later Raft votes and log entries. Start an empty directory instead.",
            )
    return running
