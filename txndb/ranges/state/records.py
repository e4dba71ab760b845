"""The records that a range stores in the engine. The order of their fields is the stored format."""

from __future__ import annotations

import msgspec

from txndb.primitives.ids import TIMESTAMP_MAX, AttemptId, ReplicaId, Timestamp
from txndb.ranges.api import TxnMeta, Write
from txndb.ranges.command import FreezeCommand
from txndb.ranges.descriptor import RangeDescriptor
from txndb.ranges.lock_epochs import NO_EPOCHS, LockEpochs

UNBOUNDED = TIMESTAMP_MAX
"""The lower bound on the commit timestamp of a large transaction that is still preparing its writes.

It is the highest timestamp, so no reader waits for those writes. Records from before cluster version 9 use 2^63 - 1,
which means the same until 2041, and afterwards only makes readers wait.
"""
OLD_UNBOUNDED = 2**63 - 1


class OutcomeRecord(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Records whether a transaction attempt committed, and at which timestamp. It is stored under the anchor key.

    It lists the participants until all of them have resolved their prepared writes (rule M5).
    """

    status: int
    at: Timestamp
    participants: list[bytes]


class PrepareRecord(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A transaction's prepared writes in one range. They are not visible, and every new leader locks them (rule L1)."""

    txn: TxnMeta
    bound: Timestamp
    anchor: bytes
    writes: list[Write]


class ListingPrepareRecord(PrepareRecord, frozen=True, array_like=True, gc=False):
    """A prepare record that also lists all keys of a parallel commit, in the range that records its outcome (rule M8).

    It is a separate class so that other prepare records omit the field, and replicas of different releases store the
    same bytes.
    """

    listed_keys: list[bytes] = []


class CarryingPrepareRecord(ListingPrepareRecord, frozen=True, array_like=True, gc=False):
    """A prepare record that also holds locks on the existence keys of its writes, each with its mode (rule M8).

    Every new leader takes these locks too.
    """

    carried_locks: list[tuple[bytes, int]] = []


class DecisionRecord(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Marks a committed transaction whose participants may not all have resolved their prepared writes.

    It is kept in addition to the `OutcomeRecord` until a `Forget` request removes it (rule M5).
    """

    attempt: AttemptId
    anchor: bytes
    at: Timestamp
    participants: list[bytes]


class Applied(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The last applied log entry and the highest written timestamp. They are stored with every batch of entries."""

    index: int
    term: int
    max_applied_ts: Timestamp


class RangeSettings(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The rarely changing part of a range's state: the descriptor and the thresholds."""

    descriptor: RangeDescriptor
    outcome_gc_ts: Timestamp
    gc_threshold: Timestamp
    closed_ts: Timestamp = Timestamp(0)
    freeze: FreezeCommand | None = None
    lock_epochs: LockEpochs = NO_EPOCHS

    def stored_fields(self) -> tuple[object, ...]:
        """Return what to encode. In epoch 0, that is the same as in releases before cluster version 18."""
        fields = msgspec.structs.astuple(self)
        return fields if self.lock_epochs.current else fields[:-1]


class UninitializedMarker(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Stored instead of a replica's state to say that the replica is uninitialized."""

    replica_id: ReplicaId
    partial: RangeDescriptor | None = None
    """Set while a Raft snapshot is being received: the descriptor in whose spans incomplete data may lie (G8)."""
    merged_away: bool = False
    """The range was merged into its left neighbour, and its tombstone is still to be written (P3)."""
    former: RangeDescriptor | None = None
    """The descriptor of the deleted state, by which replica GC checks whether the range still exists (G5)."""


encode_record = msgspec.msgpack.Encoder().encode
read_outcome = msgspec.msgpack.Decoder(OutcomeRecord).decode
read_prepare = msgspec.msgpack.Decoder(CarryingPrepareRecord).decode
read_decision = msgspec.msgpack.Decoder(DecisionRecord).decode
read_applied = msgspec.msgpack.Decoder(Applied).decode
read_settings = msgspec.msgpack.Decoder(RangeSettings).decode
