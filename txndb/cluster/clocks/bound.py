"""E, the cluster-wide bound on clock error: kept by every member, raised in two phases before a clock that needs it.

Rule T1. While all members share one host's clock E may be zero. Before a node on another host is admitted – or one
whose own source vouches for less – the admitting member asks every member for its error away from the shared clock,
and raises E above all of them. In between members must be safe with each other, so the two sides of E are raised one
after the other, and then it is said that they were:

1. everyone widens `earliest` (commit wait, a new leader's floor): harmless where others still use the old E;
2. when all have, everyone may widen `latest` (the timestamps it uses), and stops claiming a shared clock;
3. when all have, E is *settled*: whoever knows it admits a clock that E covers without asking anybody.

A raise may break anywhere, and several members may raise at once. What one member holds itself says nothing about the
others – it may be from a raise that broke – so an admission relies on a settled E only, and else repeats the raise. A
member that another one admits meanwhile is in one of two cases: it was known where a step arrives, which then fails
and is repeated with it; or the member that admits it had taken the step before, and its answer carries the new E.

Invariants:
1. No member uses a timestamp above (its clock + E) before every member waits for E.
2. E is in a member's identity, synced, before it answers: a restart does not forget it.
3. A member that cannot keep within the new E refuses, and the joiner is refused with its name; nobody stops serving.
   One whose clock nobody corrects serves nobody already: it takes the new E as any, and has no say in how wide it is.
4. Neither side of E ever gets smaller, whatever raises run beside each other.

E is never lowered here: that needs the old one to be waited out everywhere.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Coroutine
from typing import Any, Protocol

import msgspec

from txndb.clock import Clock
from txndb.cluster.clocks.watch import compare
from txndb.cluster.environment import Environment
from txndb.cluster.identity import Identity
from txndb.cluster.options import NodeOptions
from txndb.cluster.wire.messages import JoinRequest, JoinResponse, Member
from txndb.errors import ProtocolError, StoreError, TxndbError, UnavailableError
from txndb.ids import NodeId

CALL_TIMEOUT_US = 3_000_000
BOUND_MIN_US = 10_000
"""The least E between hosts."""
BOUND_MAX_US = 1_000_000
"""An error beyond this is no bound anybody would want to wait for at every commit."""
MARGIN = 2
"""A source's error grows between its updates: E is this many times the largest seen."""
GROWTH_US = 2_000
"""A kernel's bound grows by 500 us a second until its time daemon hears from a server again, for minutes perhaps: E is
raised so much before it is reached."""
OUTGROWN_MAX_US = 50_000
"""E follows a member's own error no further: a host whose daemon reaches no server would slow every commit of the
cluster down, for good. Beyond it that member stops serving."""

ASK, WIDEN_EARLIEST, WIDEN_LATEST, SETTLED = 0, 1, 2, 3


class BoundCall(msgspec.Struct, frozen=True, array_like=True):
    """One step of a raise, to one member."""

    step: int
    bound_us: int
    off_host: bool
    nodes: list[NodeId] | None = None
    """Whom the raise reaches; None: not said."""
    to: NodeId = NodeId(0)
    """Whom it is for, since addresses change hands; 0: not said."""


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(BoundCall).decode


class BoundNode(Protocol):
    """What this needs of its node."""

    body: Environment
    node: NodeId
    clock: Clock
    options: NodeOptions

    @property
    def identity(self) -> Identity:
        """Who the node is, with E; raises `UnavailableError` before it is anybody."""

    def spawn(self, work: Coroutine[Any, Any, Any], name: str) -> asyncio.Task[Any]:
        """Run a coroutine as a task of the node."""

    async def remember(self, identity: Identity) -> None:
        """Be that from now on; returns when it is synced."""

    def all_members(self) -> list[Member]:
        """Every member, this one included."""


class ClockBound:
    """One member's part in keeping E."""

    def __init__(self, node: BoundNode) -> None:
        self._node = node
        self._raising = False
        self._error_us = BOUND_MAX_US
        """This member's own error when it was looked at last."""
        self._problem = ""
        """Why E could not be raised for this member's own clock when that was tried last."""

    def is_outgrown(self) -> bool:
        """Whether this member's own error is about to be above E, and a raise can help. Asked once a second."""
        known, before_us = self._node.identity, self._error_us
        self._error_us = error_us = self._node.body.time.error_us()
        # One that is vouched for does not grow.
        soon_us = error_us + GROWTH_US if error_us > before_us else error_us
        idle = self._node.clock.placed and not self._raising
        return idle and known.left_host and known.latest_bound_us < soon_us <= OUTGROWN_MAX_US

    async def keep_up(self) -> None:
        """Raise E before this member would have to stop serving."""
        self._raising = True
        try:
            await self._make_room(self._node.body.time.error_us() + GROWTH_US, True, self._reached(None))
            self._problem = ""
        except (UnavailableError, StoreError) as error:  # tried again while it is needed
            if self._problem != error.message:
                self._problem = error.message
                self._node.body.event(f"this node's clock error outgrows the bound: {error.message}")
        finally:
            self._raising = False

    def must_be_placed(self) -> None:
        """Raise `UnavailableError` on a node that starts and could not tell a newcomer whose clock it would share."""
        if not self._node.clock.placed:
            raise UnavailableError(f"node {self._node.node} does not know yet whose clock it reads")

    async def admit(self, newcomer: JoinRequest) -> None:
        """Make E wide enough for a newcomer. Raises `StoreError` when some clock cannot be bounded, `UnavailableError`
        when a member cannot be reached (all must hold the new E before it is used)."""
        elsewhere = newcomer.host_id != self._node.options.host_id
        if not elsewhere and not self._node.identity.left_host:
            elsewhere = await self._has_another_clock(newcomer)
        known = self._node.identity
        off_host = known.left_host or elsewhere
        error_us = max(newcomer.error_us, newcomer.off_host_error_us if off_host else 0)
        if off_host and 0 < known.settled_bound_us >= error_us:
            return
        if not off_host and error_us <= known.latest_bound_us:
            return  # it reads this member's clock
        await self._make_room(error_us, off_host, self._reached(newcomer))

    async def _has_another_clock(self, newcomer: JoinRequest) -> bool:
        """Whether a newcomer only seems to be on this host, as a clone of this machine does, and neither E nor what it
        vouches for itself covers the difference."""
        span_us = 2 * max(self._node.identity.error_bound_us, newcomer.error_us)
        found = await compare(self._node.body, newcomer.address, span_us)
        return found is not None and not found[1]

    async def spread(self, settled_us: int) -> None:
        """Make E what it must be where members are on several hosts, as `admit` does; `settled_us` is a settled one
        that another member knows of."""
        error_us = self._node.body.time.error_us(off_host=True)
        if 0 < settled_us >= error_us:
            await self._widen(settled_us, settled_us, off_host=True, settled_us=settled_us)
            return
        await self._make_room(error_us, True, self._reached(None))

    async def _make_room(self, error_us: int, off_host: bool, members: list[Member]) -> None:
        """Raise E over the errors of all these members, and this one."""
        _must_be_bounded(error_us)
        for member in members:
            error_us = max(error_us, await self._step(member, BoundCall(ASK, 0, off_host)))
        _must_be_bounded(error_us)
        bound_us = self._node.identity.error_bound_us
        if not 0 < bound_us >= error_us:
            bound_us = max(MARGIN * error_us, BOUND_MIN_US) if off_host else error_us
        await self._raise(bound_us, off_host, members)

    def _reached(self, newcomer: JoinRequest | None) -> list[Member]:
        """Every member, this one last, so that it has widened nothing that another one refused; one that asks to be
        known (again) where it is now."""
        members = {member.node: member for member in self._node.all_members()}
        if newcomer is not None and newcomer.node:
            members[newcomer.node] = Member(newcomer.node, newcomer.incarnation, newcomer.address)
        return sorted(members.values(), key=lambda member: (member.node == self._node.node, member.node))

    async def _raise(self, bound_us: int, off_host: bool, members: list[Member]) -> None:
        """Both sides of E at every member, one after the other; then tell them that it is done."""
        self._node.body.event(f"raising the clock error bound to {bound_us} us")
        nodes = [member.node for member in members]
        for step in (WIDEN_EARLIEST, WIDEN_LATEST):
            for member in members:
                await self._step(member, BoundCall(step, bound_us, off_host, nodes))
        if not off_host:
            return  # by their common clock members are safe with each other at any E
        for member in members:
            with contextlib.suppress(TxndbError):
                # It is done; who does not hear of it repeats it when it must know.
                await self._step(member, BoundCall(SETTLED, bound_us, off_host))

    async def _step(self, member: Member, call: BoundCall) -> int:
        if member.node == self._node.node:
            return await self._take(call)
        request = _encode(msgspec.structs.replace(call, to=member.node))
        try:
            answer = await self._node.body.transport.call(
                member.address, "clock-bound", request, CALL_TIMEOUT_US
            )
        except UnavailableError as error:
            raise UnavailableError(
                f"the clock error bound cannot be raised without node {member.node}: {error.message}",
                hint="Every member must be up when the first node of another host joins.",
            ) from error
        return int.from_bytes(answer, "big")

    async def on_call(self, payload: bytes) -> bytes:
        """A step asked for by the admitting member. `UnavailableError`: it is for whoever was here before."""
        call = _decode(payload)
        if call.to not in (0, self._node.node):
            raise UnavailableError(f"node {self._node.node} is here now")
        return (await self._take(call)).to_bytes(8, "big")

    async def _take(self, call: BoundCall) -> int:
        node, bound_us = self._node, call.bound_us
        error_us = node.body.time.error_us(call.off_host)
        if node.identity.left_host and error_us > max(node.identity.latest_bound_us, OUTGROWN_MAX_US):
            error_us = 0  # invariant 3
        if call.step == ASK:
            return error_us
        if error_us > bound_us:
            raise StoreError(f"node {node.node}: its clock may be off by more than {bound_us} us")
        if call.step == WIDEN_EARLIEST:
            await self._widen(bound_us, 0)
        elif call.step == WIDEN_LATEST:
            if node.identity.error_bound_us < bound_us:
                raise ProtocolError("the clock error bound was raised out of order")
            await self._widen(0, bound_us, off_host=call.off_host)
        elif call.step == SETTLED:
            if node.identity.latest_bound_us < bound_us:
                raise ProtocolError("the clock error bound was settled out of order")
            await self._widen(0, 0, settled_us=bound_us)
        self._must_reach_all(call)
        return error_us

    def _must_reach_all(self, call: BoundCall) -> None:
        """Raise `UnavailableError` for a raise that passes by a member which was admitted meanwhile. Looked at after
        the step: who is admitted here from now on is told of what the step raised."""
        if self._node.identity.joining:
            return  # it has admitted nobody, and does not hear of those that leave (G12)
        for member in self._node.all_members():
            if call.nodes is not None and member.node not in call.nodes:
                raise UnavailableError(f"node {member.node} joined meanwhile")

    async def learn(self, response: JoinResponse) -> None:
        """Take over what the member that knows this one again holds: a raise may have passed this one by."""
        off_host = response.error_bound_us > 0 if response.off_host is None else response.off_host
        await self._widen(
            response.error_bound_us,
            response.latest_bound_us,
            off_host=off_host,
            settled_us=response.settled_us or 0,
        )

    async def _widen(
        self, earliest_us: int, latest_us: int, *, off_host: bool = False, settled_us: int = 0
    ) -> None:
        """Use and remember an E that is at least as wide, synced (invariants 2 and 4)."""
        node, clock = self._node, self._node.clock

        async def remember() -> None:
            # Read and replaced in one step: another raise's call may have come in the same turn of the loop.
            known = node.identity
            wider = msgspec.structs.replace(
                known,
                error_bound_us=max(known.error_bound_us, earliest_us),
                latest_bound_us=max(known.latest_bound_us, latest_us),
                off_host=known.left_host or off_host,
                settled_us=max(known.settled_bound_us, settled_us),
            )
            # Waiting longer is safe at once, using more when it is durable.
            clock.error_bound_us = wider.error_bound_us
            await node.remember(wider)
            clock.latest_bound_us = max(clock.latest_bound_us, latest_us)
            if off_host:
                node.body.time.leave_host()

        # Whoever asked may give up meanwhile; clock and identity go on together.
        await asyncio.shield(node.spawn(remember(), "clock bound"))


def _must_be_bounded(error_us: int) -> None:
    if error_us > BOUND_MAX_US:
        raise StoreError(
            "the clocks of the members cannot be bounded: some kernel does not say that its clock is synchronised",
            hint="Run a time daemon on every host, or vouch for a bound with --clock fixed:MICROSECONDS.",
        )
