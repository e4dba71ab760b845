"""Maintains E, the cluster-wide bound on clock error, so that every serving clock stays within it (rule T1).

Every member stores E, and reads the time as an interval: `earliest` and `latest` are its clock minus and plus its own
error, which is at most E (rule T7). While all members share one host's clock, E may be zero. Before a node on another
host (or one whose time source reports a larger error) is admitted, the admitting member asks every member how large its
error is without the shared clock, and raises E above all of them. Members switch to the new E at different moments, so
a raise has three steps:

1. Every member uses the new E for `earliest`, which governs commit wait and a new leader's lowest timestamp. That only
   makes it wait longer, which is harmless while others use the old E.
2. When all have done so, every member uses it for `latest`, which governs the timestamps that it chooses, and stops
   assuming a shared clock.
3. When all have done that, E is *settled*: a member that knows this can admit a node whose error is within E without
   asking the others.

A raise may fail at any step, and several members may raise at once. A member's own E may stem from a failed raise and
says nothing about the others, so an admission relies only on a settled E, and otherwise repeats the raise. A node that
joins during a raise is not missed. Either a step reaches a member that knows of the new node, so that the raise fails
and is repeated with it, or the admitting member had already taken the step, and its join response carries the new E.

Invariants:

1. No member uses a timestamp above (its clock + E) before every member waits for E.
2. A member syncs E to its stored identity before it answers, so a restart does not forget it.
3. A member that cannot stay within the new E refuses, and the join fails with its name; no member stops serving. A
   member whose clock is not being corrected has stopped serving already: it accepts any E and does not affect its size.
4. No raise shrinks the E of `earliest`, even among concurrent raises.
5. Nothing that was sent before a member took a step of a lowering (`txndb.cluster.clocks.lowering`) can undo that step.

Invariant 5 rests on the *number* of a change, which members store and send with the bound (rule A4). A raise takes the
smallest even number that no member exceeds, and a lowering the smallest odd one. A member refuses a step with a lower
number than its own. Concurrent changes in the same direction share a number, and so do not disturb each other.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, Protocol

import msgspec

from txndb.clock import Clock
from txndb.clock.source import ErrorSource, TimeSource
from txndb.cluster.clocks.watch import compare
from txndb.cluster.environment import Environment
from txndb.cluster.identity import Identity
from txndb.cluster.options import NodeOptions
from txndb.cluster.wire.member_calls import Call, Format
from txndb.cluster.wire.messages import JoinRequest, JoinResponse, Member
from txndb.exceptions import ProtocolError, StoreError, TxndbError, UnavailableError, best_effort
from txndb.primitives.ids import NodeId

CALL_TIMEOUT_US = 3_000_000
BOUND_MIN_US = 10_000
"""The smallest clock error bound for a cluster that spans several hosts."""
BOUND_MAX_US = 1_000_000
"""The largest clock error that is accepted. A larger one would make commit wait too long."""
MARGIN = 2
"""The clock error bound is set to this multiple of the largest reported error, because errors grow between clock
updates.
"""
GROWTH_US = 2_000
"""The headroom with which the clock error bound is raised before this node's growing error reaches it.

The kernel's error estimate grows by 500 us a second until its time daemon hears from a server, which may take minutes.
"""
OUTGROWN_MAX_US = 50_000
"""The largest error for which a member raises the clock error bound on its own behalf. Beyond it, the member stops
serving.

Otherwise a host whose time daemon reaches no server would slow every commit in the cluster.
"""

ASK = 0
WIDEN_EARLIEST = 1
WIDEN_LATEST = 2
SETTLED = 3


class BoundCall(msgspec.Struct, frozen=True, array_like=True):
    """A request that one member perform one step of raising the clock error bound."""

    step: int
    bound_us: int
    off_host: bool
    nodes: list[NodeId] | None = None
    """The members that the raise covers, or None if unspecified."""
    to: NodeId = NodeId(0)
    """The intended recipient, since addresses get reused, or 0 if unspecified."""
    number: int | None = None
    """The number of the raise, or None from a release that has no numbers."""


_ERROR_AND_NUMBER = Format[tuple[int, int]](
    lambda numbers: b"".join(number.to_bytes(8, "big") for number in numbers),
    lambda payload: (int.from_bytes(payload[:8], "big"), int.from_bytes(payload[8:], "big")),
)
STEP = Call("clock-bound", BoundCall, _ERROR_AND_NUMBER, CALL_TIMEOUT_US, is_bare=True)
"""The answer is the member's clock error and its number of the bound."""


class BoundNode(Protocol):
    """The part of a node that `ClockBound` uses."""

    env: Environment
    node: NodeId
    clock: Clock
    options: NodeOptions

    @property
    def identity(self) -> Identity:
        """The node's identity, including the clock error bound. Raises `UnavailableError` before the node has one."""

    def spawn(self, work: Coroutine[Any, Any, Any], name: str) -> asyncio.Task[Any]:
        """Run a coroutine as a task of the node."""

    async def remember(self, identity: Identity) -> None:
        """Replace the node's identity, and return when it is synced."""

    def all_members(self) -> list[Member]:
        """Every member, this one included."""


class ClockBound:
    """Maintains the cluster-wide clock error bound, E, on one member."""

    def __init__(self, node: BoundNode) -> None:
        self._node = node
        self._error_us = BOUND_MAX_US
        """This member's own error at the last check."""
        self._stepped_us: int | None = None
        """The monotonic time at which this member last took a step of a raise."""

    def has_raised_within(self, duration_us: int) -> bool:
        """Return whether this member has recently taken a step of a raise."""
        stepped_us = self._stepped_us
        return stepped_us is not None and self._node.env.time.monotonic_us() - stepped_us < duration_us

    def is_outgrown(self) -> bool:
        """Return whether this node's clock error is about to exceed the bound, and raising the bound can help. Called
        about once a second.
        """
        identity = self._node.identity
        before_us = self._error_us
        self._error_us = error_us = self._node.env.time.error_us()
        # A fixed error does not grow.
        expected_us = error_us + GROWTH_US if error_us > before_us else error_us
        return (
            self._node.clock.placed
            and identity.left_host
            and identity.latest_bound_us < expected_us <= OUTGROWN_MAX_US
        )

    async def raise_above_own_error(self) -> None:
        """Raise the clock error bound before this node's error exceeds it, which would stop the node from serving."""
        await self._raise_above_errors(
            self._node.env.time.error_us() + GROWTH_US, off_host=True, members=self._members_to_ask(None)
        )

    def check_host_known(self) -> None:
        """Raise `UnavailableError` if this node is starting and has not yet checked whether it shares the members' host
        clock.
        """
        if not self._node.clock.placed:
            raise UnavailableError(
                f"node {self._node.node} is starting and has not yet checked its host's clock"
            )

    async def admit(self, newcomer: JoinRequest) -> None:
        """Raise the clock error bound to cover a joining node. Raises `StoreError` if some clock's error is
        unbounded, and `UnavailableError` if a member is unreachable, because all must store the new bound before it
        is used.
        """
        elsewhere = newcomer.host_id != self._node.options.host_id
        if not elsewhere and not self._node.identity.left_host:
            elsewhere = await self._has_another_clock(newcomer)
        identity = self._node.identity
        off_host = identity.left_host or elsewhere
        error_us = max(newcomer.error_us, newcomer.off_host_error_us if off_host else 0)
        if off_host and 0 < identity.settled_bound_us >= error_us:
            return
        if not off_host and error_us <= identity.latest_bound_us:
            return  # it reads this member's clock
        await self._raise_above_errors(error_us, off_host=off_host, members=self._members_to_ask(newcomer))

    async def _has_another_clock(self, newcomer: JoinRequest) -> bool:
        """Return whether a joining node has a different clock although it reports this host's id, as a cloned machine
        does.

        That is the case if the clocks differ by more than the error bound and the node's own reported error allow.
        """
        span_us = 2 * max(self._node.identity.error_bound_us, newcomer.error_us)
        comparison = await compare(self._node.env, self._node.clock, newcomer.address, span_us)
        return comparison is not None and not comparison.agrees

    async def spread(self, settled_us: int, number: int) -> None:
        """Raise the clock error bound for a cluster that now spans several hosts. `settled_us` is a bound that,
        according to another node, all members already use, and `number` is that node's number of the bound.
        """
        error_us = self._node.env.time.error_us(off_host=True)
        if 0 < settled_us >= error_us:
            await self._adopt(number, settled_us, settled_us, off_host=True, settled_us=settled_us)
        else:
            await self._raise_above_errors(error_us, off_host=True, members=self._members_to_ask(None))
        await self.wait_out_shared_clock()

    async def wait_out_shared_clock(self) -> None:
        """Wait until true time has passed every commit that was acknowledged while the members shared a clock (T7).

        That clock may have been ahead by up to E, and this node's own error does not cover it.
        """
        await asyncio.sleep(self._node.clock.error_bound_us / 1e6)

    async def _raise_above_errors(self, error_us: int, *, off_host: bool, members: list[Member]) -> None:
        """Raise the bound above the clock errors of the given members and of this node."""
        _check_bounded(error_us)
        number = 0
        for member in members:
            its_error_us, its_number = await self._send_step(member, BoundCall(ASK, 0, off_host, number=0))
            error_us = max(error_us, its_error_us)
            number = max(number, its_number + its_number % 2)
        _check_bounded(error_us)
        bound_us = self._node.identity.error_bound_us
        if not 0 < bound_us >= error_us:
            bound_us = with_margin(error_us) if off_host else error_us
        await self._raise(number, bound_us, off_host, members)

    def _members_to_ask(self, newcomer: JoinRequest | None) -> list[Member]:
        """Return the members that must take part in raising the bound, with a rejoining node at its new address.

        This node comes last, so that it does not take a step that another member has refused.
        """
        members = {member.node: member for member in self._node.all_members()}
        if newcomer is not None and newcomer.node:
            members[newcomer.node] = Member(newcomer.node, newcomer.incarnation, newcomer.address)
        return sorted(members.values(), key=lambda member: (member.node == self._node.node, member.node))

    async def _raise(self, number: int, bound_us: int, off_host: bool, members: list[Member]) -> None:
        """Apply the new bound to `earliest` on all members, then to `latest`, and then announce that all use it."""
        self._node.env.event(f"raising the clock error bound to {bound_us} us")
        nodes = [member.node for member in members]
        for step in (WIDEN_EARLIEST, WIDEN_LATEST):
            for member in members:
                await self._send_step(member, BoundCall(step, bound_us, off_host, nodes, number=number))
        if not off_host:
            return  # members that share a clock are safe with each other at any E
        for member in members:
            with best_effort():
                # The raise is complete. A member that misses this message repeats it when it needs to.
                await self._send_step(member, BoundCall(SETTLED, bound_us, off_host, number=number))

    async def _send_step(self, member: Member, call: BoundCall) -> tuple[int, int]:
        """Have a member take a step, and return its clock error and its number of the bound."""
        call = msgspec.structs.replace(call, to=member.node)
        if member.node == self._node.node:
            return await self.on_call(call)
        try:
            return await STEP.send(self._node.env.transport.call, member.address, call)
        except UnavailableError as error:
            raise UnavailableError(
                f"the clock error bound cannot be raised without node {member.node}: {error.message}",
                hint="Every member must be up when the first node of another host joins.",
            ) from error

    async def on_call(self, call: BoundCall) -> tuple[int, int]:
        """Apply one step of raising the bound. Raises `UnavailableError` if the request is meant for another node."""
        if call.to not in (0, self._node.node):
            raise UnavailableError(f"expected node {call.to} at this address, found node {self._node.node}")
        return await self._apply_step(call), self._node.identity.bound_number

    async def _apply_step(self, call: BoundCall) -> int:
        node = self._node
        bound_us = call.bound_us
        self._stepped_us = node.env.time.monotonic_us()
        error_us = node.env.time.error_us(call.off_host)
        if node.identity.left_host and error_us > max(node.identity.latest_bound_us, OUTGROWN_MAX_US):
            error_us = 0  # this member has stopped serving, so it accepts any E (invariant 3)
        if call.step == ASK:
            return error_us
        if error_us > bound_us:
            raise StoreError(
                f"the clock error of node {node.node} is up to {error_us} us, which exceeds the proposed "
                f"cluster-wide clock error bound of {bound_us} us"
            )
        await self.change(lambda identity: _after_step(identity, call))
        self._check_covers_all_members(call)
        return error_us

    def _check_covers_all_members(self, call: BoundCall) -> None:
        """Raise `UnavailableError` if this node knows of a member that the request to raise the bound does not list.

        That member joined during the raise. Checking after the step is enough, because any node that this one admits
        later receives the new bound.
        """
        if self._node.identity.joining:
            return  # it has admitted no node, and does not hear of members that leave (G12)
        for member in self._node.all_members():
            if call.nodes is not None and member.node not in call.nodes:
                raise UnavailableError(
                    f"node {member.node} joined while the clock error bound was being raised"
                )

    async def learn(self, response: JoinResponse) -> None:
        """Adopt the clock error bound from a join response, because it may have been raised without this node."""
        await self._adopt(
            response.bound_number,
            response.error_bound_us,
            response.latest_bound_us,
            off_host=response.off_host,
            settled_us=response.settled_us,
        )

    async def _adopt(
        self, number: int, earliest_us: int, latest_us: int, *, off_host: bool, settled_us: int
    ) -> None:
        """Merge another member's bound into this node's, and sync it.

        A longer wait is always safe. The E of `latest` is ignored if a lowering may have overtaken it (invariant 5),
        which cannot happen while this node is joining.
        """

        def merged(identity: Identity) -> Identity:
            own_number = identity.bound_number
            new_latest_us = identity.latest_bound_us
            if number > own_number:
                new_latest_us = latest_us
            elif identity.joining or (number == own_number and number % 2 == 0):
                new_latest_us = max(new_latest_us, latest_us)
            return msgspec.structs.replace(
                identity,
                error_bound_us=max(identity.error_bound_us, earliest_us),
                latest_bound_us=new_latest_us,
                left_host=identity.left_host or off_host,
                settled_bound_us=min(max(identity.settled_bound_us, settled_us), new_latest_us),
                bound_number=max(own_number, number),
            )

        await self.change(merged)

    async def change(self, changed: Callable[[Identity], Identity]) -> None:
        """Replace the bound in this node's identity and clock, and sync it (invariant 2). `changed` may refuse by
        raising an error.
        """
        node = self._node
        clock = node.clock

        async def remember() -> TxndbError | None:
            # Read and replace in one step: a call of another change may arrive in the same turn of the loop.
            try:
                identity = changed(node.identity)
            except TxndbError as refusal:
                return refusal
            # Using later timestamps is safe only once that is durable. Everything else is safe at once.
            clock.error_bound_us = identity.error_bound_us
            clock.latest_bound_us = min(clock.latest_bound_us, identity.latest_bound_us)
            await node.remember(identity)
            durable_us = min(identity.latest_bound_us, node.identity.latest_bound_us)
            clock.latest_bound_us = max(clock.latest_bound_us, durable_us)
            if identity.left_host:
                node.env.time.leave_host()
                clock.uses_own_error = True
            return None

        # The caller may be cancelled meanwhile, but clock and identity must change together.
        if (refusal := await asyncio.shield(node.spawn(remember(), "clock bound"))) is not None:
            raise refusal


def _after_step(identity: Identity, call: BoundCall) -> Identity:
    """Return a member's identity after a step of a raise, or raise an error if it must not take the step."""
    number = call.number or 0
    bound_us = call.bound_us
    if number < identity.bound_number:
        raise UnavailableError(
            f"node {identity.node} has taken part in a later change of the clock error bound"
        )
    earliest_us = identity.error_bound_us
    latest_us = identity.latest_bound_us
    settled_us = identity.settled_bound_us
    if identity.joining and number > identity.bound_number:
        latest_us = settled_us = 0  # It was no member yet, so a lowering may have passed it by.
    if call.step == WIDEN_EARLIEST:
        earliest_us = max(earliest_us, bound_us)
    elif call.step == WIDEN_LATEST:
        if earliest_us < bound_us:
            raise ProtocolError(
                f"request to raise the clock error bound to {bound_us} us arrived out of order: node "
                f"{identity.node} must first raise the bound for commit wait, which is still {earliest_us} us"
            )
        latest_us = max(latest_us, bound_us)
    elif call.step == SETTLED:
        if latest_us < bound_us:
            raise ProtocolError(
                f"request to finish raising the clock error bound to {bound_us} us arrived out of order: node "
                f"{identity.node} must first raise the bound for new timestamps, which is still {latest_us} us"
            )
        settled_us = max(settled_us, bound_us)
    return msgspec.structs.replace(
        identity,
        error_bound_us=earliest_us,
        latest_bound_us=latest_us,
        left_host=identity.left_host or (call.off_host and call.step == WIDEN_LATEST),
        settled_bound_us=settled_us,
        bound_number=number,
    )


def first_bound_us(time: TimeSource) -> int:
    """Return the bound of a new cluster whose first node has this time source. Raise `StoreError` if there is none."""
    error_us = time.error_us(off_host=time.error_us() > 0)
    if error_us > BOUND_MAX_US:
        raise StoreError(
            "the node's clock error cannot be bounded",
            hint="Run a time daemon, or set the maximum clock error with --clock fixed:MICROSECONDS.",
        )
    return with_margin(error_us) if time.error_source() is ErrorSource.KERNEL else error_us


def with_margin(error_us: int) -> int:
    """Return the bound for a cluster on several hosts whose largest clock error is `error_us`."""
    return max(MARGIN * error_us, BOUND_MIN_US)


def _check_bounded(error_us: int) -> None:
    if error_us > BOUND_MAX_US:
        raise StoreError(
            "the clocks of the members cannot be bounded: a node's kernel reports an unsynchronized clock",
            hint="Run a time daemon on every host, or set the maximum clock error with --clock fixed:MICROSECONDS.",
        )
