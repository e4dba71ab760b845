"""Replica GC: deletes local replicas that never learned that they were removed from their range, or merged away (G5).

A replica is suspected if it has no leader for a while, is frozen, is missing from a newer descriptor, or overlaps an
incoming snapshot. None of these is proof. So the leaseholder of the replica's start key is asked, and the replica is
destroyed only if its answer confirms the removal.
"""

from __future__ import annotations

from typing import Final

from txndb.cluster.replicas.role import HoldingNode
from txndb.cluster.replicas.store import Slot
from txndb.exceptions import TxndbError, log_if_internal
from txndb.primitives.ids import RangeId
from txndb.ranges import api
from txndb.ranges.descriptor import RangeDescriptor
from txndb.ranges.state import RangeState

LEADERLESS_US: Final = 3_000_000
CHECK_TIMEOUT_US: Final = 3_000_000
CHECKS_MAX: Final = 8


class ReplicaGC:
    """Finds and destroys the obsolete replicas of one node."""

    def __init__(self, node: HoldingNode) -> None:
        self._node = node
        self._suspects: dict[RangeId, None] = {}
        self._checking: set[RangeId] = set()

    def check_stranded(self) -> None:
        """Check whether frozen or leaderless replicas are obsolete."""
        now_us = self._node.env.time.monotonic_us()
        for replica in self._node.store.active.replicas():
            frozen = replica.state is not None and replica.state.freeze is not None
            is_leaderless = replica.raft.leaderless_us(now_us) > LEADERLESS_US
            if frozen or is_leaderless:
                self._suspects[replica.range_id] = None
            if is_leaderless and replica.raft.uninitialized:
                # It cannot campaign, and can only ask for a snapshot in its answer to a heartbeat.
                replica.wake_leader()
                self._node.store.process_outputs(replica)
        self._check_suspects()

    def on_descriptor(self, descriptor: RangeDescriptor) -> None:
        """Suspect the local replica if a descriptor from a peer has removed it."""
        slot = self._node.store.slots.get(descriptor.range_id)
        if slot is not None and descriptor.has_removed(slot.replica.replica_id):
            self.suspect(descriptor.range_id)

    def suspect(self, range_id: RangeId) -> None:
        """Schedule a check of whether the local replica of a range is obsolete."""
        self._suspects[range_id] = None
        self._check_suspects()

    def pending_merge_of(self, state: RangeState) -> Slot | None:
        """Return a frozen range's left neighbour on this node, if it has yet to apply the merge or its refusal."""
        if state.freeze is None:
            return None
        left = self._node.store.slots.get(state.freeze.left.range_id)
        if left is None or left.replica.state is None:
            return None
        return left if left.replica.state.descriptor == state.freeze.left else None

    def _check_suspects(self) -> None:
        while self._suspects and len(self._checking) < CHECKS_MAX:
            range_id = next(iter(self._suspects))
            del self._suspects[range_id]
            slot = self._node.store.slots.get(range_id)
            if (
                slot is not None
                and range_id not in self._checking
                and (last_descriptor := self._last_descriptor(slot))
            ):
                self._checking.add(range_id)
                self._node.spawn(self._destroy_if_removed(slot, last_descriptor), f"stray r{range_id}")

    def _last_descriptor(self, slot: Slot) -> RangeDescriptor | None:
        """Return the last known descriptor. For a replica that never had a state, it comes from the range cache."""
        range_id = slot.replica.range_id
        return self._node.store.lifecycle.last_descriptor_of(range_id) or self._node.sender.cache.of_range(
            range_id
        )

    async def _destroy_if_removed(self, slot: Slot, last_descriptor: RangeDescriptor) -> None:
        try:
            if await self._is_removed(slot, last_descriptor):
                state = slot.replica.state
                if state is None or self.pending_merge_of(state) is None:
                    self._node.store.lifecycle.destroy(slot)
        except TxndbError as error:
            log_if_internal(error)
            self._node.store.wake_queue.hurry(slot)  # a quiescent replica would never be checked again
        finally:
            self._checking.discard(last_descriptor.range_id)
        self._check_suspects()

    async def _is_removed(self, slot: Slot, last_descriptor: RangeDescriptor) -> bool:
        sender = self._node.sender
        answer: api.Description = await sender.describe(
            last_descriptor.start, sender.deadline_us(CHECK_TIMEOUT_US), measure=False
        )
        if answer.descriptor.range_id == last_descriptor.range_id:
            return answer.descriptor.has_removed(slot.replica.replica_id)
        return answer.descriptor.has_merged(last_descriptor)
