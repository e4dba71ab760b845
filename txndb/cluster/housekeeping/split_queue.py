"""Splits ranges that have outgrown their maximum size, or that hold both system data and tables.

A range's *size* is the total length of its keys and values, as a Raft snapshot carries them, not their space on disk.
The decision to split uses its *weight*: the size with old row versions discounted. A split makes batches smaller and
commits span more ranges, and a small table should not incur that cost just because it is updated often.

Ranges are measured by a scan, in small steps and one after the other, and a size is cached until enough new data has
been written. A range that grows by bulk loads needs no further scan (`txndb.ranges.sizes`).

Every range is due for measurement when its replica is loaded. That is how the queue finds a range of an earlier release
that holds both system data and tables.
"""

from __future__ import annotations

import asyncio
from itertools import pairwise
from typing import Final

from txndb.cluster import compat
from txndb.cluster.housekeeping.compat import VoterAdder
from txndb.cluster.members.membership import NEXT_RANGE_KEY, take_number
from txndb.cluster.replicas.store import Slot
from txndb.cluster.role import NodeRole
from txndb.encoding.keys import META_END, TABLES, decode_data_key, table_prefix
from txndb.errors import UnavailableError
from txndb.primitives.ids import RangeId
from txndb.ranges import api
from txndb.ranges.replica import Replica
from txndb.ranges.sizes import UNKNOWN, SizeSketch
from txndb.ranges.state import RangeState
from txndb.releases.versions import Since
from txndb.resources.limits import RANGE_BYTES_SPLIT

STEP_PAIRS: Final = 4_096
STEP_BYTES: Final = 1024 * 1024
"""How many bytes a size measurement scans before it yields to the event loop."""
STEP_PAUSE_S: Final = 0.01
WAITING_BYTES_MAX: Final = 2 * RANGE_BYTES_SPLIT
"""A split waits for long-running transactions only until the range has grown this far beyond being due for
measurement.
"""
MARKS: Final = 16
"""The number of candidate split keys within the maximum size of a range."""
OLD_VERSION_DISCOUNT: Final = 8
"""When deciding whether to split a range, the size of each old row version is divided by this."""


class SplitQueue:
    """Measures and splits the ranges that one node leads."""

    def __init__(self, node: NodeRole) -> None:
        self._node = node
        self._last_policy = node.policy
        self._measuring = False
        self._separating = asyncio.Lock()
        self._voter_adder = VoterAdder(node)

    def turn(self) -> None:
        """Start measuring the ranges that have grown. In an old cluster, also add a missing replica."""
        if not self._measuring and self._due():
            self._measuring = True
            self._node.spawn(self._measure_all(), "sizes")
        self._voter_adder.add_next_voter()

    async def _measure_all(self) -> None:
        try:
            while due := self._due():
                for replica in due:
                    if self._is_due(replica) and replica.state is not None:
                        await self.check_size(replica.state)
        finally:
            self._measuring = False

    def _due(self) -> list[Replica]:
        return [replica for replica in self._node.store.active.leaders() if self._is_due(replica)]

    def _is_due(self, replica: Replica) -> bool:
        has_grown = replica.state is not None and replica.state.unmeasured_bytes >= 0
        return has_grown and replica.is_serving and self._may_split(replica)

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
                state.unmeasured_bytes = 0
        self._last_policy = policy

    def _slots_with_other_zones(self) -> list[Slot]:
        old, new = self._last_policy, self._node.policy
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

    async def check_size(self, state: RangeState) -> None:
        """Measure a range, and split it if it is too large. Its halves are then measured again."""
        if _mixes_system_data_and_tables(state):
            await self.separate_system_data()
            return
        bytes_max = self._bytes_max(state)
        above = max(state.descriptor.start, META_END)
        cut: bytes | None
        if (estimate := state.sketch.estimate(bytes_max, above)) is not None:
            weight, cut = estimate
            size = weight
        else:
            size, weight, cut = await self._measure(state, bytes_max)
        if weight > bytes_max and cut is not None:
            await self.split(cut, mergeable=True)
            return
        # A single row with too many versions cannot be split, so it is not scanned again until it has doubled.
        headroom_bytes = size if weight > bytes_max else max(bytes_max - weight, max(size, bytes_max) // 8)
        state.measured_bytes = size
        state.size_bytes = size
        state.unmeasured_bytes = -headroom_bytes

    async def _measure(self, state: RangeState, bytes_max: int) -> tuple[int, int, bytes | None]:
        """Scan a range, and return its size, its weight (old versions discounted) and the user key nearest to its
        middle.

        The scan stops early once the weight exceeds twice `bytes_max`. The key never separates the versions of one row,
        and never splits the meta index.
        """
        above = max(state.descriptor.start, META_END)
        marks: list[tuple[int, bytes]] = []
        descriptor = state.descriptor
        sketch = SizeSketch()
        state.sketch = sketch  # it records the writes made during the scan
        discount = compat.limit_split_discount(self._node.version_in_use, OLD_VERSION_DISCOUNT)
        size = 0
        weight = 0
        mark_at = bytes_max // MARKS
        pause_at = STEP_BYTES
        row = b""
        for count, (key, value) in enumerate(self._node.engine.iterate(*state.spans()[-1]), 1):
            if weight >= mark_at:
                user_key = decode_data_key(key)[0]
                if user_key > above:
                    above = user_key
                    marks.append((weight, user_key))
                    mark_at = (len(marks) + 1) * bytes_max // MARKS
                    if weight > 2 * bytes_max:
                        break
            size += (pair_bytes := len(key) + len(value))
            weight += pair_bytes // discount if row == (row := key[:-8]) else pair_bytes
            if size > pause_at or not count % STEP_PAIRS:
                pause_at = size + STEP_BYTES
                await asyncio.sleep(STEP_PAUSE_S)
        if weight <= 2 * bytes_max and state.descriptor.end == descriptor.end:
            sketch.unplaced_bytes += size - UNKNOWN
            for (start_weight, key), (end_weight, _) in pairwise(
                [(0, descriptor.start), *marks, (weight, b"")]
            ):
                sketch.place(key, end_weight - start_weight)
        nearest = min(marks, key=lambda mark: abs(mark[0] - weight // 2), default=None)
        return size, weight, nearest[1] if nearest is not None else None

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
            request = api.SplitAt(cut, right_id, mergeable and node.version_in_use >= Since.PLACEMENT)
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
