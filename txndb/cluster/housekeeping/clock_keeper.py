"""Decides when a node may use its clock, and drives the work that keeps the clock within its bound.

After a start or a step, database time stands still and the node does not serve until the clock is *confirmed*:

1. Enough other machines agree with it (rule T8, `txndb.cluster.clocks.watch`).
2. It has about reached its floor, the highest time that may have been used before. A cluster of one process does not
   wait for a floor that is over a minute ahead, but stores an offset for database time (rule T9).

A small step needs no confirmation while all members are on one host (`txndb.clock.database_time`).
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Mapping
from contextlib import suppress
from functools import partial
from typing import Final

from txndb.cluster.catalogleases.rows import lease_duration_us
from txndb.cluster.clocks import offset, problems, watch
from txndb.cluster.clocks.lowering import BoundLowering
from txndb.cluster.clocks.queries import query_clock
from txndb.cluster.clocks.watch import ClockWatch
from txndb.cluster.identity import Identity
from txndb.cluster.placement.placement import Placement
from txndb.cluster.role import NodeRole
from txndb.cluster.wire.messages import Member
from txndb.primitives.ids import TIMESTAMP_MAX, NodeId, physical_us
from txndb.ranges.state import RangeState
from txndb.resources.duties import Run

CATCH_UP_US: Final = 1_000_000
"""A node serves while its clock is at most this far below its floor. Its statements then wait for the rest (T2)."""
CONFIRM_EVERY_S: Final = 0.2


class ClockKeeper:
    """Looks after the clock of one node."""

    def __init__(self, node: NodeRole, placement: Placement) -> None:
        self._node = node
        self._placement = placement
        locality = tuple(map("=".join, node.options.locality.items()))
        self.watch = ClockWatch(node.env, node.clock, partial(query_clock, node), locality)
        self.lowering = BoundLowering(node, node.clock_bound)
        self._warnings = problems.EarlyWarnings(node.clock, lambda text: node.env.event(text))
        self._comparing = False
        self._is_started = False
        self._is_confirming = False
        self._is_agreed = False
        """Whether enough machines agreed in the last attempt to confirm the clock."""
        self._has_run = False
        """Whether the clock has been confirmed at some time since this process started."""
        self._stepped = asyncio.Event()
        node.clock.time.require_confirmation(self._on_step, self._are_all_on_this_host)

    def adopt(self, identity: Identity, *, fresh: bool) -> None:
        """Set up the clock from the node's stored identity. `fresh` tells that the store has just been created."""
        clock = self._node.clock
        clock.error_bound_us = identity.error_bound_us
        clock.latest_bound_us = identity.latest_bound_us
        clock.placed = fresh and not identity.joining
        clock.uses_own_error = identity.left_host
        clock.time.offset_us = identity.time_offset_us
        clock.time.offset_changed_us = identity.time_offset_changed_us
        if identity.left_host:
            self._node.env.time.leave_host()  # in a new process, a time source starts out sharing the host's clock

    async def start(self) -> None:
        """Try once to confirm the clock, and go on in the background if that fails. The members are known by now."""
        node = self._node
        node.clock.time.raise_floor(offset.highest_stored_us(node.engine, node.store.log, self._states()))
        if node.identity.left_host and self._others():
            await node.clock_bound.wait_out_shared_clock()
        await self._try_to_confirm()
        self._is_started = True
        self._confirm_in_background()

    def stop(self) -> None:
        """Stop reacting to steps of the clock, because the node closes."""
        self._is_started = False

    # -- confirming the clock ------------------------------------------------------------------------------

    def _on_step(self, step_us: int) -> None:
        """React to a step. This runs inside the reading of the clock that found it."""
        if not self._is_started:
            return
        time = self._node.clock.time
        direction = "forward" if step_us > 0 else "back"
        self._node.env.event(
            f"the system clock was set {direction} by {problems.format_duration(abs(step_us))}"
        )
        if time.is_confirmed:
            # Clones of a virtual machine only seem to share a clock, so a small step is still compared at once.
            if not self._comparing:
                self._node.spawn(self._compare(), "clock watch")
            return
        self._is_agreed = False
        self._stepped.set()
        if not self._is_confirming and not self._others() and not time.offset_us and self._is_usable():
            time.confirm(time.step_count)  # there is nobody to ask, so no statement needs to fail
        self._confirm_in_background()

    def _confirm_in_background(self) -> None:
        if not self._is_confirming and not self._node.clock.time.is_confirmed:
            self._is_confirming = True
            self._node.spawn(self._confirm(), "confirm the clock")

    async def _confirm(self) -> None:
        try:
            while not await self._try_to_confirm():
                with suppress(TimeoutError):
                    async with asyncio.timeout(CONFIRM_EVERY_S):
                        await self._stepped.wait()
        finally:
            self._is_confirming = False

    async def _try_to_confirm(self) -> bool:
        """Make one attempt to confirm the clock, and return whether it is confirmed."""
        time = self._node.clock.time
        time.unconfirmed_us()  # a step until now is covered by this attempt
        self._stepped.clear()
        step_count = time.step_count
        others = self._others()
        # After a start, only the other members can tell how far a shared clock had come before.
        self._is_agreed = await self.watch.is_agreed(others, self._shared_host(), asks_all=not self._has_run)
        self._apply_answers()
        if not others:
            await self._recompute_offset()
        if self._is_agreed and self._is_usable():
            time.confirm(step_count)
        self._has_run |= time.is_confirmed
        return time.is_confirmed

    def _gap_us(self) -> int:
        """Return how far the clock is below its floor, which is negative once it has passed the floor."""
        time = self._node.clock.time
        now_us = time.unconfirmed_us()
        return time.floor_us - now_us

    def _has_caught_up(self) -> bool:
        # A clock that is right can be up to twice the error bound below another node's timestamps.
        return self._gap_us() <= CATCH_UP_US + 2 * self._node.clock.error_bound_us

    def _is_beyond_timestamps(self) -> bool:
        return self._node.clock.time.unconfirmed_us() >= physical_us(TIMESTAMP_MAX)

    def _is_usable(self) -> bool:
        return self._has_caught_up() and not self._is_beyond_timestamps()

    async def _recompute_offset(self) -> None:
        """Give a cluster of one process the smallest offset that passes every timestamp it has used (rule T9)."""
        node = self._node
        time = node.clock.time
        if not time.offset_us and self._gap_us() < offset.WAITED_OUT_US:
            return
        wall_us = node.env.time.wall_us()
        # A running process keeps its catalog lease.
        lease_us = 0 if self._has_run else lease_duration_us(node)
        offset_us = offset.smallest_offset_us(time.floor_us, wall_us, lease_us)
        await node.remember(offset.with_offset(node.identity, offset_us, wall_us))
        time.offset_us = offset_us
        time.offset_changed_us = wall_us
        if offset_us:
            node.env.event(
                f"warning: stored timestamps are {problems.format_duration(offset_us)} ahead of the clock, so "
                "either the clock is wrong or it was wrong earlier. Database time runs ahead by that offset"
            )
        else:
            node.env.event("removed the time offset: database time follows the system clock again")

    def _others(self) -> Mapping[NodeId, Member]:
        """Return the other members, without those that are decommissioned or were declared lost."""
        refused = self._placement.keeper.refused()
        return {node: member for node, member in self._node.other_members().items() if node not in refused}

    def _shared_host(self) -> str | None:
        return None if self._node.identity.left_host else self._node.options.host_id

    def _are_all_on_this_host(self) -> bool:
        """Return whether all members read this host's clock, even if each reports an error, as with `--clock fixed`."""
        host_id = self._node.options.host_id
        return self._shared_host() is not None or all(
            member.host_id == host_id for member in self._others().values()
        )

    def _states(self) -> list[RangeState]:
        states = (slot.replica.state for slot in self._node.store.slots.values())
        return [state for state in states if state is not None]

    # -- watching a clock that is in use -------------------------------------------------------------------

    def on_tick(self) -> None:
        """Look for a step, so that an idle node does not take two steps for one."""
        self._node.clock.time.unconfirmed_us()

    def compare(self) -> Run | None:
        """Compare this clock with those of some members."""
        node = self._node
        if not self._has_caught_up() and node.clock.time.is_confirmed:
            # A member that shares this clock has reported a higher floor.
            node.clock.time.is_confirmed = False
            self._confirm_in_background()
        self._warnings.check()
        return None if self._comparing else self._compare(self._placement.store_pool.doubtful())

    async def _compare(self, sample: Collection[NodeId] | None = None) -> None:
        """Compare this node's clock with the other members', asking only `sample` unless one of them disagrees."""
        self._comparing = True
        try:
            await self.watch.check(self._node.other_members(), self._shared_host(), sample)
            self._apply_answers()
        finally:
            self._comparing = False

    def _apply_answers(self) -> None:
        """Act on what else the clock readings tell: which peers have full disks, and that this node was removed."""
        node = self._node
        node.store.resources.full_peers = set(self.watch.full)
        if (node.identity.cluster_id, node.node) in self.watch.refused:
            node.retire()

    def reading(self, *, cluster_id: bytes, has_room: bool) -> watch.ClockReading:
        """Answer another member's request for this node's time."""
        node = self._node
        return watch.answer(
            node.clock,
            node.node,
            serves=node.clock.within_bound() and not self._placement.store_pool.stopping,
            has_room=has_room,
            refused=self._placement.keeper.refused(),
            cluster_id=cluster_id,
        )

    def problem(self) -> str:
        """Return why the node may not use its clock, with the operator's next step, or "" if it may."""
        clock = self._node.clock
        if clock.within_bound():
            return ""
        if self._is_beyond_timestamps():
            return "the clock shows a date beyond the year 2112, where timestamps end. Correct it"
        if clock.source.error_us() > clock.latest_bound_us:
            return problems.describe_error(clock)
        if not clock.placed:
            return "it is not known yet whether the members share this host's clock. Start the other nodes"
        if not self._is_started:
            return "the clock is being compared with the other members' clocks"
        if clock.contradicted or not self._is_agreed:
            return problems.describe_vote(self.watch.vote, clock.time.offset_us)
        return problems.describe_future(self._gap_us(), self._remedy_for_future())

    def _remedy_for_future(self) -> str:
        stored_us = max((physical_us(offset.highest_applied(state)) for state in self._states()), default=0)
        is_stored = stored_us - self._node.clock.time.unconfirmed_us() >= offset.WAITED_OUT_US
        if is_stored or not self._has_run or self._shared_host() is not None:
            return problems.SET_OFFSET
        return "restart this node"

    def metrics(self) -> dict[str, float]:
        clock = self._node.clock
        return {
            "txndb_clock_trusted": clock.within_bound(),
            "txndb_clock_error_seconds": clock.source.error_us() / 1e6,
            "txndb_clock_bound_seconds": clock.error_bound_us / 1e6,
            "txndb_clock_steps_total": clock.time.step_count + clock.time.small_step_count,
            "txndb_clock_offset_seconds": clock.time.offset_us / 1e6,
        }
