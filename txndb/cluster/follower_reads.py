"""Follower reads: sends historical reads to the nearest replica, and to the leaseholder if that cannot answer (G15).

A range closes timestamps while it is written, and for a while after a gateway has reported historical reads. So the
first such read of a quiescent range goes to its leaseholder and wakes it, and later ones are served nearby.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from txndb.cluster.role import NodeRole
from txndb.exceptions import UnavailableError
from txndb.primitives.ids import NodeId, RangeId, Timestamp, make_timestamp
from txndb.ranges import api
from txndb.ranges.descriptor import RangeDescriptor
from txndb.ranges.stale import readable_ts
from txndb.txn.routing import raise_refused
from txndb.txn.tracing import RANGES_READ

PAST_US: Final = 2_000_000
"""A read counts as historical from this age on. A more recent timestamp is unlikely to be closed on any replica."""
REMIND_US: Final = 3_000_000
"""How often the leaseholder is reminded to close timestamps during historical reads: the lease may have moved."""
LAG_US: Final = 4_000_000
"""How far `follower_read_timestamp()` lags behind the present, in addition to the clock error.

It leaves time for the leader to close a timestamp, which happens once a second, and for an election or two.
"""


class FollowerReads:
    """Routes the follower reads of one gateway."""

    def __init__(self, node: NodeRole) -> None:
        self._node = node
        self._reminded_us: OrderedDict[RangeId, int] = OrderedDict()
        self.served_count = 0

    async def send(
        self, key: bytes, request: api.SnapshotGet | api.SnapshotScan, deadline_us: int
    ) -> api.Response:
        """Send a read like `Sender.send`, but try the nearest replica first."""
        node = self._node
        descriptor = await node.sender.route(key, deadline_us)
        is_past = request.at < node.clock.earliest() - make_timestamp(PAST_US)
        if is_past:
            self._request_closing(descriptor)
        answer = None
        slot = node.store.slots.get(descriptor.range_id)
        if slot is not None:
            answer = slot.replica.read_closed(request)
        elif is_past and (near := self._nearest(descriptor)):
            with suppress(UnavailableError):
                answer, _ = await node.sender.client.call(near, descriptor.range_id, request, deadline_us)
        if isinstance(answer, api.Values | api.Rows | api.Refused):
            self.served_count += 1
            if (ranges := RANGES_READ.get()) is not None:
                ranges.add(descriptor.range_id)
            return raise_refused(answer)
        return await node.sender.send(key, request, deadline_us)

    def follower_timestamp(self) -> Timestamp:
        """Return a timestamp that every replica in contact with its leader has closed."""
        clock = self._node.clock
        return Timestamp(clock.earliest() - make_timestamp(LAG_US + 2 * clock.error_bound_us))

    async def newest(self, spans: Iterable[tuple[bytes, bytes]]) -> Timestamp:
        """Return the newest timestamp at which followers can serve reads of all these key spans."""
        node = self._node
        at = node.clock.earliest()
        deadline_us = node.sender.deadline_us()
        for start, end in spans:
            while start < end:
                descriptor = await node.sender.route(start, deadline_us)
                self._request_closing(descriptor)
                slot = node.store.slots.get(descriptor.range_id)
                state = slot.replica.state if slot is not None else None
                readable_at = self.follower_timestamp() if state is None else readable_ts(state, start, end)
                at = min(
                    at, readable_at if state is None or readable_at >= state.gc_threshold else Timestamp(0)
                )
                start = descriptor.end
        return at

    def _nearest(self, descriptor: RangeDescriptor) -> NodeId | None:
        """Return the node whose replica of the range shares the most locality tiers with this node.

        Each gateway breaks ties differently, to spread the load.
        """
        node = self._node
        own_tiers = {f"{key}={value}" for key, value in node.options.locality.items()}
        resources = node.store.resources
        avoided = resources.absent | resources.hanging | node.sender.cache.slow_nodes.keys()
        holders = [
            member
            for member in node.all_members()
            if descriptor.replica_on(member.node) and member.node not in avoided
        ]
        offset = (node.node + descriptor.range_id) % max(len(holders), 1)
        rotated = holders[offset:] + holders[:offset]
        nearest = max(
            rotated, key=lambda holder: len(own_tiers.intersection(holder.locality.split(","))), default=None
        )
        return None if nearest is None else nearest.node

    def _request_closing(self, descriptor: RangeDescriptor) -> None:
        node = self._node
        now_us = self._node.env.time.monotonic_us()
        due = now_us - self._reminded_us.get(descriptor.range_id, -REMIND_US) >= REMIND_US
        if due and len(descriptor.replicas) > 1:
            while self._reminded_us and now_us - next(iter(self._reminded_us.values())) >= REMIND_US:
                self._reminded_us.popitem(last=False)
            self._reminded_us[descriptor.range_id] = now_us
            node.spawn(self._ask_to_close(descriptor.start), "closing")

    async def _ask_to_close(self, key: bytes) -> None:
        with suppress(UnavailableError):
            await self._node.sender.send(key, api.Close(key), self._node.sender.deadline_us(REMIND_US))
