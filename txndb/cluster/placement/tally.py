"""Sums up the replicas, leases and load of one node, without visiting its idle ranges."""

from __future__ import annotations

from collections import Counter
from typing import Final, NamedTuple

from txndb.cluster.replicas.store import Slot, Store
from txndb.encoding.keys import decode_group_prefix
from txndb.primitives.ids import RangeId
from txndb.ranges.replica import Replica


class Counts(NamedTuple):
    """What one replica adds to the totals, or those totals."""

    replicas: int = 0
    """Only voters count."""
    receiving: int = 0
    leases: int = 0
    serving: int = 0
    load: int = 0
    lease_us: int = 0
    local_lease_us: int = 0
    replica_us: int = 0
    size_bytes: int = 0
    led_bytes: int = 0


_ABSENT: Final = (0, Counts())


class Tally:
    """The totals of one store. Each replica counts as it was when it was last visited."""

    def __init__(self) -> None:
        self.totals = Counts()
        self.group_replicas = Counter[int]()
        self.group_leases = Counter[int]()
        self.next_sequence_max = 0
        self.range_id_max = 0
        """The most replica ids that a range led here has used, and the highest id of such a range, since the start."""
        self._counted: dict[RangeId, tuple[int, Counts]] = {}
        """For each range, its group and its part of the totals."""

    def update(self, store: Store) -> Counts:
        """Count the active replicas again, and return the totals."""
        now_us = store.clock.source.monotonic_us()
        for slot in store.active.slots():
            range_id = slot.replica.range_id
            present = store.slots.get(range_id)
            before = self._counted.pop(range_id, _ABSENT)
            after = _ABSENT
            if present is not None:
                after = self._counted[range_id] = group_of(present.replica), _count(present, store, now_us)
                self._note_ids(present.replica)
            if after != before:
                self._add(*before, sign=-1)
                self._add(*after, sign=1)
        return self.totals

    def _note_ids(self, replica: Replica) -> None:
        if replica.leaseholder is not None:
            descriptor = replica.leaseholder.state.descriptor
            self.next_sequence_max = max(self.next_sequence_max, descriptor.next_sequence)
            self.range_id_max = max(self.range_id_max, descriptor.range_id)

    def _add(self, group_id: int, counts: Counts, *, sign: int) -> None:
        self.totals = Counts(*[total + sign * part for total, part in zip(self.totals, counts, strict=True)])
        if group_id:
            for by_group, count in (
                (self.group_replicas, counts.replicas),
                (self.group_leases, counts.leases),
            ):
                by_group[group_id] += sign * count
                if not by_group[group_id]:
                    del by_group[group_id]


def _count(slot: Slot, store: Store, now_us: int) -> Counts:
    replica = slot.replica
    config = replica.raft.config
    replica.replica_time.end_period(now_us)
    is_voter = replica.replica_id in config.voters
    size_bytes = 0 if replica.state is None else replica.state.size_bytes
    counts = Counts(
        replicas=int(is_voter),
        receiving=int(not is_voter and (slot.partial is not None or replica.replica_id in config.learners)),
        replica_us=replica.replica_time.rate_us if is_voter else 0,
        size_bytes=size_bytes,
    )
    holder = replica.leaseholder
    if holder is None:
        return counts
    replica.lease_time.end_period(now_us)
    replica.replication_time.end_period(now_us)
    return counts._replace(
        leases=1,
        serving=int(holder.serving),
        load=holder.meter.load,
        lease_us=replica.lease_us,
        local_lease_us=replica.lease_us if holder.meter.demand.main_gateway == store.node else 0,
        led_bytes=size_bytes,
    )


def group_of(replica: Replica) -> int:
    """Return the id of the group in which a range begins, or 0."""
    group = replica.state and decode_group_prefix(replica.state.descriptor.start)
    return group[0] if group else 0
