"""Opening a store: the Raft log, and its reconciliation with the engine (rules P3–P6)."""

from __future__ import annotations

from txndb.cluster.environment import Environment
from txndb.exceptions import CorruptionError
from txndb.primitives.ids import RangeId
from txndb.ranges import keys
from txndb.ranges.state import delete_state, read_applied, read_marker
from txndb.resources.limits import LOG_RESERVE_BYTES, LOG_REWRITE_BYTES_MAX, LOG_SEGMENT_BYTES
from txndb.storage.engine import WriteBatch
from txndb.storage.raftlog import AppliedState, DeleteData, Options, RaftLog, apply_actions, reconcile
from txndb.storage.versioned import VersionedEngine


def open_log(
    env: Environment,
    store_id: bytes,
    *,
    create: bool,
    segment_bytes: int = LOG_SEGMENT_BYTES,
    reserve_bytes: int = LOG_RESERVE_BYTES,
) -> RaftLog:
    """Open or create the log, with segments of `segment_bytes` and a reserve of `reserve_bytes`. This call blocks.

    Raises `StoreError`, `CorruptionError`.
    """

    def rand_bytes(count: int) -> bytes:
        return bytes(env.rand.randrange(256) for _ in range(count))

    options = Options(
        segment_bytes=segment_bytes,
        rewrite_bytes_max=LOG_REWRITE_BYTES_MAX * segment_bytes // LOG_SEGMENT_BYTES,
        reserve_bytes=reserve_bytes,
    )
    return RaftLog.open(env.log_disk, store_id, create=create, rand_bytes=rand_bytes, options=options)


def reconcile_store(engine: VersionedEngine, log: RaftLog) -> None:
    """Make engine and log agree. The caller syncs the engine and flushes the log before it serves.

    Raises `CorruptionError` when they contradict each other.
    """
    uninitialized = _reconcile_markers(engine, log)
    applied: dict[int, AppliedState] = {}
    start, end = keys.range_ids_span()
    for key, value in engine.iterate(start, end):
        range_id, name = keys.decode_range_id(key)
        if name != b"a":
            continue
        replica = engine.get(keys.replica_key(range_id))
        if replica is None:
            raise CorruptionError(f"range {range_id} is in the storage engine, but has no replica id")
        state = read_applied(value)
        applied[range_id] = AppliedState(int.from_bytes(replica, "big"), state.index, state.term)
    actions = reconcile(log, applied, uninitialized)
    for action in actions:
        if isinstance(action, DeleteData):
            batch = WriteBatch()
            delete_state(batch, engine, RangeId(action.range_id))
            engine.write(batch)
    apply_actions(log, actions)


def _reconcile_markers(engine: VersionedEngine, log: RaftLog) -> set[int]:
    """Clean up the replicas that the engine marks as having no state, and return the ids of those that await a
    snapshot.

    This deletes partly received snapshots, and the Raft logs of ranges that were merged away.
    """
    uninitialized: set[int] = set()
    logged_replicas = dict(log.replicas())
    batch = WriteBatch()
    for key, _ in engine.iterate(*keys.range_ids_span()):
        range_id = keys.decode_range_id(key)[0]
        if key != keys.marker_key(range_id) or (marker := read_marker(engine, range_id)) is None:
            continue
        delete_state(batch, engine, range_id)
        if logged_replicas.get(range_id) != marker.replica_id and not marker.merged_away:
            batch.delete(key)
        elif marker.merged_away:
            if log.tombstone_of(range_id) >= marker.replica_id:
                batch.delete(key)
            log.add_tombstone(range_id, marker.replica_id)
        elif log.replica(range_id, marker.replica_id).truncation_known:
            uninitialized.add(range_id)
        else:
            batch.delete(key)  # it never had a state, like any replica that a message created
    if batch.ops:
        engine.write(batch)
    return uninitialized
