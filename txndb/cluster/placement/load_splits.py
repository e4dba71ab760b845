"""Splits for placement: at the boundaries of zones, and at the key that halves a busy range's load."""

from __future__ import annotations

import asyncio
from bisect import bisect_right
from enum import StrEnum
from typing import Final

from txndb.cluster.role import NodeRole
from txndb.encoding.keys import TABLES
from txndb.primitives.ids import RangeId
from txndb.ranges.leaseholder import Leaseholder
from txndb.ranges.replica import Replica

SAMPLING_S = 10.0
"""A range must stay busy this long to be split."""
COLD_SHARE: Final = 10
"""A range is cold if its load is at most `range_split_load` divided by this."""
COLD_LOAD_MAX: Final = 150


class SplitReason(StrEnum):
    """Why a range is split, other than for its size."""

    ZONE = "zone"
    LOAD = "load"


def is_cold(node: NodeRole, load: int) -> bool:
    """Whether a range's load is so far below the threshold for load-based splits that it may be merged."""
    split_load = node.policy.settings.range_split_load
    return load <= (split_load // COLD_SHARE if split_load else COLD_LOAD_MAX)


class LoadSplitter:
    """Splits the ranges that one node leads by load and at zone boundaries."""

    def __init__(self, node: NodeRole) -> None:
        self._node = node
        self.splitting: dict[RangeId, SplitReason] = {}
        """The ranges being split, each with the reason."""

    def on_time(self, leaders: list[Replica]) -> None:
        """Start splitting the ranges that are busy or cross a zone boundary. Called about once a second."""
        node = self._node
        now_us = self._node.env.time.monotonic_us()
        boundaries = node.policy.boundaries()
        load_max = node.policy.settings.range_split_load
        for replica in leaders:
            holder = replica.leaseholder
            if holder is None:
                continue
            descriptor = holder.state.descriptor
            load = holder.meter.read(now_us)
            if load and not is_cold(node, load):
                holder.meter.warm_us = now_us
            position = bisect_right(boundaries, descriptor.start)
            boundary = (
                boundaries[position]
                if position < len(boundaries) and boundaries[position] < descriptor.end
                else None
            )
            busy = 0 < load_max < load and bool(node.live_peers)  # a single node has no peer to take a half
            if (boundary or busy) and descriptor.range_id not in self.splitting:
                self.splitting[descriptor.range_id] = SplitReason.ZONE if boundary else SplitReason.LOAD
                node.spawn(self._split_range(holder, boundary), f"split r{descriptor.range_id}")

    async def _split_range(self, holder: Leaseholder, boundary: bytes | None) -> None:
        range_id = holder.state.range_id
        try:
            split_key = boundary or await self._find_split_key(holder)
            if split_key is not None and holder.serving and not holder.has_long_transaction():
                await self._node.split_queue.split(split_key, mergeable=True)
                holder.meter.load //= 2
                self._node.env.event(f"split range {range_id} (reason: {self.splitting[range_id]})")
        finally:
            del self.splitting[range_id]

    async def _find_split_key(self, holder: Leaseholder) -> bytes | None:
        has_other_nodes = len(self._node.live_peers) >= len(holder.state.descriptor.replicas)
        holder.meter.begin_sampling(divides_batches=has_other_nodes)
        await asyncio.sleep(SAMPLING_S)
        split_key = holder.meter.cut()
        is_still_busy = 0 < self._node.policy.settings.range_split_load < holder.meter.load
        return split_key if is_still_busy and split_key is not None and split_key > TABLES else None
