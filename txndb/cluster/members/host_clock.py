"""Does this node still read the clock that its cluster shares? Found out at every start, before it serves (rule T1).

While E stands for one clock (`Identity.left_host`), a data directory that comes back on another machine would use that
machine's clock as if it were the others'. So a node that starts tells every member it can reach where it is, and asks
where they are. Until it knows, its clock is not trusted: it takes part in Raft, but serves nobody and admits nobody.

- Somebody is on another host: E is raised for both, by this node, as for a newcomer (`ClockBound.spread`). While that
  cannot be, a node whose own host is the same as before goes on as if it had not stopped (`_come_together`).
- All who answer are here, or nobody else has a replica: then this is their clock. A rebooted host has a new id, and so
  do all its nodes: none has to be reached by another one's admission. A node whose host is the same as before does not
  insist on an answer.
- E is settled between hosts: nothing has to be found out.

Invariants:
1. Trusted members that have not left their host share one clock. Of two that start at different places the later one to
   ask finds the other: each can be asked before it asks.
2. The host in the identity changes only when that is so: a start that breaks off does not make the next one careless.

A member that is down counts as where the others are after `SILENCE_US`, for it asks when it starts. It may ask in vain,
under addresses of before, and one may have run on, out of reach. So whoever meets a member that trusts the clock of
another host goes on only with most of the members on its own: of two sides that moved apart one at most serves.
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
"""How long a node on a new host waits for members that do not answer while others are here."""
PAUSE_S = 0.2


class HostClockCheck(msgspec.Struct, frozen=True, array_like=True):
    """Who says where it is, and what it knows: the question and the answer."""

    cluster_id: bytes
    node: NodeId
    host_id: str
    settled_us: int
    members: list[Member]
    trusted: bool = True
    """Whether it has served by that host's clock: not so while it is still to find out."""


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(HostClockCheck).decode


class HostClockNode(BoundNode, Protocol):
    """What this needs of its node, beside what raising E does."""

    clock_bound: ClockBound
    membership: Membership
    live_peers: dict[NodeId, None]

    @property
    def store(self) -> Store:
        """The replicas."""

    def spawn(self, work: Coroutine[Any, Any, Any], name: str) -> asyncio.Task[Any]:
        """Run a coroutine as a task of the node."""


def with_host(identity: Identity, members: list[Member]) -> Identity:
    """An identity from before hosts were kept gets the one that its node announced last."""
    for member in members:
        if identity.host_id is None and member.node == identity.node:
            return msgspec.structs.replace(identity, host_id=member.host_id)
    return identity


def answer(host: HostClockNode, payload: bytes) -> bytes:
    """Learn where a member is, and say where this one is."""
    asked = _decode(payload)
    if asked.cluster_id != host.identity.cluster_id:
        raise StoreError("the question is from another cluster")
    host.membership.merge(asked.members)
    return _encode(_here(host, host.membership.snapshot()))


def _here(host: HostClockNode, members: list[Member]) -> HostClockCheck:
    known, here = host.identity, host.options.host_id
    trusted = known.host_id == here
    return HostClockCheck(known.cluster_id, host.node, here, known.settled_bound_us, members, trusted)


async def find_out(host: HostClockNode, join: list[str]) -> None:
    """Return when the node may use its clock; then it is trusted, and its host remembered."""
    body, here = host.body, host.options.host_id
    moved = host.identity.host_id not in (None, here)
    began_us = body.time.monotonic_us()
    problem: TxndbError | None = None
    while not host.identity.settled_bound_us:
        answers = await _ask(host, host.membership.snapshot(), join)
        silent = [m.node for m in host.membership.snapshot() if m.node not in answers and m.node != host.node]
        waited_us = body.time.monotonic_us() - began_us
        if any(found.host_id != here for found in answers.values()):
            try:
                await host.clock_bound.spread(max(found.settled_us for found in answers.values()))
                break
            except (UnavailableError, StoreError) as error:  # members may come up, clocks be synchronised
                if problem is None or problem.message != error.message:
                    body.event(f"this node is on another host than others: {error.message}")
                problem = error
                reached = _serving(answers) | _silent(host, answers)
                if host.identity.host_id == here and not _moved_apart(host, reached):
                    break  # who moved and may not serve would else keep the others from starting
        elif not moved or not silent or ((answers or _holds_all(host)) and waited_us > SILENCE_US):
            break
        await asyncio.sleep(PAUSE_S)
    if host.identity.host_id != here:
        await host.remember(msgspec.structs.replace(host.identity, host_id=here))
    host.clock.placed = True
    host.membership.tell_all()  # who is elsewhere, and went on because this node did not serve, looks again
    on_reached(host)  # whoever came into reach since the last question


def on_reached(host: HostClockNode) -> None:
    """A member came into reach, or said where members are: see whether one of them trusts another clock."""
    if host.clock.placed and _moved_apart(host, _known_hosts(host)):
        host.clock.placed = False  # before anything that it sends is answered
        host.spawn(_come_together(host), "whereabouts")


def _known_hosts(host: HostClockNode) -> dict[NodeId, str]:
    """Where the members within reach are, as far as this node was told."""
    return {m.node: m.host_id for m in host.membership.snapshot() if m.node in host.live_peers}


def _serving(answers: dict[NodeId, HostClockCheck]) -> dict[NodeId, str]:
    """Where those are that say that they may serve."""
    return {node: told.host_id for node, told in answers.items() if told.trusted}


def _silent(host: HostClockNode, answers: dict[NodeId, HostClockCheck]) -> dict[NodeId, str]:
    """Where those are, as far as known, that are within reach and did not answer."""
    return {node: where for node, where in _known_hosts(host).items() if node not in answers}


def _moved_apart(host: HostClockNode, reached: dict[NodeId, str]) -> bool:
    """Whether E stands for one clock, some are at another one, and not most of all members are known to be here."""
    away = sum(host_id != host.options.host_id for host_id in reached.values())
    here = 1 + len(reached) - away
    return bool(away) and not host.identity.left_host and 2 * here <= len(host.membership.members)


async def _come_together(host: HostClockNode) -> None:
    """Trust the clock again when E is raised, or when those that are elsewhere do not serve, or are outnumbered. Who is
    connected and did not answer, or was not asked yet, may serve; but E is not raised for it: that is for good."""
    problem = ""
    while True:
        members = [member for member in host.membership.snapshot() if member.node in host.live_peers]
        answers = await _ask(host, members, [])
        serving = _serving(answers)
        if _moved_apart(host, serving):
            try:
                await host.clock_bound.spread(max(told.settled_us for told in answers.values()))
                break
            except (UnavailableError, StoreError) as error:
                if problem != error.message:
                    problem = error.message
                    host.body.event(f"this node stops serving, others are on another host: {problem}")
        elif not _moved_apart(host, serving | _silent(host, answers)):
            break
        await asyncio.sleep(PAUSE_S)
    host.clock.placed = True


def _holds_all(host: HostClockNode) -> bool:
    """Whether this node is the only one that can serve anything: who joined and never came would else end it."""
    held = host.store.descriptors()
    return bool(held) and all(node == host.node for descriptor in held for node in descriptor.nodes())


async def _ask(host: HostClockNode, members: list[Member], join: list[str]) -> dict[NodeId, HostClockCheck]:
    """Those of the other members that answer, at their last addresses or at those given."""
    mine = [member for member in host.membership.snapshot() if member.node == host.node]
    question = _encode(_here(host, mine))

    async def ask(address: str) -> HostClockCheck | None:
        try:
            return _decode(await host.body.transport.call(address, METHOD, question, ASK_TIMEOUT_US))
        except (TxndbError, msgspec.MsgspecError):
            return None  # down, starting, or of another version: it cannot tell

    addresses = sorted({m.address for m in members if m.address and m.node != host.node} | {*join})
    found = {
        told.node: told
        for told in await asyncio.gather(*[ask(address) for address in addresses])
        if told is not None and told.cluster_id == host.identity.cluster_id and told.node != host.node
    }
    for told in found.values():
        host.membership.merge(told.members)
    return found
