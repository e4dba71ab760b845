"""The engine keys of a range's own records (the map of the key space is `txndb.encoding.keys`)."""

from __future__ import annotations

from txndb.encoding.keys import (
    RANGE_LOCAL,
    anchored_key,
    anchored_span,
    data_span,
    decode_anchored_key,
    prefix_end,
    range_key,
    store_key,
)
from txndb.primitives.ids import AttemptId, RangeId, ReplicaId
from txndb.ranges.descriptor import RangeDescriptor, node_of

__all__ = ["prefix_end"]


def settings_key(range_id: RangeId) -> bytes:
    """The key of the rarely changing part of the range's state."""
    return range_key(range_id, b"s")


def withheld_key(range_id: RangeId) -> bytes:
    """The store-local key that exists while the replacement of a lost range must serve no data.

    Its value lists keys outside the range whose tables have lost data too, in MessagePack.
    """
    return store_key(b"withheld" + range_id.to_bytes(8, "big"))


def applied_key(range_id: RangeId) -> bytes:
    """The key of the range state that changes with every batch of applied log entries, such as the applied index."""
    return range_key(range_id, b"a")


def replica_key(range_id: RangeId) -> bytes:
    """The key of this store's replica id (8 bytes), which is not part of a snapshot."""
    return range_key(range_id, b"r")


def marker_key(range_id: RangeId) -> bytes:
    """The key that says why this store has no state for a replica in its Raft log (`state.UninitializedMarker`)."""
    return range_key(range_id, b"x")


def state_keys(range_id: RangeId) -> tuple[bytes, ...]:
    """Return the keys of a replica's settings, applied state and replica id, which `replicated_spans` does
    not cover.
    """
    return settings_key(range_id), applied_key(range_id), replica_key(range_id)


def prepare_prefix(range_id: RangeId) -> bytes:
    """The prefix of all prepare records of a range."""
    return range_key(range_id, b"p")


def prepare_key(range_id: RangeId, attempt: AttemptId, part: int) -> bytes:
    """The key of one part of a prepare record."""
    return range_key(range_id, b"p" + attempt + part.to_bytes(4, "big"))


BOUND_PART = 0xFFFFFFFF
"""The part number of the extra prepare record that holds no writes, only the lowest commit timestamp that `FixBound`
chose after all other parts were prepared.
"""


def decode_prepare_part(key: bytes) -> int:
    """The part number of a prepare record's key."""
    return int.from_bytes(key[-4:], "big")


def decision_prefix(range_id: RangeId) -> bytes:
    """The prefix of a range's records of committed transactions that some participants have yet to resolve."""
    return range_key(range_id, b"d")


def decision_key(range_id: RangeId, attempt: AttemptId) -> bytes:
    """The key of the record of a committed transaction that some participants have yet to resolve."""
    return range_key(range_id, b"d" + attempt)


def pending_ingest_key(range_id: RangeId, index: int) -> bytes:
    """The key of the record of a log entry whose versions this store has yet to write. It is not part of a snapshot."""
    return range_key(range_id, b"i" + index.to_bytes(8, "big"))


def pending_ingest_span(range_id: RangeId) -> tuple[bytes, bytes]:
    prefix = range_key(range_id, b"i")
    return prefix, prefix_end(prefix)


def outcome_key(anchor: bytes, attempt: AttemptId) -> bytes:
    """The key of the record that says whether a transaction attempt committed.

    It is derived from the transaction's anchor key, so that a split keeps the two in the same range (rule R1).
    """
    return anchored_key(anchor, attempt)


def outcome_span(start: bytes, end: bytes) -> tuple[bytes, bytes]:
    """The engine span of all transaction outcome records whose anchor keys lie in [start, end)."""
    return anchored_span(start, end)


def decode_outcome_key(key: bytes) -> tuple[bytes, bytes]:
    """Return the anchor key and the attempt id that `outcome_key` encoded in `key`."""
    return decode_anchored_key(key)


def same_node(a: ReplicaId, b: ReplicaId) -> bool:
    """Whether two replica ids live on one node."""
    return node_of(a) == node_of(b)


def replicated_spans(descriptor: RangeDescriptor) -> list[tuple[bytes, bytes]]:
    """The engine spans that hold a range's replicated records, apart from its settings and applied state."""
    prepares = prepare_prefix(descriptor.range_id)
    decisions = decision_prefix(descriptor.range_id)
    return [
        (prepares, prefix_end(prepares)),
        (decisions, prefix_end(decisions)),
        anchored_span(descriptor.start, descriptor.end),
        data_span(descriptor.start, descriptor.end),
    ]


def range_ids_span() -> tuple[bytes, bytes]:
    """The engine span of all range-local keys, which is scanned at startup to find the store's ranges."""
    return RANGE_LOCAL, prefix_end(RANGE_LOCAL)


def decode_range_id(key: bytes) -> tuple[RangeId, bytes]:
    """(range id, name) of a range-local key."""
    return RangeId(int.from_bytes(key[1:9], "big")), key[9:]
