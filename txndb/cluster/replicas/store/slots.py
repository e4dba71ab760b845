"""Tracks the replicas of a store, and the key spans that each occupies in the storage engine."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from itertools import takewhile

from sortedcontainers import SortedDict

from txndb.cluster.replicas.snapshots import IncomingSnapshot
from txndb.encoding.keys import KEY_MIN
from txndb.exceptions import InternalError
from txndb.primitives.ids import RangeId
from txndb.raft.types import Ready
from txndb.ranges.descriptor import RangeDescriptor
from txndb.ranges.replica import Replica
from txndb.ranges.state import RangeState
from txndb.storage.raftlog import ReplicaLog


class Slot:
    """A replica, its log, and the store's bookkeeping for it.

    A snapshot passes through three fields. A large one is `partial` from its first written chunk. Any snapshot is
    `incoming` once it is complete, and then `installing` once the flush loop has taken the Ready that announces it.
    """

    __slots__ = (
        "_snapshot_ended",
        "early_appends",
        "gone",
        "idle",
        "incoming",
        "installing",
        "log",
        "marked",
        "outstanding",
        "partial",
        "replica",
        "timer",
        "timer_due_s",
    )

    def __init__(self, replica: Replica, log: ReplicaLog) -> None:
        self.replica = replica
        self.log = log
        self.gone = False
        """Whether the replica was destroyed, or replaced by the right half of a split."""
        self.early_appends = 0
        """The number of Raft appends that arrived for this range before this node applied the split that creates it."""

        self.marked = False
        """Whether the slot is in the flush loop's queue."""
        self.outstanding: Ready | None = None
        """The Ready that the flush loop has taken and not yet finished."""
        self.idle: asyncio.Future[None] | None = None
        """Completes when the outstanding Ready is finished."""

        self.timer: asyncio.Handle | None = None
        self.timer_due_s = 0.0
        """When `timer` is due. It is stored here because uvloop's handle for an immediate timer does not report it."""

        self.partial: RangeDescriptor | None = None
        """The descriptor of a large snapshot whose chunks are being written to the engine as they arrive."""
        self.incoming: IncomingSnapshot | None = None
        """A received snapshot that Raft has accepted."""
        self.installing: RangeDescriptor | None = None
        """The descriptor of a snapshot that is in the engine, or about to be, but not yet in `replica.state`."""
        self._snapshot_ended: asyncio.Future[None] | None = None

    @property
    def is_replaced(self) -> bool:
        """Whether a complete snapshot is about to replace the replica's state."""
        return self.incoming is not None or self.installing is not None

    def claims(self) -> list[RangeDescriptor]:
        """Return the descriptors of all key spans that the replica occupies in the engine, or will once a snapshot is
        installed.
        """
        state = self.replica.state
        applied = None if state is None else state.descriptor
        incoming = None if self.incoming is None else self.incoming.descriptor
        return [claim for claim in (applied, incoming, self.installing, self.partial) if claim is not None]

    def begin_install(self) -> IncomingSnapshot:
        """Record that the incoming snapshot is being installed, and return it."""
        incoming = self.incoming
        if incoming is None:
            raise InternalError(
                f"Raft accepted a snapshot of range {self.replica.range_id} that was not received"
            )
        self.incoming = None
        self.installing = incoming.descriptor
        return incoming

    def end_snapshot(self) -> None:
        """Forget the snapshot, because it is installed or the replica is being destroyed."""
        self.partial = None
        self.incoming = None
        self.installing = None
        if self._snapshot_ended is not None:
            self._snapshot_ended.set_result(None)
            self._snapshot_ended = None

    async def wait_for_snapshot(self) -> None:
        """Wait until no complete snapshot is about to replace the replica's state."""
        while self.is_replaced:
            if self._snapshot_ended is None:
                self._snapshot_ended = asyncio.get_running_loop().create_future()
            await asyncio.shield(self._snapshot_ended)

    async def wait_until_idle(self) -> None:
        """Wait until no Ready is outstanding. Only one task at a time may call this."""
        while self.outstanding is not None and not self.gone:
            self.idle = asyncio.get_running_loop().create_future()
            await self.idle


class ReplicaTable:
    """The replicas of a store, including those that are being created or destroyed."""

    def __init__(self) -> None:
        self.slots: dict[RangeId, Slot] = {}
        self.unsynced_halves: dict[RangeId, RangeDescriptor] = {}
        """The right halves of splits whose state is in the engine, but not yet synced."""
        self.being_destroyed: dict[RangeId, list[RangeDescriptor]] = {}
        """The ranges whose replicas are being destroyed, each with the key spans that stay reserved until its data is
        deleted.
        """
        self._by_start: SortedDict[bytes, Slot] = SortedDict()
        """The initialized replicas, by their start keys."""
        self._receiving: dict[Slot, None] = {}
        """Contains at least the replicas that claim the keys of a snapshot."""

    def note_state(self, slot: Slot) -> None:
        """Index a replica that has got its state. Its start key never changes."""
        if slot.replica.state is not None:
            self._by_start[slot.replica.state.descriptor.start] = slot

    def forget_state(self, slot: Slot) -> None:
        """Remove a replica from the index, before it loses its state."""
        state = slot.replica.state
        if state is not None and self._by_start.get(state.descriptor.start) is slot:
            del self._by_start[state.descriptor.start]

    def note_snapshot(self, slot: Slot) -> None:
        """Note a replica that is about to claim the keys of a snapshot."""
        self._receiving = dict.fromkeys([*self.receiving(), slot])

    def receiving(self) -> list[Slot]:
        """Return the replicas that claim the keys of a snapshot."""
        return [slot for slot in self._receiving if not slot.gone and (slot.partial or slot.is_replaced)]

    def overlapping(self, start: bytes, end: bytes) -> list[Slot]:
        """Return the initialized replicas that hold keys of a span, in key order."""
        first = next(self._by_start.irange(maximum=start, reverse=True), start)
        slots = (self._by_start[key] for key in self._by_start.irange(first, end, inclusive=(True, False)))
        return [slot for slot in slots if slot.replica.state and slot.replica.state.descriptor.end > start]

    def states_from(self, key: bytes) -> Iterator[RangeState]:
        """Yield the states of the replicas that end after `key`, in key order."""
        first = next(self._by_start.irange(maximum=key, reverse=True), key)
        for start in self._by_start.irange(first):
            state = self._by_start[start].replica.state
            if state is not None and state.descriptor.end > key:
                yield state

    def states_around(self, key: bytes) -> Iterator[RangeState]:
        """Like `states_from`, but go on with the replicas before `key`."""
        yield from self.states_from(key)
        yield from takewhile(lambda state: state.descriptor.end <= key, self.states_from(KEY_MIN))

    def is_claimed_by_other(self, slot: Slot, descriptor: RangeDescriptor) -> bool:
        """Return whether another replica on this node occupies any of the descriptor's keys (invariant 4)."""
        others = [*self.overlapping(descriptor.start, descriptor.end), *self.receiving()]
        claims = [claim for other in others if other is not slot for claim in other.claims()]
        claims += self.unsynced_halves.values()
        for remaining in self.being_destroyed.values():
            claims += remaining
        return any(descriptor.overlaps(claim) for claim in claims)

    def validate(self) -> None:
        """Raise `InternalError` unless the indexes agree with the replicas."""
        slots = self.slots.values()
        starts = {slot.replica.state.descriptor.start: slot for slot in slots if slot.replica.state}
        if starts != dict(self._by_start):
            raise InternalError("the index of the replicas' start keys is out of date")
        if {slot for slot in slots if slot.partial or slot.is_replaced} != set(self.receiving()):
            raise InternalError("the list of the replicas that receive snapshots is out of date")
