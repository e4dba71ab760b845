"""The list of canaries. It has exactly the rules that `txndb.sim.broken` can switch off."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from txndb.sim.canaries.canary import Canary
from txndb.sim.canaries.scenes import (
    ANALYTICS,
    APPEND,
    AT_REST,
    BACKGROUND,
    BANK,
    BATCHES,
    CONTENDED,
    DDL,
    DEPOSED_LEADERS,
    FAR_CLOCKS,
    HANGING_UP,
    IDLING,
    JOBS,
    LOSSY_NETWORK,
    MIGRATIONS,
    MOVES,
    OVERLOADED,
    POWER_CUTS,
    QUICK_RAFT,
    RACING_RECOVERY,
    READERS,
    SKEW,
    SKEWED_CLOCKS,
    SLOW_DISKS,
    SLOW_NETWORK,
    SNAPSHOTS,
    STREAM,
    SUBSCRIPTION,
    TRUNCATING_RAFT,
    USUAL_RAFT,
    Scene,
)
from txndb.sim.machine.clocks import ClockOptions
from txndb.sim.machine.iosim import IoOptions
from txndb.sim.machine.network import NetworkOptions
from txndb.sim.options import Fault

CANARIES: Final = (
    Canary(
        "T1",
        "a node keeps serving although its clock error exceeds the bound",
        scene=Scene("register", "clock_unsure", clock=SKEWED_CLOCKS),
        caught_by="promises of leaseholders",
    ),
    Canary(
        "T2",
        "a leaseholder uses timestamps ahead of its clock without waiting",
        scene=BANK.but("transfer", clock=FAR_CLOCKS),
        caught_by="promises of leaseholders",
    ),
    Canary(
        "T3",
        "committed writes are visible before commit wait ends",
        scene=BANK.but(clock=SKEWED_CLOCKS),
        caught_by="promises of leaseholders",
    ),
    Canary(
        "T4",
        "the right half of a split forgets the highest applied timestamp",
        scene=BANK.but("split"),
        caught_by="promises of leaseholders",
    ),
    Canary(
        "T5",
        "a commit timestamp may lie below a version that was read",
        script="leaseholder/T5_above_versions",
    ),
    Canary(
        "T7",
        "a node waits for only half of its clock's error",
        scene=BANK.but(clock=SKEWED_CLOCKS),
        caught_by="promises of leaseholders",
    ),
    Canary(
        "T8", "a clock is used after a step without asking the other members", script="stories/T8_clock_step"
    ),
    Canary(
        "A4",
        "the clock error bound falls without waiting out the old one",
        scene=Scene("register", "bound_raised", clock=ClockOptions(bound_window_us=1), seconds=8.0),
        caught_by="promises of leaseholders",
    ),
    Canary(
        "L1",
        "a new leader serves at once, with read_ts at zero",
        scene=BANK.but("kill_leader", clock=FAR_CLOCKS),
        caught_by="promises of leaseholders",
    ),
    Canary(
        "L1-locks",
        "a new leader does not rebuild the locks of prepared transactions",
        scene=Scene("cycle", "kill_leader", io=SLOW_DISKS, think_us=10_000, seconds=1.5),
        caught_by="checker of cycle",
    ),
    Canary(
        "L2",
        "reads are answered without checking the lease",
        scene=DEPOSED_LEADERS,
        caught_by="promises of leaseholders",
    ),
    Canary(
        "L4",
        "locks from a lease transfer are still trusted in a later term",
        scene=Scene("cycle", "lost_handover", client=IDLING, seconds=8.0, fault_every_us=1_500_000),
        caught_by="promises of leaseholders",
    ),
    Canary(
        "C1",
        "a command of another term or generation is applied",
        besides=("R1",),
        scene=BANK.but("split_writing", "split", think_us=20_000, io=SLOW_DISKS),
        caught_by="boundaries of ranges",
    ),
    Canary(
        "C2",
        "a repeated commit request is not checked against recorded outcomes",
        scene=Scene("counter", "transfer", network=LOSSY_NETWORK),
        caught_by="checker of counter",
    ),
    Canary(
        "C3", "a transaction can be wounded after its commit is proposed", script="leaseholder/C3_proposed"
    ),
    Canary(
        "K1",
        "an unknown lock token gets a new entry instead of an error",
        besides=("R3",),
        scene=CONTENDED.but("transfer", "kill_leader", seconds=2.0),
        caught_by="checker of cycle",
    ),
    Canary(
        "K2",
        "index entries and inserted keys get only shared locks",
        scene=APPEND.but(think_us=10_000, seconds=1.0),
        caught_by="checker of append",
    ),
    Canary(
        "K3",
        "locks are granted ahead of older waiters, which do not wound the new holders",
        script="locks/K3_wound_wait",
    ),
    Canary(
        "K6",
        "a statement inside a transaction block is retried in a new attempt",
        scene=CONTENDED,
        caught_by="checker of cycle",
    ),
    Canary(
        "K7",
        "a rollback to a savepoint forgets read spans and wounds",
        script="stories/K7_savepoint_keeps_reads",
    ),
    Canary(
        "K2-skip",
        "a skip scan does not lock the gaps between the values that it finds",
        scene=Scene("paths", think_us=20_000, seconds=2.0),
        caught_by="checker of paths",
    ),
    Canary(
        "K8",
        "a SKIP LOCKED statement reads its other tables without locks",
        scene=SKEW,
        caught_by="checker of skew",
    ),
    Canary(
        "K8-parent",
        "a foreign key check does not lock a missing parent key",
        scene=SKEW,
        caught_by="checker of skew",
    ),
    Canary("K10", "a reader yields without validating its reads", script="stories/K10_yield_after_lost_lock"),
    Canary(
        "K10-answer",
        "the request in flight of a reader that yields sees newer rows",
        scene=READERS.but(network=SLOW_NETWORK),
        caught_by="checker of readers",
    ),
    Canary(
        "K10-catalog",
        "a reader moves to a newer catalog after it has yielded",
        scene=READERS,
        caught_by="checker of readers",
    ),
    Canary(
        "K10-write",
        "a transaction may write after it has yielded",
        scene=Scene("cycle", reader_yield_ms=1, client=IDLING, seconds=2.0),
        caught_by="checker of cycle",
    ),
    Canary(
        "K11",
        "a changed row restarts only part of the statement",
        scene=MIGRATIONS,
        caught_by="checker of migrations",
    ),
    Canary(
        "I1",
        "a write overlooks a version that is newer than the snapshot",
        scene=SNAPSHOTS,
        caught_by="checker of snapshots",
    ),
    Canary(
        "I1-catalog",
        "a snapshot reads an index that was built after it",
        scene=SNAPSHOTS,
        caught_by="checker of snapshots",
    ),
    Canary(
        "S3",
        "a function plans in a catalog that is newer than its snapshot",
        scene=SNAPSHOTS,
        caught_by="checker of snapshots",
    ),
    Canary(
        "S3-facts",
        "a scan relies on a newer index or constraint",
        scene=SNAPSHOTS,
        caught_by="checker of snapshots",
    ),
    Canary("K12", "a prefetch reports a parent without reading it", scene=DDL, caught_by="checker of ddl"),
    Canary(
        "D11",
        "a migration at READ COMMITTED reads its table without locks",
        scene=MIGRATIONS,
        caught_by="checker of migrations",
    ),
    Canary(
        "D11-parent",
        "an uncommitted foreign key does not lock the referenced key",
        scene=MIGRATIONS,
        caught_by="INSPECT",
    ),
    Canary(
        "M3",
        "a prepare's timestamp bound is not above earlier reads",
        scene=APPEND.but(clock=SKEWED_CLOCKS),
        caught_by="promises of leaseholders",
    ),
    Canary(
        "M4",
        "read participants are not validated at the final timestamp",
        scene=Scene("g2", "transfer", think_us=10_000, seconds=1.5),
        caught_by="promises of leaseholders",
    ),
    Canary(
        "M7",
        "a dead gateway's prepared writes are dropped without asking the anchor",
        scene=Scene("cycle", "kill", io=SLOW_DISKS, think_us=20_000),
        caught_by="checker of cycle",
    ),
    Canary(
        "M8",
        "recovery aborts a parallel commit without blocking late prepares",
        scene=RACING_RECOVERY,
        caught_by="promises of leaseholders",
    ),
    Canary(
        "M8-keys",
        "recovery commits as soon as the first key is prepared",
        scene=RACING_RECOVERY.but(
            "transfer",
            network=NetworkOptions(latency_mean_us=2_000, tail=0.15, datagram=True),
            raft=USUAL_RAFT,
            seconds=20.0,
            database_every_us=2_000_000,
            clients=3,
        ),
        caught_by="promises of leaseholders",
    ),
    Canary(
        "M8-order",
        "participants resolve before the decision is recorded",
        scene=RACING_RECOVERY,
        caught_by="promises of leaseholders",
    ),
    Canary(
        "M8-wait",
        "a parallel commit is answered before commit wait is over",
        scene=BANK.but(clock=SKEWED_CLOCKS),
        caught_by="promises of leaseholders",
    ),
    Canary(
        "M8-catalog",
        "catalog leases do not bound the prepares of a parallel commit",
        scene=BACKGROUND.but("late_write", seconds=12.0),
        caught_by="a write against a new constraint",
    ),
    Canary(
        "W1",
        "a transaction does not read its own writes once they have spilled",
        scene=APPEND.but(memory_share_bytes=300),
        caught_by="checker of append",
    ),
    Canary(
        "W2",
        "locks escalate across the locks of other transactions",
        scene=CONTENDED.but(stresses=("small",), validate_every_event=True),
        caught_by="invariant of the lock table",
    ),
    Canary(
        "W3",
        "a new leader does not lock the spans of staged parts",
        scene=Scene("cycle", "kill_leader", "transfer", stresses=("small", "pages"), io=SLOW_DISKS),
        caught_by="invariant of prepared transactions",
    ),
    Canary(
        "B1",
        "a query reads at the timestamp of a batch that began before it arrived",
        scene=BATCHES,
        caught_by="checker of batches",
    ),
    Canary(
        "B2",
        "statements are answered before their batch commits",
        scene=BATCHES,
        caught_by="checker of batches",
    ),
    Canary(
        "B2-order",
        "a batched statement does not see the writes of earlier ones",
        scene=BATCHES,
        caught_by="INSPECT",
    ),
    Canary("B3", "a failed statement leaves its writes in the batch", scene=BATCHES, caught_by="INSPECT"),
    Canary(
        "B4",
        "a batch commits the writes of a cancelled statement",
        scene=BATCHES.but(client=HANGING_UP),
        caught_by="checker of batches",
    ),
    Canary(
        "B4-catalog",
        "DDL ignores the catalog objects that batched statements use",
        scene=BATCHES,
        caught_by="checker of batches",
    ),
    Canary(
        "Q1",
        "all waiting flows start in one turn of the loop",
        scene=OVERLOADED,
        caught_by="rules of admission",
    ),
    Canary(
        "Q2",
        "a statement blocks other flows while it waits for a lock",
        scene=CONTENDED.but(clients=10, client_timeout_us=70_000_000),
        caught_by="progress",
    ),
    Canary(
        "Q3",
        "a statement is refused after it has run",
        scene=Scene("counter", stresses=("overload",), think_us=10_000, clients=15, seconds=1.0),
        caught_by="checker of counter",
    ),
    Canary(
        "Q4",
        "a transaction may be refused after its first statement",
        scene=OVERLOADED,
        caught_by="rules of admission",
    ),
    Canary(
        "Q5", "a tenant is served until its queue is empty", scene=OVERLOADED, caught_by="rules of admission"
    ),
    Canary(
        "S1",
        "a snapshot neither raises read_ts nor waits for committing writers",
        scene=BANK,
        caught_by="promises of leaseholders",
    ),
    Canary(
        "U3", "the left input of a left join is broadcast", scene=ANALYTICS, caught_by="checker of analytics"
    ),
    Canary(
        "U4",
        "join keys are hashed without a cast to one type",
        scene=ANALYTICS,
        caught_by="checker of analytics",
    ),
    Canary(
        "U5",
        "two runs of a task are accepted",
        scene=ANALYTICS.but(network=LOSSY_NETWORK, stresses=("pieces",)),
        caught_by="checker of analytics",
    ),
    Canary(
        "V2",
        "a columnar copy misses writes made while it is built",
        scene=ANALYTICS.but(stresses=("small",)),
        caught_by="checker of analytics",
    ),
    Canary(
        "V3",
        "a read index does not wait for committing writers",
        scene=ANALYTICS.but(io=SLOW_DISKS),
        caught_by="promises of leaseholders",
    ),
    Canary(
        "V3-applied",
        "a follower's copy answers before it has applied the read index",
        scene=ANALYTICS.but(io=SLOW_DISKS),
        caught_by="checker of analytics",
    ),
    Canary(
        "X2",
        "changes are read without waiting for committing writers",
        scene=STREAM.but(io=SLOW_DISKS, stresses=("pieces",)),
        caught_by="the consumer of a slot",
    ),
    Canary(
        "X3",
        "the list of recent changes is trusted below its floor",
        scene=STREAM.but(stresses=("small",)),
        caught_by="the consumer of a slot",
    ),
    Canary(
        "X4",
        "a range with commits in flight counts as idle",
        scene=STREAM.but(io=SLOW_DISKS, stresses=("pieces",)),
        caught_by="the consumer of a slot",
    ),
    Canary(
        "X6",
        "a stream resumes in the middle of a microsecond",
        scene=STREAM.but(clock=SKEWED_CLOCKS),
        caught_by="the consumer of a slot",
    ),
    Canary(
        "X7", "the changes of a transaction share an LSN", scene=STREAM, caught_by="the consumer of a slot"
    ),
    Canary(
        "X8",
        "a keepalive passes commits that are not sent",
        scene=STREAM.but(
            "kill", network=SLOW_NETWORK, stresses=("pieces", "small"), fault_every_us=2_000_000
        ),
        caught_by="the consumer of a slot",
    ),
    Canary("X9", "updates are sent as insertions", scene=STREAM, caught_by="the consumer of a slot"),
    Canary(
        "X10",
        "a batch overwrites its own version of a published row",
        scene=STREAM,
        caught_by="the consumer of a slot",
    ),
    Canary(
        "X11",
        "a row that is inserted and deleted again is not sent",
        scene=STREAM.but(seconds=2.0),
        caught_by="the consumer of a slot",
    ),
    Canary("X12", "updates are sent in key order", scene=STREAM, caught_by="the consumer of a slot"),
    Canary(
        "X13", "a new shape of a table is not described", scene=STREAM, caught_by="the consumer of a slot"
    ),
    Canary("X14", "a small rewrite is sent as insertions", scene=STREAM, caught_by="the consumer of a slot"),
    Canary(
        "X15",
        "a slot's snapshot is later than its first position",
        scene=STREAM.but(io=IoOptions(latency_mean_us=50_000), seconds=3.0),
        caught_by="the consumer of a slot",
    ),
    Canary(
        "X16",
        "a slot does not hold back garbage collection",
        scene=STREAM.but("isolate", seconds=4.0),
        caught_by="the consumer of a slot",
    ),
    Canary("X17", "a slot can have two readers", scene=STREAM, caught_by="the consumer of a slot"),
    Canary(
        "X19",
        "a subscription commits without checking its progress row",
        scene=SUBSCRIPTION,
        caught_by="the reader of a subscriber",
    ),
    Canary(
        "X20",
        "a subscription confirms what it has only received",
        scene=SUBSCRIPTION,
        caught_by="the reader of a subscriber",
    ),
    Canary(
        "X21",
        "a subscription splits a transaction",
        scene=SUBSCRIPTION,
        caught_by="the reader of a subscriber",
    ),
    Canary(
        "X22",
        "commits that a table's copy contains are applied again",
        scene=SUBSCRIPTION.but(io=SLOW_DISKS, clock=SKEWED_CLOCKS, seconds=3.0, copies_under_faults=True),
        caught_by="the reader of a subscriber",
    ),
    Canary(
        "X23",
        "an unchanged large value becomes NULL",
        scene=SUBSCRIPTION,
        caught_by="the reader of a subscriber",
    ),
    Canary(
        "R1",
        "commits continue while a split is being proposed",
        besides=("C1",),
        scene=BANK.but("split_writing", "split", think_us=20_000, io=SLOW_DISKS),
        caught_by="boundaries of ranges",
    ),
    Canary(
        "R3",
        "a commit's spans are not checked against its lock token",
        besides=("K1",),
        scene=CONTENDED.but("transfer", "kill_leader", seconds=2.0),
        caught_by="checker of cycle",
    ),
    Canary(
        "R4",
        "after a split, the half without writes stays prepared",
        scene=BANK.but("split_prepared", io=SLOW_DISKS),
        caught_by="invariant of prepared transactions",
    ),
    Canary(
        "D1",
        "catalog leases do not bound commit timestamps",
        scene=BACKGROUND.but("late_write", seconds=12.0),
        caught_by="a write against a new constraint",
    ),
    Canary(
        "D2",
        "DDL does not wait for the users of the old catalog",
        scene=DDL,
        caught_by="invariant of the catalog leases",
    ),
    Canary(
        "D2-version",
        "DDL commits on top of a version it did not see",
        scene=BACKGROUND.but("schema_race", seconds=10.0),
        caught_by="columns of racing DDL",
    ),
    Canary(
        "D3",
        "a catalog lease in use is extended although the version changed",
        scene=BANK.but("schema_race", seconds=6.0),
        caught_by="invariant of the catalog leases",
    ),
    Canary(
        "D4",
        "DDL commits below timestamps that old catalog leases allow",
        scene=DDL,
        caught_by="invariant of the catalog leases",
    ),
    Canary(
        "D5",
        "a catalog lease that was revoked during its acquisition is used",
        scene=DDL.but(stresses=("slow_leases",), seconds=4.0),
        caught_by="invariant of the catalog leases",
    ),
    Canary(
        "D6",
        "acquiring a catalog lease does not inherit its oldest waiter's age",
        scene=DDL.but("schema", stresses=("slow_leases",), nodes=5),
        caught_by="invariant of the catalog leases",
    ),
    Canary("D7", "CREATE INDEX reads the rows without locking them", scene=DDL, caught_by="checker of ddl"),
    Canary(
        "D9",
        "a transaction moves to a newer catalog despite conflicting changes",
        scene=DDL,
        caught_by="invariant of the catalog leases",
    ),
    Canary(
        "D10",
        "a catalog query reads its transaction's possibly outdated version",
        script="stories/D10_catalog_query",
    ),
    Canary(
        "G1",
        "a joint configuration counts its incoming voters only",
        scene=MOVES,
        caught_by="rules of placement",
    ),
    Canary(
        "G2",
        "a configuration is proposed before the last one is committed",
        scene=MOVES.but("zone", "transfer", io=SLOW_DISKS, network=SLOW_NETWORK, churn_every_us=50_000),
        caught_by="one configuration change at a time",
    ),
    Canary(
        "G4", "a learner becomes a voter before it has the data", scene=MOVES, caught_by="rules of placement"
    ),
    Canary(
        "G5",
        "a replica that hears no leader destroys itself",
        scene=BACKGROUND.but("isolate", fault_lasts_us=8_000_000, seconds=10.0),
        caught_by="progress",
    ),
    Canary(
        "G8",
        "the chunks of a snapshot come from different log indexes",
        scene=MOVES,
        caught_by="replica comparison",
    ),
    Canary(
        "G10",
        "a dead voter is removed before another is added",
        scene=MOVES.but("lose", seconds=5.0),
        caught_by="rules of placement",
    ),
    Canary(
        "G14",
        "a frozen range never looks up the outcome of its merge",
        scene=BACKGROUND.but("merge", "kill_leader", "transfer", io=SLOW_DISKS),
        caught_by="progress",
    ),
    Canary(
        "G15",
        "follower reads ignore prepared transactions",
        scene=BANK.but("split", "old_read", "stale_read", "copy"),
        caught_by="rules of placement",
    ),
    Canary(
        "G16",
        "two processes of one machine may hold the same range",
        scene=MOVES.but("zone", shares_machines=True),
        caught_by="rules of placement",
    ),
    Canary(
        "F1",
        "failure detector probes are not answered",
        scene=BACKGROUND.but(nodes=7, stresses=("few_probes",)),
        caught_by="end of false suspicions",
    ),
    Canary(
        "F2",
        "a member is suspected from gossip alone",
        scene=BACKGROUND.but(
            "isolate",
            nodes=7,
            stresses=("few_probes",),
            fault_lasts_us=60_000_000,
            fault_every_us=500_000,
            schedule=(Fault(0, "isolate", 1),),
            seconds=8.0,
        ),
        caught_by="end of false suspicions",
    ),
    Canary(
        "N2",
        "a list of group keys is looked for in the buckets of other values",
        scene=BACKGROUND.but("colocate"),
        caught_by="audit of a group",
    ),
    Canary(
        "N3",
        "a rewrite copies only the first span of a table",
        scene=BACKGROUND.but("colocate"),
        caught_by="audit of a group",
    ),
    Canary(
        "N4",
        "a change stream takes a group for the table of a key",
        scene=STREAM.but("colocate"),
        caught_by="the consumer of a slot",
    ),
    Canary(
        "N9",
        "a write to a reference table leaves its version as it is",
        scene=BACKGROUND.but("reference"),
        caught_by="prices in a reference table",
    ),
    Canary(
        "H2",
        "merging hash buckets emits rows before their order is certain",
        scene=BACKGROUND.but("shard", page_rows=2),
        caught_by="order of a sharded index",
    ),
    Canary("J1", "a job keeps running after it has lost its claim", scene=JOBS, caught_by="progress"),
    Canary(
        "J3", "all runs of a backup write files of the same names", scene=JOBS, caught_by="results of jobs"
    ),
    Canary("J4", "a restore writes its rows at the current time", scene=JOBS, caught_by="results of jobs"),
    Canary(
        "J6",
        "a backup's job does not protect the versions that it reads",
        scene=JOBS.but(seconds=40.0),
        caught_by="results of jobs",
    ),
    Canary(
        "snapshot-moment",
        "every read of a snapshot takes a timestamp of its own",
        scene=BANK.but(think_us=10_000, seconds=1.0),
        caught_by="checker of bank",
    ),
    Canary(
        "sequence-unlocked",
        "sequence numbers are allocated without locking the sequence",
        scene=Scene("unique-ids", think_us=20_000, seconds=1.0),
        caught_by="checker of unique-ids",
    ),
    Canary(
        "sequence-kept",
        "setval() does not invalidate numbers cached by nodes",
        scene=Scene("restarts"),
        caught_by="checker of restarts",
    ),
    Canary(
        "staged",
        "readers do not wait for a committed transaction's staged writes",
        scene=CONTENDED.but(stresses=("small",)),
        caught_by="checker of cycle",
    ),
    Canary(
        "phantom",
        "scans lock the rows they find, not the span",
        scene=Scene("g2", think_us=10_000, seconds=1.0),
        caught_by="checker of g2",
    ),
    Canary(
        "passed",
        "an optimistic scan is not validated at commit",
        scene=Scene(
            "g2", think_us=10_000, seconds=0.7, workload_parameters=(("access", "scan"), ("live", 1))
        ),
        caught_by="checker of g2",
    ),
    Canary(
        "P1",
        "the log reports unsynced flushes as durable",
        scene=POWER_CUTS,
        caught_by="a node stopped: CorruptionError",
    ),
    Canary(
        "P2",
        "state records are not rewritten before their log segment is dropped",
        scene=POWER_CUTS,
        caught_by="a node stopped: CorruptionError",
    ),
    Canary(
        "P3",
        "logs are truncated before the engine is durable",
        scene=POWER_CUTS,
        caught_by="a node stopped: CorruptionError",
    ),
    Canary(
        "P4",
        "a snapshot is installed without first logging the intent",
        scene=Scene("set", "power_in_install", raft=TRUNCATING_RAFT, seconds=8.0, fault_every_us=1_500_000),
        caught_by="a node stopped: CorruptionError",
    ),
    Canary(
        "P5",
        "the right half of a split begins before the engine is durable",
        scene=POWER_CUTS.but("split", raft=QUICK_RAFT),
        caught_by="a node stopped: CorruptionError",
    ),
    Canary(
        "P6",
        "recovery does not sync the tail it found in the page cache",
        scene=BACKGROUND.but(
            "power_in_start", "sync_error", fault_every_us=200_000, clients=3, think_us=50_000
        ),
        caught_by="a node stopped: CorruptionError",
    ),
    Canary(
        "P8",
        "the entries of an idle range keep all later log segments",
        scene=Scene(
            "set",
            raft=replace(QUICK_RAFT, segment_bytes=16_384, log_bytes_max=65_536, compact_every_us=300_000),
            think_us=20_000,
        ),
        caught_by="size of the Raft log",
    ),
    Canary(
        "live-only",
        "a scan misses the rows that were deleted after its snapshot",
        scene=Scene("queue", "old_read"),
        caught_by="promises of leaseholders",
    ),
    Canary(
        "B5",
        "a leader counts itself, and applies, before its own sync",
        scene=Scene(
            "set", "power_in_io", think_us=20_000, io=SLOW_DISKS, engine_flush_bytes=1, fault_lasts_us=200_000
        ),
        caught_by="a node stopped: CorruptionError",
    ),
    Canary(
        "torn-tail",
        "recovery accepts a torn flush at the end of the log",
        scene=Scene("set", "power_torn", seconds=6.0, io=SLOW_DISKS, think_us=30_000),
        caught_by="a node stopped: CorruptionError",
    ),
    Canary(
        "vote-forgotten",
        "a restarted voter does not know whom it voted for",
        scene=BACKGROUND.but(
            "voters_restart", "short_reigns", raft=QUICK_RAFT, network=SLOW_NETWORK, seconds=10.0
        ),
        caught_by="Raft's election safety",
    ),
    Canary(
        "ack-before-persist",
        "appends are acknowledged before they are durable",
        scene=Scene("set", "power_in_io", "blackout", io=SLOW_DISKS),
        caught_by="a node stopped: CorruptionError",
    ),
    Canary(
        "ack-before-replication",
        "an entry on a single voter counts as committed",
        scene=Scene("set", "isolate_busiest"),
        caught_by="rules of placement",
    ),
    Canary(
        "snapshot-over",
        "a snapshot is installed without clearing the replica's old data",
        scene=BANK.but("isolate", raft=TRUNCATING_RAFT, seconds=5.0),
        caught_by="replica comparison",
    ),
    Canary(
        "append-unchecked",
        "followers append entries without the log consistency check",
        scene=Scene("set", "isolate_busiest", network=LOSSY_NETWORK),
        caught_by="Raft's state machine safety",
    ),
    Canary(
        "commit-old-term-by-counting",
        "entries of old terms are committed by counting replicas",
        script="raft/older_term",
    ),
    Canary(
        "stale-lease",
        "the leader's lease never expires",
        scene=DEPOSED_LEADERS,
        caught_by="exclusion of leases",
    ),
    Canary(
        "A1",
        "a node does not notice that its disk has stalled",
        scene=AT_REST.but(lasting="stalled_disk"),
        caught_by="progress during a lasting fault",
    ),
    Canary(
        "A2",
        "a call waits for as long as its peer says that it is running",
        scene=AT_REST.but(lasting="stalled_unawares"),
        caught_by="progress during a lasting fault",
    ),
    Canary(
        "A3",
        "a node does not notice that it hardly gets the processor",
        scene=AT_REST.but(lasting="starved"),
        caught_by="progress during a lasting fault",
    ),
    Canary(
        "no-relays",
        "no member relays between two that cannot reach each other",
        scene=AT_REST.but(lasting="link"),
        caught_by="progress during a lasting fault",
    ),
    Canary(
        "timeout-per-range",
        "each request to a silent node waits for a timeout of its own",
        scene=AT_REST.but(lasting="frozen"),
        caught_by="progress during a lasting fault",
    ),
    Canary(
        "frames-unchecked",
        "checksums of frames, calls and snapshots are not compared",
        scene=Scene("set", network=NetworkOptions(corrupt=0.01)),
        caught_by="decoding of messages",
    ),
)
