"""Checks at every start, before a node serves, that it still runs on the host whose clock the cluster shares (rule T1).

While all members run on one host, the clock error bound E (`txndb.cluster.clocks.bound`) assumes that they read the
same clock, and `Identity.left_host` is False. A data directory that was moved to another machine would break that
assumption. So a starting node exchanges host ids with every member that it can reach. Until it knows the result, its
clock is not *trusted*: it takes part in Raft, but serves no requests and admits no nodes.

- If a member is on another host, this node raises E to cover both clocks, as for a joining node (`ClockBound.spread`).
  While that is impossible, a node whose host has not changed continues as if it had not stopped (`_regain_trust`).
- If all members that answer are on this host, or no other node has a replica, the node trusts this host's clock. A
  reboot gives a host and all its nodes a new host id, so this must not require approval by a node that already serves.
  A node whose host has not changed does not wait for an answer.
- If all members are known to use an E that covers several hosts, there is nothing to check.

Invariants:

1. All trusted members that assume a shared clock are on one host. Of two that start on different hosts, the later one
   to ask finds the other, because each accepts requests before it sends its own.
2. The host in the identity changes only after the check has passed, so an interrupted start does not skip the next
   check.

After `SILENCE_US`, a member that does not answer is assumed to be on the same host, because it runs this check when it
starts. But it may ask at outdated addresses, or may have kept running while unreachable. So a node that meets a member
that trusts another host's clock continues only if a majority is on its own host: at most one of the two sides serves.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import Any, Protocol

import msgspec

from txndb.cluster.clocks.bound import BoundNode, ClockBound
from txndb.cluster.members.membership import Membership
from txndb.cluster.replicas.store import Store
from txndb.cluster.wire.member_calls import Call, unless_failed
from txndb.cluster.wire.messages import Member
from txndb.exceptions import StoreError, TxndbError, UnavailableError
from txndb.primitives.ids import NodeId

ASK_TIMEOUT_US = 1_000_000
SILENCE_US = 5_000_000
"""How long a node that has moved to a new host waits for unresponsive members, if all that answer are on that host."""
PAUSE_S = 0.2


class HostClockCheck(msgspec.Struct, frozen=True, array_like=True):
    """A node's host, and what it knows of the cluster. This is both the request and the response."""

    cluster_id: bytes
    node: NodeId
    host_id: str
    settled_us: int
    members: list[Member]
    trusted: bool = True
    """Whether the node has served with that host's clock. False while its own check is still running."""
    bound_number: int = 0


WHEREABOUTS = Call("whereabouts", HostClockCheck, HostClockCheck, ASK_TIMEOUT_US, is_bare=True)


class HostClockNode(BoundNode, Protocol):
    """The part of a node that the host clock check uses, in addition to `BoundNode`."""

    clock_bound: ClockBound
    membership: Membership
    live_peers: dict[NodeId, None]

    @property
    def store(self) -> Store:
        """The replicas."""

    def spawn(self, work: Coroutine[Any, Any, Any], name: str) -> asyncio.Task[Any]:
        """Run a coroutine as a task of the node."""


def answer(host: HostClockNode, request: HostClockCheck) -> HostClockCheck:
    """Record a member's host, and answer with this node's."""
    if request.cluster_id != host.identity.cluster_id:
        raise StoreError(
            f"rejected a clock check from a node of another cluster ({request.cluster_id.hex()}): this node "
            f"belongs to cluster {host.identity.cluster_id.hex()}"
        )
    host.membership.merge(request.members)
    return _describe_host(host, host.membership.snapshot())


def _describe_host(host: HostClockNode, members: list[Member]) -> HostClockCheck:
    identity = host.identity
    host_id = host.options.host_id
    trusted = identity.host_id == host_id
    return HostClockCheck(
        identity.cluster_id,
        host.node,
        host_id,
        identity.settled_bound_us,
        members,
        trusted,
        identity.bound_number,
    )


async def check_host(host: HostClockNode, join: list[str]) -> None:
    """Wait until the node may use its clock, then mark the clock as trusted and store the host."""
    env = host.env
    host_id = host.options.host_id
    moved = host.identity.host_id not in (None, host_id)
    began_us = env.time.monotonic_us()
    problem: TxndbError | None = None
    while not host.identity.settled_bound_us:
        answers = await _ask(host, host.membership.snapshot(), join)
        silent = [
            member.node
            for member in host.membership.snapshot()
            if member.node not in answers and member.node != host.node
        ]
        waited_us = env.time.monotonic_us() - began_us
        if any(response.host_id != host_id for response in answers.values()):
            try:
                await _spread(host, answers)
                break
            except (UnavailableError, StoreError) as error:  # members may start, or clocks synchronize
                if problem is None or problem.message != error.message:
                    env.event(
                        f"members are on different hosts, but raising the clock error bound failed: {error.message}"
                    )
                problem = error
                reached = _serving_hosts(answers) | _silent_hosts(host, answers)
                if host.identity.host_id == host_id and not _is_host_split(host, reached):
                    break  # otherwise a member that moved and cannot serve would block the others' start
        elif not moved or not silent or ((answers or _holds_all_replicas(host)) and waited_us > SILENCE_US):
            break
        await asyncio.sleep(PAUSE_S)
    if host.identity.host_id != host_id:
        await host.remember(msgspec.structs.replace(host.identity, host_id=host_id))
    host.clock.placed = True
    host.membership.broadcast_members()  # nodes on other hosts that continued while this one did not serve check again
    on_reached(host)  # covers members that connected since the last request


async def _spread(host: HostClockNode, answers: dict[NodeId, HostClockCheck]) -> None:
    """Make the clock error bound cover several hosts, with the newest settled bound in the answers if it suffices."""
    number, settled_us = max((response.bound_number, response.settled_us) for response in answers.values())
    await host.clock_bound.spread(settled_us, number)


def on_reached(host: HostClockNode) -> None:
    """Stop trusting this node's clock if a connected member is on another host, and this host has no majority.

    This applies only while the clock error bound assumes a shared clock. Called when a member connects or sends the
    member list.
    """
    if host.clock.placed and _is_host_split(host, _known_hosts(host)):
        host.clock.placed = False  # set before any message of that member is answered
        host.spawn(_regain_trust(host), "whereabouts")


def _known_hosts(host: HostClockNode) -> dict[NodeId, str]:
    """Return the last known hosts of the connected members."""
    return {
        member.node: member.host_id for member in host.membership.snapshot() if member.node in host.live_peers
    }


def _serving_hosts(answers: dict[NodeId, HostClockCheck]) -> dict[NodeId, str]:
    """Return the hosts of the members that report that they may serve."""
    return {node: response.host_id for node, response in answers.items() if response.trusted}


def _silent_hosts(host: HostClockNode, answers: dict[NodeId, HostClockCheck]) -> dict[NodeId, str]:
    """Return the last known hosts of the connected members that did not answer."""
    return {node: host_id for node, host_id in _known_hosts(host).items() if node not in answers}


def _is_host_split(host: HostClockNode, reached: dict[NodeId, str]) -> bool:
    """Return whether the clock error bound assumes a shared clock, although some members are on another host and no
    majority is known to be on this host.
    """
    remote_count = sum(host_id != host.options.host_id for host_id in reached.values())
    local_count = 1 + len(reached) - remote_count
    return (
        bool(remote_count) and not host.identity.left_host and 2 * local_count <= len(host.membership.members)
    )


async def _regain_trust(host: HostClockNode) -> None:
    """Wait until this node may use its clock again, after it found members on other hosts, and mark the clock as
    trusted.

    That is when the clock error bound has been raised to cover several hosts, or when those members do not serve or are
    outnumbered. A connected member that has not answered may be serving, so the wait continues. The bound is not raised
    on its account, because the members would stop sharing a clock for good.
    """
    problem = ""
    while True:
        members = [member for member in host.membership.snapshot() if member.node in host.live_peers]
        answers = await _ask(host, members, [])
        serving = _serving_hosts(answers)
        if _is_host_split(host, serving):
            try:
                await _spread(host, answers)
                break
            except (UnavailableError, StoreError) as error:
                if problem != error.message:
                    problem = error.message
                    host.env.event(
                        "this node stops serving, because members are on different hosts "
                        f"and raising the clock error bound failed: {problem}"
                    )
        elif not _is_host_split(host, serving | _silent_hosts(host, answers)):
            break
        await asyncio.sleep(PAUSE_S)
    host.clock.placed = True


def _holds_all_replicas(host: HostClockNode) -> bool:
    """Return whether only this node has replicas. Then it must not wait for a node that joined and never came back."""
    held = host.store.descriptors()
    return bool(held) and all(node == host.node for descriptor in held for node in descriptor.nodes())


async def _ask(host: HostClockNode, members: list[Member], join: list[str]) -> dict[NodeId, HostClockCheck]:
    """Ask the other members, at their last addresses and at those in `join`, and return the answers."""
    own_entry = [member for member in host.membership.snapshot() if member.node == host.node]
    question = _describe_host(host, own_entry)

    async def ask(address: str) -> HostClockCheck | None:
        return await unless_failed(WHEREABOUTS.send(host.env.transport.call, address, question))

    addresses = sorted(
        {peer.address for peer in members if peer.address and peer.node != host.node} | {*join}
    )
    responses = {
        response.node: response
        for response in await asyncio.gather(*[ask(address) for address in addresses])
        if response is not None
        and response.cluster_id == host.identity.cluster_id
        and response.node != host.node
    }
    for response in responses.values():
        host.membership.merge(response.members)
    return responses
