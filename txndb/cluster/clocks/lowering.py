"""Lowers E, the cluster-wide bound on clock error, when no member has needed it for ten minutes (rule A4).

Any member whose own clock needs much less than its E asks all members what they need. The largest answer is the new
bound, E'. The steps are those of a raise (`txndb.cluster.clocks.bound`) in reverse:

1. Every member stops serving with an error above E', uses no timestamp above its clock plus E', and admits only nodes
   within E' without a raise.
2. When all have done so and 2E have passed, every read that was served under the old E lies in the past. Every member
   then also uses E' for its waits and for a new leader's `read_ts` (L1).

A lowering may fail at any step, and several members may lower at once. Each step only takes a minimum, so lowerings
with the same number can be applied in any order.

Invariants:

1. A member takes the second step only if it has taken no step of a raise since the first.
2. A member refuses if it knows of a member that the lowering does not list, because that one may still use the old E.
3. A node that is joining refuses, because the response to its join may still bring it the old E.
"""

from __future__ import annotations

import asyncio
from collections import deque
from enum import IntEnum
from typing import Final

import msgspec

from txndb.clock.source import ErrorSource
from txndb.cluster.clocks.bound import CALL_TIMEOUT_US, MARGIN, BoundNode, ClockBound, with_margin
from txndb.cluster.identity import Identity
from txndb.cluster.wire.member_calls import Call
from txndb.cluster.wire.messages import Member
from txndb.exceptions import UnavailableError
from txndb.primitives.ids import NodeId
from txndb.resources.duties import Run

ATTEMPT_EVERY_US: Final = 3_000_000
"""How often the first member tries to lower the bound. The second tries half as often, and so on."""
RAISE_PROTECTED_US: Final = 5_000_000
"""How long a member refuses to lower the bound after a step of a raise, which gives the raise precedence."""
WORTHWHILE_SHARE: Final = 0.75
"""The bound is lowered only below this share of its value, so that it does not follow every change of an error."""
WAITED_BOUNDS: Final = 2.2
"""The pause between the two steps, in multiples of the old bound: two, and an allowance for a fast monotonic clock."""


class Step(IntEnum):
    ASK = 0
    NARROW_LATEST = 1
    NARROW_EARLIEST = 2


class LoweringCall(msgspec.Struct, frozen=True, array_like=True):
    """A request that one member perform one step of lowering the bound."""

    step: Step
    cluster_id: bytes
    nodes: list[NodeId]
    """The members that the lowering covers."""
    number: int = 0
    bound_us: int = 0
    to: NodeId = NodeId(0)


class LoweringAnswer(msgspec.Struct, frozen=True, array_like=True):
    """A member's state before it took the step."""

    needed_us: int
    """The smallest bound that the member accepts."""
    bound_us: int
    number: int


STEP: Final = Call("clock-bound-lowering", LoweringCall, LoweringAnswer, CALL_TIMEOUT_US, is_bare=True)


class RecentErrors:
    """The largest clock error within a sliding window of monotonic time."""

    def __init__(self, window_us: int) -> None:
        self._window_us = window_us
        self._peaks: deque[tuple[int, int]] = deque()
        """The times and values of the errors that no later one has reached."""

    def add(self, now_us: int, error_us: int) -> int:
        """Record an error, and return the largest one in the window."""
        peaks = self._peaks
        while peaks and peaks[-1][1] <= error_us:
            peaks.pop()
        peaks.append((now_us, error_us))
        while peaks[0][0] < now_us - self._window_us:
            peaks.popleft()
        return peaks[0][1]


class BoundLowering:
    """Starts lowerings of the bound on one member, and takes that member's steps in all lowerings."""

    def __init__(self, node: BoundNode, bound: ClockBound) -> None:
        self._node = node
        self._bound = bound
        self._window_us = node.options.bound_window_us
        self._errors = RecentErrors(self._window_us)
        self._varies_since_us: int | None = None
        """The monotonic time since which this process has watched an error that can change."""
        self._attempted_us = node.env.time.monotonic_us()
        self._asked_first = NodeId(0)
        """The member that prevented the last lowering. While it still does, an attempt costs only one call."""

    def _needed_us(self) -> int:
        """Record this node's clock error, and return the smallest bound that it accepts."""
        node = self._node
        time = node.env.time
        now_us = time.monotonic_us()
        error_us = self._errors.add(now_us, time.error_us())
        needed_us = with_margin(error_us) if node.identity.left_host else MARGIN * error_us
        if self._varies_since_us is None and time.error_source() in (ErrorSource.CHRONYD, ErrorSource.KERNEL):
            self._varies_since_us = now_us
        is_watched = self._varies_since_us is None or now_us - self._varies_since_us >= self._window_us
        is_raised = self._bound.has_raised_within(min(RAISE_PROTECTED_US, self._window_us))
        if is_raised or not is_watched or not node.clock.placed:
            needed_us = max(needed_us, node.identity.error_bound_us)
        return max(needed_us, node.options.error_bound_us)

    # -- leading a lowering --------------------------------------------------------------------------------

    def lower_if_due(self) -> Run | None:
        node = self._node
        if not self._is_worthwhile(self._needed_us()):
            return None
        now_us = node.env.time.monotonic_us()
        rank = sum(member.node <= node.node for member in node.all_members())
        if now_us - self._attempted_us < rank * min(ATTEMPT_EVERY_US, self._window_us):
            return None
        self._attempted_us = now_us
        return self._lower()

    def _is_worthwhile(self, bound_us: int) -> bool:
        return bound_us < WORTHWHILE_SHARE * self._node.identity.error_bound_us

    async def _lower(self) -> None:
        node = self._node
        members = sorted(node.all_members(), key=lambda member: member.node != self._asked_first)
        nodes = [member.node for member in members]
        question = LoweringCall(Step.ASK, node.identity.cluster_id, nodes)
        bound_us = number = 0
        for member in members:
            self._asked_first = member.node
            answer = await self._send(member, question)
            bound_us = max(bound_us, answer.needed_us)
            number = max(number, answer.number | 1)
            if not self._is_worthwhile(bound_us):
                return
        first = LoweringCall(Step.NARROW_LATEST, question.cluster_id, nodes, number, bound_us)
        old_bound_us = max([(await self._send(member, first)).bound_us for member in members])
        await self._wait_out(old_bound_us)
        for member in members:
            await self._send(member, msgspec.structs.replace(first, step=Step.NARROW_EARLIEST))
        node.env.event(f"lowered the clock error bound to {bound_us} us")

    async def _wait_out(self, old_bound_us: int) -> None:
        """Wait until true time has passed every timestamp that a leaseholder accepted under the old bound."""
        await asyncio.sleep(WAITED_BOUNDS * old_bound_us / 1e6)

    async def _send(self, member: Member, call: LoweringCall) -> LoweringAnswer:
        if member.node == self._node.node:
            return await self._take_step(call)
        call = msgspec.structs.replace(call, to=member.node)
        return await STEP.send(self._node.env.transport.call, member.address, call)

    # -- a member's steps ----------------------------------------------------------------------------------

    async def on_call(self, call: LoweringCall) -> LoweringAnswer:
        """Take one step of a lowering. Raises `UnavailableError` if this node refuses it."""
        node = self._node
        if (call.cluster_id, call.to) != (node.identity.cluster_id, node.node):
            raise UnavailableError(f"expected node {call.to} at this address, found another node")
        return await self._take_step(call)

    async def _take_step(self, call: LoweringCall) -> LoweringAnswer:
        identity = self._node.identity
        answer = LoweringAnswer(self._needed_us(), identity.error_bound_us, identity.bound_number)
        if call.step is Step.ASK:
            self._check_members(call)
        else:
            await self._bound.change(lambda current: self._narrowed(current, call))
        return answer

    def _check_members(self, call: LoweringCall) -> None:
        """Raise `UnavailableError` if a node is joining or has joined meanwhile (invariants 2 and 3)."""
        node = self._node
        if node.identity.joining or any(member.node not in call.nodes for member in node.all_members()):
            raise UnavailableError("a node joined while the clock error bound was being lowered")

    def _narrowed(self, identity: Identity, call: LoweringCall) -> Identity:
        """Return the identity after a step. Raises `UnavailableError` if this node refuses it."""
        self._check_members(call)
        bound_us = call.bound_us
        if call.step is Step.NARROW_EARLIEST:
            if call.number == identity.bound_number and identity.latest_bound_us <= bound_us:
                return msgspec.structs.replace(
                    identity, error_bound_us=min(identity.error_bound_us, bound_us)
                )
        elif call.number >= identity.bound_number and self._needed_us() <= bound_us:
            return msgspec.structs.replace(
                identity,
                latest_bound_us=min(identity.latest_bound_us, bound_us),
                settled_bound_us=min(identity.settled_bound_us, bound_us),
                bound_number=call.number,
            )
        raise UnavailableError(f"node {identity.node} needs a clock error bound above {bound_us} us")
