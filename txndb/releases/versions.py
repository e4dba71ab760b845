"""Cluster versions, and the version gates: the cluster version from which each feature may be used.

A node writes a format or sends a message only when all members understand it (`txndb.cluster.members.version`). Code
tests that as `version_in_use >= Since.FOLLOWER_READS`.
"""

from __future__ import annotations

from typing import Final

RELEASE: Final = "0.23.0.dev0"
"""The version of this program. Its minor number is `BINARY_VERSION`, and only a release lacks the ending `.dev0`."""
BINARY_VERSION: Final = 23
"""The newest cluster version that this program understands. Each release that adds a format or a message raises it."""
PREVIOUS_VERSION: Final = 22
"""The cluster version of the previous release, which is the oldest that this program runs at."""
UNANNOUNCED_RELEASE: Final = 22
"""The release that a peer is taken to run if it names none. Releases up to 0.22 do not tell their peers."""


class Since:
    """The first cluster version of each feature."""

    COMPATIBILITY_NONE: Final = 23
    """A role, database or routine may store `none` as its `txndb.compatibility`."""
    CORRECTION_JOBS: Final = 23
    """A job corrects the definitions that were stored with a wrong meaning, and rebuilds their indexes."""

    CATALOG_READ_SETS: Final = 2
    """DDL reports which catalog lookups it changes, so that it conflicts only with their users (rule D9) instead of
    revoking whole catalog leases.
    """
    INGEST: Final = 2
    PUSHDOWN: Final = 2
    SPAN_LOCKS: Final = 2
    STAGED_COMMITS: Final = 2

    BACKUPS: Final = 3
    CONCURRENT_INDEXES: Final = 3
    FOLLOWER_READS: Final = 3
    LOCK_DOWNGRADES: Final = 3
    MEMBER_CALLS: Final = 3
    """Members can be called by their node id."""
    NOTIFY: Final = 3
    OPTIMISTIC_SCANS: Final = 3
    PLACEMENT: Final = 3
    """Zones, rebalancing, range merges, replica GC and recovery from a loss of quorum."""
    READ_COMMITTED: Final = 3
    SCHEMA_OBJECTS: Final = 3
    """The catalog may hold objects other than databases, tables, indexes and sequences."""
    SEQUENCE_OPTIONS: Final = 3
    SKIP_LOCKED: Final = 3
    STREAMED_SNAPSHOTS: Final = 3
    UNLOCKED_INGEST: Final = 3

    ADVISORY_QUEUE: Final = 4
    SEQUENCE_LEASES: Final = 4
    WAIT_POLICIES: Final = 4
    """Leaseholders support wait policies, and release spans at a savepoint."""

    RESOLVED_DEFINITIONS: Final = 5
    """Descriptors hold resolved trees and their dependencies, instead of SQL text."""
    VIRTUAL_INDEX_COLUMNS: Final = 5
    """The values of an index's expressions are stored only in the index, not as hidden columns of the table's rows."""
    SCOPED_LOOKUP_KEYS: Final = 5
    """The catalog lookups recorded for conflict detection identify a schema by its database, and a function by its
    schema.
    """
    DERIVED_BACK_REFERENCES: Final = 5
    """A table's descriptor does not store which foreign keys or column types refer to it. These are derived instead."""
    CATALOG_CHANGE_LOG: Final = 5
    """A DDL logs the ids that it changed, so that other nodes read only those descriptors."""
    DATABASE_DETAILS: Final = 5
    """A database records that its schema `public` is dropped."""
    EXTENSION_OBJECTS: Final = 5
    """An extension has a descriptor, with its schema, version, owner and comment."""
    RECORDED_OPTIONS: Final = 5
    """Descriptors record options such as storage parameters, and a database's limits on connections."""

    STATISTICS: Final = 6
    """Table statistics are stored, and nodes exchange their statement statistics."""
    MULTI_SPAN_SCANS: Final = 6
    """One request may scan many spans."""
    COLUMN_PUSHDOWN: Final = 6
    """A pushed-down scan may ask for single columns, and use CASE, COALESCE and some functions."""

    LOCKS_WITH_COMMIT: Final = 7
    """A one-phase commit or prepare request can acquire free locks itself, and a transaction's retry can inherit its
    locks.
    """
    PARALLEL_COMMITS: Final = 7
    """A transaction is committed once all its prepares are applied (rule M8), and commit records are
    deleted in bulk.
    """
    WOUND_AFTER_GRACE: Final = 7
    """A lock request may wait for a younger holder, while probes look for a deadlock (rule K9)."""
    RANGE_DELETIONS: Final = 7
    """The data of a large dropped index is removed later with one command per range, instead of key by key."""

    TID_COLUMNS: Final = 8
    COLLATIONS: Final = 8
    """Columns, indexes and databases may have an ICU collation, and the catalog has user-defined collations."""
    DISABLED_FOREIGN_KEYS: Final = 8
    EXPORTED_SNAPSHOTS: Final = 8
    """A session's reported activity lists the snapshots that it has exported."""
    EXTENSION_TYPES: Final = 8
    """The extensions vector, hstore, unaccent and btree_gin, and columns of their types."""
    INDEX_METHODS: Final = 8
    """Indexes USING gist, hnsw and ivfflat, and further operator classes of gin."""
    NEAREST_PUSHDOWN: Final = 8
    """A pushed-down scan may ask for the rows nearest to a vector."""
    BUILT_IN_TRIGGERS: Final = 8
    """A trigger may call tsvector_update_trigger, and a column may hold its configuration as a regconfig."""

    TENANTS: Final = 9
    """Roles and databases have weights and limits, and requests to leaseholders name their tenant."""
    HALF_VECTORS: Final = 9
    """Columns and indexes of the type halfvec."""
    COLUMNAR_COPIES: Final = 9
    """Leaseholders answer `ReadIndex`, and nodes run queries on their columnar copies for each other."""
    GOSSIP: Final = 9
    """A node probes only a few members a second, and they answer (rule F1)."""
    CONSOLE: Final = 9
    """Nodes serve requests from each other's web consoles, and keep copies of each other's recent metrics."""
    HASH_SHARDING: Final = 9
    """Hash-sharded indexes, whose keys begin with a bucket number."""
    JOBS: Final = 9
    """Jobs and schedules have records, their protected timestamps do not expire, and backups may have format 2."""

    COLLATION_FINGERPRINTS: Final = 10
    """An index records the ICU library that made its keys, and nodes compare their libraries."""
    ROUTINE_COLLATIONS: Final = 10
    """All nodes apply collations to the parameters of routines and to jsonb, so they compute the same index values."""

    TIME_OFFSET: Final = 11
    """Database time may be ahead of wall time by a stored offset (rule T9)."""
    RELAYS: Final = 11
    """A node forwards messages between two members that cannot reach each other."""
    CALL_QUERIES: Final = 11
    """A node asks whether an unanswered request is still running before it sends the request again."""
    LOST_RANGES: Final = 11
    """Recovery can give up ranges that have lost every replica, and records which tables lost rows."""

    DISK_BALANCE: Final = 12
    """Nodes report their disk use, and leaders consider it when they place replicas."""
    LIVE_ROWS: Final = 12
    """A store keeps the newest versions of live rows apart from their history."""
    GC_BYTE_LIMIT: Final = 12
    """A command that collects old versions also limits the bytes that it reads."""
    LOCK_ESCALATION: Final = 12
    """A gateway can ask leaseholders to replace a transaction's locks by covering spans (rule W2)."""

    LIMITED_PAGES: Final = 13
    """Backward scans and scans with a limit can ask leaseholders for whole pages of rows."""

    READERS_YIELD: Final = 13
    """Leaseholders ask a transaction that has only read to yield before they wound it (rule K10)."""
    PREFETCH: Final = 13
    """A statement by key takes its locks in one round of requests, also at READ COMMITTED (rule K12)."""
    CONTENTION: Final = 13
    """Nodes report their recent lock waits and aborts to each other."""
    LOGICAL_REPLICATION: Final = 13
    """Publications, replication slots and subscriptions, and the requests that read changes (rule X18)."""
    LTREE: Final = 13
    """The extension ltree, with columns and indexes of its types."""

    COLLATED_REFERENCES: Final = 14
    """A foreign key may use a unique index that gives a column another collation."""

    PRIVATE_DDL: Final = 15
    """DDL on a session's temporary objects ends no catalog lease of another node (rule D12)."""
    SURVEYED_DEADLOCKS: Final = 15
    """Nodes find deadlocks between advisory locks in their surveys of sessions, so waits are no longer stored."""
    FALLING_CLOCK_BOUND: Final = 15
    """Members lower the clock error bound, and number its changes (rule A4)."""
    HANDOVER_IN_PIECES: Final = 15
    """A new leader fetches a large lock table from its predecessor (rule L4)."""
    DISK_RESERVE: Final = 15
    """Replicas with full disks accept changes of the catalog, and leaders delete dropped data on request."""
    PROCESSOR_TIME: Final = 15
    """Members report the processor time of their ranges, and placement evens it out (rule N10)."""
    GROUPS: Final = 15
    """Tablespaces are stored, and their tables share buckets (rule N1)."""
    REFERENCE_TABLES: Final = 15
    """A write to a reference table changes its descriptor, so that nodes can cache its rows (rule N9)."""

    QUERY_STAGES: Final = 16
    """Nodes run the stages of distributed queries, and pull their partitions from each other (rules U1 to U6)."""
    BACKUP_GAPS: Final = 16
    """A backup's checkpoint may list gaps before its position, so that several ranges can be read at once."""
    SNAPSHOT_ISOLATION: Final = 16
    """A leaseholder reports no locked key as older than its GC threshold, below which deletions vanish (rule I1)."""
    SNAPSHOT_PARTITIONS: Final = 16
    """A protected timestamp may have its own end and list of tables, and all nodes know `txndb_key` (rule U7)."""
    EXPRESSIONS_OF_18: Final = 16
    """Stored definitions may use the functions, casts and query syntax that came with PostgreSQL 16 to 18."""
    POSTGRES_18_OBJECTS: Final = 16
    """Descriptors may have the properties that PostgreSQL 16 to 18 added (`ddl.newer_properties`)."""
    LONG_CANCEL_KEYS: Final = 16
    """The nodes of a machine forward cancel requests with the long keys of protocol 3.2."""
    LARGE_OBJECTS: Final = 16
    """Each database has a hidden index with its large objects, which backups include."""
    TEMPLATE_COPIES: Final = 16
    """CREATE DATABASE copies the objects and rows of its template."""
    SPATIAL_TYPES: Final = 16
    """The type `point` and the extensions cube and earthdistance, with columns and indexes of their types."""
    SEARCH_OBJECTS: Final = 16
    """Text search configurations and dictionaries are stored, and definitions may name those of all languages."""
    RANGE_TYPES: Final = 16
    """Users' range and multirange types are stored."""
    CATALOG_TYPE_COLUMNS: Final = 16
    """Columns may be declared as `regclass`, the similar types and `"char"`, and RESTORE renumbers their values."""

    AMCHECK: Final = 17
    """The extension amcheck."""
    CORRECTED_EXPRESSIONS: Final = 17
    """A stored definition marks the expressions that have their corrected meaning (`binder.scalar.compat`)."""
    PUBLIC_COMMENTS: Final = 17
    """Each database has its own comment on the schema `public`."""
    REVISED_FUNCTIONS: Final = 17
    """Functions may give PostgreSQL 18's results, databases have `DatabaseVersions`, and intervals may be infinite."""
    ESTONIAN: Final = 17
    """Stored objects may use the Estonian text search configuration, dictionary and stemmer."""

    GUARDS: Final = 18
    """A request that only locks learns the range's highest timestamp, so that checks can read without locks (K13)."""
    PLANNED_STOPS: Final = 18
    """A stopping node tells how long it waits for its clients, and that it has sent all notifications (rule Y9)."""
    LOCK_RECLAIM: Final = 18
    """Ranges have lock epochs, and gateways reclaim their locks from a new leader (rules Y1 to Y4)."""
    METADATA_LOCKS: Final = 18
    """DDL waits for no-wound transactions instead of aborting them, and new ones wait for it (rules Y5 to Y7)."""
    ORDERED_SEQUENCES: Final = 18
    """A sequence's counter may name a source, which other nodes ask for values (rule Y11)."""

    PERIOD_LOCKS: Final = 19
    """A child with a PERIOD locks each parent that it overlaps, so other periods can be removed beside it (K13)."""
    XID8_COLUMNS: Final = 19
    """A stored `bigint` may have the modifier that says that it was declared as `xid8`."""
    STABLE_OIDS: Final = 19
    """Oids are stored apart from storage ids, and the id counter wraps around (rule D13)."""
    RESTORED_CONFIGURATION: Final = 19
    """A cluster's backup has its zones, settings and schedules. A restore job may apply them, or rename a table."""
    LONG_REPLICA_IDS: Final = 19
    """A replica's id may have more than 32 bits, so that a range can have more than 4,095 replicas in its life."""

    SETTLING_IN_ROUNDS: Final = 20
    """Gateways may defer settling a parallel commit, because leaseholders tell them when a request waits (rule M9)."""
    WIDER_QUERIES: Final = 20
    """Stored queries may define columns in ROWS FROM, rely on a key in grouping sets, and imply an arbiter's WHERE.

    `json_to_record(NULL)` returns a row of NULLs.
    """
    SEARCH_OBJECTS_IN_CATALOG: Final = 20
    """Users' text search configurations and dictionaries may be in the schema `pg_catalog`."""

    PATTERN_ORDER: Final = 21
    """Stored queries may have `ORDER BY … USING ~<~`."""

    XML: Final = 21
    """The type `xml` and its functions."""
    TABLEFUNC: Final = 21
    """The extension tablefunc."""
    REDUNDANT_UPDATES_TRIGGER: Final = 21
    """A trigger may call suppress_redundant_updates_trigger."""

    WIDER_OPERANDS: Final = 22
    """Stored definitions may have more kinds of operands in XMLPARSE, SQL/JSON's DEFAULT, a row's IN list, the offset
    and the sort keys of a frame, and the ORDER BY of an aggregate with DISTINCT."""
    CARRIED_LOCKS: Final = 22
    """A parallel commit's prepare record holds the locks on the existence keys of its writes (rule M8)."""
    WITHDRAWN_REQUESTS: Final = 22
    """A gateway can withdraw a lock request, and release whatever it may have got (rule K14)."""
    NODE_HEARTBEATS: Final = 22
    """Quiescent ranges keep their leases through heartbeats between nodes (rule Z2)."""
    CLOCK_QUERIES: Final = 22
    """Members ask each other for the time in frames."""
    PARTIAL_INVENTORIES: Final = 22
    """A node can be asked for its replicas in some key spans only."""
    EXTENTS: Final = 22
    """A store records where it has changed, and garbage collection names the versions that it removes (rule Z4)."""
    LARGE_RANGES: Final = 22
    """A new cluster has ranges of 512 MB, and leaseholders tell where a scan may divide them (rule Z3)."""
    PENDING_INGESTS: Final = 22
    """Replicas gather the versions of many ingests from their logs, and store them as a file (rule Z8)."""
    CANONICAL_ARBITERS: Final = 22
    """A stored ON CONFLICT may spell its index differently, or select it by a parameter."""
    IMMUTABLE_BODIES: Final = 22
    """Indexes, generated columns and partition keys may use simple SQL functions that are not marked IMMUTABLE."""
    ROW_BETWEEN: Final = 22
    """BETWEEN compares row constructors field by field in stored definitions too (`binder.scalar.compat`)."""
    NESTED_NULL_TESTS: Final = 22
    """IS NULL on a row constructor does not look into nested constructors, in stored definitions too."""
    ROW_KEYS_AND_PARTS: Final = 22
    """Stored definitions may have `ROW(…)` as one key of a grouping set, and parts of columns in `SET (…) = …`."""
    CORRECTED_XML: Final = 22
    """Stored definitions and routines mark that their XML functions are corrected (`binder.scalar.compat`)."""
    REVISED_UNACCENT: Final = 22
    """A database may have the unaccent rules of PostgreSQL 18."""
    PARTITION_LOCKS: Final = 22
    """A foreign key to a partitioned table locks existence keys only in the partition (rule K15)."""
    CRON: Final = 22
    """The extension pg_cron, with the members in its descriptor and the job records of its runs (rules J12 to J15)."""
    STATEMENT_HISTORY: Final = 22
    """Consoles ask each other for the statement statistics and lock waits of a period."""
    MORE_OBJECT_STORES: Final = 22
    """Jobs and schedules may have a location in Google Cloud Storage or Azure Blob Storage."""
