"""Chooses and stores the offset of database time, which passes timestamps from the future (rule T9)."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import msgspec

from txndb.cluster.identity import Identity
from txndb.primitives.ids import RangeId, Timestamp, physical_us
from txndb.raft.types import KIND_CONFIG
from txndb.ranges.command import decode_command
from txndb.ranges.state import HANDLERS, UNBOUNDED, RangeState
from txndb.storage.raftlog.log import RaftLog
from txndb.storage.versioned import VersionedEngine

WAITED_OUT_US: Final = 60_000_000
"""If timestamps are less than this far in the future, a node waits for its clock instead of using an offset."""
_READ_BYTES: Final = 4 << 20


def highest_stored_us(
    engine: VersionedEngine, log: RaftLog, states: Iterable[RangeState] | None = None
) -> int:
    """Return the highest time in the replicas of a store, and in the log entries that they have yet to apply.

    Without `states`, the replicas are loaded from the engine.
    """
    replica_ids = dict(log.replicas())
    if states is None:
        loaded = (RangeState.load(engine, RangeId(range_id)) for range_id in replica_ids)
        states = (state for state in loaded if state is not None)
    highest = Timestamp(0)
    for state in states:
        highest = max(highest, highest_applied(state))
        if state.range_id not in replica_ids:
            continue
        replica_log = log.replica(state.range_id, replica_ids[state.range_id])
        index = max(state.applied_index + 1, replica_log.first_index())
        while index <= replica_log.last_index():
            entries = replica_log.entries(index, replica_log.last_index() + 1, _READ_BYTES)
            for entry in entries:
                if entry.kind != KIND_CONFIG and entry.data:
                    command = decode_command(entry.data)
                    highest = max(highest, HANDLERS[type(command)].highest_timestamp(command))
            index += len(entries)
    return physical_us(highest)


def highest_applied(state: RangeState) -> Timestamp:
    """Return the highest timestamp in a replica's applied state."""
    bounds = (prepared.bound for prepared in state.prepares.values() if prepared.bound != UNBOUNDED)
    read_ts = Timestamp(0) if state.freeze is None else state.freeze.read_ts
    return max(
        state.max_applied_ts, state.closed_ts, state.gc_threshold, state.outcome_gc_ts, read_ts, *bounds
    )


def smallest_offset_us(highest_us: int, wall_us: int, lease_us: int) -> int:
    """Return the smallest offset that puts database time above `highest_us`, and `lease_us` beyond that.

    A catalog lease that was written at `highest_us` expires that much later, and may have been used until then.
    """
    return highest_us + lease_us + 1 - wall_us if highest_us >= wall_us else 0


def with_offset(identity: Identity, offset_us: int, wall_us: int) -> Identity:
    """Return the identity with a new offset."""
    return msgspec.structs.replace(identity, time_offset_us=offset_us, time_offset_changed_us=wall_us)
