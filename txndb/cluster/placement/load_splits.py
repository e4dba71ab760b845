"""Splits for placement: at the boundaries of zones, and at keys that divide a busy range's load (rule N10)."""

from __future__ import annotations

import asyncio
from bisect import bisect_right
from enum import StrEnum
from typing import Final

from txndb.cluster.placement.store_pool import StorePool, levels_of
from txndb.cluster.role import NodeRole
from txndb.encoding.keys import TABLES
from txndb.primitives.ids import RangeId
from txndb.ranges.leaseholder import Leaseholder
from txndb.ranges.replica import Replica

SAMPLING_S = 10.0
"""A range must stay busy this long to be split."""
SPLIT_US_MIN: Final = 30_000
"""A range is split if its lease takes more processor time per second than this, and more than a node's fair share."""
PIECES_PER_NODE: Final = 2
"""Its pieces are then so small that this many make up a node's share."""
PIECES_MAX: Final = 32
PIECE_US_MIN: Final = 2_500
SATURATING_US: Final = 150_000
"""A range whose measured steps take this much keeps its node busy. Messages and the log cost about twice as much."""
ADVICE: Final = (
    "keeps its node busy and cannot be split, because its commits would span both halves or its load lies on few "
    "keys. If transactions each serve one tenant, co-locate their tables with CREATE TABLESPACE"
)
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

    def __init__(self, node: NodeRole, store_pool: StorePool) -> None:
        self._node = node
        self._store_pool = store_pool
        self.splitting: dict[RangeId, SplitReason] = {}
        """The ranges being split, each with the reason."""

    def split_due(self) -> None:
        """Start splitting the ranges that are busy or cross a zone boundary."""
        node = self._node
        now_us = self._node.env.time.monotonic_us()
        boundaries = node.policy.boundaries()
        for replica in node.store.active.leaders():
            holder = replica.leaseholder
            if holder is None:
                continue
            descriptor = holder.state.descriptor
            load = holder.meter.read(now_us)
            holder.meter.is_indivisible &= _whole_us(replica) > SATURATING_US // 2
            if load and (not is_cold(node, load) or replica.lease_us > PIECE_US_MIN // 2):
                holder.meter.warm_us = now_us
            position = bisect_right(boundaries, descriptor.start)
            boundary = (
                boundaries[position]
                if position < len(boundaries) and boundaries[position] < descriptor.end
                else None
            )
            if descriptor.range_id not in self.splitting and (boundary or self._piece_count(replica) > 1):
                self.splitting[descriptor.range_id] = SplitReason.ZONE if boundary else SplitReason.LOAD
                node.spawn(self._split_range(replica, holder, boundary), f"split r{descriptor.range_id}")

    def _piece_count(self, replica: Replica) -> int:
        """Return into how many pieces a range should be split for its load."""
        node = self._node
        load_max = node.policy.settings.range_split_load
        if not load_max or not node.live_peers or replica.leaseholder is None:
            return 1  # A single node has no peer to take a piece.
        meter = replica.leaseholder.meter
        lease_us = replica.lease_us
        count = 2 if meter.load > load_max else 1
        # The work of one gateway's clients is bound to that node, and more ranges would add to it.
        has_one_gateway = meter.demand.main_gateway is not None
        if lease_us < SPLIT_US_MIN or has_one_gateway:
            return count
        share_us = max(1, levels_of(self._store_pool.views())[0].mean_us)
        if lease_us <= share_us:
            return count
        return min(PIECES_PER_NODE * lease_us // share_us, lease_us // PIECE_US_MIN, PIECES_MAX)

    async def _split_range(self, replica: Replica, holder: Leaseholder, boundary: bytes | None) -> None:
        range_id = holder.state.range_id
        try:
            split_keys = [boundary] if boundary else await self._find_split_keys(replica, holder)
            # From right to left, each split is one of this range, so none waits for a new range's election.
            for split_key in reversed(split_keys):
                if not holder.serving or holder.has_long_transaction():
                    return
                await self._node.split_queue.split(split_key, mergeable=True)
                holder.meter.load //= 2
                self._node.env.event(f"split range {range_id} (reason: {self.splitting[range_id]})")
        finally:
            del self.splitting[range_id]

    async def _find_split_keys(self, replica: Replica, holder: Leaseholder) -> list[bytes]:
        has_other_nodes = len(self._node.live_peers) >= len(holder.state.descriptor.replicas)
        holder.meter.begin_sampling(divides_batches=has_other_nodes)
        await asyncio.sleep(SAMPLING_S)
        piece_count = self._piece_count(replica)
        split_keys = [key for key in holder.meter.cuts(piece_count if has_other_nodes else 2) if key > TABLES]
        if piece_count == 1:
            return []
        if not split_keys and _whole_us(replica) > SATURATING_US and not holder.meter.is_indivisible:
            holder.meter.is_indivisible = True
            self._node.env.event(f"range {replica.range_id} {ADVICE}")
        # If every node has a replica, a split relieves no node of the log, and makes batches smaller.
        has_many_requests = holder.meter.load > self._node.policy.settings.range_split_load
        return split_keys if has_other_nodes or has_many_requests else []


def _whole_us(replica: Replica) -> int:
    return replica.lease_us + replica.replica_time.rate_us
