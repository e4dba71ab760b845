"""Repairs differences that a crash left between the engine and the Raft log.

The engine and the log are synced separately, so a crash can leave an operation recorded in only one of them. For
each range, the engine stores which replica it holds and the last entry that it applied. `reconcile` compares that
with the log, and returns the repairs without making them:

- If the log has a tombstone that covers the engine's replica, or has a newer replica, the engine's data is left over
  from a removed replica. `DeleteData` removes it (P5).
- If the applied position equals the log's snapshot intent, the crash interrupted resetting the log for that
  snapshot. `CompleteReset` finishes it (P4).
- If the applied index lies between the log's truncation point and its last index, and the terms match, the two are
  consistent. `RaiseCommit` raises the commit index to the applied index if necessary (P1, P3).
- If the log has neither entries nor a truncation point for the replica, the crash interrupted a split or the
  replica's creation. `SetTruncation` starts its log (P5).
- Any other state raises `CorruptionError`, which stops the node (P3, P4).

At startup, the node's store syncs the engine, calls `reconcile`, queues the log's repairs with `apply_actions`, and
flushes the log. Only then does it serve requests.
"""

from __future__ import annotations

from collections.abc import Container, Mapping

import msgspec

from txndb.exceptions import CorruptionError
from txndb.storage.raftlog.log import RaftLog
from txndb.storage.raftlog.replica import ReplicaLog


class AppliedState(msgspec.Struct, frozen=True):
    """The engine's state of a range: which replica's data it holds, and the applied position."""

    replica_id: int
    index: int
    term: int


class CompleteReset(msgspec.Struct, frozen=True, tag=True):
    """Finish resetting the log for a snapshot that is already in the engine. `keep_suffix` is set if the log has the
    entry (index, term), so that later entries are kept.
    """

    range_id: int
    replica_id: int
    index: int
    term: int
    keep_suffix: bool


class SetTruncation(msgspec.Struct, frozen=True, tag=True):
    """Record the start of the log for a replica that so far exists only in the engine. `tombstone_id` is an older
    replica of the range that the log still has, or 0.
    """

    range_id: int
    replica_id: int
    index: int
    term: int
    tombstone_id: int


class RaiseCommit(msgspec.Struct, frozen=True, tag=True):
    """A repair that raises the log's commit index to the engine's applied index. The stored commit index may lag,
    because it is written lazily.
    """

    range_id: int
    replica_id: int
    commit: int


class DeleteData(msgspec.Struct, frozen=True, tag=True):
    """Delete a removed replica's data from the engine. The store must do so, and sync, before it serves requests."""

    range_id: int
    replica_id: int


Action = CompleteReset | SetTruncation | RaiseCommit | DeleteData


def reconcile(
    log: RaftLog, applied: Mapping[int, AppliedState], uninitialized: Container[int] = ()
) -> list[Action]:
    """Compare the log with the engine's `applied` state of each range, and return the repairs that they need.

    The engine must be synced first (P4). Raise `CorruptionError` if no crash can explain a difference. `uninitialized`
    holds the ranges whose data was discarded on purpose while they wait for a Raft snapshot (G8), and which may
    therefore have a log but no data.
    """
    actions: list[Action] = []
    known = dict(log.replicas())
    tombstones = log.tombstones()
    for range_id, state in sorted(applied.items()):
        log_replica_id = known.pop(range_id, 0)
        if state.replica_id <= tombstones.get(range_id, 0) or state.replica_id < log_replica_id:
            actions.append(DeleteData(range_id, state.replica_id))
            if log_replica_id:
                known[range_id] = log_replica_id
        elif state.replica_id > log_replica_id:
            actions.append(SetTruncation(range_id, state.replica_id, state.index, state.term, log_replica_id))
        else:
            actions += _reconcile_replica(log.replica(range_id, log_replica_id), state)
    for range_id, replica_id in known.items():
        replica = log.replica(range_id, replica_id)
        if replica.truncation[0] > 0 and range_id not in uninitialized:
            raise CorruptionError(
                f"range {range_id}: the raft log was truncated up to index {replica.truncation[0]}, but the "
                "storage engine has no data for the range"
            )
    return actions


def _reconcile_replica(replica: ReplicaLog, state: AppliedState) -> list[Action]:
    range_id = replica.range_id
    replica_id = replica.replica_id
    position = (state.index, state.term)
    held = (
        replica.truncation[0] <= state.index <= replica.last_index()
        and replica.term(state.index) == state.term
    )
    if replica.intent == position and replica.truncation != position:
        return [CompleteReset(range_id, replica_id, state.index, state.term, held)]
    if held:
        if state.index > replica.commit:
            return [RaiseCommit(range_id, replica_id, state.index)]
        return []
    if not replica.truncation_known and replica.last_index() == 0:
        return [SetTruncation(range_id, replica_id, state.index, state.term, 0)]
    raise CorruptionError(
        f"range {range_id}: the storage engine has applied entry {state.index} of term {state.term}, which "
        f"is not in the raft log; the log holds entries {replica.first_index()} to {replica.last_index()}, "
        f"and was truncated at (index, term) {replica.truncation}",
        hint="Replace this node by a new one; its ranges have other replicas.",
    )


def apply_actions(log: RaftLog, actions: list[Action]) -> None:
    """Queue the log records for `actions`. The caller must flush them, and must carry out `DeleteData` itself."""
    for action in actions:
        if isinstance(action, CompleteReset):
            replica = log.replica(action.range_id, action.replica_id)
            if action.keep_suffix:
                replica.truncate(action.index, action.term)
            else:
                replica.reset(action.index, action.term)
            _raise_commit(replica, action.index)
        elif isinstance(action, SetTruncation):
            if action.tombstone_id:
                log.add_tombstone(action.range_id, action.tombstone_id)
            replica = log.replica(action.range_id, action.replica_id)
            replica.reset(action.index, action.term)
            _raise_commit(replica, action.index)
        elif isinstance(action, RaiseCommit):
            _raise_commit(log.replica(action.range_id, action.replica_id), action.commit)


def _raise_commit(replica: ReplicaLog, commit: int) -> None:
    term, vote, old = replica.hard_state()
    replica.set_hard_state(term, vote, max(old, commit))
