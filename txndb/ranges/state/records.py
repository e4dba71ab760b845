"""The records that a range stores in the engine. The order of their fields is the stored format."""

from __future__ import annotations

import msgspec

from txndb.ids import TIMESTAMP_MAX, AttemptId, ReplicaId, Timestamp
from txndb.ranges.api import TxnMeta, Write
from txndb.ranges.command import FreezeCommand
from txndb.ranges.descriptor import RangeDescriptor

UNBOUNDED = TIMESTAMP_MAX
"""The bound of writes that are staged: no reader waits for them. Records from before cluster version 9 have
2^63 - 1, which means the same until 2041, and afterwards only makes readers wait."""


class OutcomeRecord(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The outcome of an attempt, in its anchor's range. It lists the participants until all have resolved (rule M5)."""

    status: int
    at: Timestamp
    participants: list[bytes]


class PrepareRecord(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A participant's undecided writes. They are not visible, and every leader locks them exclusively (rule L1)."""

    txn: TxnMeta
    bound: Timestamp
    anchor: bytes
    writes: list[Write]


class ListingPrepareRecord(PrepareRecord, frozen=True, array_like=True, gc=False):
    """The anchor's record of a parallel commit (rule M8). Other records lack the field, so that replicas of different
    releases store the same bytes."""

    listed_keys: list[bytes] = []


class DecisionRecord(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A decision whose participants have not all resolved; kept beside its outcome until `Forget` (rule M5)."""

    attempt: AttemptId
    anchor: bytes
    at: Timestamp
    participants: list[bytes]


class Applied(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The part of a range's state that every engine batch writes."""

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


class UninitializedMarker(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Takes the place of a replica's state in the engine. Since cluster version 3."""

    replica_id: ReplicaId
    partial: RangeDescriptor | None = None
    """Chunks of a snapshot may lie in this descriptor's spans (G8)."""
    merged_away: bool = False
    """The range was merged into its left neighbour, and its tombstone is still to be written (P3)."""
    former: RangeDescriptor | None = None
    """The descriptor of the deleted state, by which replica GC checks whether the range still exists (G5)."""


encode_record = msgspec.msgpack.Encoder().encode
read_outcome = msgspec.msgpack.Decoder(OutcomeRecord).decode
read_prepare = msgspec.msgpack.Decoder(ListingPrepareRecord).decode
read_decision = msgspec.msgpack.Decoder(DecisionRecord).decode
read_applied = msgspec.msgpack.Decoder(Applied).decode
read_settings = msgspec.msgpack.Decoder(RangeSettings).decode
