"""Creates and deletes a replica's state in the engine."""

from __future__ import annotations

import msgspec
from msgspec.structs import replace

from txndb.primitives.ids import RangeId, ReplicaId, Timestamp
from txndb.ranges import keys
from txndb.ranges.descriptor import RangeDescriptor
from txndb.ranges.lock_epochs import NO_EPOCHS, LockEpochs
from txndb.ranges.state.records import (
    Applied,
    RangeSettings,
    UninitializedMarker,
    encode_record,
    read_settings,
)
from txndb.storage.engine import WriteBatch
from txndb.storage.versioned import VersionedEngine

RAFT_INITIAL_INDEX = 10
"""A new range's log begins after this index, so that a fresh replica always needs a snapshot."""
RAFT_INITIAL_TERM = 5


def bootstrap_batch(
    batch: WriteBatch,
    descriptor: RangeDescriptor,
    replica_id: ReplicaId,
    max_applied_ts: Timestamp,
    lock_epochs: LockEpochs = NO_EPOCHS,
) -> None:
    """Add a brand-new range's state to a batch (bootstrap)."""
    batch.put(
        keys.settings_key(descriptor.range_id),
        encode_record(
            RangeSettings(descriptor, Timestamp(0), Timestamp(0), lock_epochs=lock_epochs).stored_fields()
        ),
    )
    applied = Applied(RAFT_INITIAL_INDEX, RAFT_INITIAL_TERM, max_applied_ts)
    batch.put(keys.applied_key(descriptor.range_id), encode_record(applied))
    batch.put(keys.replica_key(descriptor.range_id), replica_id.to_bytes(8, "big"))


def delete_records(batch: WriteBatch, descriptor: RangeDescriptor) -> None:
    """Add to `batch` the deletion of a range's rows and transaction records."""
    for start, end in keys.replicated_spans(descriptor):
        batch.delete_range(start, end)


def delete_state(batch: WriteBatch, engine: VersionedEngine, range_id: RangeId) -> None:
    """Delete whatever the engine holds of a range, including a partial snapshot."""
    settings = engine.get(keys.settings_key(range_id))
    marker = read_marker(engine, range_id)
    if settings is not None:
        delete_records(batch, read_settings(settings).descriptor)
    if marker is not None and marker.partial is not None:
        delete_records(batch, marker.partial)
        put_marker(batch, range_id, replace(marker, partial=None))
    for key in keys.state_keys(range_id):
        batch.delete(key)
    for key, _ in engine.iterate(*keys.pending_ingest_span(range_id)):
        batch.delete(key)


def put_marker(batch: WriteBatch, range_id: RangeId, marker: UninitializedMarker) -> None:
    """Replace a replica's state keys with a marker that says that it is uninitialized."""
    for key in keys.state_keys(range_id):
        batch.delete(key)
    batch.put(keys.marker_key(range_id), encode_record(marker))


def read_marker(engine: VersionedEngine, range_id: RangeId) -> UninitializedMarker | None:
    """Return the marker that `put_marker` wrote, if any."""
    value = engine.get(keys.marker_key(range_id))
    return None if value is None else msgspec.msgpack.decode(value, type=UninitializedMarker)
