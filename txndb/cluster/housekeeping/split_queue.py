"""Splits ranges that have outgrown their maximum size, or that hold both system data and tables.

A range's *size* is the total length of its keys and values, as a Raft snapshot carries them, not their space on disk.
The decision to split uses its *weight*: the size with old row versions discounted. A split makes batches smaller and
commits span more ranges, and a small table should not incur that cost just because it is updated often.

A range's size is the sum of its extents (`txndb.storage.extent_map`), and it splits where one of them begins. Only the
extents whose sizes are unknown or too large are scanned, in small steps and one after the other. Followers do that too,
so that a new leaseholder need not.

Those scans follow the writes, and are *urgent*, because splits must keep up. A range about which the extents know
nothing, as in the store of an older release, must be read in full. That has a task and a smaller share of its own, so
that it delays no split. It becomes urgent too when the range grows.

Every range is due for measurement when its replica is loaded. That is how the queue finds a range of an earlier release
that holds both system data and tables.
"""

from __future__ import annotations

import asyncio
from itertools import accumulate
from typing import Final

from txndb.cluster.members.membership import NEXT_RANGE_KEY, take_number
from txndb.cluster.replicas.store import Slot
from txndb.cluster.role import NodeRole
from txndb.encoding.keys import META_END, TABLES, data_span, decode_data_key, table_prefix
from txndb.exceptions import UnavailableError
from txndb.primitives.ids import RangeId
from txndb.ranges import api
from txndb.ranges.replica import Replica
from txndb.ranges.state import RangeState
from txndb.resources.duties import Run
from txndb.resources.limits import RANGE_BYTES_SPLIT
from txndb.resources.pacer import Pacer
from txndb.storage import extent_map as extents
from txndb.storage.extent_map import Extent, Summary
from txndb.storage.extents import sizes as extent_sizes

URGENT_SHARE: Final = 0.5
"""The share of the node's time for urgent scans. Writing rows costs several times as much as scanning them."""
URGENT_GROWTH_DIVISOR: Final = 8
"""A range of unknown size is urgent once it has grown by its maximum size divided by this."""
WAITING_BYTES_MAX: Final = 2 * RANGE_BYTES_SPLIT
"""A split waits for long-running transactions only until the range has grown this far beyond being due for
measurement.
"""
EXTENTS_MIN: Final = 16
"""A range of the maximum size has at least about this many extents, so that it can be split evenly."""
OLD_VERSION_DISCOUNT: Final = 8
"""When deciding whether to split a range, the size of each old row version is divided by this."""


class SplitQueue:
    """Measures the ranges of one node, and splits those that it leads."""

    def __init__(self, node: NodeRole) -> None:
        self._node = node
        self._last_policy = node.policy
        self._measuring: set[RangeId] = set()
        self._urgent_pacer = Pacer(node.env.time, URGENT_SHARE)
        self._unhurried_pacer = Pacer(node.env.time)
        self._separating = asyncio.Lock()

    def measure_due(self, *, is_urgent: bool) -> Run | None:
        """Measure the ranges of one urgency that have grown."""
        return self._measure_all(is_urgent=is_urgent) if self._due(is_urgent=is_urgent) else None

    async def _measure_all(self, *, is_urgent: bool) -> None:
        while due := self._due(is_urgent=is_urgent):
            for slot in due:
                if self._is_due(slot, is_urgent=is_urgent):
                    await self._check_alone(slot.replica)
                    await (self._urgent_pacer if is_urgent else self._unhurried_pacer).pause()

    async def _check_alone(self, replica: Replica) -> None:
        """Check a range's size, and keep the other task from splitting it meanwhile."""
        assert replica.state is not None
        self._measuring.add(replica.range_id)
        try:
            await self.check_size(replica, replica.state)
        finally:
            self._measuring.remove(replica.range_id)

    def _due(self, *, is_urgent: bool) -> list[Slot]:
        return [slot for slot in self._node.store.active.slots() if self._is_due(slot, is_urgent=is_urgent)]

    def _is_due(self, slot: Slot, *, is_urgent: bool) -> bool:
        replica = slot.replica
        state = replica.state
        if slot.gone or state is None or state.unmeasured_bytes < 0 or replica.range_id in self._measuring:
            return False
        return self._is_urgent(state) == is_urgent and (not replica.is_serving or self._may_split(replica))

    def _is_urgent(self, state: RangeState) -> bool:
        parts = self._node.engine.extents.overlapping(*state.spans()[-1])
        return any(part.summary.is_measured for part in parts) or self._cannot_wait(state)

    def _cannot_wait(self, state: RangeState) -> bool:
        """Return whether a range may need a split soon, whatever its size is."""
        has_grown = state.unmeasured_bytes >= self._bytes_max(state) // URGENT_GROWTH_DIVISOR
        return has_grown or _mixes_system_data_and_tables(state)

    def _may_split(self, replica: Replica) -> bool:
        """Return whether a range that has grown may be split now. Another node may lead the right half, which restarts
        the transactions that hold locks there, so the split waits for long-running ones to end."""
        leaseholder = replica.leaseholder
        state = replica.state
        if (
            state is not None
            and _mixes_system_data_and_tables(state)
            and not self._node.store.capacity.has_room
        ):
            return False
        if leaseholder is None or state is None or state.unmeasured_bytes >= WAITING_BYTES_MAX:
            return True
        return not leaseholder.has_long_transaction()

    def on_policy(self) -> None:
        """React to changed zone settings: schedule a new measurement of each range whose maximum size was lowered."""
        policy = self._node.policy
        if (self._last_policy.default, self._last_policy.tables) == (policy.default, policy.tables):
            return
        for slot in self._slots_with_other_zones():
            state = slot.replica.state
            if state is not None and self._last_policy.zone_at(
                state.descriptor.start
            ).range_max_bytes > self._bytes_max(state):
                state.measure_again()
        self._last_policy = policy

    def _slots_with_other_zones(self) -> list[Slot]:
        old = self._last_policy
        new = self._node.policy
        store = self._node.store
        if old.default != new.default:
            return list(store.slots.values())
        changed = (key for key in old.tables | new.tables if old.tables.get(key) != new.tables.get(key))
        return [
            slot
            for table_id in changed
            for slot in store.table.overlapping(table_prefix(table_id), table_prefix(table_id + 1))
        ]

    def _bytes_max(self, state: RangeState) -> int:
        return self._node.policy.zone_at(state.descriptor.start).range_max_bytes

    async def check_size(self, replica: Replica, state: RangeState) -> None:
        """Measure a range, and split it if it is too large and led by this node. Its halves are then measured again."""
        if replica.is_serving and _mixes_system_data_and_tables(state):
            await self.separate_system_data()
            return
        bytes_max = self._bytes_max(state)
        extent_bytes = min(extents.EXTENT_BYTES, bytes_max // EXTENTS_MIN + 1)
        if not await self._scan(state, extent_bytes):
            return
        parts = self._node.engine.extents.within(*state.spans()[-1])
        weights = [_weight(part.summary) for part in parts]
        size = sum(part.summary.size_bytes for part in parts)
        if sum(weights) > bytes_max and replica.is_serving:
            cut = self._split_key(state, parts, weights)
            if cut is not None:
                await self.split(cut, mergeable=True)
                return
        state.measured_bytes = size
        state.size_bytes = size
        state.unmeasured_bytes = -extent_bytes

    async def _scan(self, state: RangeState, extent_bytes: int) -> bool:
        """Measure the extents of a range. Return False if its bounds have changed meanwhile."""
        span = state.spans()[-1]
        steps = extent_sizes.measure(self._node.engine, *span, extent_bytes)
        pacer = self._urgent_pacer if self._is_urgent(state) else self._unhurried_pacer
        while span == state.spans()[-1]:
            if self._cannot_wait(state):
                pacer = self._urgent_pacer
            with pacer.step():
                try:
                    next(steps)
                except StopIteration:
                    return True
            await pacer.pause()
        return False

    def _split_key(self, state: RangeState, parts: list[Extent], weights: list[int]) -> bytes | None:
        """Return the first user key of the extent that begins nearest to the middle of a range, if there is one.

        The key never separates the versions of one row, and never splits the meta index.
        """
        middle = sum(weights) // 2
        bounds = zip(accumulate(weights), parts[1:], strict=False)
        _, nearest = min(bounds, key=lambda bound: abs(bound[0] - middle), default=(0, parts[0]))
        low, high = data_span(max(state.descriptor.start, META_END) + b"\0", state.descriptor.end)
        pair = next(self._node.engine.iterate(max(low, nearest.start), high), None)
        return None if pair is None else decode_data_key(pair[0])[0]

    async def separate_system_data(self) -> None:
        """Split where the tables begin, so that no table can delay catalog leases and logins (G17).

        The boundary is not mergeable, which members of every release respect. UNSPLIT cannot name it, because it lies
        in no table.
        """
        async with self._separating:  # A second request at the same time would use up a range id.
            await self.split(TABLES)

    async def split(self, cut: bytes, *, mergeable: bool = False) -> None:
        """Make `cut` the start of a range. With `mergeable`, a later merge may remove the new boundary."""
        node = self._node
        deadline_us = node.sender.deadline_us()
        if (await node.sender.route(cut, deadline_us)).start == cut:
            existing = (await node.sender.describe(cut, deadline_us, measure=False)).descriptor
            if existing.start == cut and (mergeable or not existing.mergeable):
                return
        right_id = await self._new_range_id()
        while True:
            request = api.SplitAt(cut, right_id, mergeable)
            response = await node.sender.send(cut, request, deadline_us)
            if isinstance(response, api.Ok):
                return
            if not isinstance(response, api.Moved):
                raise UnavailableError(f"unexpected response to a split request: {type(response).__name__}")
            if any(right_id <= descriptor.merged_id_max for descriptor in response.descriptors):
                right_id = await self._new_range_id()

    async def _new_range_id(self) -> RangeId:
        """Allocate a range id above all known ones: the counter may have lost commits in a recovery (G13)."""
        lowest = max(self._node.sender.cache.range_id_max + 1, self._node.options.first_counters.range_id)
        return RangeId(await take_number(self._node, NEXT_RANGE_KEY, lowest))


def _mixes_system_data_and_tables(state: RangeState) -> bool:
    return state.descriptor.start < TABLES < state.descriptor.end


def _weight(summary: Summary) -> int:
    old_bytes = min(summary.old_bytes, summary.size_bytes)
    return summary.size_bytes - old_bytes + old_bytes // OLD_VERSION_DISCOUNT
