"""A node's settings."""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from txndb.cluster.policy import Policy
from txndb.memory.budget import MemoryPlan
from txndb.ranges.replica import Replica
from txndb.releases.versions import BINARY_VERSION
from txndb.resources.limits import (
    APPEND_BYTES_MAX,
    BOUND_WINDOW_US,
    CATALOG_LEASE_US,
    ELECTION_MAX_US,
    ELECTION_MIN_US,
    GC_EVERY_US,
    HEARTBEAT_US,
    LOG_BYTES_MAX,
    LOG_COMPACT_EVERY_US,
    LOG_KEEP_BYTES,
    LOG_KEEP_ENTRIES,
    LOG_RESERVE_BYTES,
    LOG_SEGMENT_BYTES,
    LOG_TRUNCATE_ENTRIES_MIN,
    OUTCOME_TTL_US,
    NodeLimits,
)
from txndb.sql.catalog.descriptors import FIRST_USER_ID


class RaftOptions(msgspec.Struct, frozen=True):
    """Sizes and times of Raft and its log. The simulator makes them small, so that rare events occur in short runs.
    Each is described with its default in `txndb.resources.limits`. The election times and the heartbeat must be the
    same on every node of a cluster (rule L3)."""

    compact_every_us: int = LOG_COMPACT_EVERY_US
    truncate_entries_min: int = LOG_TRUNCATE_ENTRIES_MIN
    keep_entries: int = LOG_KEEP_ENTRIES
    keep_bytes: int = LOG_KEEP_BYTES
    segment_bytes: int = LOG_SEGMENT_BYTES
    reserve_bytes: int = LOG_RESERVE_BYTES
    append_bytes_max: int = APPEND_BYTES_MAX
    heartbeat_us: int = HEARTBEAT_US
    election_min_us: int = ELECTION_MIN_US
    election_max_us: int = ELECTION_MAX_US
    log_bytes_max: int = LOG_BYTES_MAX

    @classmethod
    def for_store(cls, *, has_disk: bool) -> RaftOptions:
        """Return the default options. A log in memory gets no reserve, because it has no disk that could fill up."""
        return cls() if has_disk else cls(reserve_bytes=0)

    def retained_bytes(self, range_bytes: int) -> int:
        """How much of a range's log its leader keeps for a follower. A larger range's snapshot takes longer (G9)."""
        return max(self.keep_bytes, min(range_bytes // 4, 2 * self.keep_bytes))

    @property
    def recent_log_bytes(self) -> int:
        """How many bytes at the end of the node's Raft log count as recent.

        A range that has entries older than that is truncated, however few entries it has.
        """
        return self.log_bytes_max // 8


class FirstCounters(msgspec.Struct, frozen=True):
    """The values at which a new cluster's counters begin. They are raised only to imitate an old cluster."""

    object_id: int = FIRST_USER_ID
    catalog_version: int = 1
    rowid: int = 1
    replica_sequence: int = 1
    range_id: int = 2
    session: int = 1


class NodeOptions(msgspec.Struct, frozen=True):
    """A node's settings. `error_bound_us` is the clock error bound of a new cluster, and the lowest it falls to."""

    locality: dict[str, str] = {}
    host_id: str = ""
    error_bound_us: int = 0
    bound_window_us: int = BOUND_WINDOW_US
    binary_version: int = BINARY_VERSION
    """The newest cluster version that the node supports. It is lowered only to imitate an older binary."""
    gc_every_us: int = GC_EVERY_US
    migration_step_keys: int = 2048
    """How many keys of an older release's store are converted in each tick (`txndb.storage.versioned`)."""
    outcome_ttl_us: int = OUTCOME_TTL_US
    catalog_lease_us: int = CATALOG_LEASE_US
    raft: RaftOptions = RaftOptions()
    limits: NodeLimits = NodeLimits()
    memory: MemoryPlan = MemoryPlan()
    settings: dict[str, str] = {}
    """This node's defaults for session parameters."""
    new_replica: Callable[..., Replica] = Replica
    """The factory of replicas. The simulator substitutes instrumented ones."""
    policy: Policy = Policy()
    """The placement settings that apply until an operator changes them."""
    publishers: tuple[tuple[str, int], ...] | None = None
    """The hosts and ports to which subscriptions may connect. None allows all."""
    connection_wait_us: int = 0
    """How long the node's process waits for its clients when it stops. Decommissioning allows for this (rule Y9)."""
    first_counters: FirstCounters = FirstCounters()
