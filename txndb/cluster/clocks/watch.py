"""Compares a node's clock with the other members' clocks, and stops the node from serving if it is outvoted (rule T1).

This is needed because a time source can be mistaken about its error, and because members that seem to be on one host
can have different clocks: clones of a running machine have the same boot id.

Before it serves, a node asks every other member for its time. Afterwards it asks a few every second, and all of them as
soon as one disagrees (rule F3). The remote clock is read between the request and the reply, so the difference of the
two clocks lies between (theirs - mine at the reply) and (theirs - mine at the request). Two clocks that are both within
the clock error bound E differ by at most 2E. So if that interval lies outside of ±2E, one of them is not within E,
however slow the network is.

A node that disagrees with more members than it agrees with, itself counted, *fences* itself: it stops serving until
that changes. So the minority stops, and a node that reaches too few members to decide continues. While E assumes one
shared clock, a tie also fences the node, because both sides might serve and one of them is wrong. In that case, members
on another host that do not serve (`host_clock`) have no vote.

Invariants:

1. While all members are within E no node is fenced, whatever the delays.
2. Each member has one vote, from its answer in the current round, even if it is reached at several addresses. The nodes
   of one machine share a clock, and so have one vote together.

This module does not measure E or correct a clock. It is driven by `txndb.cluster.housekeeping.background`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Mapping, Sequence

import msgspec

from txndb.clock import Clock
from txndb.cluster.environment import Environment
from txndb.cluster.machines import machine_of, machine_of_member
from txndb.cluster.wire.messages import Member
from txndb.errors import TxndbError
from txndb.ids import NodeId

METHOD = "clock-reading"
CALL_TIMEOUT_US = 800_000


class ClockReading(msgspec.Struct, frozen=True, array_like=True):
    """A node's clock, read when the request arrived."""

    wall_us: int
    node: NodeId
    serves: bool
    """Whether the node trusts its clock and is not about to stop. Only then may it take over leases."""
    has_room: bool = True
    """Whether its disk accepts new data. A node with a full disk should hold no leases."""
    refused: list[NodeId] = []
    """The ids of decommissioned nodes. Such a node learns of its removal here, because it is sent no other message."""
    cluster_id: bytes = b""


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(ClockReading).decode


def answer(
    env: Environment,
    node: NodeId,
    *,
    serves: bool,
    has_room: bool = True,
    refused: Sequence[NodeId] = (),
    cluster_id: bytes = b"",
) -> bytes:
    """Encode the current reading of this node's clock."""
    return _encode(ClockReading(env.time.wall_us(), node, serves, has_room, list(refused), cluster_id))


async def compare(env: Environment, address: str, span_us: int) -> tuple[ClockReading, bool] | None:
    """Return the reading of the node at `address` and whether its clock can be within `span_us` of this one, or None if
    it does not answer. A mismatch is checked twice, because a clock may be set back during a call."""
    first = await _ask(env, address, span_us)
    return first if first is None or first[1] else await _ask(env, address, span_us) or first


async def _ask(env: Environment, address: str, span_us: int) -> tuple[ClockReading, bool] | None:
    time = env.time
    asked_us = time.wall_us()
    try:
        reading = _decode(await env.transport.call(address, METHOD, b"", CALL_TIMEOUT_US))
    except (TxndbError, msgspec.MsgspecError):
        return None
    return reading, reading.wall_us - time.wall_us() <= span_us and reading.wall_us - asked_us >= -span_us


class ClockWatch:
    """Compares this node's clock with those of the other members."""

    def __init__(self, env: Environment, clock: Clock, locality: tuple[str, ...] = ()) -> None:
        self._env = env
        self._machine = machine_of(NodeId(0), locality)
        self._clock = clock
        self.serving: dict[NodeId, None] = {}
        """The other members that may hold leases, according to their last answers."""
        self.full: dict[NodeId, None] = {}
        """The members whose disks are full."""
        self.refused: set[tuple[bytes, NodeId]] = set()
        """The (cluster id, node id) of each node that another member has reported as decommissioned."""
        self.silent_since_us: dict[NodeId, int] = {}
        """For each member that did not answer its latest clock request, the monotonic time since which it has not
        answered.
        """

    async def check(
        self, others: Mapping[NodeId, Member], host_id: str | None, sample: Collection[NodeId] | None = None
    ) -> None:
        """Compare this node's clock with the other members', and stop or resume serving according to their vote.

        `host_id` is the host whose clock all members share, or None if the cluster spans several clocks. With `sample`,
        only those members and the ones not known to be serving are asked, unless one of them disagrees. Each round of
        requests takes at most twice `CALL_TIMEOUT_US`.
        """
        if sample is not None and not self._clock.contradicted:
            sampled = [others[node] for node in (others.keys() - self.serving) | (others.keys() & sample)]
            if len(sampled) < len(others) and all(agrees for _, agrees in await self._ask(sampled, others)):
                return
        self._update_fence(await self._ask(list(others.values()), others), others, host_id)

    async def _ask(
        self, members: list[Member], others: Mapping[NodeId, Member]
    ) -> list[tuple[ClockReading, bool]]:
        span_us = 2 * self._clock.error_bound_us
        asked_us = self._env.time.monotonic_us()
        addresses = sorted({member.address for member in members if member.address})
        answers = await asyncio.gather(*[compare(self._env, address, span_us) for address in addresses])
        comparisons = [
            comparison for comparison in answers if comparison is not None and comparison[0].node in others
        ]
        readings = {reading.node: reading for reading, _ in comparisons}
        self.refused = {
            (reading.cluster_id, refused_id)
            for reading in readings.values()
            for refused_id in reading.refused
        }
        for node in sorted({*readings, *(member.node for member in members), *(self.full.keys() - others)}):
            self.serving.pop(node, None)
            self.full.pop(node, None)
            if (reading := readings.get(node)) is None:
                self.silent_since_us.setdefault(node, asked_us)
                continue
            self.silent_since_us.pop(node, None)
            if not reading.has_room:
                self.full[node] = None
            elif reading.serves:
                self.serving[node] = None
        return comparisons

    def _update_fence(
        self,
        comparisons: list[tuple[ClockReading, bool]],
        others: Mapping[NodeId, Member],
        host_id: str | None,
    ) -> None:
        votes: dict[str | NodeId, bool] = {}
        for reading, agrees in comparisons:
            member = others[reading.node]
            machine = machine_of_member(member)
            if machine != self._machine and (host_id is None or member.host_id == host_id or reading.serves):
                votes[machine] = agrees or votes.get(machine, False)
        agree_count = 1 + sum(votes.values())
        disagree_count = 1 + len(votes) - agree_count
        outvoted = disagree_count > agree_count or (host_id is not None and disagree_count == agree_count)
        if outvoted != self._clock.contradicted:
            self._clock.contradicted = outvoted
            verdict = "stops serving" if outvoted else "serves again"
            self._env.event(
                f"clock: {disagree_count} members disagree with this node's time and {agree_count - 1} agree: "
                f"this node {verdict}"
            )
            if outvoted and host_id is not None:
                self._env.event(
                    "the members do not share one clock, though they seem to be on one host: "
                    "start this node again with --join, and the bound on clock error is raised"
                )
