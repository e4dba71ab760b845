"""Compares a node's clock with the other members' clocks, and stops the node from serving if it is outvoted (rule T1).

This is needed because a time source can be mistaken about its error, and because members that seem to be on one host
can have different clocks: clones of a running machine have the same boot id.

After a start or a step of its clock, a node asks every other member for its time. Otherwise it asks a few every second,
and all of them as soon as one disagrees (rule F3). The remote clock is read between the request and the reply, so the
difference of the two clocks lies between (theirs - mine at the reply) and (theirs - mine at the request). Two right
clocks differ by at most the sum of their errors. So if that interval lies outside of this sum, one of them is wrong,
however slow the network is (rule T7).

In the rounds of a running node, a member that was serving is first asked in a frame. The reply counts only if it is
prompt and agrees. Otherwise a gRPC call decides, which has its own connection and so waits behind no other messages.

After a start or a step, the clock is used only once more machines agree with it than disagree, its own included. With
three or more machines, another one must agree (rule T8). After a small step of a shared clock, the node does not wait
for this vote (`txndb.clock.database_time`).

A running node that disagrees with more members than it agrees with, itself counted, *fences* itself: it stops serving
until that changes. So the minority stops, and a node that reaches too few members to decide continues. A tie also
fences the node if E assumes one shared clock, because both sides might serve, or if no other machine has agreed with
this clock since its last start or step. With a shared clock, members on another host that do not serve (`host_clock`)
have no vote.

Invariants:

1. While all members are within E no node is fenced, whatever the delays.
2. Each member has one vote, from its answer in the current round, even if it is reached at several addresses. The nodes
   of one machine share a clock, and so have one vote together.

This module does not measure E or correct a clock. `txndb.cluster.housekeeping.clock_keeper` drives it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from functools import partial
from typing import NamedTuple

import msgspec

from txndb.clock import Clock
from txndb.cluster.environment import Environment
from txndb.cluster.machines import machine_of, machine_of_member
from txndb.cluster.wire.member_calls import NOTHING, Call, unless_failed
from txndb.cluster.wire.messages import Member
from txndb.primitives.ids import NodeId

CALL_TIMEOUT_US = 800_000


class ClockReading(msgspec.Struct, frozen=True, array_like=True):
    """A node's clock, read when the request arrived."""

    wall_us: int
    """The wall time plus `offset_us`."""
    node: NodeId
    serves: bool
    """Whether the node trusts its clock and is not about to stop. Only then may it take over leases."""
    has_room: bool = True
    """Whether its disk accepts new data. A node with a full disk should hold no leases."""
    refused: list[NodeId] = []
    """The ids of decommissioned nodes. Such a node learns of its removal here, because it is sent no other message."""
    cluster_id: bytes = b""
    error_us: int | None = None
    """The error that the node waits for, or None from a release in which that is always the cluster's bound."""
    offset_us: int = 0
    floor_us: int = 0
    """The highest database time that the node knows to have been used before a start or a step."""


class Comparison(NamedTuple):
    """Another node's clock reading, and whether that clock and this node's can both be right."""

    reading: ClockReading
    agrees: bool


class Vote(NamedTuple):
    """How many other machines agreed with this node's clock, and how many disagreed."""

    agree_count: int = 0
    disagree_count: int = 0
    ahead_us: int = 0
    """About how far this node's clock was ahead of one that disagreed. It is negative if this clock was behind."""
    other_offset_us: int | None = None
    """The offset of database time on a member that disagreed, if it differs from this node's."""


READING = Call("clock-reading", NOTHING, ClockReading, CALL_TIMEOUT_US, is_bare=True)


def answer(
    clock: Clock,
    node: NodeId,
    *,
    serves: bool,
    has_room: bool = True,
    refused: Sequence[NodeId] = (),
    cluster_id: bytes = b"",
) -> ClockReading:
    """Return the current reading of this node's clock, whether or not the node trusts it."""
    time = clock.time
    return ClockReading(
        wall_us=time.unconfirmed_us(),
        node=node,
        serves=serves and time.is_confirmed,
        has_room=has_room,
        refused=list(refused),
        cluster_id=cluster_id,
        error_us=clock.own_error_us(),
        offset_us=time.offset_us,
        floor_us=time.floor_us,
    )


async def compare(
    env: Environment, clock: Clock, address: str, span_us: int | None = None
) -> Comparison | None:
    """Compare this node's clock with that of the node at `address`, or return None if it does not answer.

    The clocks may differ by `span_us`, which defaults to the sum of their errors. A mismatch is checked twice, because
    a clock may be set back during a call.
    """
    call = partial(READING.send, env.transport.call, address, None)
    first = await _ask(clock, call, span_us)
    return first if first is None or first.agrees else await _ask(clock, call, span_us) or first


async def _ask(
    clock: Clock, call: Callable[[], Awaitable[ClockReading | None]], span_us: int | None = None
) -> Comparison | None:
    asked_us = clock.time.unconfirmed_us()
    earlier_error_us = clock.own_error_us()
    if (reading := await unless_failed(call())) is None:
        return None
    answered_us = clock.time.unconfirmed_us()
    if span_us is None:
        their_error_us = clock.error_bound_us if reading.error_us is None else reading.error_us
        span_us = max(earlier_error_us, clock.own_error_us()) + their_error_us
    return Comparison(reading, asked_us - span_us <= reading.wall_us <= answered_us + span_us)


def _by_address(members: Iterable[Member]) -> dict[str, NodeId]:
    """Return one member for each address, which a dead member may share with its successor."""
    return dict(sorted((member.address, member.node) for member in members if member.address))


class ClockWatch:
    """Compares this node's clock with those of the other members."""

    def __init__(
        self,
        env: Environment,
        clock: Clock,
        query: Callable[[NodeId], Awaitable[bytes | None]],
        locality: tuple[str, ...],
    ) -> None:
        self._env = env
        self._query = query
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
        self.vote = Vote()
        """The result of the last round in which all members were asked."""
        self._vouched_step = -1
        """The clock's `step_count` when another machine last agreed with it."""

    async def check(
        self, others: Mapping[NodeId, Member], host_id: str | None, sample: Collection[NodeId] | None = None
    ) -> None:
        """Compare this node's clock with the other members', and stop or resume serving according to their vote.

        `host_id` is the host whose clock all members share, or None if the cluster spans several clocks. With `sample`,
        only those members and the ones not known to be serving are asked, unless one of them disagrees. Each round of
        requests takes at most twice `CALL_TIMEOUT_US`, plus `queries.ROUND_TRIP_US_MAX`.
        """
        step_count = self._clock.time.step_count
        if sample is not None and not self._clock.contradicted:
            sampled = [others[node] for node in (others.keys() - self.serving) | (others.keys() & sample)]
            if len(sampled) < len(others):
                comparisons = await self._ask(sampled, others, host_id)
                if all(comparison.agrees for comparison in comparisons):
                    if self._count(comparisons, others, host_id).agree_count:
                        self._vouched_step = step_count
                    return
        comparisons = await self._ask(list(others.values()), others, host_id)
        if step_count == self._clock.time.step_count:
            self._update_fence(self._count(comparisons, others, host_id), host_id)

    async def is_agreed(
        self, others: Mapping[NodeId, Member], host_id: str | None, *, asks_all: bool
    ) -> bool:
        """Ask all members, and return whether enough of them agree with this clock for it to be used (rule T8).

        Unless `asks_all` is set, this returns as soon as a majority of all machines agrees, so that a silent member
        does not delay it.
        """
        machine_count = len({self._machine, *map(machine_of_member, others.values())})
        comparisons: list[Comparison] = []
        addresses = _by_address(others.values())
        calls = [asyncio.ensure_future(compare(self._env, self._clock, address)) for address in addresses]
        try:
            while pending := [call for call in calls if not call.done()]:
                await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
                answers = [call.result() for call in calls if call.done()]
                comparisons = self._of_members(answers, others, host_id)
                agree_count = self._count(comparisons, others, host_id).agree_count
                if not asks_all and 2 * (1 + agree_count) > machine_count:
                    break
            else:
                self._record(list(others.values()), others, comparisons, self._env.time.monotonic_us())
        finally:
            for call in calls:
                call.cancel()
        vote = self._count(comparisons, others, host_id)
        self._update_fence(vote, host_id)
        return vote.agree_count >= vote.disagree_count and (vote.agree_count > 0 or machine_count < 3)

    async def _read_in_frames(self, node: NodeId) -> ClockReading | None:
        reading = await self._query(node)
        return None if reading is None else READING.decode_answer(reading)

    async def _compare(self, node: NodeId, address: str) -> Comparison | None:
        if node in self.serving:
            comparison = await _ask(self._clock, partial(self._read_in_frames, node))
            if comparison is not None and comparison.agrees:
                return comparison
        return await compare(self._env, self._clock, address)

    async def _ask(
        self, members: list[Member], others: Mapping[NodeId, Member], host_id: str | None
    ) -> list[Comparison]:
        asked_us = self._env.time.monotonic_us()
        calls = [self._compare(node, address) for address, node in _by_address(members).items()]
        comparisons = self._of_members(await asyncio.gather(*calls), others, host_id)
        self._record(members, others, comparisons, asked_us)
        return comparisons

    def _of_members(
        self, answers: Iterable[Comparison | None], others: Mapping[NodeId, Member], host_id: str | None
    ) -> list[Comparison]:
        """Return the answers that come from members. Members that share a clock also share its floor (rule T8)."""
        comparisons = [
            comparison
            for comparison in answers
            if comparison is not None and comparison.reading.node in others
        ]
        if host_id is not None:
            for reading, agrees in comparisons:
                if agrees:
                    self._clock.time.raise_floor(reading.floor_us)
        return comparisons

    def _record(
        self,
        members: list[Member],
        others: Mapping[NodeId, Member],
        comparisons: list[Comparison],
        asked_us: int,
    ) -> None:
        """Note what the answers of `members` say about them, and which of them gave none."""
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

    def _count(
        self, comparisons: list[Comparison], others: Mapping[NodeId, Member], host_id: str | None
    ) -> Vote:
        time = self._clock.time
        votes: dict[str | NodeId, bool] = {}
        ahead_us = 0
        other_offset_us = None
        for reading, agrees in comparisons:
            member = others[reading.node]
            machine = machine_of_member(member)
            if not agrees and reading.offset_us != time.offset_us:
                other_offset_us = reading.offset_us
            if machine != self._machine and (host_id is None or member.host_id == host_id or reading.serves):
                votes[machine] = agrees or votes.get(machine, False)
                if not agrees:
                    ahead_us = time.unconfirmed_us() - reading.wall_us
        agree_count = sum(votes.values())
        return Vote(agree_count, len(votes) - agree_count, ahead_us, other_offset_us)

    def _update_fence(self, vote: Vote, host_id: str | None) -> None:
        self.vote = vote
        step_count = self._clock.time.step_count
        if vote.agree_count:
            self._vouched_step = step_count
        agree_count = 1 + vote.agree_count
        disagree_count = vote.disagree_count
        loses_a_tie = host_id is not None or self._vouched_step != step_count
        outvoted = disagree_count > agree_count or (loses_a_tie and disagree_count == agree_count)
        if outvoted != self._clock.contradicted:
            self._clock.contradicted = outvoted
            verdict = "stops serving" if outvoted else "serves again"
            self._env.event(
                f"this node {verdict}: its clock disagrees with {disagree_count} other members "
                f"and agrees with {agree_count - 1}"
            )
            if outvoted and host_id is not None:
                self._env.event(
                    "the members seem to be on one host, but their clocks differ: "
                    "restart this node with --join, which raises the clock error bound"
                )
