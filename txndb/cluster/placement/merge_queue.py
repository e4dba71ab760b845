"""Merges small, rarely used ranges into their left neighbors (R2, G7, G14). The right range's leader does it:

1. It moves its replicas to the nodes of the left range.
2. It *freezes* its range, so that the range stops serving, and records the left range's generation.
3. Every node confirms that it durably holds both ranges, with the right one frozen. So every replica that applies the
   merge finds the right range on its node.
4. It asks the left range to merge or, to abandon the merge, to record a refusal. Either goes through the left range's
   Raft log and increments its generation, so only one of them can take effect.
5. If a later generation of the left range still ends where the right range begins, the merge did not happen, and the
   right range is unfrozen.

A new leader of a frozen range abandons the merge: it continues at step 4 with a refusal.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Final

import msgspec

from txndb.cluster.placement.load_splits import is_cold
from txndb.cluster.placement.replicate_queue import ReplicateQueue
from txndb.cluster.placement.store_pool import StorePool
from txndb.cluster.role import NodeRole
from txndb.cluster.wire.member_calls import Call
from txndb.exceptions import UnavailableError
from txndb.primitives.ids import RangeId, make_timestamp
from txndb.ranges import api
from txndb.ranges.command import ThawCommand
from txndb.ranges.descriptor import RangeDescriptor
from txndb.ranges.leaseholder import Leaseholder
from txndb.ranges.replica import Replica
from txndb.ranges.state import RangeState
from txndb.sql.backup.protected_timestamps import read_protected_timestamps, read_protections_in_force

POLL_S: Final = 0.02
STEP_US: Final = 500_000
"""The timeout of each step while the right range is frozen, during which its clients wait."""
REQUEST_TIMEOUT_US: Final = 3_000_000
ALIGN_S: Final = 30.0
HAND_OVER_S: Final = 2.5
"""How long a node that has lost the lease while moving replicas for a merge keeps announcing that merge in its reports,
so that the new leader resumes it.
"""
DOUBLINGS_MAX: Final = 6
"""The most times that the pause between failed merge attempts doubles. They back off because each wakes both ranges."""
PAUSE_US_MIN: Final = 500_000
"""The shortest pause between merge attempts, whatever `range_merge_after` is.

An abandoned merge changes the left range's descriptor, and writing that to the meta index can make the next attempt
fail too.
"""


class HoldsRangesQuery(msgspec.Struct, frozen=True, array_like=True):
    """Asks a node whether it durably holds both of these ranges."""

    left: RangeDescriptor
    right: RangeDescriptor


_HOLDS_BOTH: Final = Call("neighbours", HoldsRangesQuery, bool)


class MergeQueue:
    """Merges the ranges that one node leads into their left neighbours."""

    def __init__(self, node: NodeRole, replicate_queue: ReplicateQueue, store_pool: StorePool) -> None:
        self._store_pool = store_pool
        self._node = node
        self._replicate_queue = replicate_queue
        self.merging: set[RangeId] = set()
        self._attempts: dict[RangeId, tuple[int, int]] = {}
        """For each range: the number of merge attempts, and the time of the last."""
        self.merged_count = 0
        node.member_calls.answer(_HOLDS_BOTH, self._confirm_both_ranges)

    def merge_due(self) -> None:
        """Resume the merges in progress, or start one that is due."""
        inherited = self._store_pool.aligned_by_others()
        slots = self._node.store.slots
        others = [slots[range_id].replica for range_id in sorted(inherited) if range_id in slots]
        for replica in [*self._node.store.active.leaders(), *(other for other in others if other.is_serving)]:
            holder = replica.leaseholder
            if holder is None or not holder.state.descriptor.mergeable or replica.range_id in self.merging:
                continue
            is_in_progress = holder.state.freeze is not None or replica.range_id in inherited
            if is_in_progress or (not self.merging and self._is_due(holder)):
                self.merging.add(replica.range_id)
                self._node.spawn(self._run(replica, holder), f"merge r{replica.range_id}")

    def _is_due(self, holder: Leaseholder) -> bool:
        policy = self._node.policy
        state = holder.state
        now_us = self._node.env.time.monotonic_us()
        after_us = policy.settings.range_merge_after
        (count, tried_us) = self._attempts.get(state.range_id, (0, 0))
        if not after_us or now_us - holder.meter.warm_us < after_us:
            return False
        if count and now_us - tried_us < max(after_us, PAUSE_US_MIN) << min(count - 1, DOUBLINGS_MAX):
            return False
        if state.unmeasured_bytes >= 0:
            return False  # A range that has never been measured would count as empty.
        start = state.descriptor.start
        return (
            state.measured_bytes < policy.zone_at(start).merged_bytes_max and start not in policy.boundaries()
        )

    async def _run(self, replica: Replica, holder: Leaseholder) -> None:
        range_id = replica.range_id
        self._attempts[range_id] = (
            self._attempts.get(range_id, (0, 0))[0] + 1,
            self._node.env.time.monotonic_us(),
        )
        try:
            with suppress(UnavailableError):
                if holder.state.freeze is None and await self._merge(holder):
                    del self._attempts[range_id]
                    self.merged_count += 1
                    self._node.env.event(f"merged range {range_id} into the preceding range")
                    return
            with suppress(UnavailableError):  # the next round continues
                await self._thaw(replica, holder)
        finally:
            self._replicate_queue.pinned.pop(range_id, None)
            self.merging.discard(range_id)

    async def _merge(self, holder: Leaseholder) -> bool:
        sender = self._node.sender
        state = holder.state
        left_description = await self._describe_left_neighbour(
            state.descriptor, sender.cache.start_before(state.descriptor.start)
        )
        left = left_description.descriptor
        if not await self._may_merge(
            left_description,
            await sender.describe(state.descriptor.start, sender.deadline_us(REQUEST_TIMEOUT_US)),
        ):
            return False
        if not await self._align_replicas(holder, left) or not await self._all_hold_both(
            left, state.descriptor
        ):
            return False
        if await self._would_lose_history(left, state):
            return False
        if not await self._repeat_until_idle(state.descriptor.start, api.Freeze(left)):
            return False
        right = state.descriptor
        if state.freeze is None or state.freeze.left != left or not await self._all_hold_both(left, right):
            return False
        return await self._repeat_until_idle(left.start, api.Merge(left, right))

    async def _would_lose_history(self, left: RangeDescriptor, right: RangeState) -> bool:
        """Return whether only one of the ranges has history that has not expired, or that is protected (X16).

        The other one may have been purged, or a slot may have spared it until its table was dropped.
        """
        node = self._node
        protections = [*await node.sql.slot_protections(), *await read_protections_in_force(node)]
        slot = self._node.store.slots.get(left.range_id)
        if slot is None or slot.replica.state is None:
            return True
        lower, higher = sorted((slot.replica.state.gc_threshold, right.gc_threshold))
        retained_from = make_timestamp(max(0, node.clock.time.now_us() - node.limits.versions_us))
        return higher > max(lower, retained_from) or any(
            lower <= protected.at < higher for protected in protections
        )

    async def _describe_left_neighbour(self, right: RangeDescriptor, key: bytes) -> api.Description:
        """Describe the range that holds the keys just below `right`, searching upwards from `key`."""
        sender = self._node.sender
        while True:
            description = await sender.describe(key, sender.deadline_us(REQUEST_TIMEOUT_US))
            key = description.descriptor.end
            if key >= right.start:
                return description

    async def _may_merge(self, left: api.Description, right: api.Description) -> bool:
        """Return whether two ranges may merge.

        They must be adjacent and have equally many replicas, the left one must be rarely used, and together they must
        be under half the maximum size. Each protected timestamp must cover both or neither, because the merged range
        retains only the history that both have retained.
        """
        node = self._node
        left_range = left.descriptor
        right_range = right.descriptor
        if (
            not left_range.precedes(right_range)
            or len(left_range.replicas) != len(right_range.replicas)
            or not is_cold(node, left.load)
        ):
            return False
        if left.bytes + right.bytes >= node.policy.zone_at(right_range.start).merged_bytes_max:
            return False
        protected_timestamps = await read_protected_timestamps(node) + await node.sql.slot_protections()
        return all(
            protected.covers(left_range.start, left_range.end)
            == protected.covers(right_range.start, right_range.end)
            for protected in protected_timestamps
        )

    async def _align_replicas(self, holder: Leaseholder, left: RangeDescriptor) -> bool:
        self._replicate_queue.pinned[holder.state.range_id] = left.nodes()
        for _ in range(int(ALIGN_S / POLL_S)):
            if not holder.serving or left.is_changing or left.may_merge(holder.state.descriptor):
                break
            await asyncio.sleep(POLL_S)
        if not holder.serving:
            await asyncio.sleep(HAND_OVER_S)
        return holder.serving and left.may_merge(holder.state.descriptor)

    async def _all_hold_both(self, left: RangeDescriptor, right: RangeDescriptor) -> bool:
        answers = await self._node.member_calls.ask_all(
            _HOLDS_BOTH, HoldsRangesQuery(left, right), right.nodes()
        )
        return all(map(answers.get, right.nodes()))

    async def _confirm_both_ranges(self, query: HoldsRangesQuery) -> bool:
        store = self._node.store
        for _ in range(int(STEP_US / 1e6 / POLL_S)):
            if all(
                store.descriptor_of(descriptor.range_id) == descriptor
                for descriptor in (query.left, query.right)
            ):
                await store.writer.sync()
                return True
            await asyncio.sleep(POLL_S)
        return False

    async def _repeat_until_idle(self, key: bytes, request: api.Freeze | api.Merge) -> bool:
        """Repeat the request until no transaction is active in the range, and return whether it succeeded."""
        sender = self._node.sender
        deadline_us = sender.deadline_us(STEP_US)
        while True:
            answer = await sender.send(key, request, deadline_us)
            if answer != api.Moved([]):
                return isinstance(answer, api.Ok)

    async def _thaw(self, replica: Replica, holder: Leaseholder) -> None:
        freeze = holder.state.freeze
        right = holder.state.descriptor
        if freeze is not None and holder.serving and await self._is_refused(freeze.left, right):
            self._node.store.propose(replica, ThawCommand(holder.term, right.generation))

    async def _is_refused(self, left_at_freeze: RangeDescriptor, right: RangeDescriptor) -> bool:
        """Tell the left range to abandon the merge, and return whether it is certain that the merge will
        never happen.
        """
        sender = self._node.sender
        await sender.send(
            left_at_freeze.start, api.Merge(left_at_freeze, None), sender.deadline_us(REQUEST_TIMEOUT_US)
        )
        left = (await self._describe_left_neighbour(right, left_at_freeze.start)).descriptor
        return left.generation > left_at_freeze.generation and left.precedes(right)
