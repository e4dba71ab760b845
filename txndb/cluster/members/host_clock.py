"""Checks at every start, before a node serves, that it still reads the clock that its cluster shares (rule T1).

While E assumes one shared clock (`Identity.left_host`), a data directory that moved to another machine would use that
machine's clock as if it were the shared one. So a starting node exchanges host ids with every member it can reach.
Until it knows the result, its clock is not trusted: it takes part in Raft, but serves no requests and admits no nodes.

- If a member is on another host, this node raises E for both, as for a joining node (`ClockBound.spread`). While that
  is impossible, a node whose host has not changed continues as if it had not stopped (`_regain_trust`).
- If all members that answer are on this host, or no other node has a replica, this is their clock. A rebooted host has
  a new id, and so do all its nodes, so none depends on being admitted by another. A node whose host has not changed
  does not wait for an answer.
- If E is settled between hosts, there is nothing to check.

Invariants:
1. Trusted members that have not left their host share one clock. Of two that start on different hosts, the later one to
   ask finds the other, because each answers before it asks.
2. The host in the identity changes only after the check has passed, so an interrupted start does not skip the next.

After `SILENCE_US`, a member that is down is assumed to be with the others, because it checks when it starts. But it may
ask at outdated addresses, and a member may have kept running while unreachable. So a node that meets a member that
trusts another host's clock continues only if a majority is on its own host: at most one of two sides serves.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import Any, Protocol

import msgspec

from txndb.cluster.clocks.bound import BoundNode, ClockBound
from txndb.cluster.identity import Identity
from txndb.cluster.members.membership import Membership
from txndb.cluster.replicas.store import Store
from txndb.cluster.wire.messages import Member
from txndb.errors import StoreError, TxndbError, UnavailableError
from txndb.ids import NodeId

METHOD = "whereabouts"
ASK_TIMEOUT_US = 1_000_000
SILENCE_US = 5_000_000
"""How long a node on a new host waits for members that do not answer, while others are on its host."""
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


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(HostClockCheck).decode


class HostClockNode(BoundNode, Protocol):
    """The part of a node that this check uses, in addition to what raising E needs."""

    clock_bound: ClockBound
    membership: Membership
    live_peers: dict[NodeId, None]

    @property
    def store(self) -> Store:
        """The replicas."""

    def spawn(self, work: Coroutine[Any, Any, Any], name: str) -> asyncio.Task[Any]:
        """Run a coroutine as a task of the node."""


def with_host(identity: Identity, members: list[Member]) -> Identity:
    """Fill in the host of an identity that was written without one, from the node's last announcement."""
    for member in members:
        if identity.host_id is None and member.node == identity.node:
            return msgspec.structs.replace(identity, host_id=member.host_id)
    return identity


def answer(host: HostClockNode, payload: bytes) -> bytes:
    """Record a member's host, and answer with this node's."""
    asked = _decode(payload)
    if asked.cluster_id != host.identity.cluster_id:
        raise StoreError("the question is from another cluster")
    host.membership.merge(asked.members)
    return _encode(_here(host, host.membership.snapshot()))


def _here(host: HostClockNode, members: list[Member]) -> HostClockCheck:
    known = host.identity
    here = host.options.host_id
    trusted = known.host_id == here
    return HostClockCheck(known.cluster_id, host.node, here, known.settled_bound_us, members, trusted)


async def check_host(host: HostClockNode, join: list[str]) -> None:
    """Wait until the node may use its clock, then mark the clock as trusted and store the host."""
    env = host.env
    here = host.options.host_id
    moved = host.identity.host_id not in (None, here)
    began_us = env.time.monotonic_us()
    problem: TxndbError | None = None
    while not host.identity.settled_bound_us:
        answers = await _ask(host, host.membership.snapshot(), join)
        silent = [m.node for m in host.membership.snapshot() if m.node not in answers and m.node != host.node]
        waited_us = env.time.monotonic_us() - began_us
        if any(found.host_id != here for found in answers.values()):
            try:
                await host.clock_bound.spread(max(found.settled_us for found in answers.values()))
                break
            except (UnavailableError, StoreError) as error:  # members may start, or clocks synchronize
                if problem is None or problem.message != error.message:
                    env.event(f"this node is on another host than others: {error.message}")
                problem = error
                reached = _serving(answers) | _silent(host, answers)
                if host.identity.host_id == here and not _is_host_split(host, reached):
                    break  # otherwise a member that moved and cannot serve would block the others' start
        elif not moved or not silent or ((answers or _holds_all(host)) and waited_us > SILENCE_US):
            break
        await asyncio.sleep(PAUSE_S)
    if host.identity.host_id != here:
        await host.remember(msgspec.structs.replace(host.identity, host_id=here))
    host.clock.placed = True
    host.membership.broadcast_members()  # nodes on other hosts that continued while this one did not serve check again
    on_reached(host)  # covers members that connected since the last request


def on_reached(host: HostClockNode) -> None:
    """Check whether a member trusts another clock. Called when one connects or sends the member list."""
    if host.clock.placed and _is_host_split(host, _known_hosts(host)):
        host.clock.placed = False  # set before any message of that member is answered
        host.spawn(_regain_trust(host), "whereabouts")


def _known_hosts(host: HostClockNode) -> dict[NodeId, str]:
    """Return the last known hosts of the connected members."""
    return {m.node: m.host_id for m in host.membership.snapshot() if m.node in host.live_peers}


def _serving(answers: dict[NodeId, HostClockCheck]) -> dict[NodeId, str]:
    """Return the hosts of the members that report that they may serve."""
    return {node: told.host_id for node, told in answers.items() if told.trusted}


def _silent(host: HostClockNode, answers: dict[NodeId, HostClockCheck]) -> dict[NodeId, str]:
    """Return the last known hosts of the connected members that did not answer."""
    return {node: where for node, where in _known_hosts(host).items() if node not in answers}


def _is_host_split(host: HostClockNode, reached: dict[NodeId, str]) -> bool:
    """Return whether E assumes one clock, some members use another, and no majority is known to be on this host."""
    away = sum(host_id != host.options.host_id for host_id in reached.values())
    here = 1 + len(reached) - away
    return bool(away) and not host.identity.left_host and 2 * here <= len(host.membership.members)


async def _regain_trust(host: HostClockNode) -> None:
    """Trust the clock again when E is raised, or when the members on other hosts do not serve or are outnumbered. A
    connected member that has not answered may be serving, but E is not raised for it, because a raise is permanent."""
    problem = ""
    while True:
        members = [member for member in host.membership.snapshot() if member.node in host.live_peers]
        answers = await _ask(host, members, [])
        serving = _serving(answers)
        if _is_host_split(host, serving):
            try:
                await host.clock_bound.spread(max(told.settled_us for told in answers.values()))
                break
            except (UnavailableError, StoreError) as error:
                if problem != error.message:
                    problem = error.message
                    host.env.event(f"this node stops serving, others are on another host: {problem}")
        elif not _is_host_split(host, serving | _silent(host, answers)):
            break
        await asyncio.sleep(PAUSE_S)
    host.clock.placed = True


def _holds_all(host: HostClockNode) -> bool:
    """Return whether only this node has replicas. Then it must not wait for a node that joined and never came back."""
    held = host.store.descriptors()
    return bool(held) and all(node == host.node for descriptor in held for node in descriptor.nodes())


async def _ask(host: HostClockNode, members: list[Member], join: list[str]) -> dict[NodeId, HostClockCheck]:
    """Ask the other members, at their last addresses and at those in `join`, and return the answers."""
    mine = [member for member in host.membership.snapshot() if member.node == host.node]
    question = _encode(_here(host, mine))

    async def ask(address: str) -> HostClockCheck | None:
        try:
            return _decode(await host.env.transport.call(address, METHOD, question, ASK_TIMEOUT_US))
        except (TxndbError, msgspec.MsgspecError):
            return None  # it is down, starting, or of another version

    addresses = sorted({m.address for m in members if m.address and m.node != host.node} | {*join})
    found = {
        told.node: told
        for told in await asyncio.gather(*[ask(address) for address in addresses])
        if told is not None and told.cluster_id == host.identity.cluster_id and told.node != host.node
    }
    for told in found.values():
        host.membership.merge(told.members)
    return found
