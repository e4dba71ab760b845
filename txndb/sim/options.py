"""Derives the options of a simulated run from its seed: the workload, cluster size, faults and settings.

Each run enables only some kinds of faults. This is swarm testing (Groce et al., ISSTA 2012): a run that lacks some
faults finds bugs that a run with all of them hides. The command line limits the categories of faults, and the seed
decides which of those are used, and how often.

`txndb.sim.world_options` defines the record of the options. Its names can also be imported from here.
"""

from __future__ import annotations

from random import Random
from typing import Final

import msgspec

from txndb.cluster.options import RaftOptions
from txndb.cluster.policy import ClusterSettings
from txndb.releases.versions import BINARY_VERSION, Since
from txndb.resources.limits import CATALOG_LEASE_US, OUTCOME_TTL_US
from txndb.sim.clients import ClientOptions
from txndb.sim.machine.clocks import ClockOptions
from txndb.sim.machine.iosim import IoOptions
from txndb.sim.machine.network import NetworkOptions
from txndb.sim.seeds import derive
from txndb.sim.world_options import CLOCK_BEYOND as CLOCK_BEYOND
from txndb.sim.world_options import Fault as Fault
from txndb.sim.world_options import WorldOptions as WorldOptions
from txndb.sim.world_options import calm as calm

CATEGORIES: Final = ("crash", "net", "disk", "clock")
DATABASE: Final = "database"
"""The category of operator actions: splits, lease transfers, graceful restarts, DDL and historical reads."""
CLIENT: Final = "client"
"""The fault category for awkward clients, which disconnect, idle in transactions, read slowly or pipeline messages."""
EXTENDED_SHARES: Final = (0.0, 0.0, 0.5, 1.0)
"""The values from which a seed picks the share of transactions that use the extended query protocol."""
CHURN: Final = "churn"
"""The fault category in which nodes join, leave and are lost, replicas move and ranges merge.

If `--faults` names it explicitly, every run has it. With `--faults all`, half of the runs do.
"""
CHURN_KINDS: Final = {"move": 4, "merge": 4, "join": 1, "decommission": 1, "zone": 1}
"""The churn actions and their weights."""
FAULTS: Final = (*CATEGORIES, DATABASE, CLIENT, CHURN)
WORKLOADS: Final = ("bank", "cycle", "register")
_FIRST_SQL_WORKLOADS: Final = (
    "ddl",
    "append",
    "rw",
    "multi-register",
    "set",
    "set-full",
    "counter",
    "monotonic",
    "sequential",
    "long-fork",
    "comments",
    "g2",
    "mutex",
    "unique-ids",
)
LOCK_WORKLOADS: Final = ("locks", "queue", "restarts", "skew")
"""The workloads that test explicit locks and sequences.

A separate random generator chooses among them, so that they do not affect a seed's other options.
"""
LOCK_WORKLOADS_SHARE: Final = 0.2
ORDERED_IDS: Final = "ordered-ids"
ORDERED_IDS_SHARE: Final = 0.06
PARENTS: Final = "parents"
PARENTS_SHARE: Final = 0.15
REELECTIONS: Final = "reelections"
REELECTIONS_SHARE: Final = 0.15
PATHS: Final = "paths"
"""The name of the workload that tests the planner's access paths and join methods."""
PATHS_SHARE: Final = 0.06
BATCHES: Final = "batches"
BATCHES_SHARE: Final = 0.12
ANALYTICS: Final = "analytics"
ANALYTICS_SHARE: Final = 0.05
MIGRATIONS: Final = "migrations"
MIGRATIONS_SHARE: Final = 0.06
READERS: Final = "readers"
READERS_SHARE: Final = 0.08
SNAPSHOTS: Final = "snapshots"
SNAPSHOTS_SHARE: Final = 0.12
APPLICATION: Final = "application"
"""The workload whose clients never retry (`txndb.sim.application`)."""
APPLICATION_SHARE: Final = 0.08
YIELD_DELAYS_MS: Final = (0, 0, 1, 1, 10, 100)
"""The values from which a seed picks `txndb.reader_yield_after` for its clients."""
SQL_WORKLOADS: Final = (
    *_FIRST_SQL_WORKLOADS,
    *LOCK_WORKLOADS,
    PATHS,
    BATCHES,
    ANALYTICS,
    MIGRATIONS,
    READERS,
    SNAPSHOTS,
    APPLICATION,
    ORDERED_IDS,
    PARENTS,
)
"""The workloads that need the real SQL database."""
SQL_WORKLOADS_SHARE: Final = 0.6
CHANGES_ITS_SCHEMA: Final = "ddl"
"""The workload that alters its own tables and reads all their columns."""
DATABASE_KINDS: Final = ("split", "transfer", "restart")
NODES_MIN = 3
NODES_MAX = 7
SMALL_NODES, SMALL_CLIENTS, SMALL_SECONDS = 4, 5, 10.0
"""Runs up to this size check every machine's invariants after every single event."""
EVENT_FAULTS: Final[dict[str, tuple[str, ...]]] = {
    "crash": ("kill", "power", "pause", "rolling", "blackout", "power_in_io"),
    "net": ("isolate", "halves", "one_way", "ring", "bridge", "slow", "reset"),
    "disk": ("stall", "sync_error", "write_error", "full"),
    "clock": ("clock_step",),
}
SCHEMA_RACE: Final = "schema_race"
LATE_WRITE: Final = "late_write"
SHARD: Final = "shard"
"""The operator action that tests hash-sharded indexes. A run that has it shards some indexes during setup."""
SHARD_SHARE: Final = 0.12
COLOCATE: Final = "colocate"
"""The operator action that tests groups. A run that has it puts every eligible table into one during setup."""
COLOCATE_SHARE: Final = 0.12
PROCESSOR_TIME_SHARE: Final = 0.1

REFERENCE: Final = "reference"
"""The operator action that tests reference tables (`txndb.sim.operators.references`)."""
REFERENCE_SHARE: Final = 0.1
TEMPLATE: Final = "template"
"""The operator action that copies the database of the bank workload (`txndb.sim.operators.templates`)."""
TEMPLATE_SHARE: Final = 0.4
MISTAKE: Final = "mistake"
"""The operator action that loses rows and brings them back (`txndb.sim.operators.mistakes`)."""
MISTAKE_SHARE: Final = 0.06
JOB: Final = "job"
"""The operator action that starts a background job and disrupts its node (`txndb.sim.operators.jobs`)."""
JOB_SHARE: Final = 0.1
SUBSCRIPTION: Final = "subscription"
SUBSCRIPTION_SHARE: Final = 0.08
STREAM: Final = "stream"
STREAM_SHARE: Final = 0.15
FEED_KINDS: Final = ("copy", "copy", "stale_read")
"""The operator actions that test COPY, NOTIFY and bounded-staleness reads (`txndb.sim.operators.feed`)."""
OUTCOME_TTLS_US: Final = (4_000_000, 60_000_000, 60_000_000)
"""The values from which a seed picks how long the record of a transaction's commit or abort is kept.

The short one is less than a client may idle, which tests the handling of expired records (rule M6). It cannot be
shorter still, or DDL that has to wait for catalog leases would always be too old to commit.
"""
PAGES_ROWS: Final = (0, 0, 0, 2, 20)
"""The values from which a seed picks the most rows per page of a scan. 0 means the default.

Small pages make even scans of short tables take several requests.
"""
MEMORY_SHARES_BYTES: Final = (0, 0, 0, 300, 1_000, 8_000)
"""The values from which a seed picks the memory of one statement and of one transaction. 0 means the defaults.

With the others, ordinary statements spill their rows, and ordinary transactions spill their writes.
"""
LONG_TABLES: Final = "unique-ids"
"""The workload whose tables have thousands of rows.

It always uses the default page size, because with small pages a scan would take so long that the versions it reads are
garbage-collected.
"""
RACE_LEASE_US: Final = 2_000_000
"""The catalog lease duration in runs with DDL races. A race lasts as long as a catalog lease, so longer leases would
allow only one race per run.
"""
LATER_FAULTS: Final[dict[str, tuple[str, ...]]] = {
    "crash": ("kill_leader", "pause_leader", "lose", "half_lost", "clone"),
    "net": ("isolate_first", "isolate_busiest", "clog", "clog_leader", "corrupt"),
    "disk": ("read_error", "engine_error", "long_stall", "rot", "misdirect"),
    "clock": ("clock_unsure",),
}
"""More faults by category, in addition to `EVENT_FAULTS`.

A separate random generator enables them, so that they do not affect a seed's other options.
"""
QUICK_ELECTIONS: Final = {"heartbeat_us": 40_000, "election_min_us": 150_000, "election_max_us": 300_000}
"""Short Raft timeouts, which give a run many leader changes.

An election can then take less time than the clock error bound, so a new leader has to wait before it serves (rule L1).
"""
WIDE_ELECTIONS: Final = {"heartbeat_us": 40_000, "election_min_us": 150_000, "election_max_us": 1_500_000}
"""Raft timeouts that vary widely, so that a partitioned leader may step down long after its successor is elected.

Only the expiry of its lease then stops it from serving stale reads (rule L2).
"""
RAFT_FAULTS: Final[dict[str, tuple[str, ...]]] = {
    "crash": ("power_torn", "voters_restart", "power_in_start"),
    "net": ("short_reigns", "lost_handover"),
}
"""Faults, by category, that target Raft elections and the last write to the Raft log."""
RARE_FAULTS: Final[dict[str, dict[str, int]]] = {
    "crash": {"power_in_install": 3},
    "net": {"first_commit": 12},
}
"""Faults that are timed to hit rare events, such as the installation of a snapshot: category -> fault -> weight."""
SHORT_LOGS: Final = {
    "compact_every_us": 300_000,
    "truncate_entries_min": 1,
    "keep_entries": 2,
    "keep_bytes": 200,
    "append_bytes_max": 1,
}
"""Raft options that truncate logs aggressively and send one entry per message.

A node that was cut off for a second then needs a snapshot, and entries are committed one by one.
"""
UNDISTURBED_EVERY_US: Final = 2_000_000
"""The interval between faults in runs with `first_commit`, which needs three undisturbed elections in a row."""
RAFT_WEIGHT: Final = 3
"""How many times more often each enabled fault of `RAFT_FAULTS` is picked than an ordinary fault.

It is high because it takes several of these faults to expose a bug.
"""
CLOCK_BEYOND_WEIGHT: Final = 5
"""How many times more often `clock_jump` is picked than an ordinary fault, in runs that enable it.

It is high because each jump has little time to do harm: the node notices it and stops serving within a second.
"""


NEEDS_VICTIM: Final = frozenset({"lose", "half_lost", "rot", "misdirect"})
"""Faults that destroy a machine's synced data. At most one machine per run suffers them."""
MOVED: Final = "moved"
"""The fault that moves a node's data directory to another host, with a different clock.

The cluster must then raise its clock error bound, which needs every member to be up (rule T1). A run with this fault
therefore never loses a machine. Only runs of the real database enable it.
"""
ELSEWHERE_US: Final = 40_000
BOUND_RAISED: Final = "bound_raised"
"""The fault that raises the clock error bound for a node that then stays away, so that the bound falls again."""
BOUND_RAISED_SHARE: Final = 0.08
REGIONS_SHARE: Final = 0.1
REGION_DELAY_US_MAX: Final = 50_000
REGION_FAULTS: Final = {"crash": "region_down", "net": "region_cut"}
REGION_FAULT_WEIGHT: Final = 3
FAULT_INTERVALS_US: Final = (2_500_000, 5_000_000, 8_000_000)
CALM_EVENTS_PER_S: Final = 20_000
"""With so many for each second of faults, the calm intervals take about two thirds of a run's processor time."""
AGED_SHARE: Final = 0.2
WIRE_SHARE: Final = 0.85
POSTGRES_18_SHARE: Final = 0.25
REAL_PERIODS_SHARE: Final = 0.04
LONG_FAULTS: Final = frozenset(
    {
        "kill",
        "kill_leader",
        "power",
        "blackout",
        "region_down",
        "pause",
        "pause_leader",
        "full",
        "clock_unsure",
    }
    | {"isolate", "isolate_first", "isolate_busiest", "halves", "one_way", "ring", "bridge", "region_cut"}
)
"""The faults that can last for any time."""
LONG_FAULT_DURATIONS_US: Final = (70_000_000, 70_000_000, 130_000_000, 330_000_000, 630_000_000)
"""They outlast a lock wait, the time until a node counts as dead, and the record of a transaction's outcome."""


def draw_options(
    seed: int,
    *,
    faults: str = "all",
    workload: str = "",
    nodes: int = 0,
    seconds: float = 10.0,
    canaries: tuple[str, ...] = (),
    sql: bool = False,
    rare: bool = True,
    colocates: bool = False,
    operations: int = 0,
    real_periods: bool | None = None,
    is_aged: bool | None = None,
) -> WorldOptions:
    """Return the options of a run, chosen at random from `seed`.

    An argument that is not empty or zero overrides the random choice, without shifting the other random choices. `sql`
    means that the run uses the real SQL database, `rare` allows `RARE_FAULTS`, and `colocates` forces `COLOCATE` and
    `REFERENCE`. `real_periods` and `is_aged` are drawn if they are None. Optional features use separate random
    generators, so that adding one does not change the other options of a seed.
    """
    rng = derive(seed, "options")
    drawn_nodes = rng.choice((3, 3, 4, 5, 5, 6, 7))
    drawn_workload = rng.choice(WORKLOADS)
    allowed = FAULTS if faults == "all" else () if faults == "none" else tuple(faults.split(","))
    used = tuple(kind for kind in CATEGORIES if (rng.random() < 0.75 or faults == kind) and kind in allowed)
    kinds = _draw_kinds(rng, seed, used, sql=sql)
    later = derive(seed, "options/database")
    drawn_workload = _draw_sql_workload(later, seed, sql=sql) or drawn_workload
    disturbed = later.random() < 0.6 and DATABASE in allowed
    database_kinds = tuple(kind for kind in DATABASE_KINDS if later.random() < 0.7 and disturbed)
    if sql and disturbed:
        database_kinds += _draw_sql_kinds(derive(seed, "options/sql"), workload or drawn_workload, kinds)
    database_every_us = later.choice((200_000, 600_000, 2_000_000))
    catalog_lease_us = later.choice((2_000_000, 5_000_000, CATALOG_LEASE_US))
    if _draw_race(derive(seed, "options/race"), workload or drawn_workload) and sql and disturbed:
        database_kinds = (*database_kinds, SCHEMA_RACE)
        catalog_lease_us = RACE_LEASE_US
    nodes = nodes or drawn_nodes
    clients = rng.randrange(3, 11)
    options = WorldOptions(
        seed=seed,
        workload=workload or drawn_workload,
        nodes=nodes,
        seconds=seconds,
        clients=clients,
        client_timeout_us=rng.choice((3, 10, 30, 70)) * 1_000_000,
        fault_kinds=tuple(kinds),
        fault_every_us=rng.choice((300_000, 800_000, 2_000_000)),
        fault_lasts_us=rng.choice((300_000, 1_500_000, 4_000_000)),
        network=_draw_network(derive(seed, "options/net"), faulty="net" in used),
        clock=_draw_clock(derive(seed, "options/clock"), faulty="clock" in used, moves=MOVED in kinds),
        io=_draw_io(derive(seed, "options/disk"), faulty="disk" in used),
        engine_flush_bytes=rng.choice((20_000, 200_000, 4_000_000)),
        canaries=canaries,
        database_kinds=database_kinds,
        database_every_us=database_every_us,
        catalog_lease_us=catalog_lease_us,
        outcome_ttl_us=derive(seed, "options/outcomes").choice(OUTCOME_TTLS_US),
        memory_share_bytes=derive(seed, "options/memory").choice(MEMORY_SHARES_BYTES),
        reader_yield_ms=_draw_yield_delay(seed, kinds) if sql else 0,
        page_rows=_draw_page_rows(derive(seed, "options/pages"), workload or drawn_workload),
        raft=_draw_raft(derive(seed, "options/log")),
        client=_draw_client(seed, sql=sql) if CLIENT in allowed else ClientOptions(),
        validate_every_event=_is_small(nodes, clients, seconds),
        operations=operations,
        fault_interval_us=derive(seed, "options/calm").choice(FAULT_INTERVALS_US),
        calm_events=round(seconds * CALM_EVENTS_PER_S) if sql and allowed else 0,
        wire_share=WIRE_SHARE if sql else 0.0,
        is_aged=derive(seed, "options/age").random() < AGED_SHARE if is_aged is None else is_aged,
    )
    options = _with_churn(options, always=faults != "all") if sql and CHURN in allowed else options
    options = _with_later_actions(options) if sql and DATABASE in allowed else options
    options = _with_rare(options, used) if rare else options
    options = _with_subscription(_with_stream(options)) if sql and DATABASE in allowed else options
    options = (
        _with_group(options, always=colocates) if sql and (colocates or DATABASE in allowed) else options
    )
    options = _with_processor_time(options) if sql else options

    if sql and (colocates or DATABASE in allowed):
        options = _with_reference_table(options, always=colocates)
    options = _with_template_copies(options) if sql and DATABASE in allowed else options
    options = _with_mistakes(options) if sql and DATABASE in allowed else options
    options = _with_falling_bound(options) if sql and "clock" in allowed else options
    if not sql:
        return options
    options = _with_mode(_with_regions(options, used))
    options = _with_lock_races(options) if "net" in allowed else options
    options = _with_real_periods(options, wanted=real_periods, may_back_up=DATABASE in allowed)
    return _for_application(options) if options.workload == APPLICATION else options


def _for_application(options: WorldOptions) -> WorldOptions:
    """Leave out what gives errors by design, such as overload, early lock escalation and clocks beyond their bound."""
    rng = derive(options.seed, "options/application")
    return msgspec.structs.replace(
        options,
        clients=options.clients + 4,
        client_timeout_us=50_000_000,
        client=msgspec.structs.replace(options.client, dawdle_max_us=ClientOptions().dawdle_max_us),
        fault_kinds=tuple(kind for kind in options.fault_kinds if kind != CLOCK_BEYOND),
        database_kinds=tuple(kind for kind in options.database_kinds if kind != COLOCATE),
        first_version=max(options.first_version, Since.METADATA_LOCKS - 1),
        postgres18=rng.random() < 0.5 and options.first_version == BINARY_VERSION,
        outcome_ttl_us=OUTCOME_TTL_US,
        stresses=tuple(name for name in ("few_probes", "pieces", "slow_leases") if rng.random() < 0.3),
        validate_every_event=False,
    )


def _with_lock_races(options: WorldOptions) -> WorldOptions:
    """Add repeated elections to some runs. The parents workload always gets them, often with `lock_races`."""
    rng = derive(options.seed, REELECTIONS)
    if rng.random() >= REELECTIONS_SHARE and options.workload != PARENTS:
        return options
    if options.workload == PARENTS and rng.random() < 0.6:
        names = ("late_answers", "hasty_drops", "small", "pieces")
        options = msgspec.structs.replace(
            options,
            stresses=tuple(name for name in names if rng.random() < 0.6),
            raft=msgspec.structs.replace(options.raft, **QUICK_ELECTIONS)
            if not options.network.regions_us
            else options.raft,
        )
    weight = max(1, len(options.fault_kinds))
    return msgspec.structs.replace(options, fault_kinds=options.fault_kinds + (REELECTIONS,) * weight)


def _with_mode(options: WorldOptions) -> WorldOptions:
    """Use the mode postgres18 in some runs of the current cluster version."""
    is_drawn = derive(options.seed, "options/mode").random() < POSTGRES_18_SHARE
    return msgspec.structs.replace(options, postgres18=is_drawn and options.first_version == BINARY_VERSION)


def _with_real_periods(options: WorldOptions, *, wanted: bool | None, may_back_up: bool) -> WorldOptions:
    """Give some runs the timeouts and limits of production, a fault that outlasts them, and a backup schedule."""
    rng = derive(options.seed, "options/periods")
    is_drawn = rng.random() < REAL_PERIODS_SHARE
    if not (is_drawn if wanted is None else wanted):
        return options
    can_schedule = may_back_up and options.first_version >= Since.JOBS and options.real_time_holds
    return msgspec.structs.replace(
        options,
        real_periods=True,
        catalog_lease_us=CATALOG_LEASE_US,
        outcome_ttl_us=OUTCOME_TTL_US,
        raft=RaftOptions(reserve_bytes=options.raft.reserve_bytes),
        clock=msgspec.structs.replace(options.clock, bound_window_us=ClockOptions().bound_window_us),
        settings=ClusterSettings(),
        stresses=(),
        long_fault_us=rng.choice(LONG_FAULT_DURATIONS_US),
        schedules_backups=rng.random() < 0.5 and can_schedule,
        long_fault=rng.choice(sorted(LONG_FAULTS.intersection(options.fault_kinds)) or [""]),
    )


def _draw_sql_workload(rng: Random, seed: int, *, sql: bool) -> str:
    """Draw a workload that needs the real SQL database, or return "" for none."""
    drawn = ""
    if rng.random() < SQL_WORKLOADS_SHARE and sql:
        # DDL has double weight, as it is the most at risk
        drawn = rng.choice((*_FIRST_SQL_WORKLOADS, CHANGES_ITS_SCHEMA))
    locks = derive(seed, "options/locks")
    if sql and derive(seed, APPLICATION).random() < APPLICATION_SHARE:
        return APPLICATION
    if sql and derive(seed, PATHS).random() < PATHS_SHARE:
        return PATHS
    if sql and derive(seed, BATCHES).random() < BATCHES_SHARE:
        return BATCHES
    if sql and derive(seed, ANALYTICS).random() < ANALYTICS_SHARE:
        return ANALYTICS
    if sql and derive(seed, MIGRATIONS).random() < MIGRATIONS_SHARE:
        return MIGRATIONS
    if sql and derive(seed, READERS).random() < READERS_SHARE:
        return READERS
    if sql and derive(seed, SNAPSHOTS).random() < SNAPSHOTS_SHARE:
        return SNAPSHOTS
    if sql and derive(seed, ORDERED_IDS).random() < ORDERED_IDS_SHARE:
        return ORDERED_IDS
    if sql and derive(seed, PARENTS).random() < PARENTS_SHARE:
        return PARENTS
    return locks.choice(LOCK_WORKLOADS) if sql and locks.random() < LOCK_WORKLOADS_SHARE else drawn


def _with_later_actions(options: WorldOptions) -> WorldOptions:
    """Randomly enable the optional features of a run, such as background jobs, hash sharding and rolling upgrades."""
    return _with_jobs(_with_sharding(_with_versions(_with_machines(_with_late_write(_with_feed(options))))))


def _with_jobs(options: WorldOptions) -> WorldOptions:
    """In some runs, enable the operator action that starts background jobs and disrupts their nodes.

    The run's cluster version must support jobs, and its clocks must stay within the error bound.
    """
    is_drawn = derive(options.seed, JOB).random() < JOB_SHARE and LATE_WRITE not in options.database_kinds
    if not is_drawn or options.first_version < Since.JOBS or not options.real_time_holds:
        return options
    return msgspec.structs.replace(
        options,
        database_kinds=options.database_kinds + (JOB,) * max(1, len(options.database_kinds)),
        database_every_us=min(options.database_every_us, 600_000),
    )


def _with_stream(options: WorldOptions) -> WorldOptions:
    """Add a replication slot to some runs. Like a snapshot, it depends on clocks that keep their bound."""
    is_possible = options.first_version >= Since.LOGICAL_REPLICATION and options.real_time_holds
    return msgspec.structs.replace(
        options, streams=is_possible and derive(options.seed, "options/stream").random() < STREAM_SHARE
    )


def _with_subscription(options: WorldOptions) -> WorldOptions:
    """Add a subscription to some runs that can have a slot, and in which no other action controls the jobs."""
    is_possible = options.first_version >= Since.LOGICAL_REPLICATION and options.real_time_holds
    is_drawn = derive(options.seed, "options/subscription").random() < SUBSCRIPTION_SHARE
    return msgspec.structs.replace(
        options, subscribes=is_possible and is_drawn and JOB not in options.database_kinds
    )


def _with_machines(options: WorldOptions) -> WorldOptions:
    """Let the nodes of some larger clusters share three machines."""
    shares = options.nodes > 3 and derive(options.seed, "options/machines").random() < 0.25
    return msgspec.structs.replace(options, shares_machines=shares)


def _with_group(options: WorldOptions, *, always: bool) -> WorldOptions:
    """Co-locate the tables of some runs whose cluster version has groups."""
    is_drawn = always or derive(options.seed, COLOCATE).random() < COLOCATE_SHARE
    if not is_drawn or options.first_version < Since.GROUPS:
        return options
    return msgspec.structs.replace(
        options,
        database_kinds=options.database_kinds + (COLOCATE,) * max(1, len(options.database_kinds) // 2),
        database_every_us=min(options.database_every_us, 600_000),
    )


def _with_processor_time(options: WorldOptions) -> WorldOptions:
    """Let the replicas' work seem to take processor time in some runs, so that placement acts on it (rule N10)."""
    if derive(options.seed, "processor time").random() >= PROCESSOR_TIME_SHARE:
        return options
    return msgspec.structs.replace(options, clock=msgspec.structs.replace(options.clock, work_us=1_000))


def _with_reference_table(options: WorldOptions, *, always: bool) -> WorldOptions:
    """Add a reference table to some runs whose cluster version has them."""
    is_drawn = always or derive(options.seed, REFERENCE).random() < REFERENCE_SHARE
    if not is_drawn or options.first_version < Since.REFERENCE_TABLES:
        return options
    return msgspec.structs.replace(
        options,
        database_kinds=options.database_kinds + (REFERENCE,) * max(1, len(options.database_kinds) // 2),
        database_every_us=min(options.database_every_us, 400_000),
    )


def _with_mistakes(options: WorldOptions) -> WorldOptions:
    """Bring back lost rows in some runs. That copies from a snapshot, as for a template."""
    is_possible = options.first_version >= Since.TEMPLATE_COPIES and options.real_time_holds
    if not is_possible or derive(options.seed, MISTAKE).random() >= MISTAKE_SHARE:
        return options
    return msgspec.structs.replace(
        options,
        database_kinds=options.database_kinds + (MISTAKE,) * max(1, len(options.database_kinds) // 2),
        database_every_us=min(options.database_every_us, 600_000),
    )


def _with_template_copies(options: WorldOptions) -> WorldOptions:
    """Copy the database in some runs of the bank workload. Like any snapshot, a copy needs clocks in their bound."""
    is_possible = (
        options.workload == "bank"
        and options.first_version >= Since.TEMPLATE_COPIES
        and options.real_time_holds
    )
    if not is_possible or derive(options.seed, TEMPLATE).random() >= TEMPLATE_SHARE:
        return options
    return msgspec.structs.replace(
        options,
        database_kinds=options.database_kinds + (TEMPLATE,) * max(1, len(options.database_kinds) // 2),
        database_every_us=min(options.database_every_us, 600_000),
    )


def _with_sharding(options: WorldOptions) -> WorldOptions:
    """Add hash-sharded indexes to some runs whose cluster version has them."""
    if derive(options.seed, SHARD).random() >= SHARD_SHARE or options.first_version < Since.HASH_SHARDING:
        return options
    return msgspec.structs.replace(
        options,
        database_kinds=options.database_kinds + (SHARD,) * max(1, len(options.database_kinds) // 2),
        database_every_us=min(options.database_every_us, 600_000),
    )


def _with_feed(options: WorldOptions) -> WorldOptions:
    """Add COPY, NOTIFY and stale reads to some runs, unless clocks may break their bound."""
    if derive(options.seed, "options/feed").random() >= 0.15 or not options.real_time_holds:
        return options
    return msgspec.structs.replace(options, database_kinds=options.database_kinds + FEED_KINDS)


def _with_late_write(options: WorldOptions) -> WorldOptions:
    """In some runs, enable the operator action that races a delayed write against a new constraint.

    A race takes seconds, and needs a quorum while the writer's gateway is cut off. These runs therefore start their
    actions early, and inject other faults rarely.
    """
    if derive(options.seed, LATE_WRITE).random() >= 0.1 or SCHEMA_RACE in options.database_kinds:
        return options
    return msgspec.structs.replace(
        options,
        database_kinds=options.database_kinds + (LATE_WRITE,) * max(1, len(options.database_kinds)),
        database_every_us=min(options.database_every_us, 300_000),
        catalog_lease_us=RACE_LEASE_US,
        fault_every_us=2 * UNDISTURBED_EVERY_US,
    )


def _with_versions(options: WorldOptions) -> WorldOptions:
    """Add a rolling upgrade to some runs. It starts below version 3 only if the run needs no feature of that
    version."""
    rng = derive(options.seed, "options/versions")
    if rng.random() >= 0.15:
        return options
    is_basic = (
        options.workload in WORKLOADS
        and not options.churn_kinds
        and NEEDS_VICTIM.isdisjoint(options.fault_kinds)
        and set(options.database_kinds) <= set(DATABASE_KINDS)
    )
    return msgspec.structs.replace(
        options,
        first_version=rng.randrange(1 if is_basic and not options.shares_machines else 3, BINARY_VERSION),
        database_kinds=(*options.database_kinds, "upgrade"),
    )


def _with_churn(options: WorldOptions, *, always: bool) -> WorldOptions:
    """Add churn, with timeouts so short that the cluster repairs, merges and checks ranges within a run."""
    rng = derive(options.seed, "options/churn")
    if rng.random() < 0.5 and not always:
        return options
    # Raising the clock error bound needs every member, and no node is admitted until it is raised (rule T1).
    raises = not {MOVED, CLOCK_BEYOND}.isdisjoint(options.fault_kinds)
    drawn = [
        kind
        for kind in CHURN_KINDS
        if rng.random() < 0.7 and not (raises and kind in ("join", "decommission"))
    ]
    loss = ("lose",) if rng.random() < 0.4 and not raises else ()
    return msgspec.structs.replace(
        options,
        fault_kinds=options.fault_kinds + loss,
        churn_kinds=tuple(kind for kind in drawn or ["move"] for _ in range(CHURN_KINDS[kind])),
        churn_every_us=rng.choice((150_000, 400_000)),
        settings=ClusterSettings(
            node_dead_after=rng.choice((2_000_000, 4_000_000)),
            snapshot_rate=rng.choice((200_000, ClusterSettings().snapshot_rate)),
            range_split_load=100_000,
            range_merge_after=rng.choice((1, 500_000)),
            consistency_check_interval=rng.choice((0, 4_000_000)),
        ),
    )


def _with_falling_bound(options: WorldOptions) -> WorldOptions:
    """In some runs, raise the clock error bound now and then, and let it fall within a second (rule A4)."""
    rng = derive(options.seed, BOUND_RAISED)
    if rng.random() >= BOUND_RAISED_SHARE or not options.real_time_holds:
        return options
    return msgspec.structs.replace(
        options,
        fault_kinds=options.fault_kinds + (BOUND_RAISED,) * max(1, len(options.fault_kinds) // 2),
        clock=msgspec.structs.replace(options.clock, bound_window_us=rng.choice((1, 300_000, 1_000_000))),
    )


def _with_regions(options: WorldOptions, used: tuple[str, ...]) -> WorldOptions:
    """Put the machines of some runs into three regions. A round trip stays well below the election timeout."""
    rng = derive(options.seed, "options/regions")
    if rng.random() >= REGIONS_SHARE:
        return options
    most_us = min(REGION_DELAY_US_MAX, options.raft.election_min_us // 10)
    a, b, c = (rng.randrange(most_us // 5, most_us) for _ in range(3))
    faults = [kind for category, kind in REGION_FAULTS.items() if category in used]
    return msgspec.structs.replace(
        options,
        network=msgspec.structs.replace(options.network, regions_us=((0, a, b), (a, 0, c), (b, c, 0))),
        fault_kinds=(*options.fault_kinds, *faults * REGION_FAULT_WEIGHT),
    )


def _is_small(nodes: int, clients: int, seconds: float) -> bool:
    return nodes <= SMALL_NODES and clients <= SMALL_CLIENTS and seconds <= SMALL_SECONDS


def _with_rare(options: WorldOptions, used: tuple[str, ...]) -> WorldOptions:
    """Add rare faults to some runs, with the settings that they need to take effect."""
    rng = derive(options.seed, "options/rare")
    drawn = {
        kind: weight
        for category, faults in RARE_FAULTS.items()
        for kind, weight in faults.items()
        if rng.random() < 0.25 and category in used
    }
    if not drawn:
        return options
    every_us = max(options.fault_every_us, UNDISTURBED_EVERY_US if "first_commit" in drawn else 0)
    return msgspec.structs.replace(
        options,
        fault_kinds=(*options.fault_kinds, *(kind for kind, weight in drawn.items() for _ in range(weight))),
        fault_every_us=every_us,
        raft=msgspec.structs.replace(options.raft, **SHORT_LOGS),
    )


def _draw_kinds(rng: Random, seed: int, used: tuple[str, ...], *, sql: bool) -> list[str]:
    kinds = [kind for category in CATEGORIES for kind in EVENT_FAULTS[category] if _keep(rng, category, used)]
    kinds += _draw_later_kinds(derive(seed, "options/faults"), used)
    kinds += _draw_raft_kinds(derive(seed, "options/raft"), used)
    kinds += _draw_moved(derive(seed, "options/moved"), kinds) if sql and "crash" in used else []
    return kinds


def _keep(rng: Random, category: str, used: tuple[str, ...]) -> bool:
    """Randomly decide whether to enable one fault, which is possible only if its category is in `used`.

    This always consumes a random number, so that `--faults` does not change later random choices.
    """
    return rng.random() < 0.6 and category in used


def _draw_later_kinds(rng: Random, used: tuple[str, ...]) -> list[str]:
    kinds = [
        kind
        for category in CATEGORIES
        for kind in LATER_FAULTS[category]
        if rng.random() < 0.35 and category in used
    ]
    if rng.random() < 0.12 and "clock" in used:
        kinds += [CLOCK_BEYOND] * CLOCK_BEYOND_WEIGHT
    return kinds


def _draw_raft_kinds(rng: Random, used: tuple[str, ...]) -> list[str]:
    kinds = [kind for category in sorted(RAFT_FAULTS) for kind in RAFT_FAULTS[category] if category in used]
    return [kind for kind in kinds if rng.random() < 0.4 for _ in range(RAFT_WEIGHT)]


def _draw_yield_delay(seed: int, faults: list[str]) -> int:
    """Draw when readers yield. They never do if a clock may exceed its bound, which snapshots depend on."""
    return -1 if CLOCK_BEYOND in faults else derive(seed, "options/yield").choice(YIELD_DELAYS_MS)


def _draw_page_rows(rng: Random, workload: str) -> int:
    return 0 if workload in (LONG_TABLES, ORDERED_IDS) else rng.choice(PAGES_ROWS)


def _draw_moved(rng: Random, kinds: list[str]) -> list[str]:
    return [MOVED] if rng.random() < 0.5 and not NEEDS_VICTIM.intersection(kinds) else []


def _draw_sql_kinds(rng: Random, workload: str, faults: list[str]) -> tuple[str, ...]:
    """Draw the SQL operator actions. The DDL workload gets no schema changes, because it reads all columns. Historical
    reads and backups need clocks within their bound."""
    schema = rng.random() < 0.5
    old_read = rng.random() < 0.5
    split_prepared = rng.random() < 0.5
    split_writing = rng.random() < 0.5
    kinds = (
        ("schema", schema and workload != "ddl"),
        ("old_read", old_read and CLOCK_BEYOND not in faults),
        ("split_prepared", split_prepared),
        ("split_writing", split_writing),
        ("backup", rng.random() < 0.4 and CLOCK_BEYOND not in faults),
    )
    return tuple(kind for kind, drawn in kinds if drawn)


def _draw_race(rng: Random, workload: str) -> bool:
    return rng.random() < 0.5 and workload not in (CHANGES_ITS_SCHEMA, MIGRATIONS, READERS, SNAPSHOTS)


def _draw_network(rng: Random, *, faulty: bool) -> NetworkOptions:
    mean = rng.choice((100, 300, 1_000, 5_000))
    if not faulty:
        return NetworkOptions(latency_mean_us=min(mean, 1_000))
    datagram = rng.random() < 0.4
    loss = rng.choice((0.0, 0.0, 0.01, 0.05)) if datagram else rng.choice((0.0, 0.0, 0.0005, 0.002))
    return NetworkOptions(
        latency_min_us=rng.choice((20, 50, 200)),
        latency_mean_us=mean,
        tail=rng.choice((0.0, 0.001, 0.02)),
        loss=loss,
        duplicate=rng.choice((0.0, 0.01, 0.1)) if datagram else 0.0,
        datagram=datagram,
        detect_max_us=rng.choice((300_000, 2_000_000, 6_000_000)),
        corrupt=rng.choice((0.0, 0.0, 0.0, 0.0002, 0.002)),
    )


def _draw_clock(rng: Random, *, faulty: bool, moves: bool) -> ClockOptions:
    elsewhere_us = ELSEWHERE_US if moves else 0
    if not faulty:
        return ClockOptions(elsewhere_us=elsewhere_us)
    bound = rng.choice((0, 200, 2_000, 20_000, 200_000))
    return ClockOptions(
        error_bound_us=bound,
        drift_ppm_max=rng.choice((100, 5_000, 100_000)),
        rate_ppm_max=rng.choice((0, 200, 20_000)),
        elsewhere_us=elsewhere_us,
    )


def _draw_io(rng: Random, *, faulty: bool) -> IoOptions:
    if not faulty:
        return IoOptions()
    return IoOptions(latency_mean_us=rng.choice((100, 500, 3_000)), slow=rng.choice((0.0, 0.002, 0.02)))


def _draw_raft(rng: Random) -> RaftOptions:
    """Choose random Raft options, each either a production default or a small value.

    Small values make log truncation, snapshots, log segment rollover, one-entry appends and many elections happen
    within a ten-second run.
    """
    usual = RaftOptions()
    drawn = RaftOptions(
        compact_every_us=rng.choice((300_000, 1_000_000, usual.compact_every_us)),
        truncate_entries_min=rng.choice((4, 32, usual.truncate_entries_min)),
        keep_entries=rng.choice((20, 200, usual.keep_entries)),
        segment_bytes=rng.choice((16_384, 262_144, usual.segment_bytes)),
        reserve_bytes=1 << 20,  # enough for any flush; writing the default takes a twelfth of a run's time
        append_bytes_max=rng.choice((1, 1, 2_000, usual.append_bytes_max)),
        **rng.choice((QUICK_ELECTIONS, WIDE_ELECTIONS, {})),
    )
    drawn = msgspec.structs.replace(drawn, log_bytes_max=4 * drawn.segment_bytes)
    short = drawn.keep_entries < usual.keep_entries
    return msgspec.structs.replace(drawn, keep_bytes=100 * drawn.keep_entries if short else usual.keep_bytes)


def _draw_client(seed: int, *, sql: bool) -> ClientOptions:
    rng = derive(seed, "options/client")
    drawn = {
        "hang_up": rng.choice((0.0, 0.02, 0.1)),
        "dawdle": rng.choice((0.0, 0.0, 0.02, 0.05)),
        "dawdle_max_us": rng.choice((50_000, 500_000, 6_000_000)),
        "slow_reader": rng.choice((0.0, 0.0, 0.2)),
        "extended": derive(seed, "options/extended").choice(EXTENDED_SHARES) if sql else 0.0,
    }
    return msgspec.convert(drawn, ClientOptions)
