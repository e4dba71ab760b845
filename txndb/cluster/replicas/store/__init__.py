"""The store: all replicas of one node, on one storage engine and one Raft log.

`core.Store` passes requests, Raft messages and timers to the replicas, and carries out their outputs. It does not route
requests. `txndb.cluster.node` owns the store and connects it to the network, through the interface in `owner`.

| Module | Job |
|---|---|
| `slots` | records which replicas exist, and which key spans they occupy |
| `flush_loop` | persists, sends and applies what Raft has ready |
| `wake_queue` | wakes quiescent ranges a few at a time |
| `node_heartbeats` | renews the leases of quiescent ranges |
| `active_ranges` | chooses the replicas that periodic work visits |
| `factory` | builds a replica from its log and its state |
| `lifecycle` | loads, creates, uninitializes and destroys replicas |
| `splits` | starts the right half of a split |
| `installer` | replaces a replica's state by a snapshot |
| `ingest_writer` | moves the versions of pending ingests from the log into the engine |
| `pieces` | writes many new versions, as files where it can |
| `compactor` | truncates the logs and deletes old segments |
| `capacity` | holds back new data while the disk is full or the engine is behind |
| `disk_watch` | notices that the disk has stalled |
| `writer` | writes to the engine, and stops the node if that fails |

Invariants:

1. No entry is applied, and no message but a leader's is sent, before what it depends on is durable (P1, B5).
2. A replica's creation is synced in the engine before any log record or message presumes it (P5).
3. A log is truncated only up to an applied index that was read before the engine was synced (P3).
4. No key belongs to two replicas here, including partial snapshots and replicas being created or destroyed (P5).
5. A replica's tombstone is synced before its data is deleted (G5). After a merge the engine is synced first (P3).
6. A compaction deletes the segments that were beyond the log's size limit when it began, if the disk has room (P8).
"""

from txndb.cluster.replicas.store.core import Store
from txndb.cluster.replicas.store.slots import Slot

__all__ = ["Slot", "Store"]
