"""Chooses the replicas that periodic work visits, so that its cost follows the activity and not the number of ranges.

In each round of about a second, that work visits the replicas that are awake or have been since the last round, those
that have work left, such as locks, and the next `BATCH_SIZE` of all others. So a store with few ranges visits them all
each time, and a larger one reaches every idle range in turn.

Only an awake replica can change its role, its configuration or its data. A sum over all replicas therefore stays right
if it is updated for those that `slots` returns.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from txndb.cluster.replicas.store.slots import Slot
from txndb.primitives.ids import RangeId
from txndb.ranges.demand import REQUESTS_MIN
from txndb.ranges.replica import Replica

BATCH_SIZE: Final = 200
NOTICEABLE_US: Final = 500
"""A replica is visited in every round while its work takes more than this much processor time per second."""
TRANSFERS_MAX: Final = 32
"""A node that gives up all its leases has at most this many transfers under way (Z1)."""


class Rotation:
    """Goes through all replicas of a store again and again, a batch at a time."""

    def __init__(self, slots: Mapping[RangeId, Slot]) -> None:
        self._slots = slots
        self._remaining: list[Slot] = []

    def take(self) -> list[Slot]:
        if not self._remaining or len(self._slots) <= BATCH_SIZE:
            self._remaining = list(self._slots.values())[::-1]
        batch = self._remaining[-BATCH_SIZE:]
        del self._remaining[-BATCH_SIZE:]
        return batch[::-1]


class ActiveRanges:
    """The replicas of one store that periodic work must visit."""

    def __init__(self, slots: Mapping[RangeId, Slot]) -> None:
        self._slots = slots
        self.awake: dict[Slot, None] = {}
        """Contains at least the replicas that are not quiescent. Only these are ticked."""
        self.asked: dict[Slot, None] = {}
        """The replicas that have had a request in this round."""
        self._quiesced: dict[Slot, None] = {}
        """The replicas that have left `awake` in this round."""
        self._due: dict[Slot, None] = {}
        """The other replicas that are visited in this round."""
        self._rotation = Rotation(slots)
        self._transfer_rotation = Rotation(slots)

    @property
    def visits_all(self) -> bool:
        """Whether the store is so small that every round visits all its replicas."""
        return len(self._slots) <= BATCH_SIZE

    def on_quiesced(self, slot: Slot) -> None:
        """Stop ticking a replica that is quiescent or gone."""
        del self.awake[slot]
        self._quiesced[slot] = None

    def begin_round(self) -> None:
        """Choose the replicas for the next round. Called about once a second."""
        busy = [slot for slot in self._due | self.asked if not slot.gone and _has_work(slot.replica)]
        self._due = dict.fromkeys([*busy, *self._quiesced, *self._rotation.take()])
        self.asked.clear()
        self._quiesced = {}

    def slots(self) -> list[Slot]:
        """Return the replicas to visit now, which include those that have lately been destroyed."""
        if self.visits_all:
            return list(self._due | self._quiesced | self.awake | dict.fromkeys(self._slots.values()))
        return list(self._due | self._quiesced | self.awake)

    def replicas(self) -> list[Replica]:
        """Return the existing replicas to visit now."""
        return [slot.replica for slot in self.slots() if not slot.gone]

    def leaders(self) -> list[Replica]:
        """Return the serving leaseholders to visit now, in order of range id."""
        return _serving(self.replicas())

    def leaders_in_use(self) -> list[Replica]:
        """Return at least the serving leaseholders that have locks or waiting requests, in order of range id."""
        return _serving([slot.replica for slot in (*self.slots(), *self.asked) if not slot.gone])

    def leases_to_transfer(self) -> Iterator[Replica]:
        """Yield some leaders for a node that gives up all its leases. Call it in each tick, until none is left.

        Those that are in use come first. None is yielded while `TRANSFERS_MAX` transfers are under way.
        """
        under_way = sum(slot.replica.raft.is_transferring for slot in self.awake)
        if under_way >= TRANSFERS_MAX:
            return
        for slot in self.asked | self.awake | dict.fromkeys(self._transfer_rotation.take()):
            replica = slot.replica
            if replica.leaseholder is not None and not replica.raft.is_transferring:
                yield replica
                under_way += replica.raft.is_transferring
                if under_way >= TRANSFERS_MAX:
                    return


def _serving(replicas: list[Replica]) -> list[Replica]:
    leaders = {replica.range_id: replica for replica in replicas if replica.is_serving}
    return [leaders[range_id] for range_id in sorted(leaders)]


def _has_work(replica: Replica) -> bool:
    """Return whether a replica must be visited in the next round too, even if it is quiescent."""
    state = replica.state
    if state is None or state.prepares or state.freeze is not None:
        return True
    if replica.replica_time.rate_us > NOTICEABLE_US:
        return True
    holder = replica.leaseholder
    return holder is not None and bool(
        holder.locks.entries
        or holder.locks.queue
        or state.decisions
        or holder.meter.load
        or holder.meter.requests >= REQUESTS_MIN
        or replica.lease_us > NOTICEABLE_US
        or holder.closed_timestamps.should_advance()
    )
