"""The limits that operators set or that several packages share, each with its unit in its name.

`NodeLimits` holds those that an operator can set per node. `docs/reference/limits.md` lists the error for each exceeded
limit.
"""

from __future__ import annotations

from typing import Final

import msgspec

# keys and values
KEY_BYTES_MAX: Final = 16 * 1024
ROW_BYTES_MAX: Final = 8 * 1024 * 1024
TRANSACTION_BYTES_MAX: Final = 1024**4
TRANSACTION_LOCKS_MAX: Final = 10_000_000
"""The most keys and spans that one transaction may hold locked after escalation (rule W2)."""
STATEMENT_BYTES_MAX: Final = 16 * 1024 * 1024
PARAMETERS_MAX: Final = 65_535
STATEMENT_TOKENS_MAX: Final = 500_000
"""The most tokens in one query message. Each token costs time and memory in every step of planning."""
STATEMENT_TURN_STEPS: Final = 2_000
"""Parsing, planning and compiling let other tasks run after this many tokens or expression nodes: about 15 ms."""
TARGETS_MAX: Final = 1664
"""The most columns in a query result, as in PostgreSQL. The wire protocol counts them in 16 bits."""
STATEMENT_DEPTH_MAX: Final = 128
"""The deepest nesting of a statement's syntax tree. A chain of ANDs or ORs counts as one level."""
HASHED_CTIDS_MAX: Final = 1_000_000
"""The most ctids that a session remembers for rows whose ctid is a hash, because they have no integer key."""
HASHED_CTIDS_KEPT: Final = 20_000
"""Once a session remembers more hashed ctids than this, the next transaction that reads a ctid forgets the earlier
ones.
"""

STATEMENT_MEMORY_BYTES: Final = 128 * 1024 * 1024
"""The approximate memory for one statement's sorts, joins and aggregates. Further rows spill to a temporary file."""
QUERY_MEMORY_BYTES: Final = 256 * 1024 * 1024
WORKING_MEMORY_BYTES: Final = 1024 * 1024 * 1024
"""The memory for the statements and transactions of a node that has no `--memory`, as in the simulator."""

# raft
HEARTBEAT_US: Final = 100_000
ELECTION_MIN_US: Final = 500_000
ELECTION_MAX_US: Final = 1_000_000
ELECTION_DOUBLINGS_MAX: Final = 2
"""How often a replica's election timeout doubles after failed elections."""
BUSY_US_MAX: Final = 2_000_000
"""A silent node whose machine still acknowledges packets counts as busy, not dead, for this long."""
LEASE_DRIFT_PERCENT: Final = 10
"""A leader's lease is shortened by this share of the minimum election timeout, for clock-rate differences."""
APPEND_BYTES_MAX: Final = 1024 * 1024
APPLY_BYTES_MAX: Final = 128 * 1024
"""The most bytes of committed Raft entries applied in one batch, which takes a few milliseconds. A larger entry is
applied alone.
"""
APPLY_ENTRIES_MAX: Final = 64
"""The most Raft entries applied in one batch. Without a limit, catching up on small entries would stall a node for
seconds.
"""
COMMIT_NOTICE_US: Final = 10_000
"""An idle leader announces a new commit index after this long, if no append has carried it."""
GATHER_US: Final = 10_000
"""A leader keeps one append in flight while round trips are shorter than this. Over longer ones it pipelines."""
DEFERRED_BYTES_MAX: Final = 32 * 1024
"""A follower collects at most this many bytes of a range's entries before it applies them."""
BULK_US: Final = 80_000
"""Under load, a Raft leader sends entries only this often to followers that it does not need for a quorum."""
INFLIGHT_APPENDS_MAX: Final = 64
INFLIGHT_BYTES_MAX: Final = 8 * 1024 * 1024
"""A lagging follower gets no further appends while this much is in flight. It is far below the frame limit."""
UNCOMMITTED_BYTES_MAX: Final = 64 * 1024 * 1024
LOG_CACHE_BYTES_MAX: Final = 8 * 1024 * 1024
LOG_SEGMENT_BYTES: Final = 16 * 1024 * 1024
"""The size of a Raft log segment file. A new file is started when the next write would exceed it."""
LOG_RESERVE_BYTES: Final = 8 * 1024 * 1024
"""Reserved disk space, released so that a full disk can still take writes that must not fail (rule P1)."""
LOG_ROOM_BYTES_MIN: Final = 64 * 1024 * 1024
"""Raft proposals are refused while the free disk space is below this."""
LATE_STATISTICS_BYTES_MAX: Final = LOG_RESERVE_BYTES // 4
"""A node with a full disk still accepts this many bytes of table statistics that leaders proposed before they learned
that it was full.
"""
LOG_SEGMENTS_MAX: Final = 8
"""When the Raft log has more segment files than this, the few live entries in the oldest are rewritten so that it can
be deleted.
"""
LOG_REWRITE_BYTES_MAX: Final = 1024 * 1024
LOG_BYTES_MAX: Final = 512 * 1024 * 1024
"""A compaction keeps only this many of the log's newest bytes, even if followers need older entries (rule P8)."""
LOG_COMPACT_EVERY_US: Final = 5_000_000
"""How often a node checks whether its replicas' logs can be truncated."""
LOG_TRUNCATE_ENTRIES_MIN: Final = 256
"""A replica's log is truncated once at least this many entries can go, as each truncation costs an engine sync."""
LOG_TRUNCATE_BYTES_MIN: Final = 4 * 1024 * 1024
"""A log is also truncated when it reaches this size, because entries may be large."""
LOG_KEEP_ENTRIES: Final = 2_000
"""A Raft log retains up to this many entries, within `LOG_KEEP_BYTES`, for a follower that is not responding.

A follower that is further behind when it returns gets a Raft snapshot.
"""
LOG_KEEP_BYTES: Final = 64 * 1024 * 1024
"""The entries that a responsive follower, or one receiving a snapshot, still needs are retained up to this size,
whatever their number. Otherwise its snapshot would be outdated on arrival, and another one would begin."""

# ranges
LARGE_RANGE_BYTES: Final = 512 * 1024 * 1024
"""The `range_max_bytes` that a new cluster stores (rule Z3). Groups have it in every cluster (rule N6)."""
RANGE_BYTES_SPLIT: Final = 64 * 1024 * 1024
"""The `range_max_bytes` of a cluster that stores none. Merges and the pieces of a scan keep to this size too."""
REPLICATION_FACTOR: Final = 3
LOCK_WAITERS_MAX: Final = 10_000
DEADLOCK_TIMEOUT_US: Final = 1_000_000
"""The default of `deadlock_timeout`: how long a transaction waits for a younger one's lock before it aborts that one
(K9).
"""
INTERNAL_LOCK_WAIT_US: Final = 60_000_000
"""How long the node's own work waits for a lock if `lock_wait` sets no limit. Users may be queued behind it."""
PARKED_US: Final = 10_000_000
"""How long a request may wait at a leaseholder for anything other than a lock.

It is then returned to its gateway, which enforces the statement's timeout.
"""
SCAN_PAGE_ROWS_MAX: Final = 4096
SCAN_PAGE_US_MAX: Final = 4_000
"""How long a leaseholder scans for one page. Nothing else runs on the node meanwhile."""
GET_KEYS_MAX: Final = 1024
"""The most keys that one request locks or reads. Bulk loads are split, so that no step outlasts a heartbeat."""
LOCKED_SPANS_MAX: Final = 64
"""The most spans that one request locks. The spans of waiting requests are compared pair by pair."""
CHECKED_LOCKS_MAX: Final = 4096
"""The most locks that one commit request validates. A commit validates in pages, and yields between them."""
SCAN_PAGE_BYTES_MAX: Final = 1024 * 1024
PAGE_CACHE_BYTES_MIN: Final = 32 * 1024 * 1024
"""A node's cache of scanned pages is half as large as its block cache, and at least this large."""
GC_TTL_US: Final = 4 * 3600 * 1_000_000
EXPORTED_SNAPSHOTS_MAX: Final = 100
"""The most snapshots that one transaction may export. They are limited because each activity report of its session
lists them.
"""
GC_EVERY_US: Final = 60_000_000
OUTCOME_TTL_US: Final = 600 * 1_000_000
"""How long a range keeps the record of whether a transaction committed. A lookup for an older one is answered "too old"
(rule M6).
"""
OUTCOME_TTLS_MAX: Final = 24
"""A range keeps commit and abort records for up to this many times `OUTCOME_TTL_US`, while an old transaction that may
still commit holds locks in it.
"""

FUTURE_US_MAX: Final = 10_000_000
"""A read this far ahead of the leaseholder's clock is refused instead of waited for (rule T2)."""
BOUND_WINDOW_US: Final = 600_000_000
"""The clock error bound is not lowered below twice any error that a member has had in this time (rule A4)."""

# transactions
ENTRY_WRITES_MAX: Final = 4_000
ENTRY_WRITE_BYTES_MAX: Final = 1024 * 1024
"""A transaction that writes more than this to one range is prepared in several Raft entries, so that no entry delays
heartbeats.
"""
STATEMENT_TIMEOUT_US: Final = 60_000_000
HEARTBEAT_MISSED_US: Final = 3_000_000
"""Locks of a gateway that did not answer for this long are dropped (rule K5)."""
CATALOG_LEASE_US: Final = 12_000_000
"""How long a node may use its cached catalog version without renewing its lease. DDL waits this long for a dead node.

It is long compared with twice the clock error bound, a failover and the longest commit.
"""
CATALOG_LEASE_BOUNDS: Final = 12
"""A catalog lease lasts at least this many times the clock error bound. Acquiring one takes up to twice the bound,
and its users' timestamps are up to one bound ahead, so a lease of three bounds would expire before use.
"""

# connections
CONNECTIONS_MAX: Final = 1000
CANCELS_MAX: Final = 16
"""The extra connections accepted beyond the session and login limits, so that cancel requests can get through."""
HTTP_CONNECTIONS_MAX: Final = 32
RPC_CONNECTIONS_MAX: Final = 32
"""The most connections to a node's gRPC server. Each calling member and each tool needs one."""
UNIDENTIFIED_MAX: Final = 64
"""The most --rpc connections that have not yet shown which protocol they speak. The same limit applies to those that
have not yet identified themselves.
"""
STARTUP_US: Final = 60_000_000
"""The time allowed from accepting a connection to the end of its startup."""
UNREAD_US: Final = 300_000_000
"""A client that leaves its result unread for this long is disconnected if it blocks another session."""
PREPARED_STATEMENTS_MAX: Final = 10_000
MESSAGE_BYTES_MAX: Final = 64 * 1024 * 1024
FRAME_BYTES_MAX: Final = 64 * 1024 * 1024
ANSWER_BYTES_MAX: Final = FRAME_BYTES_MAX // 2
"""The largest reply to another node. A larger one must be requested in parts, because even an empty send queue takes
only one frame. Any single row fits.
"""
PEER_QUEUE_BYTES_MAX: Final = 64 * 1024 * 1024

# node shutdown
DRAIN_S: Final = 10.0
"""How long a stopping node lets open transactions finish, unless its options say otherwise."""
CONNECTIONS_LEAVE_S: Final = 2.0
"""How long a stopping node waits for its connections to tell their clients that they are being terminated."""
CATALOG_LEASE_GIVE_UP_S: Final = 2.0
LEASES_HANDOVER_US: Final = 5_000_000
STORE_CLOSE_S: Final = 3.0
"""The time allowed for syncing and closing the log and the engine."""
STOP_AFTER_DRAIN_S: Final = (
    CONNECTIONS_LEAVE_S + CATALOG_LEASE_GIVE_UP_S + LEASES_HANDOVER_US / 1e6 + STORE_CLOSE_S
)
"""A stopping node exits at most this long after its transactions have ended or timed out."""

# checkers
ELLE_EXAMPLES_MAX: Final = 4
"""The most anomalies of one kind reported per key or for the whole graph. A verdict needs only one."""
ELLE_SHOWN_MAX: Final = 16
"""The most anomalies of one kind in a verdict."""
ELLE_SEARCHES_MAX: Final = 64
"""The most edges from which to search for a shortest cycle of a kind that is already known to exist."""
ELLE_PAIRS_MAX: Final = 64
"""Limits the quadratic number of edges in Elle's `Graph.add_all`.

Of the transactions that are both sources and targets (they read a version and also overwrote it), only this many get
outgoing edges.
"""
LONG_FORK_PAIRS_MAX: Final = 4_000_000
"""The most pairs of reads with partly overlapping keys that are compared. Beyond that the verdict is unknown."""


class NodeLimits(msgspec.Struct, frozen=True):
    """The limits that an operator can set per node, with `txndb start --limit NAME=VALUE`.

    `CEILINGS` gives the highest allowed value for those that the protocol or other code cannot exceed.
    """

    connections: int = CONNECTIONS_MAX
    startup_us: int = STARTUP_US
    unread_us: int = UNREAD_US
    message_bytes: int = MESSAGE_BYTES_MAX
    statement_bytes: int = STATEMENT_BYTES_MAX
    parameters: int = PARAMETERS_MAX
    prepared_statements: int = PREPARED_STATEMENTS_MAX
    transaction_bytes: int = TRANSACTION_BYTES_MAX
    transaction_locks: int = TRANSACTION_LOCKS_MAX
    statement_memory_bytes: int = STATEMENT_MEMORY_BYTES
    query_memory_bytes: int = QUERY_MEMORY_BYTES
    """The memory for all statements of the node together."""
    columnar_bytes: int = 8 * 1024**3
    """The size of all columnar copies before compression, or 0 for none."""
    lock_wait_us: int = 0
    """The lock timeout of sessions without `lock_timeout`, or 0 for no limit."""
    versions_us: int = GC_TTL_US
    """How long an old version stays readable. Each range uses its leader's value."""
    backup_hold_us: int = 26 * 3600 * 1_000_000
    """How long versions are kept for the next incremental backup: enough for one a day."""
    backup_file_bytes: int = 8 * 1024 * 1024
    """The size of a backup's files before compression. A backup or restore saves a checkpoint after each file."""
    job_claim_us: int = 10_000_000
    """How long the node that runs a job, such as a backup, may be unresponsive before another node takes
    the job over.
    """
    s3_request_us: int = 60_000_000
    """A request to an object store that takes longer is given up and sent again."""
    s3_retry_us: int = 300_000_000
    """How long a request to an object store is retried after transient errors."""
    slow_statement_us: int = 1_000_000
    """A statement that takes longer is logged."""
    transaction_keys: int = 10_000_000_000
    """The most keys that a transaction may write."""
    write_buffer_bytes: int = 32 * 1024 * 1024
    """The memory for one transaction's writes. Further writes spill to a temporary file."""
    replication_slots: int = 100
    idle_slot_us: int = 7 * 24 * 3600 * 1_000_000
    """A replication slot that has had no reader for this long is invalidated."""
    worker_processes: int = 8
    """The most processes that write the files of loads and snapshots. One core stays free, and 0 turns them off."""

    @property
    def internal_lock_wait_us(self) -> int:
        """The lock timeout of the node's own work, which always has one."""
        return self.lock_wait_us or INTERNAL_LOCK_WAIT_US


CEILINGS: Final = {
    "backup_file_bytes": 256 * 1024 * 1024,
    "message_bytes": MESSAGE_BYTES_MAX,
    "statement_bytes": STATEMENT_BYTES_MAX,
    "parameters": PARAMETERS_MAX,
    "transaction_bytes": TRANSACTION_BYTES_MAX,
}
