"""Merges small, cold ranges into their left neighbours (R2, G7, G14). The right range's leader does it:

1. It moves its replicas to the left's nodes.
2. It freezes its range, naming the left's generation.
3. Every node confirms that it holds both, the right frozen, and has synced that. So every replica that applies the
   merge finds it.
4. It asks the left to merge, or else to refuse. Either ends that generation, and only the left's log does.
5. If a later generation of the left still ends where this very range begins, it thaws.

A new leader of a frozen range continues with a refusal in step 4.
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
from txndb.errors import UnavailableError
from txndb.ids import RangeId
from txndb.ranges import api
from txndb.ranges.command import ThawCommand
from txndb.ranges.descriptor import RangeDescriptor
from txndb.ranges.leaseholder import Leaseholder
from txndb.ranges.replica import Replica
from txndb.sql.backup.protected_timestamps import read_holds
from txndb.txn.recovery import gather

SUBJECT: Final = "neighbours"
LOOK_S: Final = 0.02
STEP_US: Final = 500_000
"""The timeout of each step while the right range is frozen, during which its clients wait."""
ASK_US: Final = 3_000_000
ALIGN_S: Final = 30.0
HAND_OVER_S: Final = 2.5
"""A leader that has moved its own replica away reports the alignment this long, so that its successor resumes it."""
DOUBLINGS_MAX: Final = 6
"""Each attempt wakes both ranges, so failed ones back off exponentially."""
PAUSE_US_MIN: Final = 500_000
"""The shortest pause between attempts, whatever `range_merge_after` is: a refusal is written to the meta index, and
that write may cause the next refusal."""


class HoldsRangesQuery(msgspec.Struct, frozen=True, array_like=True):
    """Asks a node whether it durably holds both of these ranges."""

    left: RangeDescriptor
    right: RangeDescriptor


class MergeQueue:
    """Merges the ranges that one node leads into their left neighbours."""

    def __init__(self, node: NodeRole, replicate_queue: ReplicateQueue, store_pool: StorePool) -> None:
        self._store_pool = store_pool
        self._node = node
        self._replicate_queue = replicate_queue
        self.merging: set[RangeId] = set()
        self._tries: dict[RangeId, tuple[int, int]] = {}
        """For each range: the number of merge attempts, and the time of the last."""
        self.merged_count = 0
        node.member_calls.answer(SUBJECT, HoldsRangesQuery, self._holds)

    def on_time(self, leaders: list[Replica]) -> None:
        """Called about once a second."""
        inherited = self._store_pool.aligned_by_others()
        for replica in leaders:
            holder = replica.leaseholder
            if holder is None or not holder.state.descriptor.mergeable or replica.range_id in self.merging:
                continue
            goes_on = holder.state.freeze is not None or replica.range_id in inherited
            if goes_on or (not self.merging and self._is_due(holder)):
                self.merging.add(replica.range_id)
                self._node.spawn(self._run(replica, holder), f"merge r{replica.range_id}")

    def _is_due(self, holder: Leaseholder) -> bool:
        policy = self._node.policy
        state = holder.state
        now_us = self._node.env.time.monotonic_us()
        after_us = policy.settings.range_merge_after
        (count, tried_us) = self._tries.get(state.range_id, (0, 0))
        if not after_us or now_us - holder.meter.warm_us < after_us:
            return False
        if count and now_us - tried_us < max(after_us, PAUSE_US_MIN) << min(count - 1, DOUBLINGS_MAX):
            return False
        start = state.descriptor.start
        return (
            state.measured_bytes < policy.zone_at(start).range_max_bytes // 2
            and start not in policy.boundaries()
        )

    async def _run(self, replica: Replica, holder: Leaseholder) -> None:
        range_id = replica.range_id
        self._tries[range_id] = (
            self._tries.get(range_id, (0, 0))[0] + 1,
            self._node.env.time.monotonic_us(),
        )
        try:
            with suppress(UnavailableError):
                if holder.state.freeze is None and await self._merge(holder):
                    del self._tries[range_id]
                    self.merged_count += 1
                    self._node.env.event(f"range {range_id} is merged into its left neighbour")
                    return
            with suppress(UnavailableError):  # the next round continues
                await self._thaw(replica, holder)
        finally:
            self._replicate_queue.pinned.pop(range_id, None)
            self.merging.discard(range_id)

    async def _merge(self, holder: Leaseholder) -> bool:
        sender = self._node.sender
        state = holder.state
        found = await self._left_of(state.descriptor, sender.cache.start_before(state.descriptor.start))
        left = found.descriptor
        if not await self._fits(
            found, await sender.describe(state.descriptor.start, sender.deadline_us(ASK_US))
        ):
            return False
        if not await self._align(holder, left) or not await self._all_hold_both(left, state.descriptor):
            return False
        if not await self._repeat_until_idle(state.descriptor.start, api.Freeze(left)):
            return False
        right = state.descriptor
        if state.freeze is None or state.freeze.left != left or not await self._all_hold_both(left, right):
            return False
        return await self._repeat_until_idle(left.start, api.Merge(left, right))

    async def _left_of(self, right: RangeDescriptor, key: bytes) -> api.Description:
        """Describe the range that holds the keys just below `right`, searching upwards from `key`."""
        sender = self._node.sender
        while True:
            found = await sender.describe(key, sender.deadline_us(ASK_US))
            key = found.descriptor.end
            if key >= right.start:
                return found

    async def _fits(self, left: api.Description, right: api.Description) -> bool:
        """Return whether two ranges may merge. Together they must be far from a split, and a backup must protect both
        or neither, because the result retains only the versions that both have retained."""
        node = self._node
        one = left.descriptor
        other = right.descriptor
        if (
            not one.precedes(other)
            or len(one.replicas) != len(other.replicas)
            or not is_cold(node, left.load)
        ):
            return False
        if left.bytes + right.bytes >= node.policy.zone_at(other.start).range_max_bytes // 2:
            return False
        holds = await read_holds(node)
        return all(hold.covers(one.start, one.end) == hold.covers(other.start, other.end) for hold in holds)

    async def _align(self, holder: Leaseholder, left: RangeDescriptor) -> bool:
        self._replicate_queue.pinned[holder.state.range_id] = left.nodes()
        for _ in range(int(ALIGN_S / LOOK_S)):
            if not holder.serving or left.is_changing or left.may_merge(holder.state.descriptor):
                break
            await asyncio.sleep(LOOK_S)
        if not holder.serving:
            await asyncio.sleep(HAND_OVER_S)
        return holder.serving and left.may_merge(holder.state.descriptor)

    async def _all_hold_both(self, left: RangeDescriptor, right: RangeDescriptor) -> bool:
        ask = self._node.member_calls.ask
        return all(
            await gather([ask(one, SUBJECT, HoldsRangesQuery(left, right), bool) for one in right.nodes()])
        )

    async def _holds(self, asked: HoldsRangesQuery) -> bool:
        store = self._node.store
        for _ in range(int(STEP_US / 1e6 / LOOK_S)):
            if all(store.descriptor_of(one.range_id) == one for one in (asked.left, asked.right)):
                await store.sync()
                return True
            await asyncio.sleep(LOOK_S)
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

    async def _is_refused(self, named: RangeDescriptor, right: RangeDescriptor) -> bool:
        """Return whether the left range's log has advanced without the merge."""
        sender = self._node.sender
        await sender.send(named.start, api.Merge(named, None), sender.deadline_us(ASK_US))
        left = (await self._left_of(right, named.start)).descriptor
        return left.generation > named.generation and left.precedes(right)
